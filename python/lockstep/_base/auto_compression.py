"""compress.name=auto for scripts and own loops. All ranks of a model time their steps, and the
first one decides for them with comm/compress/auto/auto_choice.h."""

from __future__ import annotations

import json
import weakref
from collections.abc import Callable, Generator, Iterator, Sequence
from ctypes import byref, c_void_p
from typing import Any, Protocol

import torch
from torch import Tensor

from .audit.sampling import AllReduce
from .group import HOST, Buffer, Place
from .abi import DTYPE_CODES
from .library import ask_private
from .step_clock import PROBE_TIMES, STEP_TIMES, Step, StepClock

LEVELS = "none", "int8", "int4", "int2"  # kAutoLevels
# The host waits for the GPU's times only in the first steps, which precede any CUDA graph.
FIRST_STEPS = 6
MOST_STEPS = 16  # whose times travel together; a decision is due after eight
EXACT: list[dict[str, Any]] = [{"share": 1, "cpu_values": 0, "overlaps": True}]
ON_HOST: dict[str, Any] = {"dtype": torch.float32, "device": "cpu"}
Costs = Callable[[], "list[dict[str, Any]]"]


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
    ) -> None:
        """Under `auto`, this is collective, and `group` is a connection of its own to all ranks of
        the model. On its first rank, `announce` gets a sentence on each change, once the new wait
        is known. The levels have `names`, of which the first is "none"."""
        self.names = names
        self.group, self.probe, self.announce = group, probe, announce
        self.clock = StepClock(is_on=setting == "auto")
        self.name = "none" if self.clock.is_on else setting
        self.parts = 0  # see AutoDecision
        self.is_settled = not self.clock.is_on  # the first selection has been measured
        self.is_off = False  # on this rank; the others learn it at the next decision
        self.steps, self.due = 0, 1
        self.has_moved = False  # from its first level
        self.has_changed = self.has_probed = False
        self.is_overruled = False  # since the decision in flight has begun
        self.note = ""  # not announced yet
        self.reply: dict[str, Any] = {"parts": 0}  # the latest, on the first rank
        self.decision: Iterator[None] = iter(())  # that which is in flight
        self.finish: Callable[[], None] | None = None  # waits for its all-reduce
        self.handle = c_void_p()
        weakref.finalize(self, ask_private, "choose_compressor", byref(self.handle), None)
        if self.clock.is_on:
            group.prepare_for_thread()
            group.before_close += [self._finish_sum, self.flush]

    def end_step(self, costs: Costs, is_typical: bool) -> bool:
        """Collective. Returns whether `name` has changed. `costs` returns the allowed levels."""
        before = self.name
        if self.clock.is_on:
            self.clock.end_step(self.name if is_typical else "")
            self.steps += 1
            if self.steps == self.due:
                self.decision = self._decision(costs)
            next(self.decision, None)
        return self.name != before

    def _sum(self, values: Tensor) -> Generator[None, None, Tensor]:
        """Collective. Returns the sums over the ranks. From the first change or steady decision on,
        it lets a step pass meanwhile, so that the link's latency costs nothing."""
        buffer = Buffer(values.data_ptr(), values.numel(), DTYPE_CODES[values.dtype], HOST)
        self.finish = self.group.start_sum(buffer)
        if self.is_settled or self.has_moved:
            for _ in range(self.group.delay if self.is_settled else 1):
                yield
        self._finish_sum()
        return values

    def _finish_sum(self) -> None:
        finish, self.finish = self.finish, None
        if finish is not None:
            finish()

    def _decision(self, costs: Costs) -> Iterator[None]:
        """Collective. Gathers the times of all ranks, and applies the first rank's decision."""
        clock, (rank, ranks) = self.clock, self.group.place[:2]
        self.is_overruled = False
        own = clock.read(waits=self.steps <= FIRST_STEPS)[:MOST_STEPS]
        # Each rank fills only its own table, so the sum gathers them. A table's first row is a
        # header, and each further row has the times of a step.
        zeros = torch.zeros(ranks, 1 + MOST_STEPS, len(STEP_TIMES + PROBE_TIMES), **ON_HOST)
        zeros[rank, 0, 0], zeros[rank, 0, 1] = len(own), self.is_off
        zeros[rank, 1 : 1 + len(own)] = zeros.new_tensor(own).view(-1, zeros.shape[2])
        times = yield from self._sum(zeros)
        counts, are_off = times[:, 0, 0], times[:, 0, 1]
        if are_off.any():
            self.name = "none"
            self.stop()
            return
        count = int(counts.min())
        ended, clock.ended = clock.ended[:count], clock.ended[count:]
        decision = torch.zeros(5, **ON_HOST)  # only the first rank fills it, so the sum is its own
        if rank == 0:
            name, *others = self._decide(list(zip(ended, times[:, 1:].unbind(1))), costs)
            decision = decision.new_tensor([self.names.index(name), *others, self.reply["parts"]])
        level, share, steps, is_steady, parts = (yield from self._sum(decision)).tolist()
        if self.is_overruled:
            self.due = self.steps + 1
            return
        self.has_moved = self.has_moved or self.names[int(level)] != self.name
        if (
            self.names[int(level)] != self.name or not self.parts
        ):  # each change builds a new exchange
            self.name, self.parts = self.names[int(level)], int(parts)
        self.due, self.is_settled = self.steps + int(steps), self.is_settled or bool(is_steady)
        if share:
            self.has_probed = True
            clock.probe(share, self.probe)

    def _decide(self, rows: Sequence[tuple[Step, Tensor]], costs: Costs) -> Any:
        """Returns the decision on further steps, each of which has a row of times per rank. The
        least times leave out stragglers."""
        steps, probes = [], []
        for step, times in rows:
            waits_least = times[times[:, 0].argmin()]  # column 0 is wait_s
            if step.level == self.name and waits_least[0].isfinite():
                measured = dict(zip(STEP_TIMES, waits_least.tolist()))
                steps.append({**measured, "is_whole": step.is_whole})
            if step.probe:
                least = zip(PROBE_TIMES, times[:, len(STEP_TIMES) :].amin(0).tolist())
                probes.append({**dict(least), **step.probe, "ranks": len(times)})
        # The costs of the other levels take time to measure.
        levels = costs() if self.has_probed or self.name != "none" else EXACT
        level = self.names.index(self.name)
        request = {"level": level, "steps": steps, "probes": probes, "levels": levels}
        self.reply = reply = ask_private(
            "choose_compressor", byref(self.handle), json.dumps(request).encode()
        )
        if reply["level"] != level:
            # Neither the first steps nor the turns within a trial are a selection.
            if self.has_changed and not reply["is_trying"]:
                self.flush()
            self.has_changed = True
        self.note = reply["note"]
        if reply["is_steady"]:
            self.flush()
        return self.names[reply["level"]], reply["probe_share"], reply["steps"], reply["is_steady"]

    def follow(self, name: str) -> None:
        """Takes the level that another exchange has selected. All ranks do so at the same step."""
        if name != self.name:
            self.name, self.note, self.is_overruled = name, "", True

    def flush(self) -> None:
        """Announces the latest change with what is known about it."""
        note, self.note = self.note, ""
        if note:
            self.announce(note)

    def stop(self) -> None:
        """Keeps the current level. All ranks must call it at the same step."""
        self.clock.is_on, self.is_settled = False, True
        self.flush()
