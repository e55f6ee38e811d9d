"""Reports which ranks have not arrived at a collective, and the line of Python that each rank has reached.

A rank is blocked while its stack, its step and its counts of collectives stay the same. After run.deadline_s it starts
an inquiry, which the others answer through the store. It waits for them if it has begun more collectives than they
have, or if it is inside a call of torch.distributed. Only a rank that waits reports, unless none does.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import sys
import sysconfig
import threading
import time
import traceback
import zlib
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from ..._base import torch_private
from ..._base.library import COMMUNICATION, LockstepError
from ..._base.messages import OWN_FILES
from ..._base.user_code import is_users_code
from ..distributed.groups import Groups
from ..distributed.rendezvous import Store, peek
from ..options import Options
from ..progress.steps import Steps
from ..run_directory import RunDirectory
from .stack_timer import StackTimer

ANSWER_WITHIN_S = 5
AFTER_AN_END_S = 3  # once a rank has finished the script, those that wait for it need not wait for the deadline
MOST_LINES = 12
PYTHON_AND_LOCKSTEP = (sysconfig.get_path("stdlib") + "/", OWN_FILES, "<")
COMMUNICATING = (
    "distributed/distributed_c10d.py",
    "distributed/rendezvous.py",
    OWN_FILES + "_base/group.py",
    OWN_FILES + "_loop/lifetime.py",
)


class Position(NamedTuple):
    """A rank's answer to an inquiry."""

    line: str
    step: int
    counts: dict[str, int]
    communicating: bool
    ended: bool
    blocked_s: float


def _ranks_text(ranks: Iterable[int]) -> str:
    """ "rank 3" or "ranks 0-2, 5"."""
    ordered = sorted(ranks)
    runs = [[rank for _, rank in run] for _, run in itertools.groupby(enumerate(ordered), lambda at: at[1] - at[0])]
    listed = ", ".join(str(run[0]) if len(run) == 1 else f"{run[0]}-{run[-1]}" for run in runs)
    return f"ranks {listed}" if len(ordered) > 1 else f"rank {listed}"


def _line_of(stack: traceback.StackSummary, home: str) -> str:
    """The innermost line of the user's code, and the library function that it is in."""
    own = [each for each in stack if is_users_code(each.filename, home)]
    outside = [each for each in stack if not each.filename.startswith(PYTHON_AND_LOCKSTEP)] or list(stack)
    frame = (own or outside)[-1]
    inner = outside[-1]
    text = f"{frame.filename}:{frame.lineno}: {frame.line}"
    if inner is frame:
        return text
    return f"{text} (in {inner.name}() at {inner.filename.rpartition('-packages/')[2]}:{inner.lineno})"


def _waiting(positions: dict[int, Position]) -> set[int]:
    """The ranks that have begun more collectives than another member of some group."""
    return _differing_from(positions, min)


def _behind(positions: dict[int, Position]) -> set[int]:
    """The ranks that have begun fewer."""
    return _differing_from(positions, max)


def _differing_from(positions: dict[int, Position], extreme: Callable[[int, int], int]) -> set[int]:
    extremes: dict[str, int] = {}
    for each in positions.values():
        for name, count in each.counts.items():
            extremes[name] = extreme(count, extremes.get(name, count))
    return {rank for rank, each in positions.items() if not each.counts.items() <= extremes.items()}


