"""Finds the user's existing checkpoints, which a trial must not see, among the files that a launch has used.

A checkpoint's name is that of a file, or of a directory such as `checkpoint-500`. Names that differ only in their
numbers form a series. Files that the script reads but never writes, such as pretrained weights, stay visible.
"""

from __future__ import annotations

import contextlib
import os
import re
from pathlib import Path

from ..restart.checkpoints import NUMBERED
from .journal import READ_USERS, REFUSED, WRITE, is_checkpoint_file
from .trial import Launch, Request

POINTER = re.compile(r"latest|last|best", re.IGNORECASE)
PART = re.compile(r"\.distcp$|^(optimizer\.bin|random_states_\d+\.pkl)$")  # of a checkpoint that is a directory


def checkpoint_of(file: Path) -> Path:
    for directory in file.parents[1] if len(file.parents) > 1 else file.parent, file.parent:
        if NUMBERED.search(directory.name) or (directory == file.parent and directory.name.isdigit()):
            return directory
    return file.parent if PART.search(file.name) else file


def _series(name: str) -> str:
    return re.sub(r"\d+", "0", re.sub(r"[._-](tmp|temp|part|partial|v\d+)\b|^tmp[_-]", "", name))


def _entries(directory: Path) -> list[Path]:
    with contextlib.suppress(OSError):
        return list(directory.iterdir())
    return []


def _holds_code(path: Path, request: Request) -> bool:
    homes = Path.cwd(), Path(request.command[0]).resolve()
    return any(path == each or path in each.parents for each in homes)


def named_checkpoints(request: Request) -> set[Path]:
    """All in the directory of --checkpoints. If it also has the script, only what looks like a checkpoint."""
    if not request.checkpoints:
        return set()
    directory = Path(request.checkpoints).resolve()
    entries = [each for each in _entries(directory) if not _holds_code(each, request)]
    if not _holds_code(directory, request):
        return set(entries)
    return {each for each in entries if NUMBERED.search(each.stem) or POINTER.match(each.name)}


def _resumed_from(launch: Launch, request: Request) -> list[Path]:
    """The last checkpoint that a first start has read, if it has loaded an optimizer or had nothing left to do."""
    if launch.event("passes_without_step"):
        return []
    restored = launch.event("restored")
    if not (isinstance(restored, list) and "optimizer" in restored) and (launch.steps > 0 or launch.failed):
        return []
    read = [each.path for each in launch.accesses(READ_USERS) if each.step == 0 and is_checkpoint_file(each.path)]
    named = {Path(each.rpartition("=")[2]).resolve() for each in request.command} if launch.steps > 0 else set()
    return [each for each in read[-1:] if named.isdisjoint([each, checkpoint_of(each)])]


def used_checkpoints(launch: Launch, request: Request) -> set[Path]:
    """The existing files in the series that the launch has written or resumed from."""
    written = [each for each in launch.accesses(WRITE, REFUSED) if each.step > 0]
    files = [each.path for each in written if is_checkpoint_file(each.path)] + _resumed_from(launch, request)
    checkpoints = set(map(checkpoint_of, files))
    series = {(each.parent, _series(each.name)) for each in checkpoints}
    rewritten = {each.path for each in written}
    found = set()
    for directory in {each.parent for each in checkpoints}:
        for entry in _entries(directory):
            is_pointer = POINTER.match(entry.name) and (is_checkpoint_file(entry) or os.path.islink(entry))
            if (directory, _series(entry.name)) in series or is_pointer or entry in rewritten:
                found.add(entry)
    return {each for each in found if not _holds_code(each, request)}
