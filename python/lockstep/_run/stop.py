"""Turns a stop signal to any rank into something that the script understands, at the same step on all ranks.

A script that calls lockstep.should_stop() gets True. Otherwise, after an agreed step, a script with a SIGTERM handler
gets that signal, and any other is ended. Between two steps it is not in the middle of saving a checkpoint.

The script's SIGTERM handler also waits for that step if the signal comes from outside. Lightning's handler calls a
collective, and the ranks of transformers.Trainer would otherwise save different steps.
"""

from __future__ import annotations

import contextlib
import os
import signal
import sys
import threading
import time
from array import array
from collections.abc import Callable
from typing import Any

from .._base.group import Group
from .._base.stop import SIGNALS
from .groups import NO_DEADLINE, Groups
from .run_directory import RunDirectory
from .script import Ended

TERMINATE_WITHIN_S = 20  # without a handler and without another step; Slurm kills after 30 s by default
LONGEST_TIMER_S = 10


def _add(group: Group, values: list[int], tag: str) -> list[int]:
    counts = array("i", values)
    group.allreduce_counts(counts, tag)
    return counts.tolist()


class Stop:
    """The state of one rank between a stop signal and the end of its script.

        running    `requested` is 0. Signals collect in `received`, and the script's SIGTERM handler is held back.
           |       exchange() finds that some rank has a signal.
        requested  All ranks have the same `requested` and `passed`. The script continues.
           |       after_step() passes the agreed step. If no step is coming, _stop_without_step() acts instead.
        notified   `reason` is set. The script's handler has been called; without one, the script has been ended.

    Once the script has called should_stop(), `polled` is set. From then on its handler is not held back, and only
    poll() leads to `notified`, from either state.

    exchange() and _stop_without_step() run on a supervising thread. The other transitions are on the main thread.
    """

    def __init__(self, groups: Groups, directory: RunDirectory) -> None:
        """Collective."""
        self.groups = groups
        self.directory = directory
        self.polls = groups.connect(groups.everyone, NO_DEADLINE, name="lockstep.should_stop()")
        self.received: set[int] = set()  # by this rank
        self.handler: Any = signal.SIG_DFL  # the script's, of SIGTERM
        self.releases = False  # it runs as soon as the signal arrives
        self.requested = 0  # the signal, once the ranks have agreed
        self.requested_at = 0.0
        self.has_trained = False  # any rank had completed a step by then
        self.progress = (0, 0)  # the last step, and the collectives before it
        self.lock = threading.Lock()  # guards `progress` and `passed`
        self.passed: tuple[int, int] | None = None  # the script stops once its progress exceeds both
        self.polled = False
        self.reason = ""  # set once the script has been notified

    def install(self) -> None:
        self.pipe, wakeup = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        signal.set_wakeup_fd(wakeup, warn_on_full_buffer=False)
        for number in SIGNALS:
            signal.signal(number, self._on_signal)
        signal.signal(signal.SIGINT, signal.default_int_handler)
        self._intercept_sigterm_handler()
        # cli/run.cpp has blocked all stop signals. SIGUSR1 and SIGUSR2 stay blocked for DataLoader workers to inherit,
        # because launchers send them to the whole process group. The thread of exchange() receives them.
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM, signal.SIGINT, signal.SIGHUP])

    def _intercept_sigterm_handler(self) -> None:
        set_handler = signal.signal
        get_handler = signal.getsignal
        process = os.getpid()

        def is_ours(number: int) -> bool:
            return number == signal.SIGTERM and os.getpid() == process

        def set_or_keep(signalnum: int, handler: Any) -> Any:
            if not is_ours(signalnum):
                return set_handler(signalnum, handler)
            set_handler(signalnum, self._on_signal)  # raises outside the main thread, as libraries expect
            previous, self.handler = self.handler, handler
            return previous

        def restore_in_child() -> None:
            """A pool ends its workers with SIGTERM."""
            signal.set_wakeup_fd(-1)
            if get_handler(signal.SIGTERM) == self._on_signal:
                set_handler(signal.SIGTERM, self.handler)

        signal.signal = set_or_keep
        signal.getsignal = lambda signalnum: self.handler if is_ours(signalnum) else get_handler(signalnum)
        os.register_at_fork(after_in_child=restore_in_child)

    def _on_signal(self, number: int, frame: object) -> None:
        self.received.add(number)
        if number == signal.SIGTERM and (self.releases or self.polled) and callable(self.handler):
            self.releases = False
            self.handler(number, frame)

    def _has_handler(self, number: int) -> bool:
        handler = signal.getsignal(number)
        return callable(handler) and handler != self._on_signal

    def _signal(self) -> int:
        """The descriptor has the signals whose handlers the script has replaced, and it needs no main thread."""
        with contextlib.suppress(BlockingIOError):
            self.received.update(set(os.read(self.pipe, 4096)) & set(SIGNALS))
        return max(self.received, default=0)

    def _name(self) -> str:
        return signal.Signals(self.requested or self._signal() or signal.SIGTERM).name

    def exchange(self, ended: bool) -> int:
        """Collective, on a supervising thread. Returns the number of ranks whose script has ended."""
        control = self.groups.control
        signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)
        count, signals = _add(control, [ended, self._signal() > 0], "a round of supervision")
        if signals and not self.requested:
            with self.lock:  # no rank passes a step while they agree on the last one
                steps, collectives, numbers = zip(*control.allgather_object((*self.progress, self._signal())))
                self.requested = max(numbers)
                self.requested_at = time.monotonic()
                # The step counts diverge under DistributedDataParallel.join(), or if one rank has its own optimizer.
                self.passed = (0, max(collectives)) if max(steps) - min(steps) > 1 else (max(steps), -1)
                self.has_trained = max(steps) > 0
            self.directory.note(f"received {self._name()}; stopping")
        if self.requested and not (ended or self.polled or self.reason):
            self._stop_without_step()
        return count

    def _stop_without_step(self) -> None:
        """Before the first step there is nothing to save, and a script need not use torch.optim at all."""
        overdue = self.requested == signal.SIGTERM and time.monotonic() - self.requested_at > TERMINATE_WITHIN_S
        if self.has_trained and not overdue:
            return
        if not self._is_handled():
            self.directory.abort_stopped(self._name())
        self._pass_on(lambda number: os.kill(os.getpid(), number))

    def _is_handled(self) -> bool:
        return self._has_handler(signal.SIGTERM) or self._has_handler(self.requested)

    def _has_seen_signal(self) -> bool:
        """The script's handlers of the other signals run at once."""
        return any(map(self._has_handler, self.received - {signal.SIGTERM}))

    def _pass_on(self, send: Callable[[int], None]) -> None:
        self.reason = self._name()
        if not self._has_seen_signal():
            self.releases = True
            send(self.requested if self._has_handler(self.requested) else signal.SIGTERM)

    def _call_handler(self, number: int) -> None:
        handler: Any = self._on_signal if number == signal.SIGTERM else signal.getsignal(number)
        handler(number, sys._getframe())

    def explains(self, raised: BaseException) -> str:
        """The signal that caused the error, if any. Slurm sends SIGTERM to the DataLoader workers too."""
        return self._name() if self._signal() and "DataLoader worker" in str(raised) else ""

    def after_step(self, step: int) -> None:
        collectives = self.groups.collectives()
        with self.lock:
            self.progress = step, collectives
            passed = self.passed
        if passed is None or step <= passed[0] or collectives <= passed[1] or self.polled:
            return
        if not self._is_handled():
            self.reason = self._name()
            raise Ended
        if not self.reason:
            self._pass_on(self._call_handler)
            # The handler of transformers.Trainer acts after a delay, at which the ranks would be in different steps.
            for thread in threading.enumerate():
                if isinstance(thread, threading.Timer) and thread.interval <= LONGEST_TIMER_S:
                    thread.join(LONGEST_TIMER_S)

    def poll(self) -> bool:
        """Collective. lockstep.should_stop()."""
        self.polled = True
        mine = self._signal()
        counts = _add(self.polls, [mine == each for each in SIGNALS], "lockstep.should_stop()")
        self.reason = self.reason or next((each.name for each, count in zip(SIGNALS, counts) if count), "")
        return bool(self.reason)

    @staticmethod
    def ignore_signals() -> None:
        """The batch script repeats its signal, and Python restores the default actions while it exits."""
        for number in signal.SIGUSR1, signal.SIGUSR2:
            signal.signal(number, signal.SIG_IGN)

    def cause_of_end(self) -> str:
        """Why the script may have ended early, or "". It may have handled a signal before the agreed step."""
        return self.reason or (self._name() if self._signal() and self._has_seen_signal() else "")
