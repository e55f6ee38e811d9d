"""Finds out which ranks see the same directory, and copies files between those that do not.

A *disk* is one view of the directory, and its *keeper* is the lowest rank that has this view.
trainer/files/disks.h does the same for `lockstep train`.
"""

from __future__ import annotations

import contextlib
import os
import uuid
from pathlib import Path

from .._base.group import Group

# A block passes over a link of 10 Mbit/s within seconds, so no rank waits until its deadline.
BLOCK_BYTES = 4 << 20


class Disks:
    """The disks of one directory. The first one is that of rank 0."""

    def __init__(self, world: Group, directory: Path) -> None:
        """Collective. Each keeper creates the directory, and a marker that the others look for."""
        self.world = world
        self.rank = world.place.rank
        self.keepers: list[int] = []
        self.keeper = -1
        # The name is new, so no network file system remembers that it was missing.
        token = world.broadcast_object(uuid.uuid4().hex)
        unknown = [1]
        while any(unknown):
            first = unknown.index(1)
            self.keepers.append(first)
            marker = directory / f".disk-{token}-{first}"
            if self.rank == first:
                self.keeper = first
                with contextlib.suppress(OSError):
                    directory.mkdir(parents=True, exist_ok=True)
                    marker.touch()
            is_marked = world.broadcast_object(self.rank == first and os.path.exists(marker), first)
            # Without a marker, a rank that has the directory is taken to share it.
            if self.keeper < 0 and os.path.exists(marker if is_marked else directory):
                self.keeper = first
            unknown = world.gather_integers(self.keeper < 0, "the search for disks")
            if self.rank == first and is_marked:
                marker.unlink()
        self.are_separate = len(self.keepers) > 1
        self.is_keeper = self.keeper == self.rank

    def copy(self, sender: int, source: Path, destination: Path | None) -> None:
        """Collective. Copies `source` of the rank `sender` to each rank's `destination`, if any.

        Raises OSError on the ranks that have failed, after they have taken part in all collectives.
        """
        failure = None
        with contextlib.ExitStack() as files:
            reader = writer = None
            try:
                reader = files.enter_context(source.open("rb")) if self.rank == sender else None
                writer = files.enter_context(destination.open("wb")) if destination else None
            except OSError as error:
                failure = error
            block = b""
            while True:
                try:
                    if writer and not failure:
                        writer.write(block)
                    block = reader.read(BLOCK_BYTES) if reader and not failure else b""
                except OSError as error:
                    failure, block = error, b""
                block = self.world.broadcast_object(block, sender)
                if not block:
                    break
        if failure:
            raise failure

    def collect(self, own: Path, prefix: str) -> None:
        """Collective. Moves the file `own` of each rank R on another disk to PREFIXR on rank 0."""
        sends = self.world.gather_integers(self.keeper > 0 and own.is_file(), "files for rank 0")
        for sender in (rank for rank, has_file in enumerate(sends) if has_file):
            self.copy(sender, own, Path(f"{prefix}{sender}") if self.rank == 0 else None)
        if sends[self.rank]:
            own.unlink()
