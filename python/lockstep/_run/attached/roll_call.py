"""Finds out through a store whether all ranks reach a point, if some may never call Lockstep.

Each rank adds 1 to a counter. A rank that gives up adds CLOSED. Since add() is atomic, exactly one
rank sees the counter complete before it is closed, or is the first to close it before it is
complete. That rank publishes the result, so all ranks read the same one.
"""

from __future__ import annotations

import contextlib
import time
from typing import Any

CLOSED = 1 << 32
COMPLETE, INCOMPLETE = 1, 2  # the results; 0 until there is one
LONGEST_PAUSE_S = 0.2
RESULT_WITHIN_S = 30  # unless the rank that has to publish it has died


class RollCall:
    def __init__(self, store: Any, name: str, ranks: int) -> None:
        self.store, self.ranks = store, ranks
        self.counter, self.result = f"{name} counter", f"{name} result"
        self.has_closed = False  # this rank was the one that has closed it
        self.has_result = False

    def answer(self) -> None:
        if self.store.add(self.counter, 1) == self.ranks:
            self.store.add(self.result, COMPLETE)

    def close(self) -> None:
        """Ends the wait of all ranks, unless all have answered already."""
        closers, present = divmod(self.store.add(self.counter, CLOSED), CLOSED)
        if closers == 1 and present < self.ranks:
            self.has_closed = True
            self.store.add(self.result, INCOMPLETE)

    def is_complete(self, limit_s: float) -> bool:
        """Waits for the result. It closes the roll call after this time."""
        result = self._result_within(limit_s)
        if not result:
            self.close()
            result = self._result_within(RESULT_WITHIN_S)
        self.has_result = bool(result)
        return result == COMPLETE

    def _result_within(self, limit_s: float) -> int:
        began = time.monotonic()
        while not (result := int(self.store.add(self.result, 0))):
            if (waited_s := time.monotonic() - began) > limit_s:
                break
            time.sleep(min(0.005 + waited_s / 20, LONGEST_PAUSE_S))
        return result

    def forget(self) -> None:
        """Deletes the keys, because torchrun keeps its store when it restarts the ranks."""
        with contextlib.suppress(RuntimeError):  # not every store can delete
            self.store.delete_key(self.counter)
            self.store.delete_key(self.result)
