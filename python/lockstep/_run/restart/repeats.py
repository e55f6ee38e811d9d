"""Recognises a start of a script that has not resumed, and so repeats the previous start.

Rank 0 stores a trajectory: a few weights after 0, 1, 2, 4, ... steps. A seeded script repeats it
exactly. Any other script counts as repeating only if it begins with untrained weights, reads
nothing that the previous start wrote, and saves under no new name. A script that trains several
models in turn either reads such a file or saves under a new name.
"""

from __future__ import annotations

import contextlib
import ctypes
import dataclasses
import json
import math
import os
import re
from collections.abc import Iterable, Iterator
from pathlib import Path

import torch
from torch.optim import Optimizer

from ..._base import run_files
from ..._base.drift import is_comparable
from ..._base.kept.access import OWNER, own_user_ids, require_own_file
from ..._base.kept.code import write_file
from ..._base.run_files import REPEATED_FILE, SCRIPT_FILE, START_FILE
from ..._base.stepping import parameters_of
from ..progress.step_log import learning_rate
from .contents import File
from .layout import Candidate, without_numbers
from .listing import Listing
from .saves import Saves, now

MOST_REPEATS = 3  # as many starts as a job may have without a new checkpoint
TENSORS = 32
ELEMENTS = 32  # sampled from each tensor
WATCHED_FILES = 256
IN_ACCESS_OR_CLOSE_NOWRITE = 0x11
# The numbers in a path that differ between two starts that do the same work: steps, versions, dates
# and metrics.
INCIDENTAL = re.compile(
    r"(checkpoint|ckpt|step|epoch|iter|version|-v)[a-z]*[=_-]?\d+|\d+\.\d+|\d{4}[\d_/:-]*"
)
# Lockstep's files in the run directory. `lockstep watch` reads them, so a read is no sign that the
# script has resumed.
OWN_NAMES = (
    run_files.CODE_FILE,
    run_files.CONFIG_FILE,
    run_files.METRICS_FILE,
    run_files.OUTCOME_FILE,
    run_files.PACKAGES_FILE,
    run_files.PATCH_FILE,
    run_files.SCRIPT_FILE,
    run_files.STATUS_FILE,
    run_files.SUMMARY_FILE,
)
# A JSON file may have the suffix of a temporary copy or of an earlier version.
OWN_FILES = re.compile(rf"({'|'.join(map(re.escape, OWN_NAMES))})((?<=\.json).*)?|rank-\d+\.log")

Sample = list[list[float]]


@dataclasses.dataclass
class Start:
    """What one start records for the next."""

    identity: list[str]  # the job and the command
    trajectory: list[Sample] = dataclasses.field(default_factory=list)  # the latest optimizer's
    optimizers: int = 0  # how many optimizers were sampled in turn
    trained_at: float = math.inf  # the end of the first step
    # the paths of the checkpoints that existed before this start, without incidental numbers
    names: list[str] = dataclasses.field(default_factory=list)
    repeats: int = 0  # earlier starts in a row that began at the same point


class Reads:
    """Notices whether any process of this node reads one of some files, with inotify."""

    def __init__(self, files: Iterable[File]) -> None:
        libc = ctypes.CDLL(None)
        self.descriptor = libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        self.seen = self.descriptor < 0  # without evidence, assume that the script has resumed
        for file in sorted(files, key=lambda each: -each.modified_ns)[:WATCHED_FILES]:
            watch = libc.inotify_add_watch(
                self.descriptor, os.fsencode(file.path), IN_ACCESS_OR_CLOSE_NOWRITE
            )
            self.seen = self.seen or watch < 0

    def any(self) -> bool:
        """Returns whether any of the files has been read so far."""
        with contextlib.suppress(OSError):
            self.seen = self.seen or bool(os.read(self.descriptor, 4096))
        return bool(self.seen)

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """Discards the reads made in this context, which are Lockstep's and not the script's."""
        seen = self.any()
        try:
            yield
        finally:
            with contextlib.suppress(OSError):
                while os.read(self.descriptor, 1 << 16):
                    pass
            self.seen = seen


