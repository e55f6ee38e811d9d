"""Finds out which ranks see the same directory, and copies files between those that do not.

A *disk* is one view of the directory, and its *keeper* is the lowest rank that has this view.
job/files/disks.h does the same for `lockstep train`.
"""

from __future__ import annotations

import contextlib
import os
import secrets
from ctypes import byref, c_char_p, c_double, c_int64
from pathlib import Path
from typing import NamedTuple

from .._base.group import NO_DEADLINE, Group
from .._base.library import call_private


class Transfer(NamedTuple):
    """One file to copy. `path` is the source on the sender, and the destination on a receiver."""

    sender: int
    receivers: list[int]
    size: int
    path: Path


def nearest_directory(path: Path) -> Path:
    """Returns the path if it is a directory, or else the closest one above it that exists."""
    return next(filter(os.path.isdir, [path, *path.parents]))


class Disks:
    """The disks of one directory, which need not exist. The first one is that of rank 0."""

    def __init__(self, world: Group, directory: Path) -> None:
        """Collective. Each keeper creates a marker that the others look for."""
        self.world = world
        self.rank = world.place.rank
        self.keepers: list[int] = []
        self.keeper = -1
        # The name is new, so no network file system remembers that it was missing.
        token = world.gather_integers(secrets.randbits(63), "the search for disks")[0]
        unknown = [1]
        while any(unknown):
            first = unknown.index(1)
            self.keepers.append(first)
            marker = nearest_directory(directory) / f".disk-{token}-{first}"
            if self.rank == first:
                self.keeper = first
                with contextlib.suppress(OSError):
                    marker.touch()
            is_marked = world.gather_integers(os.path.exists(marker), "a disk's marker")[first]
            # Without a marker, a rank that has the directory is taken to share it.
            if self.keeper < 0 and os.path.exists(marker if is_marked else directory):
                self.keeper = first
            unknown = world.gather_integers(self.keeper < 0, "the search for disks")
            if self.rank == first and is_marked:
                marker.unlink()
        self.are_separate = len(self.keepers) > 1
        self.is_keeper = self.keeper == self.rank

    def copy(self, transfers: list[Transfer]) -> str:
        """Collective. Calls copy_files() of job/files/file_broadcast.h, and returns the first
        failure of any rank, or ""."""
        listing = b"".join(b"%d %b\0" % (each.size, bytes(each.path)) for each in transfers)
        routes = "\n".join(" ".join(map(str, [e.sender, *e.receivers])) for e in transfers)
        files = listing, c_int64(len(listing)), routes.encode()
        deadline, failure = c_double(NO_DEADLINE["run.deadline_s"]), c_char_p()
        call_private("copy_files", self.world.context, *files, deadline, byref(failure))
        return self.first_failure(os.fsdecode(failure.value or b""))

    def first_failure(self, own: str) -> str:
        """Collective. Returns the first text that is not empty, with the name of its host."""
        own = own and f"{own} (on {os.uname().nodename})"
        return next(filter(None, self.world.allgather_object(own)), "")

    def collect(self, own: Path, prefix: str) -> None:
        """Collective. Moves the file `own` of each rank R on another disk to PREFIXR on rank 0."""
        sends = self.keeper > 0 and own.is_file()
        sizes = self.world.gather_integers(own.stat().st_size if sends else -1, "files for rank 0")
        transfers = [
            Transfer(sender, [0], size, own if self.rank else Path(f"{prefix}{sender}"))
            for sender, size in enumerate(sizes)
            if size >= 0
        ]
        if failure := self.copy(transfers):
            raise OSError(failure)
        if sends:
            own.unlink()
