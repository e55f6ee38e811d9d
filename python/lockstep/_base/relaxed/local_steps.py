"""Turns the backward passes, steps and reads of a script into synchronisation points.

Equal weights in an evaluation give all ranks the same metrics, and so the same decisions about
early stopping and the learning rate. Equal weights in a save give the file the work of all groups.
"""

from __future__ import annotations

import functools
import os
import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any

import torch
from torch import nn
from torch.optim import Optimizer

from ..drift import next_check
from ..search import parameters_in
from ..stepping import Cycle
from .optimizers import Held, copies_in, is_from_torch
from .states import Event, Reason, State
from .synchroniser import Synchroniser, without_autograd

# A module with a smaller share of the trained values is not the model, but a layer such as a frozen
# batch norm, which a script may put into evaluation mode in every step.
MODEL_SHARE = 0.1
LONGEST_AUDIT_INTERVAL = 512  # backward passes
MANY_PASSES = 4  # without a step; they are gradient accumulation only if no weight changes


class LocalSteps(Synchroniser):
    """Applies a rule to the parameters of a script's optimizers. It runs on the training thread."""

    def __post_init__(self) -> None:
        super().__post_init__()
        self.cycle = Cycle()
        self.first_step = 1  # of the newest model
        self.audits = 0, 2  # the pass at which their intervals began to grow, and the next one
        self.repeats_audit = False  # one inside a closure cannot see the edits between steps
        # For each optimizer in a step: what it holds, and the pass that has last updated that.
        self.stepping: dict[int, tuple[list[Held], int]] = {}
        self.position: object = None  # the barrier's, when the optimizer's own code began
        self.calls: dict[object, tuple[int, int]] = {}  # the last run of steps that each followed

    def register(self, parameters: Mapping[str, torch.Tensor]) -> None:
        """Names the parameters of a model."""
        for name, each in parameters.items():
            if not self.passes or each not in self.optimizers.names:
                self.optimizers.names[each] = name
            self.links.device = self.links.device if each.is_cpu else each.device

    def after_pass(self, parameters: Iterable[torch.Tensor]) -> None:
        """Notes that the gradients of these parameters have been averaged, and runs due checks."""
        self.passes += 1
        self.transition(Event.LOCAL_WORK)
        if not self.is_local:
            return
        first, due = self.audits
        is_due = self.passes >= due
        if is_due:
            self.audits = first, first + next_check(self.passes - first, LONGEST_AUDIT_INTERVAL)
            self.repeats_audit = bool(self.stepping)
            self.synchronise(Reason.AUDIT)
        watches_all = is_due and self.passes >= self.passes_at_step + MANY_PASSES
        watched = (each for each in parameters if watches_all or id(each) not in self.outer.entries)
        self.checks.watch({self.optimizers.names[e]: e for e in watched if e.requires_grad})

    def before_step(self, optimizer: Optimizer, has_closure: bool, created_at: int) -> None:
        """Follows what the optimizer is about to update. It was created after that many passes."""
        held = [] if self.state is State.SYNCHRONOUS else self.optimizers.trained(optimizer)
        if not held:
            return
        entries = [self.outer.entries.get(id(each.parameter)) for each in held]
        updated_at = min(created_at if each is None else each.updated_at for each in entries)
        if self.passes == updated_at and not has_closure:
            # DDP would not synchronise this step either. Rank 0 may be tuning the finished model.
            if self.state is State.APART:
                self.before_read("a step without a backward pass")
            return
        if not (optimizer in self.optimizers.known or any(entries)):
            self._begin_model()
        elif self.repeats_audit:
            self.repeats_audit = False
            self.synchronise(Reason.AUDIT)
        with without_autograd():
            for each in held:
                if id(each.parameter) not in self.outer.entries:
                    self.outer.add(self.optimizers.names[each.parameter], each.parameter)
            self.checks.before_step(self.outer.parameters())
        self.stepping[id(optimizer)] = held, updated_at
        self.position = None if is_from_torch(optimizer) else self.barrier.position()

    def _begin_model(self) -> None:
        """Completes the earlier models, so that they need not change later, and starts a period."""
        if self.steps <= self.first_step or self.outer.saved:
            return  # it is a further optimizer of the same model, or of a resumed run
        self.before_read()
        if self.state is State.EQUAL:
            self.reset()
            self.cycle, self.stepping = Cycle(), {}
            self.first_step = self.steps + 1
            self.audits = self.passes - 1, self.passes + 1

    def outside_step(self, optimizer: Optimizer, closure: Callable[[], Any]) -> Callable[[], Any]:
        """Returns a closure whose collectives do not count as those of the optimizer."""

        @functools.wraps(closure)
        def uncounted() -> Any:
            self._check_collectives(optimizer)
            loss = closure()
            self.position = None if is_from_torch(optimizer) else self.barrier.position()
            return loss

        return uncounted

    def _check_collectives(self, optimizer: Optimizer) -> None:
        if self.position is not None and self.position != self.barrier.position():
            self.checks.communicating = type(optimizer).__name__

    def after_step(self, optimizer: Optimizer) -> None:
        """Counts the step, and synchronises if the period is over or the state requires it."""
        # A subclass that calls super().step() runs the hooks twice.
        held, updated_at = self.stepping.pop(id(optimizer), ([], self.passes))
        if self.passes == updated_at or self.state is State.SYNCHRONOUS:
            return
        self._check_collectives(optimizer)
        with without_autograd():
            for each in held:
                entry = self.outer.entries[id(each.parameter)]
                entry.updated_at = self.passes
                self.pending.add(entry.name)
                if each.tensor is not each.parameter:  # the script itself does this next
                    each.parameter.data.copy_(each.part(each.tensor))
            self.optimizers.search(optimizer, [each.parameter for each in held])
            # A step may return to earlier weights that all groups share.
            is_known = is_from_torch(optimizer) or self.outer.always_averages_state
            self.checks.after_step(may_have_copies=not is_known)
        self.optimizers.known[optimizer] = True
        self.transition(Event.LOCAL_WORK)
        self._count(optimizer)
        if self.cycle.ends_with(optimizer):
            if self.is_local and max(self.steps_in_period, 1) >= self.rule.period:
                self.synchronise(Reason.PERIOD)
            elif self.state is not State.APART:
                self.synchronise(Reason.STEP)
        self.position = self.barrier.position() if self.stepping else None

    def _count(self, optimizer: Optimizer) -> None:
        self.passes_at_step, self.steps_missed = self.passes, 0
        if self.cycle.begins_with(optimizer):
            self.steps += 1
            self.steps_in_period += 1
            self.steps_apart += 1
        if self.steps == 1:
            self.first_step_at = time.monotonic()
            self.steps_in_period = self.steps_in_period if self.outer.restored else 1
        self.steps_apart = max(self.steps_apart, 1)
        if not self.is_local:
            self.steps_in_period = 0

    def is_routine(self, call: object) -> bool:
        """Returns whether this call has followed the last three steps, or all of this model. It is
        then a part of the training, such as the update of a moving average."""
        first, last = self.calls.get(call, (self.steps, self.steps))
        first = first if last >= self.steps - 1 else self.steps
        self.calls[call] = first, self.steps
        return first <= max(self.steps - 2, self.first_step)

    def before_read(self, call: object = None) -> None:
        """Averages the replicas if all ranks can take part, unless `call` is given and routine."""
        if os.getpid() != self.links.process or (call is not None and self.is_routine(call)):
            return
        if not self.may_differ():
            self.steps_apart = 0
        elif not (self.barrier.has_timed_out or self.refused_at == self.place()):
            self.synchronise(Reason.READ)

    def before_first_read(self, module: nn.Module, call: object) -> None:
        """Like before_read(), for a call that is a save only if it is new and follows a step."""
        call = call, self.first_step
        if self.passes == self.passes_at_step and call not in self.calls:
            if not self.is_routine(call) and self.has_share(module, 0):
                self.before_read()

    def before_save(self, saved: object) -> None:
        """Like before_read(). Copies of the weights in `saved` get the average too."""
        weights = list(self.outer.parameters().values()) if self.state is State.APART else []
        with without_autograd():
            copies = copies_in(saved, weights) if weights and self.links.is_open() else []
            pairs = [(each.part(each.tensor), each.parameter) for each in copies]
            # A master with more precision moves with its parameter, and must keep that precision.
            pairs = [(copy, each) for copy, each in pairs if torch.equal(copy, each.to(copy))]
            self.before_read()
            for copy, each in pairs:
                copy.copy_(each)

    def has_share(self, module: nn.Module, share: float) -> bool:
        """Returns whether the module has more than this share of the values that it follows."""
        entries = self.outer.entries
        own: int = sum(e.numel() for e in parameters_in(module).values() if id(e) in entries)
        return own > share * sum(each.anchor.numel() for each in entries.values())

    def state_dict(self) -> dict[str, Any]:
        """Returns the outer state. It belongs to the current weights, which must be
        synchronised."""
        return {"steps_in_period": self.steps_in_period, "parameters": self.outer.state_dict()}

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Continues from the result of state_dict(), if the next step begins from its weights."""
        self.reset()
        self.steps, self.first_step = 0, 1
        self.outer.saved = dict(state["parameters"])
        self.steps_in_period = state["steps_in_period"]
