"""Lets the agents of all hosts agree on how an attempt has ended, in place of torchrun's exit
barrier. The ranks cannot do that, because one may still crash after they have disconnected.

The agent of rank 0 serves a store for this purpose, and the ranks pass on its address. When its
ranks have exited, each agent appends a *report* to one list in that store. The *verdict* follows
from the reports up to the one that completes or closes the list, so all agents read the same.
"""

from __future__ import annotations

import contextlib
import json
import socket
import sys
import threading
import time
from collections.abc import Callable
from datetime import timedelta
from typing import Any, NamedTuple

from ..._base.library import COMMUNICATION, STOPPED
from .arrival import client_of, peek, reach, serve

SILENT_FOR_S = 10  # an agent or a store that shows no sign of life for so long is taken for lost
KILL_AFTER_S = 30  # as long as torchrun lets the other ranks live after a failure
LOOK_EVERY_S, HURRIED_S = 1, 0.05  # while this host's ranks run, and afterwards
LONGEST_PAUSE = timedelta(days=20)  # of the link; the ranks decide when that ends the job


class Report(NamedTuple):
    """How the attempt has ended on one host, or, as the verdict, on all."""

    node: int
    host: str
    code: int | None  # None if it says nothing about the job
    is_signalled: bool  # the host exits in any case
    is_last: bool  # the host has no restart left
    closes: bool = False  # later reports do not count


def _precedence(report: Report) -> tuple[int, int]:
    """Returns a key that sorts a cause before the communication errors that follow from it."""
    order = {COMMUNICATION: 1, STOPPED: 2, 0: 3, None: 4}
    return order.get(report.code, 0), report.code or 0


def verdict_of(reports: list[Report], nodes: int) -> Report | None:
    """Returns the report that decides the exit code, with the flags of all hosts. Returns None
    while the list is neither complete nor closed."""
    missing = set(range(nodes))
    for count, report in enumerate(reports, 1):
        missing.discard(report.node)
        if report.closes or not missing:
            counted = reports[:count]
            return min(counted, key=_precedence)._replace(
                is_signalled=any(each.is_signalled for each in counted),
                is_last=any(each.is_last for each in counted),
            )
    return None


class Ending:
    """One agent's part in the agreement. A thread does all the talking, because a call of the
    store blocks while the link is down."""

    def __init__(
        self, node: int, nodes: int, address: Callable[[], Any], kill_ranks: Callable[[], None]
    ) -> None:
        """`address` returns the host and the port of the store, once the ranks have left them."""
        self.node, self.nodes, self.address = node, nodes, address
        self.server: Any = serve("127.0.0.1", 0) if node == 0 else None
        self.killer = threading.Timer(KILL_AFTER_S, kill_ranks)
        self.killer.daemon = True
        self.own: Report | None = None
        self.verdict: Report | None = None
        self.ranks_ended = threading.Event()
        self.on_signal: Report | None = None  # closes the list
        self.is_over = False
        self.answered = time.monotonic()  # the time of the store's latest answer
        self.beats: dict[int, tuple[int, float]] = {}  # each agent's count, and when it was new
        self.thread = threading.Thread(target=self._take_part, name="lockstep ending", daemon=True)
        self.thread.start()

    def agree(self, own: Report) -> Report | None:
        """Waits until the ranks of all hosts have exited, and returns the verdict. Returns None if
        the ranks have never connected, or if the store is lost."""
        self.killer.cancel()
        self.own, self.answered = own, time.monotonic()
        self.ranks_ended.set()
        while self.thread.is_alive() and time.monotonic() - self.answered < SILENT_FOR_S:
            self.thread.join(HURRIED_S)
        self.is_over = True
        return self.verdict

    def interrupt(self, leaves_job: bool) -> bool:
        """Ends the wait for the others after a stop signal, and returns whether there is one. If
        the host only `leaves_job`, they continue without it."""
        code = None if leaves_job else STOPPED
        host = socket.gethostname()
        self.on_signal = Report(self.node, host, code, not leaves_job, False, closes=True)
        return bool(self.address()) and self.thread.is_alive() and not self.is_over

    def _take_part(self) -> None:
        with contextlib.suppress(RuntimeError):  # the store is lost
            if (store := self._connect()) is None:
                return
            self._await_verdict(store)
            # set() expects no answer, so the store may end as soon as it has this key.
            store.set(f"has read {self.node}", "true")
            if self.server is not None:
                self._await_readers(store)

    def _connect(self) -> Any:
        """Returns a client of the store, or None if there is none to reach."""
        has_ended = False
        while not (address := self.address()):
            if has_ended:
                return None
            has_ended = self.ranks_ended.wait(LOOK_EVERY_S)
        if self.server is not None:
            return self.server
        if not reach(*address):
            return None
        store = client_of(*address)
        store.set_timeout(LONGEST_PAUSE)
        return store

    def _await_verdict(self, store: Any) -> None:
        """Shows that this agent is alive until its ranks have exited, and then sends its report."""
        while not self.ranks_ended.wait(LOOK_EVERY_S):
            reports = self._read(store)
            has_failed = any(each.code not in (None, 0, STOPPED) for each in reports)
            if has_failed and self.killer.ident is None:
                self.killer.start()
            if self.verdict is not None:
                return
        assert self.own is not None
        self._append(store, self.own)
        warn_at = time.monotonic() + SILENT_FOR_S
        while (reports := self._read(store)) and self.verdict is None:
            missing = sorted(set(range(self.nodes)) - {each.node for each in reports})
            if self.on_signal is not None:
                self._append(store, self.on_signal)
            elif self._are_lost(store, missing):
                _warn(missing, f"has not responded for {SILENT_FOR_S} s; deciding without it")
                self._append(store, self.own._replace(closes=True))
            else:
                if time.monotonic() > warn_at + LOOK_EVERY_S:
                    _warn(missing, "has a rank that has not exited yet; waiting")
                    warn_at = float("inf")
                self._pause()

    def _await_readers(self, store: Any) -> None:
        """Keeps the store until all other agents have read the verdict or are lost."""
        missing = list(range(self.nodes))
        while not self._are_lost(store, missing):
            self._pause()
            missing = [each for each in missing if not peek(store, f"has read {each}")]

    def _pause(self) -> None:
        # The interval grows with the hosts, to bound the load on the store.
        time.sleep(min(max(HURRIED_S, self.nodes / 200), LOOK_EVERY_S))

    @staticmethod
    def _append(store: Any, report: Report) -> None:
        store.append("reports", json.dumps(report) + "\n")

    def _read(self, store: Any) -> list[Report]:
        """Gives a sign of life, and returns the reports so far. It also sets the verdict."""
        store.add(f"beat {self.node}", 1)
        store.append("reports", "")  # otherwise get() would wait for the key
        reports = [Report(*json.loads(line)) for line in store.get("reports").splitlines()]
        self.verdict, self.answered = verdict_of(reports, self.nodes), time.monotonic()
        return reports

    def _are_lost(self, store: Any, nodes: list[int]) -> bool:
        """Returns whether none of these agents has given a sign of life for SILENT_FOR_S."""
        for node in nodes:
            count = store.add(f"beat {node}", 0)
            self.answered = now = time.monotonic()
            if node not in self.beats or self.beats[node][0] != count:
                self.beats[node] = count, now
                return False
        return all(self.answered - self.beats[node][1] > SILENT_FOR_S for node in nodes)


def _warn(nodes: list[int], text: str) -> None:
    sys.stderr.write(f"lockstep: warning: node {', '.join(map(str, nodes))} {text}\n")
