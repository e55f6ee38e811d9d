"""compress.name=auto for scripts and own loops. It times the steps, and executes the all-reduces
that comm/compress/auto/group_choice.h asks for."""

from __future__ import annotations

import enum
from collections.abc import Callable, Sequence
from typing import Any, Protocol

import torch

from .abi import DTYPE_CODES
from .audit.sampling import AllReduce
from .group import HOST, Buffer, Place
from .native import Native
from .step_clock import StepClock

LEVELS = "none", "int8", "int4", "int2"  # kAutoLevels
# The host waits for the GPU's times only in the first steps, which precede any CUDA graph.
FIRST_STEPS = 6
EXACT: list[dict[str, Any]] = [{"share": 1, "cpu_values": 0, "overlaps": True}]
Costs = Callable[[], "list[dict[str, Any]]"]


class Duty(enum.IntEnum):
    """A ChoiceDuty."""

    NONE = 0
    REPORT = 1
    DECIDE = 2
    APPLY = 3


class Deciders(Protocol):
    """The ranks that take a decision together. Group implements it."""

    place: Place
    delay: int  # the steps after which a started sum has almost always arrived
    before_close: list[Callable[[], None]]

    def prepare_for_thread(self) -> None: ...
    def start_sum(self, buffer: Buffer) -> Callable[[], None]: ...


class Choice:
    """The compressor of one exchange. It is constant unless the setting is `auto`.

    A step lasts from one end_step() to the next. Under a synchronisation rule, that is a period.
    """

    def __init__(
        self,
        setting: str,
        group: Deciders,
        probe: AllReduce,
        announce: Callable[[str], None],
        names: Sequence[str] = LEVELS,
        link: str = "",
    ) -> None:
        """Under `auto`, this is collective, and `group` is a connection of its own to all ranks of
        the model. On its first rank, `announce` gets a sentence on each change, once the new wait
        is known. The levels have `names`, of which the first is "none". Choices that name the same
        `link` share their probes."""
        self.names, self.link = names, link
        self.group, self.probe, self.announce = group, probe, announce
        self.clock = StepClock(is_on=setting == "auto")
        self.name = "none" if self.clock.is_on else setting
        self.parts = 0  # see AutoDecision
        self.is_settled = not self.clock.is_on  # the first selection has been measured
        self.is_off = False  # on this rank; the others learn it at the next decision
        self.steps, self.duty, self.needs_costs = 0, Duty.NONE, False
        self.finish: Callable[[], None] | None = None  # waits for the all-reduce in flight
        rank, ranks = group.place[:2]
        self.native = Native("choice", rank=rank, ranks=ranks, delay=group.delay)
        if self.clock.is_on:
            group.prepare_for_thread()
            group.before_close += [self._finish_sum, self.flush]

    def _ask(self, call: str, **request: Any) -> Any:
        """Returns the result of a method of GroupChoice, and takes over its state and its notes."""
        reply = self.native.ask(call, **request)
        if self.clock.is_on:
            self.name, self.parts = self.names[reply["level"]], reply["parts"]
            self.is_settled, self.needs_costs = reply["is_settled"], reply["needs_costs"]
            self.duty = Duty(reply["duty"])
        for note in reply["notes"]:
            self.announce(note)
        return reply["result"]

    def end_step(self, costs: Costs, is_typical: bool) -> bool:
        """Collective. Returns whether `name` has changed. `costs` returns the allowed levels."""
        before = self.name
        if self.clock.is_on:
            step = self.clock.end_step()
            self.steps += 1
            facts = dict(is_typical=is_typical, is_whole=step.is_whole, bytes=self.clock.bytes)
            # A group may have another backend for each type of device.
            link = {"link": f"{self.clock.device.type} {self.link}"} if self.link else {}
            self._ask("end_step", **facts, **link, **step.probe)
            while self.duty != Duty.NONE:
                self._finish_sum()
                self._do_duty(costs)
        return self.name != before

    def _do_duty(self, costs: Costs) -> None:
        """Collective. Executes one phase of a decision."""
        clock = self.clock
        if self.duty == Duty.REPORT:
            times = clock.read(waits=self.steps <= FIRST_STEPS)
            self._start_sum(*self._ask("report", times=times, is_off=self.is_off))
        elif self.duty == Duty.APPLY:
            if share := self._ask("apply"):
                clock.probe(share, self.probe)
        elif (used := self._ask("digest")) is None:
            self.stop()
        else:
            del clock.ended[:used]
            is_first = self.group.place.rank == 0
            name, share, steps, is_steady = (
                self._decide(costs) if is_first else ("none", 0, 1, False)
            )
            decided = dict(probe_share=share, steps=steps, is_steady=is_steady)
            self._start_sum(*self._ask("announce", level=self.names.index(name), **decided))

    def _decide(self, costs: Costs) -> Any:
        """Returns the fields of an Announcement. Costs take time to measure, so it avoids them."""
        level, *others = self._ask("decide", levels=costs() if self.needs_costs else EXACT)
        return self.names[level], *others

    def _start_sum(self, address: int, count: int) -> None:
        self.finish = self.group.start_sum(Buffer(address, count, DTYPE_CODES[torch.float32], HOST))

    def _finish_sum(self) -> None:
        finish, self.finish = self.finish, None
        if finish is not None:
            finish()

    def follow(self, name: str) -> None:
        """Takes a level that was selected elsewhere. All ranks do so at the same step."""
        self.name = name
        self._ask("follow", level=self.names.index(name))

    def flush(self) -> None:
        """Announces the latest change with what is known about it."""
        self._ask("flush")

    def stop(self) -> None:
        """Keeps the current level. All ranks must call it at the same step."""
        self.clock.is_on, self.is_settled = False, True
        self.flush()
