"""Defines the parameters and the training steps of a script's optimizers.

A script may have several optimizers, and they may wrap each other. A training step begins with one
of them, the leader: the first to step, until another one steps twice in a row without it.
"""

from __future__ import annotations

import torch
from torch.optim import Optimizer


def parameters_of(optimizer: Optimizer) -> list[torch.Tensor]:
    return [each for group in optimizer.param_groups for each in group["params"]]


def is_capturing() -> bool:
    """Returns whether the current stream is capturing a CUDA graph."""
    return bool(torch.cuda.is_initialized() and torch.cuda.is_current_stream_capturing())


class Cycle:
    """Follows the leader. It keeps the id() of optimizers, so that their state can be freed."""

    def __init__(self) -> None:
        self.leader = 0
        self.others: list[int] = []  # those that have stepped since the leader's last step
        self.last = 0  # the one that has ended the previous training step
        self.has_several = False  # the script has more than one optimizer

    def begins_with(self, optimizer: Optimizer) -> bool:
        """Records an optimizer's step, and returns whether it is the leader, or becomes it."""
        if id(optimizer) in (self.leader, *self.others) or not self.leader:
            self.last = self.others[-1] if self.others else self.leader
            self.leader, self.others = id(optimizer), []
            return True
        self.others.append(id(optimizer))
        self.has_several = True
        return False

    def ends_with(self, optimizer: Optimizer) -> bool:
        return self.last in (0, id(optimizer))
