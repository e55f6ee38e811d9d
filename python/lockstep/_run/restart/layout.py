"""Groups the files in the place where a script saves into candidates for a checkpoint.

A candidate is a file, a file with its companions such as `optimizer.pt`, or a directory such as
`checkpoint-500`. Candidates whose paths differ only in their numbers form a series. Names can make
something a candidate, but finder.py decides whether it is a checkpoint.
"""

from __future__ import annotations

import collections
import contextlib
import fnmatch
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
# This matches one save (gpt_step_30), but also an experiment (lr_step30, resnet_epochs90).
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
# If a directory has a file that matches the pattern, its framework writes the named file last.
LAST_FILES = {
    r"[^/]*\.distcp": ".metadata",  # torch.distributed.checkpoint
    # The Trainer of Transformers
    r"rng_state(_\d+)?\.pth|training_args\.bin|checkpoint-is-incomplete\.txt": "trainer_state.json",
    r"optimizer\.bin|random_states_\d+\.pkl": "random_states_0.pkl",  # Accelerate
}
LINKED_ENTRIES = 2000  # the most entries to list behind a link, which may lead to a dataset


def without_numbers(text: str) -> str:
    """Returns the text without its numbers, and without a version suffix of Lightning."""
    return re.sub(r"-v\d+|\d+", "", text)


def has_checkpoint_word(file: File) -> bool:
    """Returns whether the name has a word such as `ckpt`, `epoch` or `last`."""
    return bool(CHECKPOINT_WORD.search(file.path.stem))


def has_plain_name(file: File) -> bool:
    """Returns whether the name has only numbers and words such as `checkpoint` or `model`."""
    return bool(PLAIN_NAME.fullmatch(file.path.stem))


def shown(path: Path) -> str:
    """Shortens a path for a message."""
    return str(path.relative_to(Path.cwd()) if path.is_relative_to(Path.cwd()) else path)


@dataclass(frozen=True)
class Candidate:
    """Files that may be one checkpoint. `path` is the first of them, or their directory."""

    path: Path
    files: tuple[File, ...]
    is_declared: bool = False  # it matches a pattern, or was passed to lockstep.saved()
    is_temporary: bool = False
    is_linked: bool = False  # behind a link to a directory that is not named as one for checkpoints
    is_aside: bool = False  # in a side directory; see listing.py
    elsewhere: tuple[str, ...] = ()  # the files that the disks of other hosts contribute
    missing: str = ""  # describes a shard that no disk has
    postdates_record: bool = False  # it was saved after this disk had ceased to be that of rank 0

    @property
    def is_directory(self) -> bool:
        return self.path != self.files[0].path

    @functools.cached_property
    def modified_ns(self) -> int:
        return max(file.modified_ns for file in self.files)

    @functools.cached_property
    def series(self) -> str:
        """Returns the path without its numbers, which all members of a series share."""
        return without_numbers(str(self.path))

    @functools.cached_property
    def numbers(self) -> list[int]:
        return [int(each) for each in re.findall(r"\d+", str(self.path))]

    @functools.cached_property
    def versions(self) -> dict[str, list[int]]:
        """Returns the size and modification time of each file, by its name in the candidate."""
        directory = self.path if self.is_directory else self.path.parent
        return {
            str(file.path.relative_to(directory)): [file.size, file.modified_ns]
            for file in self.files
        }

    @functools.cached_property
    def optimizer_files(self) -> list[File]:
        """Returns the optimizer's files next to a declared file that holds only weights.

        A declaration or a pattern names only the weights, but the script loads these files too.
        """
        if not self.is_declared or self.is_directory or not _has_only_weights(self.files[0]):
            return []
        found = []
        for path in sorted(self.path.parent.glob("opt*")):
            is_related = COMPANION.match(path.name) and save_key(path) == save_key(self.path)
            with contextlib.suppress(OSError):
                if is_related and STATE_SUFFIX.search(path.name) and path.is_file():
                    found.append(File.at(path))
        return list(filter(_may_hold_optimizer, found))

    @property
    def optimizer_versions(self) -> dict[str, list[int]]:
        return {file.path.name: [file.size, file.modified_ns] for file in self.optimizer_files}

    @functools.cached_property
    def signature(self) -> int:
        """Returns a checksum of the sizes and times, which changes when any file is written."""
        return zlib.crc32(ascii(sorted(self.versions.items())).encode())

    @functools.cached_property
    def last_files(self) -> list[str]:
        """Returns the files that must exist if a known framework has written this directory."""
        paths = [Path(name) for name in self.versions] if self.is_directory else []
        last = {
            name
            for pattern, name in LAST_FILES.items()
            if any(re.fullmatch(pattern, str(path)) for path in paths)
        }
        if "trainer_state.json" in last:  # Trainer also writes files of the other two frameworks
            return ["trainer_state.json"]
        nested = {str(path.with_name(".metadata")) for path in paths if path.suffix == ".distcp"}
        return sorted(last | nested)


