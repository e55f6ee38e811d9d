"""Defines the parameters and the training steps of a script's optimizers.

A script may have several optimizers, and they may wrap each other. A training step begins with one
of them, the leader: the first to step, until another one steps twice in a row without it.
An engine, such as DeepSpeed's, updates the parameters in parts, and only its first call counts.
The step is complete once the other optimizers, the engine and a framework's loop have finished it.
"""

from __future__ import annotations

import collections
import itertools
import weakref
from typing import Any

import torch
from torch.optim import Optimizer
from torch.utils.weak import WeakIdKeyDictionary

RECENT_STEPS = 8  # enough to tell a regular optimizer from one that steps now and then


def parameters_of(optimizer: Optimizer) -> list[torch.Tensor]:
    return [each for group in optimizer.param_groups for each in group["params"]]


def is_capturing() -> bool:
    """Returns whether the current stream is capturing a CUDA graph."""
    return bool(torch.cuda.is_initialized() and torch.cuda.is_current_stream_capturing())


class Identities:
    """Numbers optimizers from 1 on, without keeping them alive.

    An id() would not do: whether a new optimizer gets that of a freed one differs between ranks.
    Even whether it is freed may differ, so that counts only for a script that creates one in each
    step: one that has stepped once and is freed passes its number to the next for its parameters.
    """

    def __init__(self) -> None:
        self.numbers: Any = WeakIdKeyDictionary()
        # By number, for the optimizers that have stepped only once.
        self.first_parameters: dict[int, weakref.ref[torch.Tensor]] = {}
        self.unused = itertools.count(1)

    def at_step(self, optimizer: Optimizer) -> int:
        """Returns the number of an optimizer that steps now."""
        number: int = self.numbers.get(optimizer, 0)
        if number:
            self.first_parameters.pop(number, None)
            return number
        first = next(iter(parameters_of(optimizer)), None)
        number = self.numbers[optimizer] = self._number_of_predecessor(first) or next(self.unused)
        if first is not None:
            self.first_parameters[number] = weakref.ref(first)
        return number

    def _number_of_predecessor(self, first: torch.Tensor | None) -> int:
        """Returns the number of a freed optimizer with this first parameter, or 0."""
        taken = set(self.numbers.values())
        for number, parameter in list(self.first_parameters.items()):
            if parameter() is None:
                del self.first_parameters[number]
            elif parameter() is first and number not in taken:
                return number
        return 0


class Cycle:
    """Follows the leader. It keeps the numbers of optimizers, so that their state can be freed."""

    def __init__(self) -> None:
        self.identities = Identities()
        self.leader = 0
        self.others: list[int] = []  # those that have stepped since the leader's last step
        self.last = 0  # the one that has ended the previous training step
        self.has_several = False  # the script has more than one optimizer

    def begins_with(self, optimizer: Optimizer) -> bool:
        """Records an optimizer's step, and returns whether it is the leader, or becomes it."""
        number = self.identities.at_step(optimizer)
        if number in (self.leader, *self.others) or not self.leader:
            self.last = self.others[-1] if self.others else self.leader
            self.leader, self.others = number, []
            return True
        self.others.append(number)
        self.has_several = True
        return False

    def ends_with(self, optimizer: Optimizer) -> bool:
        return self.last in (0, self.identities.numbers.get(optimizer))


class Completion:
    """Follows what remains of a step after the leader's update.

    A step waits only for as many optimizer calls as each recent step has had. An occasional call,
    which may be on a single rank, therefore does not make the ranks complete different steps.
    """

    def __init__(self) -> None:
        self.step = 0  # the latest complete step
        self.calls = 0  # the optimizer calls that have returned since the latest step began
        self.recent_calls: collections.deque[int] = collections.deque(maxlen=RECENT_STEPS)
        self.engines = 0  # the steps of engines that are running
        self.step_of_loop = 0  # the step that a framework's loop has begun and not yet counted

    def begin_step(self) -> None:
        if self.calls:
            self.recent_calls.append(self.calls)
        self.calls = 0

    def reaches(self, step: int) -> bool:
        """Records the latest step as complete if nothing of it remains. Returns whether it has
        become complete only now."""
        awaits_optimizer = self.calls < min(self.recent_calls, default=0)
        if awaits_optimizer or self.engines or step in (self.step, self.step_of_loop):
            return False
        self.step = step
        return True
