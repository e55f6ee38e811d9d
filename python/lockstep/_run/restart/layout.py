"""Groups the files in the place where a script saves into candidates for a checkpoint.

A candidate is a file, a file with its companions such as `optimizer.pt`, or a directory such as
`checkpoint-500`. Candidates whose paths differ only in their numbers form a series. Names can make
something a candidate, but finder.py decides whether it is a checkpoint.
"""

from __future__ import annotations

import collections
import functools
import glob
import math
import os
import re
import zlib
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from . import contents
from .contents import STATE_SUFFIX, File, Kind
from .listing import SKIPPED_DIRECTORIES, Listing, is_aside

STEP_WORD = r"(?:checkpoint|ckpt|step|epoch|iter(?:ation)?)"
STEP_NAME = re.compile(rf"((global_?)?{STEP_WORD}[=_+-]?\d[\d._+-]*)+|.*\.ckpt", re.IGNORECASE)
# An experiment may have such a name too: lr_step30, resnet_epochs90.
ENDS_IN_STEP = re.compile(rf"({STEP_WORD})([a-z]*)[=_-]?(\d+)$", re.IGNORECASE)
POINTER_NAME = re.compile(r"(?<![a-z])(last|latest|best)(?![a-z])", re.IGNORECASE)
CHECKPOINT_WORD = re.compile(
    rf"(?<![a-z])({STEP_WORD}|snapshot|state|last|latest)s?(?![a-z])", re.IGNORECASE
)
# A name that says nothing but "checkpoint", unlike `predictions_epoch3`.
PLAIN_NAME = re.compile(
    rf"({STEP_WORD}|snapshot|state|last|latest|model|train(ing)?|global|pth|[\d._=+-])+", re.I
)
COMPANION = re.compile(
    r"(opt|optim(izer)?|(lr_)?scheduler|scaler|rng|training_args|trainer_state)([\d._-]|$)"
)
TEMPORARY = re.compile(
    r"\.(tmp|temp|part|partial|incomplete)[/._-]|/tmp([._-]|[a-z0-9_]{8}/)|[_-]tmp/|/\.[^/]*/$"
)
# These files show that their directory is one checkpoint, of torch.distributed.checkpoint or of
# Accelerate.
MEMBER = re.compile(r".*\.distcp|optimizer\.bin|random_states_\d+\.pkl")
LINKED_ENTRIES = 2000  # to list behind a link that may lead to a data set


def without_numbers(text: str) -> str:
    return re.sub(r"-v\d+|\d+", "", text)


def shown(path: Path) -> str:
    """Shortens a path for a message."""
    return str(path.relative_to(Path.cwd()) if path.is_relative_to(Path.cwd()) else path)


@dataclass(frozen=True)
class Candidate:
    """Files that may be one checkpoint. `path` is the first of them, or their directory."""

    path: Path
    files: tuple[File, ...]
    is_declared: bool = False  # by a pattern, or by lockstep.saved()
    is_temporary: bool = False
    is_linked: bool = False  # behind a link to a directory that is not named as one for checkpoints
    is_aside: bool = False  # in a side directory; see listing.py

    @property
    def is_directory(self) -> bool:
        return self.path != self.files[0].path

    @functools.cached_property
    def modified_ns(self) -> int:
        return max(file.modified_ns for file in self.files)

    @functools.cached_property
    def series(self) -> str:
        return without_numbers(str(self.path))

    @functools.cached_property
    def numbers(self) -> list[int]:
        return [int(each) for each in re.findall(r"\d+", str(self.path))]

    @functools.cached_property
    def versions(self) -> dict[str, list[int]]:
        """The size and the time of each file, by its name within the candidate."""
        directory = self.path if self.is_directory else self.path.parent
        return {
            str(file.path.relative_to(directory)): [file.size, file.modified_ns]
            for file in self.files
        }

    @functools.cached_property
    def signature(self) -> int:
        """It changes when any file is written."""
        return zlib.crc32(ascii(sorted(self.versions.items())).encode())


def candidate_at(path: Path, is_declared: bool = False) -> Candidate | None:
    """Treats a file, or a directory with all its files, as one candidate."""
    try:
        files = Listing(path).files if path.is_dir() else [File.at(path)]
    except OSError:
        return None
    return Candidate(path, tuple(files), is_declared) if files else None


