"""Puts the copies from other hosts on this disk, removes them, and lets a script read them."""

from __future__ import annotations

import contextlib
import os
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

from .. import patches
from ..disks import nearest_directory
from .contents import File
from .ledger import Ledger, key
from .listing import PARTIAL_COPIES
from .survey import Version, folders_of


class Arrivals:
    """Files that are written aside, and get their names once all of them are whole."""

    def __init__(self, ledger: Ledger, ledger_file: Path) -> None:
        self.ledger, self.ledger_file = ledger, ledger_file
        self.files: dict[str, tuple[Path, Path, Version]] = {}  # with both paths, by name

    def add(self, name: str, target: Path, version: Version) -> Path:
        """Returns the temporary path of a file, which is private. Raises OSError."""
        top = folders_of(name, target)[-1]
        top.mkdir(version.folders[-1][0] & 0o777 | 0o700, parents=True, exist_ok=True)
        near = nearest_directory(target.parent)  # a link may lead to another file system
        folder = (top if top.stat().st_dev == near.stat().st_dev else near) / PARTIAL_COPIES
        if str(folder) not in self.ledger.partials:
            self.ledger.partials.append(str(folder))
            self.ledger.write(self.ledger_file)
            folder.mkdir(0o700, exist_ok=True)
        self.files[name] = folder / str(len(self.files)), target, version
        return self.files[name][0]

    def partial_of(self, name: str) -> Path:
        return self.files[name][0] if name in self.files else Path(os.devnull)

    def discard(self) -> None:
        """Removes all unfinished copies, also those of a launch that was killed."""
        for folder in self.ledger.partials:
            shutil.rmtree(folder, ignore_errors=True)
        self.ledger.partials = []

    def publish(self) -> None:
        """Records the copies, and gives them their names, times and modes. Raises OSError."""
        ledger = self.ledger
        times: dict[Path, int] = {}  # of the directories, by which a script may choose
        ledger.copies = {
            k: v for k, v in ledger.copies.items() if os.path.exists(k.split(" ", 2)[2])
        }
        for partial, target, version in self.files.values():
            with partial.open("rb") as file:
                os.fsync(file.fileno())
            partial.chmod(version.mode & 0o777)
            os.utime(partial, ns=(version.modified_ns, version.modified_ns))
            ledger.copies[key(File.at(partial)._replace(path=target))] = version.launch
        ledger.write(self.ledger_file)
        for name, (_, target, version) in self.files.items():
            for folder, (mode, time_ns) in [*zip(folders_of(name, target), version.folders)][
                -2::-1
            ]:
                if folder not in times:
                    times[folder] = max(
                        time_ns, folder.stat().st_mtime_ns if folder.exists() else 0
                    )
                    folder.mkdir(mode & 0o777 | 0o700, exist_ok=True)
            if target.exists() and ledger.is_copy(File.at(target)):
                target.unlink()  # before any rename, so that a kill cannot mix two saves
        for partial, target, _ in self.files.values():
            if not os.path.lexists(target):
                partial.rename(target)
        for folder, time_ns in times.items():
            os.utime(folder, ns=(time_ns, time_ns))


def remove_copies(saves: dict[File, Path]) -> None:
    """Removes the files that are unchanged. The directory of their save goes too if that leaves it
    empty, and otherwise keeps its time, by which a script may choose."""
    for file, save in saves.items():
        with contextlib.suppress(OSError):
            status = save.stat()
            if File.at(file.path) == file:
                file.path.unlink()
            with contextlib.suppress(OSError):
                for folder in filter(lambda each: each.is_relative_to(save), file.path.parents):
                    folder.rmdir()
            if save.is_dir():
                os.utime(save, ns=(status.st_atime_ns, status.st_mtime_ns))


def redirect_reads(copies: dict[Path, Path]) -> None:
    """Lets the script read a copy in place of each outdated file, until it overwrites that file."""

    def identity(path: Any) -> object:
        with contextlib.suppress(OSError, ValueError):
            if isinstance(path, (str, os.PathLike)):
                status = os.stat(path)
                return status.st_dev, status.st_ino, status.st_mtime_ns
        return None

    def load(function: Callable[..., Any], f: Any, *arguments: Any, **options: Any) -> Any:
        return function(current.get(identity(f), f), *arguments, **options)

    def open_file(
        function: Any, file: Any, mode: str = "r", *arguments: Any, **options: Any
    ) -> Any:
        reads = "r" in mode and "+" not in mode
        return function(
            current.get(identity(file), file) if reads else file, mode, *arguments, **options
        )

    current = {identity(path): copy for path, copy in copies.items()}
    current.pop(None, None)  # files that do not exist
    for name in patches.READING_FUNCTIONS:
        patches.wrap(name, load if name == "torch.load" else open_file)
