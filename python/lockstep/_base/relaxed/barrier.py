"""A barrier that fails, instead of hanging, if a rank does not come.

A script may evaluate on rank 0 alone, or skip an optimizer step in one group. The other ranks then
continue to their next collective and wait there. So a thread on every rank reports how many
collectives the rank has begun. A rank that is ahead of a waiting one has passed the barrier's place
in the program, and will not come. The result depends on the program's order, not on timing.
"""

from __future__ import annotations

import collections
import contextlib
import queue
import threading
import time
import zlib
from array import array
from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple

from ..group import ROUND, Group
from ..library import LockstepError

IDLE = "idle"  # the payload of a rank that waits only in case another one needs it
PARTIAL = "~"  # begins the name of a counter that only some ranks have
# The time between two reports of a rank that is not at the barrier. A report in flight delays the
# next barrier by several latencies, so they are frequent only once a rank has waited for one.
INTERVAL_S, SHORT_INTERVAL_S = 1.0, 0.1
# Other ranks may wait for rank 0 without a collective, such as for a message. Only a timeout
# resolves that.
TIMEOUT_S = 120.0
# Rank 0 may save or upload for a long time before it comes. This is the default timeout of Gloo.
TIMEOUT_OF_OTHERS_S = 1800.0


class Report(NamedTuple):
    """The state of one rank in one round."""

    payload: Any  # None unless the rank waits; True in place of a long one until all wait
    position: Mapping[str, int]
    has_ended: bool
    waited_s: float  # since any rank has last advanced
    timeout_s: float


def _is_behind(report: Report, furthest: Mapping[str, int]) -> bool:
    """Returns whether another rank has begun a collective that this rank has not reached."""
    return any(count < furthest[name] for name, count in report.position.items())


def _longest_call(reports: list[Report]) -> tuple[float, float]:
    """Returns the wait and the timeout of the rank that needs the others most urgently."""
    calls = [(e.waited_s, e.timeout_s) for e in reports if e.payload not in (None, IDLE)]
    return max(calls, key=lambda call: call[0] - call[1], default=(0, 0))


class OptionalBarrier:
    """One thread at a time may wait. All ranks must call close() before MPI ends."""

    def __init__(self, connection: Group, position: Callable[[], Mapping[str, int]]) -> None:
        """Collective. Starts the thread, which alone uses `connection`.

        `position` returns counters that are equal on all ranks that have them, at the same place in
        the program. The thread calls it.
        """
        self.connection = connection
        self.position = position
        self.payload: Any = None
        self.interval_s = INTERVAL_S
        self.timeout_s = self.advanced_at = 0.0
        self.positions: object = None  # those of all ranks in the last round
        self.wanted = threading.Event()  # is set while another rank waits long for this one
        self.lock = threading.Lock()
        self.has_ended = False
        self.has_timed_out = False  # it becomes True on all ranks
        self.failure: LockstepError | None = None
        self.wake = threading.Event()
        self.answers: queue.SimpleQueue[list[Any] | None] = queue.SimpleQueue()
        self.thread = threading.Thread(target=self._run, name="lockstep barrier", daemon=True)
        if connection.place.size > 1:
            connection.prepare_for_thread()
            self.thread.start()

    @contextlib.contextmanager
    def turn(self) -> Iterator[bool]:
        """Yields whether the block may wait. It may not if it has interrupted another one."""
        has_turn = self.lock.acquire(blocking=False)
        try:
            yield has_turn
        finally:
            if has_turn:
                self.lock.release()

    def wait(self, payload: Any, timeout_s: float = 0) -> list[Any] | None:
        """Returns all ranks' payloads, which are not None, or None if a rank does not come."""
        if self.connection.place.size == 1:
            return [payload]
        if self.has_ended:
            return None
        self.advanced_at = time.monotonic()
        is_first = self.connection.place.rank == 0
        self.timeout_s = timeout_s or (TIMEOUT_S if is_first else TIMEOUT_OF_OTHERS_S)
        self.payload = payload
        self.wake.set()
        answer = None if self.failure else self.answers.get()
        if self.failure:
            raise self.failure
        return answer

    def end(self) -> None:
        """Tells the other ranks that this rank will not come again. It does not block."""
        self.has_ended = True
        self.wake.set()

    def close(self) -> None:
        """Collective. Blocks until all ranks have called end() or close()."""
        self.end()
        if self.thread.is_alive():
            self.thread.join()

    def _run(self) -> None:
        try:
            while self._round():
                if self.payload is None and not self.has_ended:
                    self.wake.wait(self.interval_s)
                self.wake.clear()
        except LockstepError as error:
            self.failure = error
            self.answers.put(None)

    def _round(self) -> bool:
        """Collective. Answers the waiting ranks if it can, and returns False once all have
        ended."""
        payload, has_ended = self.payload, self.has_ended
        position = {} if payload is None else self.position()
        shared = sorted(each for each in position.items() if not each[0].startswith(PARTIAL))
        self.wanted.clear()
        # The library compares the tags of a call. So the usual round costs one latency.
        digest = zlib.crc32(repr((payload, shared)).encode())
        tag = f"{ROUND} {has_ended} {payload is None} {digest}"
        ranks = self.connection.place.size
        if self.connection.attempt("barrier", tag.encode()):
            if payload is not None:
                self._release([payload] * ranks)
            return not has_ended
        counts = array("i", [payload is not None, has_ended])
        self.connection.allreduce_counts(counts, "a round of the synchronisation rule")
        waiting, ended = counts
        if waiting:
            shown = payload if waiting == ranks or payload in (None, IDLE) else True
            waited_s = 0 if payload is None else time.monotonic() - self.advanced_at
            own = Report(shown, self.position(), has_ended, waited_s, self.timeout_s)
            reports = self.connection.allgather_object(own)
            if (positions := [each.position for each in reports]) != self.positions:
                self.positions, self.advanced_at = positions, time.monotonic()
            self._answer(own, reports)
        return ended < ranks

    def _answer(self, own: Report, reports: list[Report]) -> None:
        """Releases this rank if all have come to the same place, or if one will never come."""
        furthest: collections.Counter[str] = collections.Counter()
        for each in reports:
            furthest |= collections.Counter(each.position)
        are_behind = [_is_behind(each, furthest) for each in reports if each.payload is not None]
        if are_behind == [False] * len(reports):
            self._release([each.payload for each in reports])
            return
        if any(are_behind):
            self.interval_s = SHORT_INTERVAL_S
        longest_s, timeout_s = _longest_call(reports)
        self.has_timed_out |= longest_s > timeout_s
        is_overdue = longest_s > timeout_s or own.waited_s > own.timeout_s
        if own.payload is None:
            if longest_s > INTERVAL_S / 2:
                self.wanted.set()
        elif is_overdue or _is_behind(own, furthest) or any(each.has_ended for each in reports):
            self._release(None)

    def _release(self, answer: list[Any] | None) -> None:
        self.payload = None
        self.answers.put(answer)