class Hangs:
    """Watches the main thread from a supervising thread, and starts and answers inquiries."""

    def __init__(self, options: Options, groups: Groups, directory: RunDirectory, steps: Steps) -> None:
        self.groups = groups
        self.directory = directory
        self.steps = steps
        self.deadline_s = options.deadline_s
        script = options.command[0]
        self.home = os.getcwd() if script == "-m" else os.path.dirname(os.path.abspath(script))
        # Otherwise the timeouts that the script has chosen end the job, as under torchrun.
        self.ends_job = "run.deadline_s" in options.settings
        self.rank = groups.world.place.rank
        self.some_ended = self.ended = False
        self.state: object = None
        self.failed_at: traceback.StackSummary | None = None  # the main thread has left the script with an error
        self.changed_at = self.armed_at = self.asked_at = 0.0
        self.reported = False  # since the state has changed
        self.answered = 0  # the number of the last inquiry

    def _frame(self) -> Any:
        return sys._current_frames()[threading.main_thread().ident or 0]

    def poll(self, store: Store, ended: bool, timer: StackTimer) -> None:
        now = time.monotonic()
        self.ended = ended
        stack = [(id(frame), frame.f_lasti) for frame, _ in traceback.walk_stack(self._frame())]
        if (state := (stack, self.steps.count, self.groups.counts())) != self.state:
            self.state = state
            self.changed_at = now
            self.reported = False
        if now - self.armed_at > self.deadline_s / 8:
            # If a call holds the GIL, this thread cannot answer, but the timer still writes the stacks.
            timer.set(max(self.deadline_s, ANSWER_WITHIN_S) * 0.9)
            self.armed_at = now
        if (inquiry := store.add("inquiries", 0)) != self.answered:
            self._answer(store, inquiry)
        overdue = now - self.changed_at >= self.deadline_s and not self.reported
        abandoned = self.some_ended and min(now - self.changed_at, (now - self.asked_at) / 4) >= AFTER_AN_END_S
        if not ended and (overdue or abandoned):
            self.reported |= overdue
            self.asked_at = now
            self._investigate(store, overdue)

    def _answer(self, store: Store, inquiry: int) -> None:
        self.answered = inquiry
        stack = self.failed_at or traceback.extract_stack(self._frame())
        position = Position(
            line="has finished the script" if self.ended else "at " + _line_of(stack, self.home),
            step=self.steps.count,
            counts={name: count.collectives for name, count in self.groups.counts().items()},
            communicating=not self.ended and any(each.filename.endswith(COMMUNICATING) for each in stack),
            ended=self.ended,
            blocked_s=time.monotonic() - self.changed_at,
        )
        store.set(f"position/{inquiry}/{self.rank}", json.dumps(position))
        if not self.some_ended:
            self._keep_records(stack)

    def _keep_records(self, stack: traceback.StackSummary) -> None:
        with contextlib.suppress(OSError, RuntimeError):
            os.makedirs(records := f"{self.directory.path}/flight-records", exist_ok=True)
            with open(f"{records}/rank-{self.rank}.stack", "w") as file:
                file.writelines(stack.format())
            # NCCL counts a collective when it is enqueued. Only its flight recorder knows which ones have completed.
            if (trace := torch_private.nccl_trace()) is not None:
                with open(f"{records}/nccl_trace_rank_{self.rank}", "wb") as binary:
                    binary.write(trace)

    def _inquire(self, store: Store) -> dict[int, Position]:
        """The positions of the ranks that answer. Ranks that ask at the same time share one inquiry."""
        inquiry = store.add("inquiries", 0)
        if inquiry == 0 or peek(store, f"closed/{inquiry}"):
            inquiry += 1
            if store.add(f"opened/{inquiry}", 1) == 1:
                store.add("inquiries", 1)
        self._answer(store, inquiry)
        positions: dict[int, Position] = {}
        began = time.monotonic()
        while (missing := set(self.groups.everyone) - positions.keys()) and time.monotonic() - began < ANSWER_WITHIN_S:
            time.sleep(0.1)
            answers = {rank: peek(store, f"position/{inquiry}/{rank}") for rank in missing}
            positions.update({rank: Position(*each) for rank, each in answers.items() if each})
        store.set(f"closed/{inquiry}", "true")
        return positions

    def _is_abandoned(self, positions: dict[int, Position]) -> bool:
        """Whether a rank has finished the script without a collective that this one has begun."""
        own = positions[self.rank].counts
        exact = [name for name, count in self.groups.counts().items() if count.exact and name in own]
        ended = [each.counts for each in positions.values() if each.ended]
        return any(counts.get(name, own[name]) < own[name] for counts in ended for name in exact)

    def _investigate(self, store: Store, overdue: bool) -> None:
        positions = self._inquire(store)
        if self._is_abandoned(positions):
            problem = "a collective cannot complete, because a rank has finished the script without it"
            hint = "give all ranks equally many batches, or use DistributedDataParallel.join()"
            self.directory.abort(LockstepError(f"{problem}\n{self._report(positions)}", hint, COMMUNICATION))
        silent = len(positions) < len(self.groups.everyone)
        waiting = _waiting(positions) | {rank for rank, each in positions.items() if each.communicating}
        waits = self.rank in waiting
        all_blocked = all(each.blocked_s >= self.deadline_s / 2 and not each.ended for each in positions.values())
        if not overdue or not (waits or silent or (all_blocked and not waiting)):
            return
        verb = "has waited for other ranks" if waits or silent else "and all others have made no progress"
        text = f"rank {self.rank} {verb} for {self.deadline_s:g} s\n{self._report(positions)}"
        if self.ends_job and (waits or silent):
            hint = "if a rank needs longer between two collectives, increase run.deadline_s"
            self.directory.abort(LockstepError(text, hint, COMMUNICATION))
        # Ranks reach their deadlines at different times, so the counts identify a hang, not the inquiry.
        progress = json.dumps([(each.step, each.counts) for _, each in sorted(positions.items())])
        if store.add(f"warned/{zlib.crc32(progress.encode())}", 1) == 1:
            remedy = "" if self.ends_job else "\n  hint: set run.deadline_s to end the job at this point"
            self.directory.print(f"warning: {text}{remedy}")

    def positions(self, store: Store) -> str:
        """For the report of a communication error."""
        return self._report(self._inquire(store))

    def _report(self, positions: dict[int, Position]) -> str:
        behind = _behind(positions)
        absent = behind - _waiting(positions) or behind  # in a cycle, every rank also waits
        if not absent and positions[self.rank].communicating:
            absent = {rank for rank, each in positions.items() if not each.communicating}
        alike: dict[tuple[bool, int, str], list[int]] = {}
        for rank, each in positions.items():
            alike.setdefault((rank not in absent, each.step, each.line), []).append(rank)
        lines = []
        if silent := set(self.groups.everyone) - positions.keys():
            lines.append(
                f"  {self._where(silent)} did not answer: stopped, cut off, or in a call that holds the GIL; "
                f"see rank-{min(silent)}.log"
            )
        for (arrived, step, line), ranks in sorted(alike.items()):
            lines.append(f"  {self._where(ranks)}{'' if arrived else ' did not arrive'}, after step {step}, {line}")
        more = [f"  ... see {self.directory.path}/flight-records"] if len(lines) > MOST_LINES else []
        return "\n".join(lines[:MOST_LINES] + more)

    def _where(self, ranks: Iterable[int]) -> str:
        hosts = list(dict.fromkeys(self.groups.hosts[rank] for rank in sorted(ranks)))
        return f"{_ranks_text(ranks)} on {', '.join(hosts[:4])}{', ...' if len(hosts) > 4 else ''}"