def is_one_save(directory: Path, files: list[File]) -> bool | None:
    """Tells `gpt_step_30`, which is one save, from the experiment `lr_step30`. Returns None if its
    files do not."""
    name = ENDS_IN_STEP.search(directory.name)
    if name is None:
        return False
    word, is_plural, number = name[1].lower(), name[2] == "s", int(name[3])
    for file in files:
        own = ENDS_IN_STEP.search(file.path.stem)
        if POINTER_NAME.search(file.path.name) or (own and int(own[3]) != number):
            return False
    counters = contents.of(max(files, key=lambda each: each.modified_ns)).counters
    values = [
        value
        for key, value in counters.items()
        if word[:4] in key or word in ("checkpoint", "ckpt")
    ]
    if any(abs(value - number) <= 1 for value in values):
        return None if is_plural else True
    return False if values or is_plural else None


class _Directories:
    """Decides which directories below `root` are checkpoints as a whole."""

    def __init__(self, root: Path, files: list[File]) -> None:
        self.root = root
        # those that may hold tensors
        self.files: dict[Path, list[File]] = collections.defaultdict(list)
        for file in files:
            if STATE_SUFFIX.search(file.path.name):
                self.files[file.path.parent].append(file)
        self.below: dict[Path, list[File]] = collections.defaultdict(list)  # also in subdirectories
        for directory, inside in self.files.items():
            for each in self._down_to(directory):
                self.below[each] += inside
        directories = self.below.keys() - {root}
        self.series = collections.Counter(
            (each.parent, without_numbers(each.name)) for each in directories
        )
        self.outer = {
            outer
            for each in directories
            if STEP_NAME.fullmatch(each.name)
            for outer in each.parents
        }
        self.owner_of = functools.cache(self._owner_of)

    def _down_to(self, directory: Path) -> list[Path]:
        relative = directory.relative_to(self.root)
        return [self.root / each for each in reversed(relative.parents)] + [directory]

    def _is_marked(self, directory: Path) -> bool:
        if any(MEMBER.fullmatch(file.path.name) for file in self.files.get(directory, [])):
            return True
        return directory != self.root and bool(STEP_NAME.fullmatch(directory.name))

    def _is_checkpoint(self, directory: Path) -> bool:
        if self._is_marked(directory):  # but epoch_3/step_500 holds its files in the inner one
            return directory in self.files or directory not in self.outer
        if directory == self.root or not ENDS_IN_STEP.search(directory.name):
            return False
        below = self.below.get(directory, [])
        inner = {file.path.parent.name for file in below if file.path.parent != directory}
        if not below or any(name.isdigit() or ENDS_IN_STEP.search(name) for name in inner):
            return False
        verdict = is_one_save(directory, below)
        return (
            self.series[directory.parent, without_numbers(directory.name)] > 1
            if verdict is None
            else verdict
        )

    def _owner_of(self, directory: Path) -> Path | None:
        return next(filter(self._is_checkpoint, self._down_to(directory)), None)


def checkpoint_of(file: Path, root: Path) -> Path:
    """Returns the directory below `root` that is a checkpoint and has this file, or else the file.
    It need not exist."""
    if not file.parent.is_relative_to(root):
        root = Path(os.path.commonpath([root, file.parent]))
    beside = [File(file, 0, 0), *Listing(file.parent, LINKED_ENTRIES).files]
    return _Directories(root, beside).owner_of(file.parent) or file


def is_companion(file: File) -> bool:
    """A companion holds the optimizer or other state that is of no use without the weights."""
    held = contents.of(file)
    if COMPANION.match(file.path.name) or held.is_only_optimizer:
        return True
    is_named = CHECKPOINT_WORD.search(file.path.name) or PLAIN_NAME.fullmatch(file.path.stem)
    return held.has_optimizer and not held.has_tensors and not is_named


