"""Ends the processes that a trial has left, although the launcher and each rank have a session of their own."""

from __future__ import annotations

import contextlib
import ctypes
import os
import signal
from pathlib import Path

from .confinement import libc

SET_CHILD_SUBREAPER = 36  # from linux/prctl.h


def adopt_orphans() -> None:
    """From now on, a descendant whose parent ends becomes a child of this process."""
    libc.prctl(*map(ctypes.c_ulong, (SET_CHILD_SUBREAPER, 1, 0, 0, 0)))


def children() -> set[int]:
    found = set()
    for name in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError):
            _state, parent, *_ = Path("/proc", name, "stat").read_bytes().rpartition(b")")[2].split()
            if int(parent) == os.getpid():
                found.add(int(name))
    return found


def kill_descendants(spared: set[int]) -> None:
    """Kills one generation at a time, and waits for it. `spared` are children that do not belong to the trial."""
    while remaining := children() - spared:
        for child in remaining:
            os.kill(child, signal.SIGKILL)
        for child in remaining:
            os.waitpid(child, 0)
