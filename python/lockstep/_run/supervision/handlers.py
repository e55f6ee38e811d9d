"""Stands between the stop signals and the script's handlers of them.

One request often arrives several times: from Slurm or the MPI launcher, from the shell that wraps
the rank, and through the stop file. A handler that saves a checkpoint or calls a collective must
run only once for it.
"""

from __future__ import annotations

import contextlib
import math
import os
import signal
import time
from typing import Any

from ..._base.stop import SIGNALS
from .. import patches

# A signal within this time is a duplicate. A person who presses Ctrl-C again after a second means
# it.
DUPLICATE_WITHIN_S: dict[int, float] = {
    signal.SIGINT: 1,
    signal.SIGTERM: 10,
    signal.SIGUSR1: 10,
    signal.SIGUSR2: 10,
}


class Handlers:
    """Replaces signal.signal() and signal.getsignal(), so that the script sees only its own
    handlers."""

    def __init__(self) -> None:
        self.holds_sigterm = True  # the script's SIGTERM handler is held back
        self._of_script: dict[int, Any] = dict.fromkeys(SIGNALS, signal.SIG_DFL)
        self._of_script[signal.SIGINT] = signal.default_int_handler
        self.arrived_at: dict[int, float] = {}  # when received() has last found each signal
        self._called_at: dict[int, float] = {}
        self._received: set[int] = set()
        self._set_handler = signal.signal
        self._get_handler = signal.getsignal
        self._process = os.getpid()
        # The pipe exists before install(), because the report of an earlier error reads it too.
        self._pipe, self._wakeup = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)

    def install(self) -> None:
        signal.set_wakeup_fd(self._wakeup, warn_on_full_buffer=False)
        for number in self._of_script:
            self._set_handler(number, self._on_signal)
        patches.assign("signal.signal", self._replace)
        patches.assign("signal.getsignal", self._look_up)
        os.register_at_fork(after_in_child=self._restore_in_child)
        # cli/run.cpp has blocked all stop signals. SIGUSR1 and SIGUSR2 stay blocked for DataLoader
        # workers to inherit, because launchers send them to the whole process group. A supervising
        # thread receives them.
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM, signal.SIGINT, signal.SIGHUP])

    def received(self) -> set[int]:
        """Returns the stop signals so far.

        The wakeup pipe has them even while the main thread is too busy to run a handler.
        """
        with contextlib.suppress(BlockingIOError):
            numbers = self._of_script.keys() & os.read(self._pipe, 4096)
            self._received.update(numbers)
            self.arrived_at.update(dict.fromkeys(numbers, time.monotonic()))
        return self._received & set(SIGNALS)

    def exists(self, number: int) -> bool:
        """Returns whether the script has a handler for this signal."""
        return callable(self._of_script.get(number))

    def was_called(self, number: int) -> bool:
        return number in self._called_at

    def call(self, number: int, frame: object) -> None:
        """Calls the script's handler, if it has one and this is not a duplicate. On the main
        thread."""
        now = time.monotonic()
        since_last_s = now - self._called_at.get(number, -math.inf)
        if self.exists(number) and since_last_s >= DUPLICATE_WITHIN_S[number]:
            self._called_at[number] = now
            self._of_script[number](number, frame)

    def ignore(self) -> None:
        """Ignores all stop signals from now on.

        A duplicate may still arrive, and Python restores the default actions while it exits.
        """
        for number in SIGNALS:
            self._set_handler(number, signal.SIG_IGN)

    def _on_signal(self, number: int, frame: object) -> None:
        self._received.add(number)
        if number != signal.SIGTERM or not self.holds_sigterm:
            self.call(number, frame)

    def _is_ours(self, number: int) -> bool:
        return number in self._of_script and os.getpid() == self._process

    def _replace(self, signalnum: int, handler: Any) -> Any:
        """Replaces signal.signal(): stores the script's handler, and returns its previous one."""
        if not self._is_ours(signalnum):
            return self._set_handler(signalnum, handler)
        ignores = signalnum != signal.SIGTERM and handler == signal.SIG_IGN
        is_passed = ignores or (signalnum == signal.SIGINT and not callable(handler))
        # This raises outside the main thread, as libraries expect.
        self._set_handler(signalnum, handler if is_passed else self._on_signal)
        previous = self._of_script[signalnum]
        self._of_script[signalnum] = handler
        return previous

    def _look_up(self, signalnum: int) -> Any:
        """Replaces signal.getsignal(): returns the script's handler."""
        return (
            self._of_script[signalnum] if self._is_ours(signalnum) else self._get_handler(signalnum)
        )

    def _restore_in_child(self) -> None:
        """Gives a forked child the script's own handlers, so that a pool can end it with SIGTERM.

        SIGUSR1 and SIGUSR2 announce the time limit, so they do not get their default, fatal action.
        """
        signal.set_wakeup_fd(-1)
        for number, handler in self._of_script.items():
            is_warning = number in (signal.SIGUSR1, signal.SIGUSR2)
            if self._get_handler(number) == self._on_signal and (
                callable(handler) or not is_warning
            ):
                self._set_handler(number, handler)
