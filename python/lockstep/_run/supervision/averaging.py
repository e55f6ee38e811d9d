"""Distinguishes local SGD from a script that has forgotten to synchronise its ranks.

The two look the same until the first average. So what would be a warning is only a note at first.
It is withdrawn when the ranks average their weights, and becomes a warning if they have not done so
after many steps or at the end.
"""

from __future__ import annotations

import contextlib

import torch
from torch.optim import Optimizer

from ..._base.drift import elements_of, is_comparable
from ..._base.stepping import parameters_of
from ..distributed.groups import Groups
from ..run_directory import RunDirectory

LONGEST_PERIOD = 1024  # steps; DiLoCo averages every 500


class Averaging:
    """Watches one parameter. A change between two optimizer steps, along with a collective, counts
    as an average."""

    def __init__(self, groups: Groups, directory: RunDirectory) -> None:
        self.groups = groups
        self.directory = directory
        self.seen = False
        # The watched parameter, a copy of its elements, and the count of collectives at that time.
        self.watched: tuple[torch.Tensor, torch.Tensor, int] | None = None
        # The result stays on the parameter's device, because reading it would wait for the GPU.
        self.changed: torch.Tensor | bool = False
        self.suspicions: list[tuple[int, str]] = []  # steps and messages; any thread appends

    def watch(self, optimizer: Optimizer) -> None:
        """Copies some elements of one parameter after a step, for the next update()."""
        first = next((each for each in parameters_of(optimizer) if each.requires_grad), None)
        if first is not None and is_comparable(first):
            with contextlib.suppress(RuntimeError):  # a wrapper may have released its storage
                self.watched = first, elements_of(first), self.groups.collectives()

    def update(self, may_wait: bool) -> None:
        """Looks for an average since the last step, and withdraws or confirms the suspicions.

        Unless `may_wait` is set, it waits for the GPU only while there is a suspicion.
        """
        watched, self.watched = self.watched, None
        if watched is not None:
            parameter, elements, collectives = watched
            if collectives != self.groups.collectives() and is_comparable(parameter):
                with contextlib.suppress(RuntimeError):
                    # The storage may have been released, or the parameter moved to another device.
                    self.changed = (elements_of(parameter) != elements).any() | self.changed
        if may_wait or self.suspicions:
            self.seen = bool(self.changed)
        if self.suspicions and self.seen:
            self.suspicions.clear()
            self.directory.print(
                "the ranks have averaged their weights, so they do not train independently"
            )
        elif self.suspicions and self.directory.step - self.suspicions[0][0] >= LONGEST_PERIOD:
            self.warn()

    def report(self, problem: str, may_average: bool) -> None:
        """Prints a warning, or a note that becomes one unless an average follows. Any thread may
        call it."""
        if not may_average:
            self.directory.print(f"warning: {problem}")
        elif not self.seen:
            self.directory.print(f"note: unless the script uses local SGD, {problem}")
            self.suspicions.append((self.directory.step, problem))

    def warn(self) -> None:
        """Prints the remaining suspicions as warnings."""
        while self.suspicions:
            self.directory.print(f"warning: {self.suspicions.pop(0)[1]}")
