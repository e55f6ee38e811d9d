"""Turns a stop signal to any rank into something that the script understands, at the same step on
all ranks. A request in the stop file counts as a signal to rank 0.

A script that calls lockstep.should_stop() gets True. Otherwise, once an agreed step is complete
(_base/stepping.py), a script with a SIGTERM handler gets that signal, and any other is ended.
Between two steps it is not in the middle of saving a checkpoint.

The script's SIGTERM handler also waits for that step if the signal comes from outside. Lightning's
handler calls a collective, and the ranks of transformers.Trainer would otherwise save different
steps.
"""

from __future__ import annotations

import contextlib
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from typing import NoReturn

from ..._base import job
from ..._base.relaxed.registry import rules
from ..._base.stop import SIGNALS, STOP_FILE_VARIABLE, StopFile
from ..distributed.groups import NO_DEADLINE, Groups, sum_counts
from ..observers import Observers
from ..progress.steps import Steps
from ..run_directory import RunDirectory
from ..script import Ended
from .handlers import Handlers

# After SIGTERM, the job waits this long for a step. By default, Slurm kills it after 30 s.
TERMINATE_WITHIN_S = 20
LONGEST_TIMER_S = 10
LOOK_EVERY_S = 0.5  # for a signal during a copy


class Stop:
    """The state of one rank between a stop signal and the end of its script.

        running    `requested` is 0. Signals collect in `handlers`, and the script's SIGTERM
                   handler is held back.
           |       exchange() finds that some rank has a signal.
        requested  All ranks have the same `requested` and `passed`. The script continues.
           |       after_step() passes the agreed step. If no step is coming,
           |       _stop_without_step() acts instead.
        notified   `reason` is set. The script's handler has been called; without one, the script
                   has been ended.

    Once the script has called should_stop(), `polled` is set. From then on its handler is not held
    back, and only poll() leads to `notified`, from either state.

    exchange() and _stop_without_step() run on a supervising thread. The other transitions are on
    the main thread.
    """

    def __init__(
        self,
        groups: Groups,
        directory: RunDirectory,
        observers: Observers,
        steps: Steps,
        is_staged: bool,
    ) -> None:
        """Collective. Opens the connection on which should_stop() agrees."""
        self.observers = observers
        self.steps = steps
        self.groups = groups
        self.directory = directory
        self.polls = groups.connect(groups.everyone, NO_DEADLINE, name="lockstep.should_stop()")
        self.handlers = Handlers()
        self.file = StopFile(groups.world.place.rank)
        # A job that the script submits must not inherit the stop file, and stop with this one.
        os.environ.pop(STOP_FILE_VARIABLE, None)
        self.requested = 0  # the signal, once the ranks have agreed
        self.requested_at = 0.0
        self.has_trained = False  # any rank had completed a step by then
        self.step = 0  # the last complete step
        self.lock = threading.Lock()  # guards `step` and `passed`
        # The script stops once its steps and its collectives exceed these two counts.
        self.passed: tuple[int, int] | None = None
        self.polled = False
        self.reason = ""  # set once the script has been notified
        # Staged data must be removed before a stop aborts a job that has made no step.
        self.is_staged = is_staged
        self.some_blocked = False  # a rank has been in one call for seconds
        if job.hosts is not None:
            job.hosts.lifeline.stop_signal = lambda: self.latest_signal()[1]

    def _signal(self) -> int:
        """Returns the stop signal that this rank has received, or 0."""
        return max(self.handlers.received(), default=0) or self.file.requested

    def has_sigterm(self) -> bool:
        return self._signal() == signal.SIGTERM

    def _name(self) -> str:
        return signal.Signals(self.requested or self._signal() or signal.SIGTERM).name

    def _collectives(self) -> int:
        """Counts the script's collectives, and the backward passes that a rule has kept local."""
        return self.groups.collectives() + sum(each.passes for each in rules())

    def latest_signal(self) -> tuple[float, int]:
        """Returns the time and the number of the last stop signal or SIGINT, or zeros."""
        self.handlers.received()
        own = [(time_s, number) for number, time_s in self.handlers.arrived_at.copy().items()]
        return max([(self.requested_at, self.requested), *own])

    def abort(self, reason: str) -> NoReturn:
        """Ends the job in the middle of a step."""
        if self.some_blocked:
            self.observers.before_blocked_stop()
        self.directory.abort_stopped(reason)

    def exchange(self, ended: bool, is_blocked: bool, *others: bool) -> list[int]:
        """Collective, on a supervising thread. Returns the number of ranks whose script has ended,
        and that of the ranks with each of the other flags. One collective disturbs training less
        than several."""
        control = self.groups.control
        signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)
        self.file.poll()
        flags: list[int] = [ended, self._signal() > 0, is_blocked, *others]
        count, signals, blocked, *counts = sum_counts(control, flags, "a round of supervision")
        self.some_blocked = blocked > 0
        if signals and not self.requested:
            with self.lock:
                # The lock keeps every rank from passing a step while they agree on the last one.
                own = (
                    self.step,
                    self._collectives(),
                    self._signal(),
                    ended or self.polled or self._is_handled(),
                )
                steps, collectives, numbers, are_handled = zip(*control.allgather_object(own))
                self.requested = max(numbers)
                self.requested_at = time.monotonic()
                # The step counts diverge under a synchronisation rule or DDP's join(), or if one
                # rank has its own optimizer.
                self.passed = (
                    (0, max(collectives)) if max(steps) - min(steps) > 1 else (max(steps), -1)
                )
                self.has_trained = max(steps) > 0
            self.directory.note(f"received {self._name()}; stopping")
            if self.is_staged and not (self.has_trained or all(are_handled)):
                self._clean_up_and_abort()
        if self.requested and not (ended or self.polled or self.reason):
            self._stop_without_step()
        return [count, *counts]

    @contextlib.contextmanager
    def interruptible(self, clean_up: Callable[[], None], since: float = 0) -> Iterator[None]:
        """Collective, while exchange() is not being called. Ends the job after `clean_up` if any
        rank gets a stop signal in this context, or has got one after the monotonic time `since`."""
        has_ended = threading.Event()

        def watch() -> None:
            while True:
                arrived_at, latest = self.latest_signal()
                number = max(signal.sigpending() & {*SIGNALS, signal.SIGINT}, default=0)
                number = latest if arrived_at > since else number
                own = -1 if has_ended.wait(LOOK_EVERY_S) else number  # 0: busy, with no signal
                highest = max(self.groups.control.gather_integers(own, "the wait for a copy"))
                if highest < 0:
                    return
                if highest > 0:
                    clean_up()
                    self.groups.control.gather_integers(0, "the end of the clean-up")
                    self.abort(signal.Signals(highest).name)

        watcher = threading.Thread(target=watch, name="lockstep copy", daemon=True)
        watcher.start()
        yield
        has_ended.set()
        watcher.join()

    def _clean_up_and_abort(self) -> None:
        """Collective. Cleans up and ends the job, while the script can neither step nor fail."""
        with self.lock, self.directory.aborting:
            sum_counts(self.groups.control, [0], "the start of the clean-up")
            self.observers.before_early_stop()
            sum_counts(self.groups.control, [0], "the end of the clean-up")
            self.abort(self._name())

    def _stop_without_step(self) -> None:
        """Stops the script if no step is coming at whose end it could stop.

        Before the first step there is nothing to save, and a script need not use torch.optim at
        all.
        """
        overdue = (
            self.requested == signal.SIGTERM
            and time.monotonic() - self.requested_at > TERMINATE_WITHIN_S
        )
        if self.has_trained and not overdue:
            return
        if not self._is_handled():
            self.abort(self._name())
        if self.steps.is_in_engine():
            return  # the handler would see only some of the parameters updated
        self._pass_on(lambda number: os.kill(os.getpid(), number))

    def _is_handled(self) -> bool:
        """Returns whether the script has a handler for SIGTERM or for the requested signal."""
        return self.handlers.exists(signal.SIGTERM) or self.handlers.exists(self.requested)

    def _has_seen_signal(self) -> bool:
        """Returns whether the script's handler of SIGUSR1 or SIGUSR2, which is never held back, has
        run."""
        return any(map(self.handlers.was_called, (signal.SIGUSR1, signal.SIGUSR2)))

    def _pass_on(self, send: Callable[[int], None]) -> None:
        """Notifies the script's handler through `send`, unless the script has seen a signal
        already."""
        self.reason = self._name()
        if not self._has_seen_signal():
            self.handlers.holds_sigterm = False
            send(self.requested if self.handlers.exists(self.requested) else signal.SIGTERM)

    def explains(self, raised: BaseException) -> str:
        """Returns the name of the signal that has caused the error, or "".

        Slurm sends SIGTERM to the DataLoader workers too, whose death is an error in the rank.
        """
        return self._name() if self._signal() and "DataLoader worker" in str(raised) else ""

    def after_step(self, step: int) -> None:
        """Notifies or ends the script if it has passed the step on which the ranks have agreed."""
        with self.lock:
            self.step = step
            passed = self.passed
        if passed is None or self.polled:
            return
        last_step, last_collective = passed
        if step <= last_step or self._collectives() <= last_collective:
            return
        rules().before_stop()
        if not self._is_handled():
            self.reason = self._name()
            raise Ended
        if not self.reason:
            self._pass_on(lambda number: self.handlers.call(number, sys._getframe()))
            # The handler of transformers.Trainer acts after a delay, at which the ranks would be in
            # different steps.
            for thread in threading.enumerate():
                if isinstance(thread, threading.Timer) and thread.interval <= LONGEST_TIMER_S:
                    thread.join(LONGEST_TIMER_S)

    def poll(self) -> bool:
        """Collective. Implements lockstep.should_stop(): returns whether any rank has a stop
        signal."""
        self.polled = True
        self.handlers.holds_sigterm = False
        mine = self._signal()
        counts = sum_counts(
            self.polls, [mine == each for each in SIGNALS], "lockstep.should_stop()"
        )
        self.reason = self.reason or next(
            (each.name for each, count in zip(SIGNALS, counts) if count), ""
        )
        return bool(self.reason)

    def cause_of_end(self) -> str:
        """Returns why the script may have ended early, or "".

        The script may have handled a signal before the agreed step.
        """
        return self.reason or (self._name() if self._signal() and self._has_seen_signal() else "")
