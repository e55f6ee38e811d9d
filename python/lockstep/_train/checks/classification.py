"""Decides how the trainer keeps each buffer and Python number that a forward pass may change.

probe.py runs the trial passes and provides the values. A variable is either averaged over the
microbatches of a step, like a running mean, or kept exactly as the step's first microbatch leaves
it, like a counter, or not tracked at all.
"""

from __future__ import annotations

import fnmatch
import functools
from dataclasses import dataclass
from typing import cast

import torch

from ..._base.library import LockstepError
from ..._base.messages import warn
from ..._base.nested import same
from ..settings import Settings
from ..state.buffers import StatePlan, unsupported_by_rule
from ..state.variables import ExtraState, Global, Variable

# A buffer with up to this many elements is saved even if the trial passes do not change it.
SMALL = 1024


@dataclass
class History:
    """The values of one variable in the trial passes. A value is None if the variable did not
    exist."""

    start: torch.Tensor  # before any pass
    first: torch.Tensor  # after the first pass
    repeated: torch.Tensor  # after a second pass on the same example
    varied: torch.Tensor  # after a second pass on another example instead

    @functools.cached_property
    def accumulates(self) -> bool:
        """Whether a second pass on the same example changes the variable again."""
        return not same(self.first, self.repeated)

    @functools.cached_property
    def follows_data(self) -> bool:
        """Whether the value after a pass depends on the example."""
        return not same(self.repeated, self.varied)


class Classifier:
    """Builds `plan` from the histories of the variables and the rules in `model.torch.buffers`."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.rules = [rule.rpartition("=")[::2] for rule in settings.buffers]  # (pattern, kind)
        self.plan = StatePlan()
        self.accumulating: set[Variable] = set()  # see History.accumulates

    def check_rules(self, variables: list[Variable]) -> None:
        """Raises LockstepError if a rule is malformed, or matches none of the variables."""
        labels = [each.label for each in variables]
        for pattern, kind in self.rules:
            if kind not in ("mean", "first") or not fnmatch.filter(labels, pattern):
                message = (
                    f"model.torch.buffers: '{pattern}={kind}' is malformed or matches no buffer"
                )
                raise LockstepError(message, 'use "pattern=mean" or "pattern=first"')

    def rule_for(self, variable: Variable) -> str:
        """Returns "mean" or "first" if one of the user's rules matches, and otherwise an empty
        string."""
        kinds = (
            kind for pattern, kind in self.rules if fnmatch.fnmatchcase(variable.label, pattern)
        )
        return next(kinds, "")

    def add(self, variable: Variable, history: History, is_frozen: bool) -> bool:
        """Adds the variable to the plan if the trainer must track it, and returns whether it must.

        `is_frozen` says that the variable is a parameter that is not trained.
        """
        if not _has_fixed_shape(variable, history):
            return False
        if history.accumulates:
            self.accumulating.add(variable)
        moves = history.accumulates or (history.follows_data and variable.persistent)
        if isinstance(variable, Global) and moves and not self._can_keep_exact(history):
            warn(
                f"'{variable.label}' changes in each pass, and sync.name '{self.settings.rule}' "
                "cannot save it"
            )
            return False
        if momentum := self._averaging_momentum(variable, history, moves):
            self.plan.averaged[variable] = momentum
        elif moves or self.rule_for(variable) or variable.is_batch_norm:
            self._add_exact(variable, history)
        elif _may_change_later(variable, history, is_frozen):
            self.plan.exact.append(variable)
            self.plan.idle.append(variable)
        else:
            return False
        return True

    def _can_keep_exact(self, history: History) -> bool:
        """Returns whether the synchronisation rule can give all ranks one exact value of a
        variable."""
        differs_between_ranks = self.settings.local_steps and history.follows_data
        return not (self.settings.delayed or differs_between_ranks)

    def _averaging_momentum(self, variable: Variable, history: History, moves: bool) -> float:
        """Returns the momentum with which the variable is averaged, or 0 if it is not averaged.

        The momentum is 1 for all variables except the running statistics of batch norm.
        """
        rule, first = self.rule_for(variable), history.first
        if variable.is_batch_norm and first.is_floating_point() and rule != "first":
            return cast(float, variable.module.momentum) or 1
        if not variable.in_place or rule == "first":
            return 0
        if rule != "mean" and not (moves and _is_statistic(history)):
            return 0
        if not first.is_floating_point():
            problem = f"'{variable.name}' has type {first.dtype} and cannot be averaged"
            raise LockstepError(problem, "use 'first'")
        return 1

    def _add_exact(self, variable: Variable, history: History) -> None:
        # Batch norm reads its counter only for a cumulative average, which has no momentum.
        is_counter = variable.is_batch_norm and not history.first.is_floating_point()
        is_unread = is_counter and variable.module.momentum is not None
        if not (is_unread or self._can_keep_exact(history)):
            raise unsupported_by_rule(variable, self.settings.rule)
        self.plan.exact.append(variable)


def _has_fixed_shape(variable: Variable, history: History) -> bool:
    """Returns whether the variable is a dense, non-empty tensor with the same shape after each
    pass.

    Raises LockstepError if a persistent buffer changes its shape.
    """
    first = history.first
    if first is None or first.numel() == 0 or first.layout != torch.strided:
        return False
    later = history.repeated, history.varied
    if all(each is not None and each.shape == first.shape for each in later):
        return True
    if variable.persistent:
        problem = f"the buffer '{variable.name}' changes its shape in the forward pass"
        hint = "give it a fixed shape, or register it with persistent=False if it is a cache"
        raise LockstepError(problem, hint)
    return False


def _may_change_later(variable: Variable, history: History, is_frozen: bool) -> bool:
    """Returns whether checkpoints should hold a variable that the later trial passes have not
    changed."""
    if not variable.persistent:
        return False
    is_small_buffer = history.first.numel() <= SMALL and not is_frozen
    was_initialised = not same(history.start, history.first)
    return was_initialised or is_small_buffer or isinstance(variable, ExtraState)


def _is_statistic(history: History) -> bool:
    """Returns whether the variable behaves like a running statistic, which can be averaged.

    Counters do not, nor do queues, which change other elements in each pass, nor do values that
    f32 cannot hold.
    """
    start, first, second = history.start, history.first, history.varied
    if start is None or start.shape != first.shape:
        start = first + 1  # the first pass has set every element
    fits_f32 = first.dtype in (torch.float32, torch.bfloat16, torch.float16)
    if not fits_f32 or not (start + second).isfinite().all():
        return False
    if not history.follows_data:
        return not same(second, second.round())
    changes_an_element_twice = bool(((start != first) & (first != second)).any())
    shifts = any(_is_shifted(first, second, axis) for axis in range(first.ndim))
    return changes_an_element_twice and not shifts


def _is_shifted(first: torch.Tensor, second: torch.Tensor, axis: int) -> bool:
    """Returns whether the first or the last slice of `first` along an axis is elsewhere in
    `second`.

    That happens in a queue that is built with cat() or roll().
    """
    before, after = (
        each.movedim(axis, 0).reshape(each.shape[axis], -1) for each in (first, second)
    )
    for end in 0, -1:
        if same(before[end], after[end]):
            continue
        is_recognisable = before[end].any() and (before == before[end]).all(1).sum() == 1
        if is_recognisable and (after == before[end]).all(1).any():
            return True
    return False