def candidate_at(path: Path, is_declared: bool = False) -> Candidate | None:
    """Returns a file, or a directory with all its files, as a candidate. Without files, returns
    None."""
    try:
        files = Listing(path).files if path.is_dir() else [File.at(path)]
    except OSError:
        return None
    return Candidate(path, tuple(files), is_declared) if files else None


def is_one_save(directory: Path, files: list[File]) -> bool | None:
    """Returns whether a directory is one save, like `gpt_step_30`, and not an experiment.

    It compares the number in the name with the step in the newest file. Returns None if the files
    do not settle the question.
    """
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
        # the files that may hold tensors, by their directory
        self.files: dict[Path, list[File]] = collections.defaultdict(list)
        for file in files:
            if STATE_SUFFIX.search(file.path.name):
                self.files[file.path.parent].append(file)
        self.below: dict[Path, list[File]] = collections.defaultdict(list)  # at any depth
        for directory, inside in self.files.items():
            for each in self._down_to(directory):
                self.below[each] += inside
        directories = self.below.keys() - {root}
        self.series = collections.Counter(
            (each.parent, without_numbers(each.name)) for each in directories
        )
        # the directories that contain one with a name such as step_500
        self.outer = {
            outer
            for each in directories
            if STEP_NAME.fullmatch(each.name)
            for outer in each.parents
        }
        self.owner_of = functools.cache(self._owner_of)

    def _down_to(self, directory: Path) -> list[Path]:
        """Returns the directories from the root down to this one, including both."""
        relative = directory.relative_to(self.root)
        return [self.root / each for each in reversed(relative.parents)] + [directory]

    def _is_marked(self, directory: Path) -> bool:
        """Returns whether a framework's file or a name such as `step_500` marks a checkpoint."""
        if any(MEMBER.fullmatch(file.path.name) for file in self.files.get(directory, [])):
            return True
        return directory != self.root and bool(STEP_NAME.fullmatch(directory.name))

    def _is_checkpoint(self, directory: Path) -> bool:
        """Returns whether the directory as a whole is one checkpoint."""
        if self._is_marked(directory):
            # In epoch_3/step_500, the inner directory is the checkpoint.
            return directory in self.files or directory not in self.outer
        if directory == self.root or not ENDS_IN_STEP.search(directory.name):
            return False
        below = self.below.get(directory, [])
        inner = {file.path.parent.name for file in below if file.path.parent != directory}
        if not below or any(name.isdigit() or ENDS_IN_STEP.search(name) for name in inner):
            return False
        verdict = is_one_save(directory, below)
        has_siblings = self.series[directory.parent, without_numbers(directory.name)] > 1
        return has_siblings if verdict is None else verdict

    def _owner_of(self, directory: Path) -> Path | None:
        """Returns the outermost checkpoint directory that is or contains this one, if any."""
        return next(filter(self._is_checkpoint, self._down_to(directory)), None)


def checkpoint_of(file: Path, root: Path) -> Path:
    """Returns the checkpoint directory below `root` that contains the file, or else the file.

    The file need not exist.
    """
    if not file.parent.is_relative_to(root):
        root = Path(os.path.commonpath([root, file.parent]))
    beside = [File(file, 0, 0), *Listing(file.parent, LINKED_ENTRIES).files]
    return _Directories(root, beside).owner_of(file.parent) or file


def is_companion(file: File) -> bool:
    """Returns whether the file holds state that is useless without weights, like `optimizer.pt`."""
    held = contents.of(file)
    if COMPANION.match(file.path.name) or held.is_only_optimizer:
        return True
    is_named = CHECKPOINT_WORD.search(file.path.name) or has_plain_name(file)
    return held.has_optimizer and not held.has_tensors and not is_named


