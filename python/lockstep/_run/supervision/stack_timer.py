"""Writes the stacks of all threads to a file after a delay, even while a call holds the GIL.

faulthandler.dump_traceback_later() does the same, but a process has only one such timer, and the
script may use it. This one is a POSIX timer, whose signal goes to the thread that created it and so
interrupts no call of the script.
"""

from __future__ import annotations

import ctypes
import faulthandler
import signal
import threading
from time import CLOCK_MONOTONIC

SIGNAL = signal.SIGRTMIN + 11  # libraries take real-time signals from both ends of the range
SIGEV_THREAD_ID = 4


class Event(ctypes.Structure):
    """Linux's struct sigevent."""

    _fields_ = [
        ("value", ctypes.c_void_p),
        ("signal", ctypes.c_int),
        ("notify", ctypes.c_int),
        ("thread", ctypes.c_int),
        ("padding", ctypes.c_int * 11),
    ]


class StackTimer:
    """A timer that dumps the stacks to a descriptor. Create, set and close it on one thread.

    If the system refuses a timer, it does nothing.
    """

    def __init__(self, descriptor: int) -> None:
        self.library = ctypes.CDLL("librt.so.1")
        self.timer = ctypes.c_void_p()
        event = Event(signal=SIGNAL, notify=SIGEV_THREAD_ID, thread=threading.get_native_id())
        self.exists = (
            self.library.timer_create(
                CLOCK_MONOTONIC, ctypes.byref(event), ctypes.byref(self.timer)
            )
            == 0
        )
        faulthandler.register(SIGNAL, descriptor)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [SIGNAL])

    def set(self, delay_s: float) -> None:
        """Dumps the stacks after this delay, unless set() is called again before then."""
        interval_and_delay = (ctypes.c_long * 4)(0, 0, int(delay_s), int(delay_s % 1 * 1e9))
        if self.exists:
            self.library.timer_settime(self.timer, 0, interval_and_delay, None)

    def close(self) -> None:
        if self.exists:
            self.library.timer_delete(self.timer)
        self.exists = False
