"""What the interpreter does when a program ends. `lockstep run` must do it earlier, while the ranks
are connected."""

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


def status_of(ending: SystemExit) -> int:
    """The exit status that a parent process would see."""
    if isinstance(ending.code, int):
        return ending.code % 256
    return 0 if ending.code is None else 1


def print_message(ending: SystemExit) -> None:
    """That of sys.exit("message")."""
    if ending.code is not None and not isinstance(ending.code, int):
        with swallowed(AttributeError, OSError, ValueError):  # closed or replaced by the script
            sys.stderr.write(f"{ending.code}\n")


def flush_streams() -> None:
    for stream in sys.stdout, sys.stderr:
        with swallowed(AttributeError, OSError, RuntimeError, ValueError):
            # closed or replaced by the script
            stream.flush()


def flush_files() -> None:
    for each in gc.get_objects():
        if type(each) in (io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom):
            with contextlib.suppress(OSError, ValueError):
                each.flush()


def shut_down() -> None:
    """Waits for the script's threads, and calls its exit handlers."""
    vars(threading)["_shutdown"]()
    with contextlib.suppress(SystemExit), swallowed():
        # Python 3.9 raises a handler's error again after printing it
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
    """The default of sys.excepthook. It is silent about the error that Lockstep reports, whichever
    hook calls it."""

    def __init__(self) -> None:
        self.default = sys.excepthook
        self.reported: BaseException | None = None

    def __call__(
        self, kind: type[BaseException], error: BaseException, frames: TracebackType | None
    ) -> None:
        if error is not self.reported:
            self.default(kind, error, frames)

    def clean_up(self, raised: BaseException) -> None:
        """Saves what the script's hook, threads, logs and trackers would save when Python exits
        after an error."""
        flush_files()  # first too, because the job ends after a few seconds
        self.reported = raised
        if not isinstance(raised, SystemExit):
            with contextlib.suppress(SystemExit), swallowed(TypeError):
                sys.excepthook(type(raised), raised, raised.__traceback__)
        shut_down()
        flush_files()
