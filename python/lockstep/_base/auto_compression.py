"""compress.name=auto for scripts and own loops. All ranks of a model time their steps, and the
first one decides for them with comm/compress/auto_choice.h."""

from __future__ import annotations

import json
import weakref
from collections.abc import Callable
from ctypes import byref, c_void_p
from typing import Any, cast

from .audit.sampling import AllReduce
from .group import Group
from .library import ask_private
from .step_clock import StepClock

# The host waits for the GPU's times only in the first steps, which precede any CUDA graph.
FIRST_STEPS = 6


def _least(probes: list[dict[str, Any]]) -> dict[str, Any]:
    """Returns the least times of the ranks' probes. That leaves out stragglers."""
    return {key: min(each[key] for each in probes) for key in probes[0]}


class Choice:
    """The compressor of one exchange. It is constant unless the setting is `auto`.

    A step lasts from one end_step() to the next. Under a synchronisation rule, that is a period.
    """

    def __init__(
        self, setting: str, group: Group, probe: AllReduce, announce: Callable[[str], None]
    ) -> None:
        """`group` has all ranks of the model. On its first rank, `announce` gets a sentence on
        each change, once the new wait is known."""
        self.group, self.probe, self.announce = group, probe, announce
        self.clock = StepClock(is_on=setting == "auto")
        self.name = "none" if self.clock.is_on else setting
        self.is_settled = not self.clock.is_on  # the first selection has been measured
        self.is_off = False  # on this rank; the others learn it at the next decision
        self.untimed = 0  # the next steps that are not typical of the level
        self.steps, self.due = 0, 1
        self.has_changed = False
        self.note = ""  # not announced yet
        self.handle = c_void_p()
        weakref.finalize(self, ask_private, "choose_compressor", byref(self.handle), None)

    def end_step(self, costs: Callable[[], list[dict[str, Any]]]) -> bool:
        """Collective. Returns whether `name` has changed. `costs` returns the allowed levels."""
        clock, before = self.clock, self.name
        if not clock.is_on:
            return False
        clock.end_step("" if self.untimed else self.name)
        self.untimed, self.steps = max(self.untimed - 1, 0), self.steps + 1
        if self.steps < self.due:
            return False
        own = clock.read(waits=self.steps <= FIRST_STEPS), self.is_off
        times, off = zip(*self.group.allgather_object(own))
        if any(off):
            self.name = "none"
            self.stop()
            return self.name != before
        rows = list(map(list, zip(*times)))
        del clock.ended[: len(rows)]
        decision = self._decide(rows, costs) if self.group.place.rank == 0 else None
        self.name, share, steps, is_steady = cast(Any, self.group.broadcast_object(decision))
        self.due, self.is_settled = self.steps + steps, self.is_settled or is_steady
        if share:
            clock.probe(share, self.probe)
        return self.name != before

    def _decide(self, rows: list[list[dict[str, Any]]], costs: Callable[[], object]) -> Any:
        """Returns the decision on further steps, each of which has the times of all ranks."""
        typical = (row for row in rows if all(each["level"] == self.name for each in row))
        timed = filter(None, ([each for each in row if "wait_s" in each] for row in typical))
        probes = filter(None, ([each["probe"] for each in row if each["probe"]] for row in rows))
        request = {
            "level": self.name,
            "steps": [min(row, key=lambda each: each["wait_s"]) for row in timed],
            "probes": [{**_least(each), "ranks": len(each), "levels": costs()} for each in probes],
        }
        reply = ask_private("choose_compressor", byref(self.handle), json.dumps(request).encode())
        if reply["level"] != self.name:
            if self.has_changed:  # the first steps are no selection
                self.flush()
            self.has_changed = True
        self.note = reply["note"]
        if reply["is_steady"]:
            self.flush()
        return reply["level"], reply["probe_share"], reply["steps"], reply["is_steady"]

    def flush(self) -> None:
        """Announces the latest change with what is known about it."""
        note, self.note = self.note, ""
        if note:
            self.announce(note)

    def stop(self) -> None:
        """Keeps the current level. All ranks must call it at the same step."""
        self.clock.is_on, self.is_settled = False, True
        self.flush()
