"""A lane's protocol: the state machines of comm/lanes, whose headers define the terms."""

from __future__ import annotations

import enum
import weakref
from collections.abc import Sequence
from ctypes import c_int64, c_void_p
from typing import Any

from ..._base.native import private_function

NO_SITE = -1  # kNoSite
NO_DOUBT = 0, 0, 0  # the Ballot of a member that has found the expected site


class Duty(enum.IntEnum):
    """A RoundDuty."""

    NONE = 0
    ATTEMPT = 1
    WAKE = 2
    END = 3


def _function(name: str) -> Any:
    return private_function(f"lane_{name}", c_int64)


def _array(values: Sequence[int]) -> Any:
    return (c_int64 * len(values))(*values)


class Protocol:
    """Only the channel's executor may call its methods. Any thread may read the attributes."""

    def __init__(self, members: int) -> None:
        self.members, self.handle = members, c_void_p(_function("new")())
        weakref.finalize(self, _function("free"), self.handle).atexit = False
        self._read_calls()

    def _call(self, name: str, *arguments: Any) -> int:
        given = (c_int64(each) if isinstance(each, int) else each for each in arguments)
        return int(_function(name)(self.handle, *given))

    def _read_calls(self) -> None:
        self.due, self.first_awake = self._call("due"), self._call("first_awake")

    def count(self, step: int) -> None:
        self._call("count", step)

    def duty(self, call: int) -> Duty:
        if call < self.due:
            return Duty.NONE
        duty = Duty(self._call("duty", call))
        self._read_calls()
        return duty

    def recurrence(self) -> list[int]:
        self._call("own", own := _array([0, 0, 0]))
        return list(own)

    def attempt(self, call: int, total: Sequence[int]) -> None:
        self._call("attempt", call, _array(total), self.members)
        self._read_calls()

    def end_round(self, skipped: int) -> None:
        self._call("end_round", skipped)
        self._read_calls()

    def rounds_to_skip(self, is_idle: bool) -> int:
        return self._call("rounds_to_skip", is_idle)

    def scale_rounds(self, factor: int, divisor: int) -> None:
        """All members call it between the same two calls, when a step gets more or fewer."""
        self._call("scale_rounds", factor, divisor)

    def agree(self, calls: Sequence[tuple[int, int]]) -> None:
        """Takes the shape and the site of each of the latest calls."""
        self._call("agree", _array([each for call in calls for each in call]), len(calls))

    def expected(self, shape: int) -> int:
        return self._call("expected", shape)

    def ballot(self, shape: int, found: int) -> tuple[int, ...]:
        self._call("ballot", shape, found, ballot := _array(NO_DOUBT))
        return tuple(ballot)

    def advance(self, shape: int, tally: Sequence[int]) -> int:
        return self._call("advance", shape, _array(tally), self.members)
