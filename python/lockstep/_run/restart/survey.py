"""The listings of the checkpoints on the disks of all hosts, and the saves that they form together.

A disk has two *stores*: the place of --checkpoints, and the mirror of its ledger. A file's *name*
is its path relative to the place, which may differ between the hosts. Its *kind* is the name
without numbers, which all shards of a save share.
"""

from __future__ import annotations

import os
import re
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

from . import contents
from .assessment import Grade, assess
from .comparison import Order, order_of
from .contents import File
from .layout import POINTER_NAME, Candidate, without_numbers
from .ledger import Launch, Ledger
from .record import Record


class Version(NamedTuple):
    """One file in one store."""

    keeper: int
    size: int
    modified_ns: int
    mode: int
    launch: Launch
    is_copy: bool
    counters: dict[str, float]
    is_damaged: bool
    shards: list[str]  # the files that it refers to, if it is the index of a sharded checkpoint
    folders: list[tuple[int, int]]  # the mode and the time of each of its folders_of()

    def serves_as(self, wanted: Version) -> bool:
        """Returns whether this is the wanted file, or this host's own save of that step."""
        if (self.size, self.modified_ns) == (wanted.size, wanted.modified_ns):
            return True
        is_alike = self.counters == wanted.counters and (self.counters or self.size == wanted.size)
        is_sound = not (self.is_copy or self.is_damaged)
        return bool(is_sound and is_alike and self.launch.number == wanted.launch.number)


Files = dict[str, Version]  # by name


class Listed(NamedTuple):
    """A candidate in one store."""

    files: Files
    launch: Launch  # the latest of its files
    modified_ns: int
    counters: dict[str, float]
    matters: bool  # a script that searches for its checkpoint may look at it


@dataclass
class Store:
    """The listing of one store."""

    launches: list[Launch]  # in which its disk has taken part, or one unknown launch
    writers: dict[str, Any]  # those of its ledger
    saves: dict[str, Listed] = field(default_factory=dict)

    @property
    def joined(self) -> int:
        """Returns the number of its disk's last launch."""
        return self.launches[-1].number

    def add(self, name: str, candidate: Candidate, ledger: Ledger, keeper: int) -> None:
        """Lists a candidate, with the logs and configurations in it that the finder ignores."""
        paths = [each.path for each in (*candidate.files, *candidate.optimizer_files)]
        files = {}
        for path in filter(os.path.isfile, {*paths, *candidate.path.rglob("*")}):
            own = os.path.normpath(Path(name, os.path.relpath(path, candidate.path)))
            files[own] = _version(own, File.at(path), ledger, keeper)
        assessed = assess(candidate, [], Record())
        counters = {k: v for k, v in assessed.counters.items() if not re.search("rank|shard", k)}
        is_state = assessed.grade > Grade.DOUBTFUL or assessed.damage or assessed.model
        matters = bool(is_state or POINTER_NAME.search(candidate.path.name))
        launch = max(map(ledger.launch_of, candidate.files))
        self.saves[name] = Listed(files, launch, candidate.modified_ns, counters, matters)


def folders_of(name: str, path: Path) -> list[Path]:
    """Returns the directories from that of a file up to the place, or at least the first."""
    return list(path.parents)[: max(1, len([each for each in Path(name).parts if each != ".."]))]


def _version(name: str, file: File, ledger: Ledger, keeper: int) -> Version:
    held = contents.of(file)
    # torch.distributed.checkpoint pickles the names of its shards into this file.
    index = file.path.read_text("latin-1") if file.path.name == ".metadata" else ""
    shards = sorted(set(re.findall(r"__\d+_\d+\.distcp", index)))
    status = file.size, file.modified_ns, file.path.stat().st_mode
    origin = ledger.launch_of(file), ledger.is_copy(file)
    folders = [
        (each.st_mode, each.st_mtime_ns) for each in map(os.stat, folders_of(name, file.path))
    ]
    return Version(keeper, *status, *origin, held.counters, bool(held.damage), shards, folders)


def _is_better(version: Version, known: Version) -> bool:
    """Returns whether `version` replaces `known`: its counters are not behind, and it is of a later
    launch, or the original of the same launch where `known` is a copy."""
    if order_of(version.counters, known.counters) == Order.BEHIND:
        return False
    if version.launch.number != known.launch.number:
        return version.launch.number > known.launch.number
    return known.is_copy and not version.is_copy


def whole(name: str, own: Listed, stores: list[Store]) -> Files:
    """Completes one store's files of a save with those of the others. Shards that an earlier launch
    has left under this name are omitted."""
    files = dict(own.files)
    for part in (store.saves[name] for store in stores if name in store.saves):
        for path, version in part.files.items():
            fits = version.launch.number <= own.launch.number
            fits &= version.launch.run in ("", own.launch.run)
            if fits and (path not in files or _is_better(version, files[path])):
                files[path] = version
    by_launch = sorted(files.items(), key=lambda item: item[1].launch)
    latest = {without_numbers(path): version.launch.number for path, version in by_launch}
    return {k: v for k, v in files.items() if v.launch.number == latest[without_numbers(k)]}
