"""A user's compressor class, with compress() and decompress() as in Horovod and GRACE.

A rank encodes a group of tensors into one message of bytes, and decodes the messages of all ranks
with its own contexts. A message begins with int32 values: their number, and for each tensor the
checksum of what its sender has decoded, the number of parts of its payload, and the type, number of
dimensions and shape of each part. An empty message stands for values with NaN or Inf.
"""

from __future__ import annotations

import ast
import contextlib
import copy
import functools
import importlib.util
import inspect
import io
import math
import os
import pickle
import re
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import torch
from torch import Tensor, load as unpatched_load, save as unpatched_save

from .library import CONFIG, LockstepError
from .messages import as_error

DTYPES = sorted({each for each in vars(torch).values() if isinstance(each, torch.dtype)}, key=str)
INTERFACE = (
    "compress(tensor) must return a payload, which is a tensor or a list of tensors, and a "
    "context; decompress(payload, context) must return a tensor like the original"
)
# The methods of GRACE's memories and communicators, which Lockstep never calls.
IGNORED = "compensate", "send_receive", "async_send", "wait_receive"
CONSTANTS = {"true": True, "false": False, "null": None}

classes: dict[str, Any] = {}  # by the value of compress.own.class


class CompressorError(LockstepError):
    """A fault of the class. The stack of the script that has led to the call does not matter."""


def _names_in(kind: type) -> set[str]:
    """Returns the attributes that the methods of a class use."""
    methods = (inspect.unwrap(each) for _, each in inspect.getmembers(kind, inspect.isroutine))
    return {
        name for each in methods if hasattr(each, "__code__") for name in each.__code__.co_names
    }


def register(compressor: Any, name: str = "") -> str:
    """Returns the value of compress.own.class that selects this class or object."""
    kind = compressor if isinstance(compressor, type) else type(compressor)
    for method in "compress", "decompress":
        if not callable(getattr(compressor, method, None)):
            raise LockstepError(f"the compressor {kind.__name__} has no {method}()", INTERFACE)
    for method in IGNORED:
        if callable(getattr(compressor, method, None)) and method not in _names_in(kind):
            raise LockstepError(
                f"nothing would call {method}() of the compressor {kind.__name__}",
                "call it in compress(); for error feedback, set compress.own.feedback=true",
            )
    name = name or kind.__name__
    while classes.setdefault(name, compressor) is not compressor:
        name += "+"
    return name


def _value(text: str) -> Any:
    with contextlib.suppress(ValueError, SyntaxError):
        return ast.literal_eval(text)
    return CONSTANTS.get(text, text)


def load(text: str) -> Callable[[], Any]:
    """Returns what creates an instance. comm::own_class() describes the text."""
    name, *assignments = re.split(r"(?:\(|, )([\w.]+)=", text.removesuffix(")"))
    arguments = dict(zip(assignments[::2], map(_value, assignments[1::2])))
    given = _import(name)
    create = given if isinstance(given, type) else lambda: copy.deepcopy(given)
    signature = inspect.signature(create)
    try:
        signature.bind(**arguments)
    except TypeError as error:
        names = ", ".join(signature.parameters) or "it has none"
        hint = f"pass the constructor's arguments ({names}) as --set compress.own.args.NAME=VALUE"
        raise LockstepError(f"the compressor {text} cannot be created: {error}", hint) from None
    return functools.partial(create, **arguments)


def _import(name: str) -> Any:
    """Returns the class that FILE.py:Class names, and imports the file at the first call. The file
    can import its neighbours, and the packages that contain it."""
    if name in classes:
        return classes[name]
    file, _, attribute = name.rpartition(":")
    path, stem = os.path.abspath(file), os.path.basename(file).removesuffix(".py")
    module = sys.modules.get(stem)
    if getattr(module, "__file__", None) != path:
        parents = list(Path(path).parents)
        roots = [each.parent for each in parents if (each / "__init__.py").is_file()]
        package = parents[0].relative_to(roots[-1]).parts if roots else ()  # for relative imports
        own_name = ".".join([*package, stem + "_" * bool(package or module)])
        spec = importlib.util.spec_from_file_location(own_name, path)
        if spec is None or spec.loader is None:
            raise LockstepError(f"'{name}' names no class", "set compress.name=FILE.py:Class")
        sys.path += map(str, [parents[0], *roots])
        module = sys.modules[spec.name] = importlib.util.module_from_spec(spec)
        sys.modules.setdefault(stem, module)
        try:
            spec.loader.exec_module(module)
        except Exception as error:
            if isinstance(error, FileNotFoundError) and error.filename == path:
                raise LockstepError(f"there is no file '{path}'", "check compress.name") from None
            raise as_error(error, CONFIG, f"importing '{file}' raised ") from None
    if not hasattr(module, attribute):
        raise LockstepError(f"'{file}' does not define {attribute}", "check compress.name")
    return classes[register(getattr(module, attribute), name)]