def _with_companions(files: list[File]) -> Iterator[tuple[File, ...]]:
    """Joins `model_10.pt` and `optimizer_10.pt`. It opens one file of each series, and those that
    have companions."""
    largest = {
        without_numbers(str(file.path)): file for file in sorted(files, key=lambda each: each.size)
    }
    saves = collections.defaultdict(list)
    for file in files:
        number = re.search(r"\d+", file.path.stem)
        saves[file.path.parent, number and int(number[0]), "best" in file.path.name].append(file)
    for together in saves.values():
        companions = [
            file for file in together if is_companion(largest[without_numbers(str(file.path))])
        ]
        others = [file for file in together if file not in companions] if companions else together
        weights = [file for file in others if companions and _has_only_weights(file)]
        if len(weights) > 1:  # the others are exports, or initial weights
            plain = [file for file in weights if PLAIN_NAME.fullmatch(file.path.stem)]
            weights = plain or [max(weights, key=lambda each: each.modified_ns)]
        for file in others if weights else together:
            yield (file, *companions) if file in weights else (file,)


def _has_only_weights(file: File) -> bool:
    held = contents.of(file)
    return held.kind > Kind.ARRAY and held.has_tensors and not held.has_optimizer


def _grouped(root: Path, files: list[File]) -> Iterator[Candidate]:
    directories = _Directories(root, files)
    owned = collections.defaultdict(list)
    for file in files:
        owned[directories.owner_of(file.path.parent)].append(file)
    for together in _with_companions(owned.pop(None, [])):
        yield Candidate(together[0].path, together)
    for owner, inside in owned.items():
        assert owner is not None
        yield Candidate(owner, tuple(inside))


class Place:
    """The value of --checkpoints: a directory to search, or a pattern of which each match is a
    checkpoint."""

    def __init__(self, text: str) -> None:
        self.path = Path(text).absolute()
        self.pattern = os.path.join(glob.escape(os.getcwd()), text)
        self.errors: dict[Path, str] = {}  # of the last search
        fixed = Path(text)
        while glob.has_magic(str(fixed)):
            fixed = fixed.parent
        self._fixed = fixed.absolute()

    @property
    def has_wildcards(self) -> bool:
        """A directory may also have a name such as `run[1]`."""
        return self._fixed != self.path and not os.path.exists(self.path)

    @property
    def is_pattern(self) -> bool:
        """The path of a file is a pattern with one match."""
        return self.has_wildcards or os.path.isfile(self.path)

    @property
    def directory(self) -> Path:
        """All candidates are below it."""
        if self.has_wildcards:
            return self._fixed
        return self.path.parent if os.path.isfile(self.path) else self.path

    def skips(self, path: Path) -> bool:
        """Returns whether the path is in a directory of this place that is never searched."""
        if self.is_pattern or not path.is_relative_to(self.path):
            return False
        return not SKIPPED_DIRECTORIES.isdisjoint(path.relative_to(self.path).parts)

    def may_miss(self, path: Path) -> bool:
        """Returns whether a checkpoint at this path may not be among the candidates."""
        if not path.is_relative_to(self.directory):
            return True
        return is_aside(path, self.directory) or self.skips(path)

    def candidates(self, limit: float = math.inf) -> list[Candidate]:
        """In a directory, it lists at most `limit` entries."""
        found = self._matches() if self.is_pattern else self._search(limit)
        directory = self.directory
        ignores_names = self.is_pattern and TEMPORARY.search(
            f"/{self.path.relative_to(directory)}/"
        )
        for index, candidate in enumerate(found):
            relative = candidate.path.relative_to(directory)
            if relative.parts and TEMPORARY.search(f"/{relative}/") and not ignores_names:
                found[index] = replace(candidate, is_temporary=True)
        return found

    def _matches(self) -> list[Candidate]:
        paths = glob.glob(self.pattern, recursive=True) if self.has_wildcards else [str(self.path)]
        found = (candidate_at(Path(each), is_declared=True) for each in paths)
        return [each for each in found if each is not None]

    def _search(self, limit: float) -> list[Candidate]:
        listing = Listing(self.path, limit)
        self.errors = listing.errors
        files = listing.files
        unnamed = []
        root = self.path.resolve()
        for link in listing.links:
            if link.resolve().is_relative_to(root) or root.is_relative_to(link.resolve()):
                continue
            if CHECKPOINT_WORD.search(link.name):
                files += Listing(link, limit).files
            else:
                files += Listing(link, min(limit, LINKED_ENTRIES)).files
                unnamed.append(link)
        grouped = _grouped(self.path, files)
        found = [replace(each, is_aside=is_aside(each.path, self.path)) for each in grouped]
        return [
            replace(each, is_linked=True) if any(map(each.path.is_relative_to, unnamed)) else each
            for each in found
        ]
