"""The *ledger* of a disk: the launches so far.

The launch that has written a file follows from the file's time and this host's own clock. It shows
which files belong to one run, and which save is the later, on any disks.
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
    """A ledger is stored in the run directory, and in the store if the disk has one."""

    place: str  # the value of --checkpoints, as an absolute path
    mirror: str  # the directory for copies that cannot have their own path
    launches: list[Any] = field(default_factory=list)  # each with the time at which it has begun
    # Earlier releases had no catalog, and kept these: the launch of each copy by its size, time and
    # path; for each kind of file, how many disks wrote their own, and the first; unfinished copies.
    copies: dict[str, Any] = field(default_factory=dict)
    writers: dict[str, Any] = field(default_factory=dict)
    partials: list[str] = field(default_factory=list)
    # The next three fields hold for one run directory.
    run: str = ""
    start_from: str = ""  # the value that has been applied
    set_aside_before: int = 0  # the number of the launch that has applied it

    @staticmethod
    def read(file: Path, stored: Path, new: Ledger, continues: bool) -> Ledger:
        """Returns the latest ledger of the same place, from this run directory, one next to it or
        the store. `continues` means that the user has named this run directory."""
        found, owners = [], own_user_ids(file.parent)
        for each in {file, stored, *file.parent.parent.glob(f"*/{file.name}")}:
            with contextlib.suppress(OSError):
                require_own_file(each, owners)
                found.append((each.stat().st_mtime_ns, each == file, each))
        for *_, each in sorted(found, reverse=True):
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

    def _migrated(self, fields: list[Any]) -> Launch:
        """Returns a launch. It counts as one of a single disk if its first host saved all."""
        needs_others = any(disks > 1 or (disks and first) for disks, first in self.writers.values())
        launch = Launch(*fields)
        return launch._replace(disks=1) if self.writers and not needs_others else launch

    def launch_times(self) -> list[tuple[int, dict[str, Any]]]:
        """Returns the LaunchTimes of job/saves/catalog.h."""
        return [(began_ns, self._migrated(each)._asdict()) for began_ns, each in self.launches]

    def launch_of_copy(self, file: File) -> Launch | None:
        """Returns the launch of the original, if a release without catalogs has made this copy."""
        if fields := self.copies.get(f"{file.size} {file.modified_ns} {file.path}"):
            return self._migrated(fields)
        return Launch() if file.modified_ns == OLD_COPY_TIME_NS else None

    def launch_of(self, file: File) -> Launch:
        """Returns the launch in which this disk has written the file."""
        earlier = (each for began_ns, each in self.launches[::-1] if began_ns <= file.modified_ns)
        return Launch(*next(earlier, ()))