def _checksum(tensor: Tensor) -> int:
    """Returns a hash of the bits, which also depends on their places."""
    bits = tensor.view(torch.int32).flatten(1)
    sums = torch.cat([bits.sum(0), bits.sum(1)])
    weighted = sums * torch.arange(1, len(sums) + 1, device=sums.device)
    return int(weighted.sum()) % (2**31 - 1)  # modulo 2**31, it would miss the signs


def _unpacked(state: bytes, device: torch.device) -> Any:
    return unpatched_load(io.BytesIO(state), device, weights_only=True)


class Encoded(NamedTuple):
    """What a rank keeps of one of its own tensors until it decodes those of the others."""

    context: Any
    is_list: bool  # otherwise the payload is one tensor
    decoded: Tensor


class OwnCompressor:
    """Compresses named fp32 tensors, each with an instance of its own."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.instances: dict[str, Any] = {}
        self.saved: dict[str, bytes] = {}  # the attributes for instances that do not exist yet
        self.encoded: dict[str, Encoded] = {}
        self.message = torch.empty(0, dtype=torch.uint8)
        self.seed = 0

    @contextlib.contextmanager
    def _calling(self, device: torch.device) -> Iterator[None]:
        """Gives the class random numbers of its own, and turns its exceptions into errors."""
        gpus = [device] if device.type == "cuda" else []
        with (
            torch.random.fork_rng(gpus),
            torch.no_grad(),
            torch.autocast(device.type, enabled=False),
        ):
            torch.default_generator.manual_seed(self.seed)
            for each in gpus:
                torch.cuda.default_generators[each.index].manual_seed(self.seed)
            try:
                yield
            except Exception as raised:
                error = as_error(raised, CONFIG, f"the compressor {self.name} raised ")
                raise CompressorError(error.message, error.hint, error.status) from None

    def _error(self, tensor: str, problem: str, hint: str = INTERFACE) -> LockstepError:
        return LockstepError(f"the compressor {self.name}, for '{tensor}': {problem}", hint)

    def _instance(self, name: str, device: torch.device) -> Any:
        if name not in self.instances:
            self.instances[name] = load(self.name)()
        if name in self.saved:
            vars(self.instances[name]).update(_unpacked(self.saved.pop(name), device))
        return self.instances[name]

    def _decompress(self, name: str, parts: list[Tensor], own: Encoded) -> Tensor:
        """Returns a decoded tensor, which must be like `own.decoded`."""
        result = self.instances[name].decompress(parts if own.is_list else parts[0], own.context)
        if not isinstance(result, Tensor) or result.layout != torch.strided:
            raise self._error(name, f"decompress() returned {type(result).__name__}, not a tensor")
        for kind in "shape", "dtype", "device":
            found, wanted = getattr(result, kind), getattr(own.decoded, kind)
            if found != wanted:
                raise self._error(name, f"decompress() returned the {kind} {found}, not {wanted}")
        return result

    def _compress(self, name: str, value: Tensor) -> list[Tensor]:
        """Returns the parts of a payload, and keeps what they decode to."""
        is_first = name not in self.instances
        compress = self._instance(name, value.device).compress
        wanted = inspect.signature(compress).parameters.get("name")
        is_named = wanted is not None and wanted.kind != wanted.POSITIONAL_ONLY
        result = compress(value.clone(), name=name) if is_named else compress(value.clone())
        if not (isinstance(result, tuple) and len(result) == 2):
            raise self._error(name, "compress() did not return a pair")
        payload, context = result
        is_list = isinstance(payload, (list, tuple))
        parts = list(payload) if is_list else [payload]
        for part in parts:
            if not isinstance(part, Tensor) or part.layout != torch.strided:
                raise self._error(
                    name, f"the payload has a {type(part).__name__}, not a dense tensor"
                )
        own = Encoded(context, is_list, value)
        # Without the copies, a part of one element could have any stride, and the class could
        # overwrite a part or its result in a later call.
        parts = [
            torch.empty(each.shape, dtype=each.dtype, device=value.device).copy_(each)
            for each in parts
        ]
        decoded = self._decompress(name, [each.clone() for each in parts], own)
        self.encoded[name] = own._replace(decoded=decoded.clone())
        if is_first:  # a checkpoint would fail much later
            self._state_of(name)
        return parts

    def encode(self, values: Mapping[str, Tensor], seed: int) -> Tensor:
        """Returns this rank's message, and subtracts what it decodes to from `values`."""
        device = next(iter(values.values())).device
        self.seed, self.encoded = seed, {}
        self.message = torch.empty(0, dtype=torch.uint8, device=device)
        if not all(each.isfinite().all() for each in values.values()):
            return self.message
        header, data = [], []
        with self._calling(device):
            for name, value in values.items():
                parts = self._compress(name, value)
                header += [_checksum(self.encoded[name].decoded), len(parts)]
                for part in parts:
                    header += [DTYPES.index(part.dtype), part.ndim, *part.shape]
                value -= self.encoded[name].decoded
                data += parts
        data.insert(0, torch.tensor([len(header), *header], dtype=torch.int32, device=device))
        self.message = torch.cat([each.view(-1).view(torch.uint8) for each in data])
        return self.message

    def _tensors_in(self, message: Tensor, sender: int) -> Iterator[Tensor]:
        """Yields the decoded tensors of another rank's message."""
        end = 4 + 4 * int(message[:4].clone().view(torch.int32))
        header = iter(message[4:end].clone().view(torch.int32).tolist())
        for name, own in self.encoded.items():
            checksum, parts = next(header), []
            for _ in range(next(header)):
                dtype, shape = DTYPES[next(header)], [next(header) for _ in range(next(header))]
                start, end = end, end + math.prod(shape) * dtype.itemsize
                parts.append(message[start:end].clone().view(dtype).view(shape))
            decoded = self._decompress(name, parts, own)
            if _checksum(decoded) != checksum:
                raise self._error(
                    name,
                    f"the ranks decode the payload of rank {sender} differently",
                    "only the payload is sent, so put everything into it that differs between the "
                    "ranks, such as a scale; decompress() must not be random",
                )
            yield decoded

    def decode(self, messages: Sequence[Tensor], rank: int, means: Sequence[Tensor]) -> None:
        """Writes the mean of all ranks' messages, which has the same bits on all of them."""
        if not all(map(len, messages)):
            for mean in means:
                mean.fill_(math.nan)
        else:
            own = (each.decoded for each in self.encoded.values())
            senders = [
                own if sender == rank else self._tensors_in(message, sender)
                for sender, message in enumerate(messages)
            ]
            with self._calling(self.message.device):
                for name, mean in zip(self.encoded, means):
                    self._aggregate(self.instances[name], map(next, senders), len(senders), mean)
        self.encoded = {}

    @staticmethod
    def _aggregate(instance: Any, tensors: Iterator[Tensor], ranks: int, result: Tensor) -> None:
        """Combines the ranks' tensors as GRACE does: by aggregate() or else a sum, which is divided
        by the ranks unless `average` is false."""
        factor = 1 / ranks if getattr(instance, "average", True) else 1
        if hasattr(instance, "aggregate"):
            result.copy_(instance.aggregate([each.clone() for each in tensors])).mul_(factor)
        else:
            result.zero_()
            for each in tensors:
                result.add_(each, alpha=factor)

    def _state_of(self, name: str) -> bytes:
        try:
            unpatched_save(vars(self.instances[name]), buffer := io.BytesIO())
            _unpacked(buffer.getvalue(), torch.device("cpu"))
        except (pickle.PickleError, TypeError, AttributeError):
            problem = "the attributes of its instance cannot be saved with a checkpoint"
            hint = "keep tensors, numbers, lists and dicts there, and other objects in the class"
            raise self._error(name, problem, hint) from None
        return buffer.getvalue()

    def states(self) -> dict[str, bytes]:
        """Returns the attributes of the instances, which another OwnCompressor takes as `saved`."""
        with_state = (name for name, each in self.instances.items() if vars(each))
        return {**{name: self._state_of(name) for name in with_state}, **self.saved}
