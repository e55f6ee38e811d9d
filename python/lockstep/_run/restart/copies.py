"""Completes a checkpoint on each disk, if the hosts share no file system.

The checkpoint consists of its files on the first disk, and of any further ones, such as shards,
that its directory has on the others. A missing file is copied to the same path. A file that
Lockstep has not put there is never replaced: if one differs, that disk gets the whole checkpoint in
another place. A *copy* is recognised by its modification time, which any write changes.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import shutil
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from ..._base.group import Group
from ..._base.library import CHECKPOINT, LockstepError
from ..disks import BLOCK_BYTES, Disks
from .contents import COPY_TIME_NS

COPIES_DIRECTORY = ".copies"  # the other place, in the run directory


class Version(NamedTuple):
    """One file of a checkpoint on one disk."""

    keeper: int
    digest: str
    mode: int
    is_copy: bool


def _files(directory: Path, names: list[str]) -> dict[str, os.stat_result]:
    """Returns the files at or below these names, after removing copies that a save has outdated."""
    paths = [each for name in names for each in (directory / name, *(directory / name).rglob("*"))]
    files = {str(each.relative_to(directory)): each.stat() for each in paths if each.is_file()}
    saved_ns = max((each.st_mtime_ns for each in files.values()), default=0)
    for name, status in list(files.items()):
        if status.st_mtime_ns == COPY_TIME_NS and status.st_ctime_ns < saved_ns:
            (directory / name).unlink()
            del files[name]
    return files


class Copies:
    """Gives all ranks the checkpoint at `path`, with the `companions` in the same directory."""

    def __init__(self, world: Group, path: Path, companions: list[str]) -> None:
        """Collective."""
        self.world = world
        self.path = path
        self.names = [path.name, *companions]
        self.disks = Disks(world, path.parent)

    @contextlib.contextmanager
    def _on_all(self) -> Iterator[None]:
        """Collective. Raises LockstepError on all ranks if the block raises OSError on any."""
        failure = ""
        try:
            yield
        except OSError as error:
            failure = f"cannot copy {self.path} on {socket.gethostname()}: {error}"
        if failure := next(filter(None, self.world.allgather_object(failure)), ""):
            hint = "free some space there, or keep the checkpoints on a shared file system"
            raise LockstepError(failure, hint, CHECKPOINT)

    def complete(self, elsewhere: Path | None) -> Path:
        """Collective. Returns this rank's path, which is below `elsewhere` if its disk has another
        version or cannot be written. Without `elsewhere`, such a disk gets nothing."""
        disks, directory = self.disks, self.path.parent
        with self._on_all():
            files = _files(directory, self.names) if disks.is_keeper else {}
        if not disks.are_separate:
            return self.path
        with self._on_all():
            own = {name: self._version(directory / name) for name in files}
        wanted = self._choose(own)
        same = {name for name in own.keys() & wanted if own[name].digest == wanted[name].digest}
        outdated, missing = own.keys() - same, wanted.keys() - same
        is_blocked = any(not own[name].is_copy for name in outdated)
        is_blocked |= bool(missing) and not os.access(directory, os.W_OK)
        target = directory
        if self.world.gather_integers(is_blocked, "the place of a checkpoint")[disks.keeper]:
            missing, outdated = set(), set()
            if elsewhere is not None:
                target, missing = elsewhere / str(disks.keeper), set(wanted)
                if disks.is_keeper:
                    shutil.rmtree(target, ignore_errors=True)
        with self._on_all():
            for name in outdated:
                (directory / name).unlink()
        own_needs = list(missing) if disks.is_keeper else []
        for name in sorted(set().union(*self.world.allgather_object(own_needs))):
            self._copy(wanted[name], directory / name, target / name if name in own_needs else None)
        return target / self.path.name

    def _version(self, path: Path) -> Version:
        digest, status = hashlib.sha256(), path.stat()
        with path.open("rb") as file:
            while block := file.read(BLOCK_BYTES):
                digest.update(block)
        is_copy = status.st_mtime_ns == COPY_TIME_NS
        return Version(self.disks.rank, digest.hexdigest(), status.st_mode, is_copy)

    def _choose(self, own: dict[str, Version]) -> dict[str, Version]:
        """Collective. Returns the version of each file on the first disk that has saved it, or else
        a copy on the first disk, whose original may have left with its host."""
        wanted = {}
        listings = self.world.allgather_object({name: tuple(each) for name, each in own.items()})
        for name, fields in (item for listing in reversed(listings) for item in listing.items()):
            if Path(name).parts[0] not in self.names or ".." in Path(name).parts:
                raise LockstepError(f"{name} is not a file of {self.path}", status=CHECKPOINT)
            version = Version._make(fields)
            if not version.is_copy or (version.keeper == 0 and name not in wanted):
                wanted[name] = version
        return wanted

    def _copy(self, version: Version, source: Path, destination: Path | None) -> None:
        """Collective. Copies one file, which appears whole or not at all."""
        partial = destination.with_name(".lockstep-copy") if destination else None
        with self._on_all():
            if partial:
                partial.parent.mkdir(parents=True, exist_ok=True)
                partial.unlink(missing_ok=True)
                partial.touch(version.mode & 0o666 | 0o600)
        with self._on_all():
            self.disks.copy(version.keeper, source, partial)
        with self._on_all():
            if partial and destination:
                os.utime(partial, ns=(COPY_TIME_NS, COPY_TIME_NS))
                partial.rename(destination)
