"""A barrier that fails, instead of hanging, if a rank does not come.

A script may evaluate on rank 0 alone, or skip an optimizer step in one group. The other ranks then
continue to their next collective and wait there. So a thread on every rank reports how many
collectives the rank has begun. A rank that is ahead of a waiting one has passed the barrier's place
in the program, and will not come. The result depends on the program's order, not on timing.
"""

from __future__ import annotations

import queue
import threading
import time
from array import array
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from ..group import Group
from ..library import LockstepError

INTERVAL_S = 0.1  # between two reports of a rank that is not at the barrier
# Other ranks may wait for rank 0 without a collective, such as by polling a file. Only a timeout
# resolves that.
TIMEOUT_S = 120.0
# Rank 0 may save or upload for a long time before it comes. This is the default timeout of Gloo.
TIMEOUT_OF_OTHERS_S = 1800.0


class Report(NamedTuple):
    """The state of one rank in one round."""

    offer: Any  # None unless the rank waits
    position: Mapping[str, int]
    has_ended: bool
    is_overdue: bool


def _is_behind(report: Report, furthest: Mapping[str, int]) -> bool:
    """Returns whether another rank has begun a collective that this rank has not reached."""
    return any(count < furthest[name] for name, count in report.position.items())


class OptionalBarrier:
    """One thread at a time may wait. All ranks must call close() before MPI ends."""

    def __init__(self, connection: Group, position: Callable[[], Mapping[str, int]]) -> None:
        """Collective. Starts the thread, which alone uses `connection`.

        `position` returns counters that are equal on all ranks that have them, at the same place in
        the program. The thread calls it.
        """
        self.connection = connection
        self.position = position
        self.offer: Any = None
        self.arrived_at = 0.0
        self.has_ended = False
        self.has_timed_out = False  # it becomes True on all ranks
        self.failure: LockstepError | None = None
        self.wake = threading.Event()
        self.answers: queue.SimpleQueue[list[Any] | None] = queue.SimpleQueue()
        self.thread = threading.Thread(target=self._run, name="lockstep barrier", daemon=True)
        if connection.place.size > 1:
            connection.prepare_for_thread()
            self.thread.start()

    def wait(self, offer: Any) -> list[Any] | None:
        """Returns the offers of all ranks, or None if a rank does not come. `offer` is not None."""
        if self.connection.place.size == 1:
            return [offer]
        if self.has_ended:
            return None
        self.arrived_at = time.monotonic()
        self.offer = offer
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
                if self.offer is None and not self.has_ended:
                    self.wake.wait(INTERVAL_S)
                self.wake.clear()
        except LockstepError as error:
            self.failure = error
            self.answers.put(None)

    def _round(self) -> bool:
        """Collective. Answers the waiting ranks if it can, and returns False once all have
        ended."""
        offer, has_ended = self.offer, self.has_ended
        counts = array("i", [offer is not None, has_ended])
        self.connection.allreduce_counts(counts, "a round of the synchronisation rule")
        waiting, ended = counts
        if waiting:
            timeout_s = TIMEOUT_S if self.connection.place.rank == 0 else TIMEOUT_OF_OTHERS_S
            is_overdue = offer is not None and time.monotonic() - self.arrived_at > timeout_s
            own = Report(offer, self.position(), has_ended, is_overdue)
            self._answer(own, self.connection.allgather_object(own))
        return ended < self.connection.place.size

    def _answer(self, own: Report, reports: list[Report]) -> None:
        """Releases this rank if all have come to the same place, or if one will never come."""
        is_overdue = any(each.is_overdue for each in reports)
        furthest: dict[str, int] = {}
        for each in reports:
            furthest.update(
                {name: max(count, furthest.get(name, 0)) for name, count in each.position.items()}
            )
        if all(each.offer is not None and not _is_behind(each, furthest) for each in reports):
            self._release([each.offer for each in reports])
            return
        self.has_timed_out |= is_overdue
        is_hopeless = is_overdue or any(each.has_ended for each in reports)
        if own.offer is not None and (is_hopeless or _is_behind(own, furthest)):
            self._release(None)

    def _release(self, answer: list[Any] | None) -> None:
        self.offer = None
        self.answers.put(answer)
