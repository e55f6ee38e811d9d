"""What follows from the shares of a window: the *limit* of a tensor, which is the coarsest level
that `auto` may use for it, or advice on a named compressor. See limits.h and advice.h in
comm/compress/audit."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from ..compression_plan import CompressionPlan
from ..native import Native
from .audit import Share

TEST_RULES: dict[str, float] = {}  # fields of LimitRules, which only tests change


def _rows(shares: Mapping[str, Share], compressors: Mapping[str, str]) -> list[tuple[Any, ...]]:
    return [(name, compressors[name], *share) for name, share in shares.items()]


class Limits:
    """The limits of some tensors. Only its methods change its attributes."""

    def __init__(self, levels: Sequence[str], first: str, say: Callable[[str], None]) -> None:
        """A new tensor has the limit `first`. `say` logs why tensors are held."""
        self.levels, self.say = levels, say
        self.coarsest: dict[str, str] = {}
        self.moved: dict[str, str] = {}  # the limits that a measured error has set
        self.is_harmed = False  # some tensor of the latest update
        self._next_retry_step = math.inf
        self._native = Native("limits", levels=len(levels), first=first, **TEST_RULES)

    def _ask(self, call: str, **request: Any) -> bool:
        """Makes a call, logs its notes, and returns whether a limit has changed."""
        reply = self._native.ask(call, **request)
        self.coarsest, self.moved = reply["coarsest"], reply["moved"]
        self.is_harmed = reply["is_harmed"]
        self._next_retry_step = reply.get("next_retry_step", math.inf)
        for note in reply["notes"]:
            self.say(note)
        return bool(reply["has_changed"])

    def admit(self, names: Sequence[str]) -> None:
        """Gives the first limit to those of the tensors that have none."""
        self._ask("admit", names=names)

    def resume(self, limits: Mapping[str, str], step: int) -> None:
        """Restores the limits of an earlier launch. Its exact tensors rest from `step` on."""
        self._ask("resume", limits=dict(limits), step=step)

    def update(self, shares: Mapping[str, Share], levels: Mapping[str, str], step: int) -> bool:
        """Takes the shares of a window at these levels, or no shares. Returns whether a limit has
        changed."""
        if shares or step >= self._next_retry_step:
            return self._ask("update", shares=_rows(shares, levels), step=step)
        self.is_harmed = False
        return False

    def finer_than(self, level: str) -> dict[str, str]:
        """Returns the limits, by tensor, that keep more bits than `level`."""
        finer = self.levels[: self.levels.index(level)] if self.coarsest else ()
        return {name: each for name, each in self.coarsest.items() if each in finer}


class Advice:
    """Logs compress.rules that keep tensors exact if their named compressor harms them."""

    def __init__(self, setting: CompressionPlan, say: Callable[[str], None]) -> None:
        rules = [f"{pattern}={name}" for pattern, name in setting.rules]
        self.say, self._native = say, Native("advice", label=setting.label, rules=rules)

    def update(self, shares: Mapping[str, Share], compressors: Mapping[str, str]) -> list[str]:
        """Takes the shares of a window, and returns the tensors that it has found to be harmed."""
        reply = self._native.ask("update", shares=_rows(shares, compressors))
        if reply["note"]:
            self.say(reply["note"])
        return list(reply["flagged"])
