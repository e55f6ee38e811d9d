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
from ..._base.swallowed import swallowed

Part = dict[str, Any]
LARGEST_EXACT = 1 << 18  # bytes. A larger tensor is summed on its device, and sampled.
SCHEDULER_FIELDS = ("last_epoch", "T_cur", "T_i", "best", "num_bad_epochs", "cooldown_counter")
LOOKAHEAD = (1, 100, 10_000)  # steps


def local(tensor: torch.Tensor) -> torch.Tensor:
    """This rank's shard of a DTensor."""
    tensor = tensor.detach()
    return tensor.to_local() if hasattr(tensor, "to_local") else tensor


def digest(tensor: torch.Tensor) -> str:
    """Empty for a tensor whose values cannot be read."""
    with swallowed(RuntimeError, TypeError):
        tensor = local(tensor).to_dense()
        if tensor.is_meta or tensor.untyped_storage().size() == 0:
            # FSDP frees the storage of gathered parameters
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
    return f"#{zlib.crc32(repr(list(values)).encode()):x}"


def _leaves(name: str, value: object) -> Iterator[tuple[str, object]]:
    """Numbers stay readable. A scalar tensor equals its number, because loading may convert one to
    the other."""
    if isinstance(value, torch.Tensor):
        yield (
            name,
            float(local(value)) if value.ndim == 0 and not value.is_complex() else digest(value),
        )
    elif isinstance(value, (int, float)):
        yield name, float(value) if value == value else "nan"
    elif isinstance(value, (Mapping, list, tuple)):
        for key, item in value.items() if isinstance(value, Mapping) else enumerate(value):
            yield from _leaves(f"{name}[{key}]", item)


def random_state() -> Part:
    states = {"torch": digest(torch.random.get_rng_state()), "random": combined(random.getstate())}
    if torch.cuda.is_initialized():
        states["torch.cuda"] = digest(torch.cuda.get_rng_state())
    if (numpy := sys.modules.get("numpy.random")) is not None:
        _, keys, *position = numpy.get_state()
        states["numpy.random"] = combined([zlib.crc32(pickle.dumps(keys.tolist())), *position])
    return states


def _instances(*kinds: type) -> list[list[Any]]:
    """By type(), because isinstance() would wake lazy proxies."""
    gc.collect()
    everything = gc.get_objects()
    types = set(map(type, everything))
    wanted = {each for each in types if issubclass(each, kinds)}
    found = [each for each in everything if type(each) in wanted]
    return [[each for each in found if issubclass(type(each), kind)] for kind in kinds]


def _parameters(optimizer: Optimizer) -> list[torch.Tensor]:
    return [each for group in optimizer.param_groups for each in group["params"]]


def _merged(entries: Iterable[tuple[str, object]]) -> Part:
    """Objects are found in any order, so the values of those with the same name are sorted."""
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
        # others are still being constructed
        modules = [each for each in modules if "training" in vars(each)]
        children = {id(child) for each in modules for child in each.children()}
        self.models: list[nn.Module] = [each for each in modules if id(each) not in children]
        self.optimizers: list[Optimizer] = [
            each for each in optimizers if hasattr(each, "param_groups")
        ]
        self.schedulers = list({id(each): each for each in schedulers + plateaus}.values())
        self.names: dict[int, str] = {}
        for name, parameter in sorted(
            self._named_parameters(), key=lambda each: (len(each[0]), each[0]), reverse=True
        ):
            self.names[id(parameter)] = name

    def _named_parameters(self) -> list[tuple[str, torch.Tensor]]:
        named = (each for model in self.models for each in model.named_parameters())
        return [
            (name.replace(torch_private.COMPILED_PREFIX, "").removeprefix("module."), each)
            for name, each in named
        ]

    def _trained(self) -> dict[int, tuple[str, torch.Tensor]]:
        numbered = (
            each for optimizer in self.optimizers for each in enumerate(_parameters(optimizer))
        )
        return {
            id(each): (self.names.get(id(each), f"parameter {index}"), each)
            for index, each in numbered
        }

    def trained_parameters(self) -> list[torch.Tensor]:
        return [each for _, each in self._trained().values()]

    def parameters(self) -> list[torch.Tensor]:
        """Returns those of all optimizers and models, each once."""
        found = self.trained_parameters() + [each for _, each in self._named_parameters()]
        return list({id(each): each for each in found}.values())

    def tensors(self) -> list[torch.Tensor]:
        """Returns all that the other methods cover."""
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
        return _merged((name, digest(each)) for name, each in self._trained().values())

    def copies(self) -> Part:
        """Parameters that no optimizer has, such as moving averages."""
        trained = self._trained()
        return _merged(
            (name, digest(each))
            for name, each in self._named_parameters()
            if id(each) not in trained
        )

    def gradients(self) -> tuple[str, float]:
        """A digest, and the squared norm."""
        gradients = [each.grad for _, each in self._trained().values() if each.grad is not None]
        norms = [0.0]
        with swallowed(RuntimeError):
            norms = [
                float(local(each).to_dense().abs().float().square().sum()) for each in gradients
            ]
        return combined(sorted(map(digest, gradients))), sum(sorted(norms))

    def optimizer(self) -> Part:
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
        name = type(scheduler).__name__
        if not isinstance(scheduler, lr_scheduler.LambdaLR):
            for key in SCHEDULER_FIELDS:
                yield from _leaves(f"{name}.{key}", getattr(scheduler, key, None))
            return
        for ahead in LOOKAHEAD:
            # its function may add the first step, so last_epoch may rightly differ
            with swallowed():
                factor = scheduler.lr_lambdas[0](scheduler.last_epoch + ahead)
                yield from _leaves(f"the factor of {name} after {ahead} more step(s)", factor)

    def scaler(self) -> Part:
        states = (each.state_dict() for each in self.scalers)  # empty if it is disabled
        return _merged(
            leaf
            for state in states
            for key in state
            for leaf in _leaves(key.strip("_"), state[key])
        )

    def snapshot(self) -> dict[str, Part]:
        parts = self.weights, self.copies, self.optimizer, self.rate, self.scheduler, self.scaler
        return {part.__name__: part() for part in parts}


def buffers(model: nn.Module) -> Part:
    """Those that a checkpoint should have."""
    return {
        f"{prefix}.{name}".lstrip(".").removeprefix("module."): digest(buffer)
        for prefix, module in model.named_modules()
        for name, buffer in torch_private.own_buffers(module).items()
        if buffer is not None and torch_private.is_persistent(module, name)
    }
