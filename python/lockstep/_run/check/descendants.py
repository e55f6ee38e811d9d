"""Finds and ends the processes of a trial, although the launcher and each rank have a session of
their own."""

from __future__ import annotations

import contextlib
import ctypes
import os
import signal
from pathlib import Path

from .confinement import libc

SET_CHILD_SUBREAPER = 36  # from linux/prctl.h


def adopt_orphans() -> None:
    """Makes this process the parent of each descendant whose own parent exits later."""
    libc.prctl(*map(ctypes.c_ulong, (SET_CHILD_SUBREAPER, 1, 0, 0, 0)))


def _processes() -> dict[int, tuple[int, str]]:
    """Returns the parent and the name of each process."""
    found = {}
    for process in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError, ValueError):
            status = Path("/proc", process, "stat").read_text(errors="replace")
            name, _, fields = status.partition("(")[2].rpartition(")")
            _state, parent, *_rest = fields.split()
            found[int(process)] = int(parent), name
    return found


def children() -> set[int]:
    return {process for process, (parent, _) in _processes().items() if parent == os.getpid()}


def program_names() -> set[str]:
    """Returns the names of all descendants."""
    processes = _processes()
    names = set()
    generation = {os.getpid()}
    while generation:
        generation = {process for process, (parent, _) in processes.items() if parent in generation}
        for process in generation:
            names.add(processes.pop(process)[1])
    return names


def kill_descendants(spared: set[int]) -> None:
    """Kills all descendants except the children in `spared`, and waits for them.

    This needs adopt_orphans(), because it kills only children, one generation at a time.
    """
    while remaining := children() - spared:
        for child in remaining:
            os.kill(child, signal.SIGKILL)
        for child in remaining:
            os.waitpid(child, 0)
