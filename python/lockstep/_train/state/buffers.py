"""Keeps a module's changing variables in the trainer's buffers, so that they are synchronised and
checkpointed.

Every microbatch starts from the state of the step's beginning, and reports the state after its
forward pass. The trainer averages the reports. Running statistics are reported as they are.
Variables that must keep their exact value, such as integers, are reported as 16-bit words, which
f32 holds exactly, and only by the replica's leading microbatch; the share of reporting microbatches
is a buffer too, and dividing by it recovers the words. Under rules with local steps each replica
has its own words, and takes rank 0's when replicas are averaged (trainer/sync/replica_mean.cpp).
"""

from __future__ import annotations

import contextlib
import ctypes
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any

import torch

from ..._base import abi
from ..._base.library import LockstepError
from ..._base.nested import same
from ..._base.torch_private import foreach_copy_
from .variables import BITS, Variable, typed_view

SHARE = ":share" + BITS


@dataclass
class StatePlan:
    """Which variables the trainer stores, and how it combines them over microbatches."""

    # Each averaged variable is stored with the momentum of its updates.
    averaged: dict[Variable, float] = field(default_factory=dict)
    exact: list[Variable] = field(default_factory=list)
    # These are the variables of `exact` that the trial passes did not change.
    idle: list[Variable] = field(default_factory=list)

    @property
    def variables(self) -> list[Variable]:
        return [*self.averaged, *self.exact]


def unsupported_by_rule(variable: Variable, rule: str) -> LockstepError:
    message = (
        f"sync.name '{rule}' does not support '{variable.name}', which changes in training and "
        "cannot be averaged"
    )
    return LockstepError(message, "set sync.name to bulk")


def for_all(
    operation: Callable[..., object], pairs: Iterable[tuple[torch.Tensor, torch.Tensor]]
) -> None:
    """Applies a foreach operation to (target, source) pairs.

    It groups them, because a list gets one fused CUDA kernel only if its types and layouts are
    uniform.
    """
    groups: dict[object, list[tuple[torch.Tensor, torch.Tensor]]] = {}
    for target, source in pairs:
        kind = target.dtype, source.dtype, target.stride() == source.stride()
        groups.setdefault(kind, []).append((target, source))
    for group in groups.values():
        operation(*zip(*group))


class State:
    """Copies the variables of a plan from the trainer's buffers before a pass, and reports them
    after it."""

    def __init__(self, plan: StatePlan, device: torch.device, relaxed_rule: str) -> None:
        self.plan, self.variables = plan, plan.variables
        self.device = device
        self.relaxed_rule = relaxed_rule  # sync.name, if it has local steps or delayed updates
        self.arrays: dict[int, torch.Tensor] = {}
        # If this is set, it replaces the trainer's buffers in the passes of one step.
        self.staged: torch.Tensor | None = None

    def declarations(self) -> list[abi.Parameter]:
        averaged = [
            abi.parameter(each.name, each.get().shape, momentum=m)
            for each, m in self.plan.averaged.items()
        ]
        exact = [
            abi.parameter(each.name + BITS, [(each.get().nbytes + 1) // 2], momentum=1)
            for each in self.plan.exact
        ]
        return [*averaged, *exact, abi.parameter(SHARE, [1], momentum=1)] if self.variables else []

    def initialise(self, buffers: Any) -> None:
        """Lays out two scratch arrays like the trainer's: `floats` for the averaged part, `words`
        for the rest."""
        if not self.variables:
            return
        offsets = [
            (buffers[i] - buffers[0]) // ctypes.sizeof(ctypes.c_float)
            for i in range(len(self.variables) + 1)
        ]
        self.split = offsets[len(self.plan.averaged)]
        self.length = offsets[-1] + 1
        self.floats = torch.zeros(self.split, dtype=torch.float32, device=self.device)
        self.gains = torch.ones_like(self.floats)
        self.words = torch.zeros(self.length - self.split, dtype=torch.int16, device=self.device)
        self.words[-1] = 1
        self.views = {}
        for variable, offset in zip(self.variables, offsets):
            like = variable.get()
            if variable in self.plan.averaged:
                self.views[variable] = self.floats[offset : offset + like.numel()].view(like.shape)
                self.gains[offset : offset + like.numel()] = 1 / self.plan.averaged[variable]
            else:
                self.views[variable] = typed_view(self.words[offset - self.split :], like)
        self._gather()
        self.own = self._array(buffers[0])
        self.own.copy_(torch.cat([self.floats, self.words]))

    def _array(self, address: int) -> torch.Tensor:
        if address not in self.arrays:
            self.arrays[address] = abi.tensor_at(address, [self.length], self.device)
        return self.arrays[address]

    def _gather(self) -> None:
        """Copies the variables from the model into the scratch arrays."""
        copies = []
        for variable, view in self.views.items():
            value = variable.get()
            if value is None or value.shape != view.shape:
                raise LockstepError(
                    f"'{variable.name}' changed its shape", "register a cache with persistent=False"
                )
            copies.append((view, value))
        for_all(foreach_copy_, copies)

    def load(self, buffers: Any = None) -> None:
        """Copies the trainer's state into the model's variables.

        `buffers` may be an exponential moving average, so it supplies only the averaged variables.
        """
        if not self.variables:
            return
        floats = words = self.own
        if buffers is not None and self.staged is not None:
            floats = words = self.staged
        elif buffers is not None:
            floats = self._array(buffers[0])
        self.floats.copy_(floats[: self.split])
        self.words.copy_((words[self.split :] / words[-1]).round_())
        copies = []
        for variable, view in self.views.items():
            tensor = variable.get() if variable.in_place else None
            if tensor is not None and tensor.grad_fn is None:
                copies.append((tensor, view))
            else:
                variable.set(view)
        for_all(foreach_copy_, copies)

    @contextlib.contextmanager
    def editing(self, delayed: bool, stage: bool = False) -> Iterator[None]:
        """Keeps what the block changes, which must be the same on all ranks. A `delayed` update
        would overwrite it.

        Outside the update, a checkpoint may be reading the trainer's buffers. The changes are then
        only staged, and arrive there with the reports of the next passes.
        """
        if not self.variables:
            yield
            return
        self.load()
        self._gather()
        before = torch.cat([self.floats, self.words * self.own[-1]])
        yield
        self._gather()
        after = torch.cat([self.floats, self.words * self.own[-1]])
        if delayed and not same(before, after):
            message = (
                f"sync.name '{self.relaxed_rule}' does not support hooks that change the state of "
                "the model"
            )
            raise LockstepError(message, "set sync.name to bulk")
        edited = after.where(after != before, self.own)  # a 16-bit variable has rounded its value
        if stage:
            self.staged = edited
        else:
            self.own.copy_(edited)

    def report(self, call: abi.Pass) -> None:
        """Adds the variables' values after a forward pass to the trainer's statistics."""
        if not self.variables:
            return
        if self.relaxed_rule:
            for variable in self.plan.idle:
                if not same(variable.get(), self.views[variable]):
                    raise unsupported_by_rule(variable, self.relaxed_rule)
        self._gather()
        statistics = self._array(call.statistics[0])
        if not call.accumulate:
            statistics.zero_()
        # Undoing the momentum gives the microbatch's own statistics, which EMA and delayed rules
        # need.
        statistics[: self.split] += torch.lerp(
            self._array(call.buffers[0])[: self.split], self.floats, self.gains
        )
        if call.leading:
            statistics[self.split :] += self.words
