"""Finds the training state of a script, and reduces it to digests and numbers that can be compared
between launches.

Each part of the state is a flat dictionary from a name that the user recognises to a JSON value.
"""

from __future__ import annotations

import collections
import ctypes
import gc
import pickle
import random
import sys
import zlib
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import torch
from torch import nn
from torch.optim import Optimizer, lr_scheduler

from ..._base import torch_private
from ..._base.stepping import parameters_of
from ..._base.swallowed import swallowed

Part = dict[str, Any]
LARGEST_EXACT = 1 << 18  # bytes; the digest of a larger tensor uses a sum and a sample
SCHEDULER_FIELDS = ("last_epoch", "T_cur", "T_i", "best", "num_bad_epochs", "cooldown_counter")
LOOKAHEAD = (1, 100, 10_000)  # a LambdaLR is compared by its factors after this many more steps


def local(tensor: torch.Tensor) -> torch.Tensor:
    """Returns the detached tensor, or this rank's shard if it is a DTensor."""
    tensor = tensor.detach()
    return tensor.to_local() if hasattr(tensor, "to_local") else tensor


def digest(tensor: torch.Tensor) -> str:
    """Returns a checksum of the tensor's bytes, or an empty string if they cannot be read."""
    with swallowed(RuntimeError, TypeError):
        tensor = local(tensor).to_dense()
        if tensor.is_meta or tensor.untyped_storage().size() == 0:
            # FSDP frees the storage of gathered parameters after their use.
            return ""
        data = tensor.contiguous().view(-1).view(torch.uint8)
        total = 0
        if len(data) > LARGEST_EXACT:
            total = int(data[: len(data) // 8 * 8].clone().view(torch.int64).sum())
            data = data[:: len(data) // LARGEST_EXACT | 1]
        data = data.contiguous().cpu()
        return f"#{zlib.crc32(ctypes.string_at(data.data_ptr(), len(data))):x}{total:+x}"
    return ""


def combined(values: Iterable[object]) -> str:
    """Returns one checksum for a sequence of values, such as digests."""
    return f"#{zlib.crc32(repr(list(values)).encode()):x}"


def _leaves(name: str, value: object) -> Iterator[tuple[str, object]]:
    """Yields a name and a comparable value for each number and tensor in a nested value.

    Tensors become digests. A scalar tensor becomes a float, like a number, because loading a
    checkpoint may convert one to the other.
    """
    if isinstance(value, torch.Tensor):
        is_number = value.ndim == 0 and not value.is_complex()
        yield name, float(local(value)) if is_number else digest(value)
    elif isinstance(value, (int, float)):
        yield name, float(value) if value == value else "nan"
    elif isinstance(value, (Mapping, list, tuple)):
        for key, item in value.items() if isinstance(value, Mapping) else enumerate(value):
            yield from _leaves(f"{name}[{key}]", item)


def random_state() -> Part:
    """Returns a digest of the state of each global random generator, by the name of its module."""
    states = {"torch": digest(torch.random.get_rng_state()), "random": combined(random.getstate())}
    if torch.cuda.is_initialized():
        states["torch.cuda"] = digest(torch.cuda.get_rng_state())
    if (numpy := sys.modules.get("numpy.random")) is not None:
        _, keys, *position = numpy.get_state()
        states["numpy.random"] = combined([zlib.crc32(pickle.dumps(keys.tolist())), *position])
    return states


def _instances(*kinds: type) -> list[list[Any]]:
    """Returns a list of the live objects of each of the `kinds`.

    The test uses type(), because isinstance() would make lazy proxy objects load their targets.
    """
    gc.collect()
    everything = gc.get_objects()
    types = set(map(type, everything))
    wanted = {each for each in types if issubclass(each, kinds)}
    found = [each for each in everything if type(each) in wanted]
    return [[each for each in found if issubclass(type(each), kind)] for kind in kinds]


def _merged(entries: Iterable[tuple[str, object]]) -> Part:
    """Returns the entries as a dictionary, in which a repeated name maps to a list of its values.

    That list is sorted, because each launch may find the script's objects in another order.
    """
    values = collections.defaultdict(list)
    for name, value in entries:
        values[name].append(value)
    return {
        name: each[0] if len(each) == 1 else sorted(set(map(str, each)))
        for name, each in values.items()
    }


class State:
    """The models, optimizers, schedulers and gradient scalers that exist at the script's first
    step."""

    def __init__(self) -> None:
        scaler_class = getattr(torch.amp, "GradScaler", None) or vars(torch.cuda.amp)["GradScaler"]
        kinds = (
            nn.Module,
            Optimizer,
            lr_scheduler.LRScheduler,
            lr_scheduler.ReduceLROnPlateau,
            scaler_class,
        )
        modules, optimizers, schedulers, plateaus, self.scalers = _instances(*kinds)
        # A module without the attribute `training` is still being constructed.
        modules = [each for each in modules if "training" in vars(each)]
        children = {id(child) for each in modules for child in each.children()}
        self.models: list[nn.Module] = [each for each in modules if id(each) not in children]
        self.optimizers: list[Optimizer] = [
            each for each in optimizers if hasattr(each, "param_groups")
        ]
        self.schedulers = list({id(each): each for each in schedulers + plateaus}.values())
        # A parameter with several names gets the shortest one, which is assigned last.
        named = sorted(
            self._named_parameters(), key=lambda each: (len(each[0]), each[0]), reverse=True
        )
        self.names = {id(parameter): name for name, parameter in named}

    def _named_parameters(self) -> list[tuple[str, torch.Tensor]]:
        """Returns the parameters of all models, without the prefixes that torch.compile and DDP
        add."""
        named = (each for model in self.models for each in model.named_parameters())
        return [
            (name.replace(torch_private.COMPILED_PREFIX, "").removeprefix("module."), each)
            for name, each in named
        ]

    def _trained(self) -> dict[int, tuple[str, torch.Tensor]]:
        """Returns the name and the tensor of each parameter of an optimizer, by the tensor's
        id()."""
        numbered = (
            each for optimizer in self.optimizers for each in enumerate(parameters_of(optimizer))
        )
        return {
            id(each): (self.names.get(id(each), f"parameter {index}"), each)
            for index, each in numbered
        }

    def trained_parameters(self) -> list[torch.Tensor]:
        return [each for _, each in self._trained().values()]

    def parameters(self) -> list[torch.Tensor]:
        """Returns the parameters of all optimizers and models, without duplicates."""
        found = self.trained_parameters() + [each for _, each in self._named_parameters()]
        return list({id(each): each for each in found}.values())

    def tensors(self) -> list[torch.Tensor]:
        """Returns all parameters, their gradients, and the tensors in the optimizers' state."""
        parameters = self.parameters()
        gradients = [each.grad for each in parameters if each.is_leaf and each.grad is not None]
        states = [
            state for each in self.optimizers for state in getattr(each, "state", {}).values()
        ]
        values = [
            value for state in states if isinstance(state, Mapping) for value in state.values()
        ]
        return parameters + gradients + [each for each in values if isinstance(each, torch.Tensor)]

    def weights(self) -> Part:
        """Returns the digests of the parameters that an optimizer trains."""
        return _merged((name, digest(each)) for name, each in self._trained().values())

    def copies(self) -> Part:
        """Returns the digests of the parameters that no optimizer trains, such as moving
        averages."""
        trained = self._trained()
        return _merged(
            (name, digest(each))
            for name, each in self._named_parameters()
            if id(each) not in trained
        )

    def gradients(self) -> tuple[str, float]:
        """Returns one digest of all gradients, and their squared norm."""
        gradients = [each.grad for _, each in self._trained().values() if each.grad is not None]
        norms = [0.0]
        with swallowed(RuntimeError):
            norms = [
                float(local(each).to_dense().abs().float().square().sum()) for each in gradients
            ]
        return combined(sorted(map(digest, gradients))), sum(sorted(norms))

    def optimizer(self) -> Part:
        """Returns the optimizers' state for each parameter, under names such as "exp_avg of
        fc.bias"."""
        trained = self._trained()
        states = (
            each
            for optimizer in self.optimizers
            for each in list(getattr(optimizer, "state", {}).items())
        )
        named = ((trained[id(key)][0], state) for key, state in states if id(key) in trained)
        dictionaries = (each for each in named if isinstance(each[1], Mapping))
        entries = (
            (f"{key} of {name}", value)
            for name, state in dictionaries
            for key, value in state.items()
        )
        return _merged(leaf for entry in entries for leaf in _leaves(*entry))

    def rate(self) -> Part:
        """Returns the learning rate and the other values that schedulers set, for each parameter
        group."""
        groups = (
            each for optimizer in self.optimizers for each in enumerate(optimizer.param_groups)
        )
        keys = ("lr", "momentum", "betas", "weight_decay")
        entries = (
            (f"{key} of group {index}", group.get(key)) for index, group in groups for key in keys
        )
        return _merged(leaf for entry in entries for leaf in _leaves(*entry))

    def scheduler(self) -> Part:
        return _merged(leaf for each in self.schedulers for leaf in self._scheduler_leaves(each))

    @staticmethod
    def _scheduler_leaves(scheduler: Any) -> Iterator[tuple[str, object]]:
        """Yields the named values that show how far a scheduler has advanced."""
        name = type(scheduler).__name__
        if not isinstance(scheduler, lr_scheduler.LambdaLR):
            for key in SCHEDULER_FIELDS:
                yield from _leaves(f"{name}.{key}", getattr(scheduler, key, None))
            return
        # A correct script may add the resumed step in its lambda instead of restoring last_epoch,
        # so the lambda's results are compared.
        for ahead in LOOKAHEAD:
            with swallowed():
                factor = scheduler.lr_lambdas[0](scheduler.last_epoch + ahead)
                yield from _leaves(f"the factor of {name} after {ahead} more step(s)", factor)

    def scaler(self) -> Part:
        states = (each.state_dict() for each in self.scalers)  # a disabled scaler has no state
        return _merged(
            leaf
            for state in states
            for key in state
            for leaf in _leaves(key.strip("_"), state[key])
        )

    def snapshot(self) -> dict[str, Part]:
        """Returns all parts of the state, each under the name of the method that computes it."""
        parts = self.weights, self.copies, self.optimizer, self.rate, self.scheduler, self.scaler
        return {part.__name__: part() for part in parts}


def buffers(model: nn.Module) -> Part:
    """Returns the digests of the model's persistent buffers, which a checkpoint should contain."""
    return {
        f"{prefix}.{name}".lstrip(".").removeprefix("module."): digest(buffer)
        for prefix, module in model.named_modules()
        for name, buffer in torch_private.own_buffers(module).items()
        if buffer is not None and torch_private.is_persistent(module, name)
    }
