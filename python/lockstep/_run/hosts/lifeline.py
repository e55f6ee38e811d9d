"""Ends all ranks when one aborts or is lost, as an MPI launcher and the heartbeat would.

The ranks form a ring in a Gloo group of its own. Each waits for one *notice* from the previous
rank, and passes it on before it exits. The operating system closes the connection when a process
dies, and answers keepalive probes while its host is up, so a busy rank is never taken for lost.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import sys
import threading
import time
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import torch
from torch.distributed import PrefixStore  # type: ignore[attr-defined]

from ..._base import torch_private
from ..._base.library import COMMUNICATION, STOPPED, LockstepError, library
from . import sockets
from .arrival import STOP_SIGNALS, Arrival
from .carrier import LONGEST_CONNECT, LONGEST_WAIT

NOTICE_BYTES = 1 << 15
TEXT_LENGTH = 800  # of each text in a notice
SEND_WITHIN = timedelta(seconds=2)
LET_SCRIPT_CLEAN_UP_S = 0.5
PROBES = 5  # keepalive probes, and looks at the link, within WARN_AFTER_S
SILENT_FOR_S = 900  # about as long as Linux retransmits, which also limits a pause under torchrun
WARN_AFTER_S = 15
Outcome = dict[str, Any]  # fields of outcome.json


def _heartbeat_timeout_s(deadline_s: float) -> int:
    """Returns how long a host may be silent, or 0 for no limit. The range is that of
    comm/failure/mpi_heartbeat.cpp."""
    default_s = max(3, int(min(SILENT_FOR_S, deadline_s)))
    text = os.environ.get("LOCKSTEP_HEARTBEAT_TIMEOUT") or str(default_s)
    if not text.isdecimal() or not (int(text) == 0 or 3 <= int(text) <= 86400):
        raise LockstepError(
            "LOCKSTEP_HEARTBEAT_TIMEOUT must be an integer from 3 to 86400, or 0",
            "give the timeout in seconds, or 0 to turn the heartbeat off",
        )
    return int(text)


def describe(outcome: Outcome) -> str:
    """Returns the text that the rank with this outcome has printed."""
    reason = f"stopped by {outcome['reason']}" if outcome["status"] == "stopped" else ""
    return "\n  hint: ".join(filter(None, [reason or outcome["reason"], outcome.get("hint")]))


class Lifeline:
    """This rank's place in the ring."""

    def __init__(self, arrival: Arrival, device: Any, deadline_s: float) -> None:
        """Collective."""
        self.arrival = arrival
        self.previous, self.next = ((arrival.rank + each) % arrival.size for each in (-1, 1))
        self.outcome: Outcome = {}  # what this rank has recorded, for its notice
        self.report: Callable[[Outcome], None] = lambda outcome: print(
            f"lockstep: {describe(outcome)}", file=sys.stderr, flush=True
        )
        self.sending = threading.Lock()
        self.may_send = arrival.size > 1  # a rank sends only one notice
        self.stop_signal: Callable[[], int] = lambda: 0  # returns one that is no longer pending
        self.timeout_s = _heartbeat_timeout_s(deadline_s)
        store = PrefixStore("lifeline", arrival.store)
        every_s = max(1, min(self.timeout_s or WARN_AFTER_S, WARN_AFTER_S) // PROBES)
        with sockets.kept_alive(every_s, self.timeout_s) as self.connections:
            self.gloo = torch_private.gloo_group(
                store, arrival.rank, arrival.size, device, LONGEST_CONNECT
            )
        self.thread = threading.Thread(target=self._listen, name="lockstep lifeline", daemon=True)
        if arrival.size > 1:
            self.thread.start()
        if len(set(arrival.nodes)) > 1:
            threading.Thread(target=self._watch_link, name="lockstep link", daemon=True).start()

    def _watch_link(self) -> None:
        """Reports a pause of the link, and ends the job if a stop signal comes during one, because
        the ranks could not agree on a step."""
        reported: set[str] = set()
        nodes, rank = self.arrival.nodes, self.arrival.rank
        is_first = nodes.index(nodes[rank]) == rank  # of its node
        while self.thread.is_alive():
            silent = {k for k, v in sockets.silences(self.connections).items() if v > WARN_AFTER_S}
            number = max(self.stop_signal(), *signal.sigpending() & STOP_SIGNALS, 0)
            if silent and number:
                reason = signal.Signals(number).name
                self._end(dict(status="stopped", exit_code=STOPPED, reason=reason))
            for address in silent - reported if is_first else ():
                limit = f"up to {self.timeout_s} s (LOCKSTEP_HEARTBEAT_TIMEOUT)"
                text = f"{address} has not responded for {WARN_AFTER_S} s; waiting"
                sys.stderr.write(f"lockstep: warning: {text} {limit if self.timeout_s else ''}\n")
            reported = silent
            self.thread.join(WARN_AFTER_S / PROBES)

    def _send(self, notice: Outcome) -> None:
        """Passes a notice to the next rank, unless that has got one or is gone."""
        short = {
            key: value[:TEXT_LENGTH] if isinstance(value, str) else value
            for key, value in notice.items()
        }
        text = bytearray(json.dumps(short).encode().ljust(NOTICE_BYTES))
        with self.sending, contextlib.suppress(RuntimeError):
            if self.may_send:
                self.may_send = False
                tensor = torch.frombuffer(text, dtype=torch.uint8)
                self.gloo.send([tensor], self.next, 0).wait(SEND_WITHIN)

    def _listen(self) -> None:
        """Waits for the previous rank's notice or loss. Only an empty notice lets this rank run."""
        text = bytearray(NOTICE_BYTES)
        try:
            tensor = torch.frombuffer(text, dtype=torch.uint8)
            self.gloo.recv([tensor], self.previous, 0).wait(LONGEST_WAIT)
            notice = json.loads(text)
        except RuntimeError as error:
            notice = self._loss(is_silent="timed out" in str(error) or "route" in str(error))
        if notice:
            self._end(notice)

    def _end(self, notice: Outcome) -> None:
        """Passes the notice on, reports it, and ends this process with its exit code."""
        self._send(notice)
        try:
            if "reason" in notice:
                self.report(notice)
            if notice.get("failed_host"):
                time.sleep(LET_SCRIPT_CLEAN_UP_S)
        finally:
            library().lockstep_comm_abort(notice["exit_code"])

    def _loss(self, is_silent: bool) -> Outcome:
        """Returns the outcome after the previous rank was lost."""
        card, rank = self.arrival.cards[self.previous], self.previous
        error = f"rank {rank} was lost: its process {card['process']} on {card['host']} terminated"
        error += " unexpectedly"
        hint = "check for an out-of-memory kill (dmesg on that host), a crash or a manual kill"
        if is_silent:
            error = f"host {card['host']} with rank {rank} has not responded for {self.timeout_s} s"
            hint = "the host or its network is down"
        outcome = dict(status="failed", exit_code=COMMUNICATION, failed_host=card["host"])
        return dict(outcome, reason=f"communication error: {error}", error=error, hint=hint)

    def announce(self, exit_code: int) -> None:
        """Ends the other ranks with this exit code."""
        self._send({**self.outcome, "exit_code": exit_code})

    def close(self) -> None:
        """Collective. An empty notice announces a regular end."""
        self._send({})
        if self.arrival.size > 1:
            self.thread.join()
