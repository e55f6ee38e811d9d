"""A user's compressor class, with compress() and decompress() as in Horovod and GRACE.

A rank encodes a group of tensors into one message of bytes, and decodes the messages of all ranks
with its own contexts. A message begins with int32 values: their number, and for each tensor the
checksum of what its sender has decoded, the number of parts of its payload, and the type, number of
dimensions and shape of each part. An empty message stands for values with NaN or Inf.
"""

from __future__ import annotations

import contextlib
import inspect
import io
import math
import pickle
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import torch
from torch import Tensor, load as unpatched_load, save as unpatched_save

from .compressor_classes import INTERFACE, load
from .library import CONFIG, LockstepError
from .messages import as_error

DTYPES = sorted({each for each in vars(torch).values() if isinstance(each, torch.dtype)}, key=str)


class CompressorError(LockstepError):
    """A fault of the class. The stack of the script that has led to the call does not matter."""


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
            combined = instance.aggregate([each.clone() for each in tensors])
            result.copy_(combined.reshape(result.shape)).mul_(factor)  # copy_() would broadcast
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