def _sample(optimizer: Optimizer) -> Sample:
    """Returns a few evenly spaced elements of each of some parameters that the optimizer trains."""
    parameters = [each for each in parameters_of(optimizer) if each.requires_grad]
    sample = []
    with torch.no_grad():
        for parameter in parameters[:: len(parameters) // TENSORS + 1]:
            local = parameter.to_local() if hasattr(parameter, "to_local") else parameter
            is_readable = is_comparable(local) and local.is_floating_point()
            if is_readable and local.untyped_storage().size() > 0:
                sample.append(local.flatten()[:: local.numel() // ELEMENTS + 1].tolist())
    return sample


def _is_replay(old: list[Sample], new: list[Sample]) -> bool:
    """Returns whether two trajectories of changing weights agree in their first and last common
    samples."""
    last = min(len(old), len(new)) - 1
    return last > 0 and old[0] == new[0] and old[last] == new[last] and old[0] != old[last]


def _is_untrained(old: list[Sample], first: Sample) -> bool:
    """Returns whether the weights in `first` owe nothing to the training in the trajectory `old`.

    Each tensor must have its old initial value, or be as far from all old values as a new random
    initialisation is.
    """
    if old[0] == old[-1] or any(list(map(len, sample)) != list(map(len, first)) for sample in old):
        return False
    different = [index for index, values in enumerate(first) if values != old[0][index]]

    def joined(sample: Sample) -> list[float]:
        return [value for index in different for value in sample[index]]

    # Two random initialisations are 1.4 times their norm apart.
    return all(
        math.dist(joined(first), joined(sample)) >= math.hypot(*joined(first)) for sample in old
    )


def _names(checkpoints: Iterable[Candidate]) -> set[str]:
    """Returns the paths of the checkpoints, without steps, dates and similar numbers."""
    return {INCIDENTAL.sub("", str(each.path)) for each in checkpoints}


def _kinds(checkpoints: Iterable[Candidate]) -> set[str]:
    """Returns the file names of the checkpoints, without any numbers."""
    return {without_numbers(each.path.name) for each in checkpoints}


class Repeats:
    """Compares this start with the previous one, on rank 0."""

    def __init__(self, directory: Path, command: list[str], saves: Saves, advice: str) -> None:
        """Reads the previous start, and watches the files that it wrote. Call it before the script
        starts."""
        self.directory = directory
        self.saves = saves
        self.advice = advice
        self.start = Start(identity=[os.environ.get("SLURM_JOB_ID", ""), *command])
        self.unwritable: set[str] = set()  # the files about which a warning has been printed
        self.leader = 0  # the id() of the optimizer that is sampled
        self.steps = 0  # the steps of that optimizer
        self.previous = self._read_previous()
        self._write(REPEATED_FILE, "")
        if self.previous is not None:
            since = self.previous.trained_at
            existing = list(saves.checkpoints(since=0))
            self.start.names = sorted(_names(existing))
            self.previous_kinds = _kinds(
                each for each in existing if each.modified_ns / 1e9 >= since
            )
            listings = (
                Listing(place.directory, limit, with_logs=True) for place, limit in saves.places
            )
            files = (file for listing in listings for file in listing.files)
            recent = (file for file in files if file.modified_ns / 1e9 >= since)
            self.reads = Reads(file for file in recent if not self._is_own(file.path))

    def _is_own(self, path: Path) -> bool:
        """Returns whether this is one of Lockstep's own files in the run directory."""
        if not OWN_FILES.fullmatch(path.name):
            return False
        return path.parent.resolve() == self.directory.resolve()

    def _read_previous(self) -> Start | None:
        """Returns the previous start of the same job and command, if it has made a step."""
        with contextlib.suppress(OSError, TypeError, ValueError):
            file = self.directory / START_FILE
            require_own_file(file, own_user_ids(self.directory / SCRIPT_FILE))
            previous = Start(**json.loads(file.read_text()))
            if previous.identity == self.start.identity and previous.trajectory:
                return previous
        return None

    def _write(self, name: str, text: str) -> None:
        """Writes a file in the run directory, or removes it if the text is empty."""
        file = self.directory / name
        try:
            if text:
                write_file(file, f"{text}\n".encode(errors="replace"), OWNER)
            else:
                file.unlink(missing_ok=True)
        except OSError as error:  # a full disk must not end the training
            if name not in self.unwritable:
                self.saves.warn(f"warning: cannot write {file}: {error.strerror}")
            self.unwritable.add(name)

    def before_step(self, optimizer: Optimizer) -> None:
        """Samples the weights after 0, 1, 2, 4, ... steps. Another optimizer begins a new
        trajectory."""
        if id(optimizer) != self.leader:
            self.leader = id(optimizer)
            self.steps = 0
            self.start.trajectory = []
            self.start.optimizers += 1
        if self.steps == 0 and learning_rate(optimizer) == 0:
            # Some loaders make a step with a learning rate of 0, only to create the optimizer's
            # state.
            return
        if self.steps & (self.steps - 1) == 0:  # 0, or a power of two
            self.start.trajectory.append(_sample(optimizer))
            if self.steps > 0:
                self._record()
        self.steps += 1

    def _record(self) -> None:
        """Stores this start for the next one, with a verdict in case it crashes before
        verdict()."""
        self.start.trained_at = self.saves.step_ends[0] if self.saves.step_ends else now()
        self.start.repeats = 0
        if (previous := self.previous) is not None:
            same_names = self.start.names == previous.names
            if self._replays(previous) or (self._begins_anew(previous) and same_names):
                self.start.repeats = previous.repeats + 1
        self._write(START_FILE, json.dumps(vars(self.start)))
        self._write(REPEATED_FILE, self._chain())

    def _chain(self) -> str:
        """Returns a verdict if too many starts in a row have repeated each other, and otherwise
        ""."""
        if self.start.repeats < MOST_REPEATS:
            return ""
        return (
            f"{self.start.repeats + 1} launches in a row have repeated the same steps; "
            f"{self.advice}"
        )

    def _replays(self, previous: Start) -> bool:
        return _is_replay(previous.trajectory, self.start.trajectory)

    def _begins_anew(self, previous: Start) -> bool:
        """Returns whether this start began with untrained weights, and has read no earlier
        output."""
        if previous.optimizers != 1 or self.start.optimizers != 1 or not self.start.trajectory:
            return False
        return not self.reads.any() and _is_untrained(previous.trajectory, self.start.trajectory[0])

    def verdict(self) -> str:
        """Stores and returns why another start would be in vain, or "". Call it after a stop."""
        if self.previous is None or not self.saves.step_ends:
            return ""
        # This must come first, because the search for checkpoints would count as a read.
        began_anew = self._begins_anew(self.previous)
        written = list(self.saves.checkpoints(since=self.saves.step_ends[0]))
        same_names = _names(written) <= set(self.start.names)
        verdict = self._chain()
        if not _kinds(written) <= self.previous_kinds:
            # A new kind of file is progress: the previous start may have ended before it saved one.
            verdict = ""
        elif written and (self._replays(self.previous) or (began_anew and same_names)):
            verdict = (
                "this launch repeated the steps of the previous one instead of resuming from its "
                "checkpoint; " + self.advice
            )
        self._write(REPEATED_FILE, verdict)
        return verdict
