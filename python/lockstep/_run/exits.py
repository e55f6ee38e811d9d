"""Performs the steps of Python's shutdown early, while the ranks are still connected."""

from __future__ import annotations

import atexit
import contextlib
import gc
import io
import os
import sys
import threading
from types import TracebackType
from typing import NoReturn

from .._base.swallowed import swallowed

exit_at_once = os._exit  # the launcher replaces that name while the script runs


# The script may have closed or replaced a standard stream.
STREAM_ERRORS = (AttributeError, OSError, RuntimeError, ValueError)


def status_of(ending: SystemExit) -> int:
    """Returns the exit status that a parent process would see."""
    if isinstance(ending.code, int):
        return ending.code % 256
    return 0 if ending.code is None else 1


def print_message(ending: SystemExit) -> None:
    """Prints the text of sys.exit("text"), as the interpreter does."""
    if ending.code is not None and not isinstance(ending.code, int):
        with swallowed(*STREAM_ERRORS):
            sys.stderr.write(f"{ending.code}\n")


def flush_streams() -> None:
    for stream in sys.stdout, sys.stderr:
        with swallowed(*STREAM_ERRORS):
            stream.flush()


def flush_files() -> None:
    """Flushes every open file of the process, because an abort would lose its buffer."""
    for each in gc.get_objects():
        if type(each) in (io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom):
            with contextlib.suppress(OSError, ValueError):
                each.flush()


def shut_down() -> None:
    """Waits for the script's threads, and calls its exit handlers."""
    vars(threading)["_shutdown"]()
    with contextlib.suppress(SystemExit), swallowed():
        # Python 3.9 raises a handler's error again after printing it.
        atexit._run_exitfuncs()


def end_fork(raised: BaseException | None) -> NoReturn:
    """Ends a child of os.fork() that has left the script. The destructors of MPI and of the store
    must not run in it: they would wait for threads that it lacks, and close what it shares with the
    rank."""
    status = 1
    try:
        if isinstance(raised, SystemExit):
            print_message(raised)
            status = status_of(raised)
        elif raised is None:
            status = 0
        else:
            sys.excepthook(type(raised), raised, raised.__traceback__)
        shut_down()
        flush_files()
    finally:
        exit_at_once(status)


class ExceptHook:
    """Replaces the default of sys.excepthook, and omits the error that Lockstep itself reports."""

    def __init__(self) -> None:
        self.default = sys.excepthook
        self.reported: BaseException | None = None

    def __call__(
        self, kind: type[BaseException], error: BaseException, frames: TracebackType | None
    ) -> None:
        if error is not self.reported:
            self.default(kind, error, frames)

    def clean_up(self, raised: BaseException) -> None:
        """Calls the script's exception hook and exit handlers, as Python does after an error."""
        # Files are also flushed first, because a timer aborts the job if the hooks take long.
        flush_files()
        self.reported = raised
        if not isinstance(raised, SystemExit):
            with contextlib.suppress(SystemExit), swallowed(TypeError):
                sys.excepthook(type(raised), raised, raised.__traceback__)
        shut_down()
        flush_files()