def _may_hold_optimizer(file: File) -> bool:
    """Returns whether the file has optimizer state or is cut off. `opt.pkl` often has options."""
    held = contents.of(file)
    may_be_state = held.has_optimizer or bool(held.damage) or file.size == 0
    return may_be_state and not TEMPORARY.search(file.path.name)


def save_key(path: Path) -> tuple[Path, int | None, bool]:
    """Returns a value that is equal for the files of one save, such as those with one number."""
    number = re.search(r"\d+", path.stem)
    return path.parent, int(number[0]) if number else None, "best" in path.name


def _with_companions(files: list[File]) -> Iterator[tuple[File, ...]]:
    """Yields the files of each candidate, joining `model_10.pt` with `optimizer_10.pt`.

    It opens only the largest file of each series, and the files that may have companions.
    """
    by_size = sorted(files, key=lambda each: each.size)
    largest = {without_numbers(str(file.path)): file for file in by_size}
    saves = collections.defaultdict(list)
    for file in files:
        saves[save_key(file.path)].append(file)
    for together in saves.values():
        companions = [
            file for file in together if is_companion(largest[without_numbers(str(file.path))])
        ]
        yield from _join(together, companions)


def _join(together: list[File], companions: list[File]) -> list[tuple[File, ...]]:
    """Attaches the companions to the weights among the files of one save. Other files stay
    alone."""
    others = [file for file in together if file not in companions]
    weights = list(filter(_has_only_weights, others)) if companions else []
    if not weights:
        return [(file,) for file in together]
    # Of several files with weights, the rest are exports or initial weights.
    weights = list(filter(has_plain_name, weights)) or [
        max(weights, key=lambda each: each.modified_ns)
    ]
    return [(file, *companions) if file in weights else (file,) for file in others]


def _has_only_weights(file: File) -> bool:
    held = contents.of(file)
    return held.kind > Kind.ARRAY and held.has_tensors and not held.has_optimizer


def _grouped(root: Path, files: list[File]) -> Iterator[Candidate]:
    """Yields the candidates that the files below `root` form."""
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
        self.errors: dict[Path, str] = {}  # what the last search could not read
        fixed = Path(text)
        while glob.has_magic(str(fixed)):
            fixed = fixed.parent
        self.base = fixed.absolute()  # unlike `directory`, it does not depend on what exists

    @property
    def has_wildcards(self) -> bool:
        """Returns whether the text has wildcards, and is not an existing path such as `run[1]`."""
        return self.base != self.path and not os.path.exists(self.path)

    @property
    def is_pattern(self) -> bool:
        """Returns whether this is a pattern. The path of a file is a pattern with one match."""
        return self.has_wildcards or os.path.isfile(self.path)

    @property
    def directory(self) -> Path:
        """Returns the directory below which all candidates are."""
        if self.has_wildcards:
            return self.base
        return self.path.parent if os.path.isfile(self.path) else self.path

    def covers(self, path: Path) -> bool:
        """Returns whether a checkpoint of this place could have a file at this normalised path."""
        if COMPANION.match(path.name) and path.parent == Path(os.path.abspath(self.path)).parent:
            return True
        patterns = os.path.abspath(self.pattern).replace("**/", "*"), glob.escape(str(self.path))
        return any(fnmatch.filter(map(str, [path, *path.parents]), each) for each in patterns)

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
        """Returns the candidates in this place. In a directory, it lists at most `limit`
        entries."""
        found = self._matches() if self.is_pattern else self._search(limit)
        directory = self.directory
        pattern = f"/{self.path.relative_to(directory)}/"
        asks_for_temporary = self.is_pattern and TEMPORARY.search(pattern)
        for index, candidate in enumerate(found):
            relative = candidate.path.relative_to(directory)
            if relative.parts and TEMPORARY.search(f"/{relative}/") and not asks_for_temporary:
                found[index] = replace(candidate, is_temporary=True)
        return found

    def _matches(self) -> list[Candidate]:
        """Returns a candidate for each match of the pattern."""
        paths = glob.glob(self.pattern, recursive=True) if self.has_wildcards else [str(self.path)]
        found = (candidate_at(Path(each), is_declared=True) for each in paths)
        return [each for each in found if each is not None]

    def _search(self, limit: float) -> list[Candidate]:
        """Returns the candidates in the directory, and behind its links to other directories."""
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
