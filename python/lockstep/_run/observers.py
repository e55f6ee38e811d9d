"""The events of a running script, and the list of the components that observe them.

A component that notices an event reports it to `Observers`, and needs to know none of the
components that react. launcher.py fills the list, and so decides their order.
"""

from __future__ import annotations

import functools

from torch.optim import Optimizer


class Observer:
    """A component of `lockstep run` that reacts to events. It overrides those that it needs."""

    def before_step(self, completed: int, optimizer: Optimizer) -> None:
        """The optimizer is about to update the weights, after `completed` steps of this launch."""

    def after_step(self, step: int, optimizer: Optimizer) -> None:
        """The optimizer has updated the weights. `step` counts from 1 in each launch."""

    def before_further_update(self) -> None:
        """An engine is about to update further parameters in the step that has been counted."""

    def after_further_update(self) -> None:
        """The engine has updated those parameters."""

    def before_epoch(self, iteration: object, sampler: object, indices: object) -> None:
        """A DataLoader has drawn its first indices. `iteration` identifies its iterator."""

    def before_batch(self) -> None:
        """The script asks a DataLoader for a batch."""

    def after_batch(self, batch: object) -> None:
        """A DataLoader has delivered this batch."""

    def before_save(self, saved: object) -> None:
        """The script has called torch.save() with this object."""

    def after_save(self, path: str) -> None:
        """A save has ended, on any thread. The path is empty unless it is that of a single file."""

    def on_nonfinite_weights(self, step: int) -> None:
        """Saves from this step on may hold NaN or Inf. A step of 0 means a recovery."""

    def before_early_stop(self) -> None:
        """Collective. With --stage, a stop is about to abort a job that has made no step."""

    def before_blocked_stop(self) -> None:
        """A stop is about to abort a job in which a rank is blocked. Any thread reports it."""

    def before_abort(self) -> None:
        """This rank is about to abort the job, so buffered data must be written now."""

    def on_abrupt_stop(self) -> None:
        """A stop signal aborts the job before the script has ended."""

    def after_final_report(self) -> None:
        """This rank has reported why the job is aborted, and the other ranks can stay silent."""


EVENTS = [name for name in vars(Observer) if not name.startswith("_")]
IN_REVERSE = "before_step", "before_save"


class Observers(Observer):
    """Passes each event to all members.

    The members nest like context managers: they get the events before a step or a save in reverse
    order. The first member, which times these, therefore does not time the other members.
    """

    def __init__(self) -> None:
        self.members: list[Observer] = []
        for event in EVENTS:
            setattr(self, event, functools.partial(self._pass_on, event))

    def _pass_on(self, event: str, *arguments: object) -> None:
        for member in reversed(self.members) if event in IN_REVERSE else self.members:
            getattr(member, event)(*arguments)
