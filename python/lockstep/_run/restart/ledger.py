"""The *ledger* of a disk: the copies that Lockstep has put there, and the launches so far.

The launch that has written a file follows from the file's time and this host's own clock. It shows
which files belong to one run and to one save, and which save is the later, on any disks.
"""

from __future__ import annotations

import contextlib
import json
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

from ..._base.kept.access import OWNER, own_user_ids, require_own_file
from ..._base.kept.code import write_json
from .contents import File

MOST_LAUNCHES = 500
OLD_COPY_TIME_NS = 10**18  # releases up to 0.9.0 marked its copies with this modification time


class Launch(NamedTuple):
    """The origin of a file. The defaults stand for an unknown one."""

    number: int = 0  # greater than that of all earlier launches on the same disks
    run: str = ""  # equal for all launches that have continued one another
    keeper: int = 0  # of the disk on which the script has written the file
    disks: int = 1


@dataclass
class Ledger:
    """A ledger is stored in the run directory, where no script takes it for a checkpoint."""

    place: str  # the value of --checkpoints, as an absolute path
    mirror: str  # the directory for copies that cannot have their own path
    launches: list[Any] = field(default_factory=list)  # each with the time at which it has begun
    copies: dict[str, Any] = field(default_factory=dict)  # the launch of each copy, by its key()
    partials: list[str] = field(default_factory=list)  # the directories of unfinished copies
    writers: dict[str, Any] = field(default_factory=dict)  # the census of shards.py
    # The next three fields hold for one run directory.
    run: str = ""
    start_from: str = ""  # the value that has been applied
    set_aside_before: int = 0  # the number of the launch that has applied it

    @staticmethod
    def read(file: Path, new: Ledger, continues: bool) -> Ledger:
        """Returns the latest ledger of the same place, from this run directory or one next to it.
        `continues` means that the user has named this run directory."""
        found, owners = [], own_user_ids(file.parent)
        for each in {file, *file.parent.parent.glob(f"*/{file.name}")}:
            with contextlib.suppress(OSError):
                require_own_file(each, owners)
                found.append((each.stat().st_mtime_ns, each))
        for _, each in sorted(found, reverse=True):
            with contextlib.suppress(OSError, TypeError, ValueError):
                ledger = Ledger(**json.loads(each.read_text()))
                if each != file or not continues:
                    ledger.run, ledger.start_from, ledger.set_aside_before = "", "", 0
                if ledger.place == new.place:
                    return ledger
        return new

    def write(self, file: Path) -> None:
        """Replaces the file atomically and durably. Raises OSError."""
        write_json(file, {**vars(self), "launches": self.launches[-MOST_LAUNCHES:]}, readers=OWNER)

    def is_copy(self, file: File) -> bool:
        return key(file) in self.copies or file.modified_ns == OLD_COPY_TIME_NS

    def launch_of(self, file: File) -> Launch:
        """Returns the launch that has written the file, or the original of a copy."""
        earlier = (
            launch for began_ns, launch in self.launches[::-1] if began_ns <= file.modified_ns
        )
        return Launch(*(self.copies.get(key(file)) or next(earlier, ())))


def key(file: File) -> str:
    """Returns a text that any write to the file changes, so that it then is no longer a copy."""
    return f"{file.size} {file.modified_ns} {file.path}"
