"""The record of a run's saves, which rank 0 keeps in the run directory for later launches and for the Slurm job."""

from __future__ import annotations

import contextlib
import dataclasses
import itertools
import json
import os
from dataclasses import dataclass, field
from pathlib import Path

from .layout import Candidate, without_numbers

RECORD_FILE = ".saves.json"  # hidden, because stored batch scripts take any other JSON file for a checkpoint
FORMAT = 1
MOST_SAVES = 64
MOST_OTHER_RUNS = 2000
# The phases of the last launch. One that was killed stays in its phase.
STARTING, TRAINING, ENDED = "starting", "training", "ended"


@dataclass
class Save:
    """A checkpoint that was seen to be complete."""

    path: str
    launch: int  # counted from 1
    step: int  # of that launch
    files: dict[str, list[int]]  # Candidate.versions
    declared: bool = False  # by lockstep.saved() or --start-from
    times: int = 1  # that the script has saved to this path

    @property
    def series(self) -> str:
        return without_numbers(self.path)

    @property
    def modified_ns(self) -> int:
        return max(modified for _, modified in self.files.values())


@dataclass
class Record:
    """The Slurm job reads `progress` and `latest`."""

    format: int = FORMAT
    progress: int = 0  # grows with each new checkpoint
    latest: str | None = None  # the checkpoint from which a launch would resume
    identity: str = ""  # of the state that `progress` counted last
    launch: int = 0
    phase: str = ENDED
    parameters: int = 0  # that the optimizer trains; 0 until a step has been seen
    start_from: str = ""  # the value of that option, once it has been applied
    saves: list[Save] = field(default_factory=list)  # oldest first
    # These four map a path to its Candidate.signature, so that an entry lapses when the file is written again.
    ignored: dict[str, int] = field(default_factory=dict)  # no checkpoints
    seen: dict[str, int] = field(default_factory=dict)  # all that the last launch found at rest
    suspects: dict[str, int] = field(default_factory=dict)  # what earlier launches may have left unfinished
    nonfinite: dict[str, int] = field(default_factory=dict)  # saved while the weights were NaN or Inf
    nonfinite_step: int = 0  # of the last launch, since which they have been so; 0: they are finite
    elsewhere: list[str] = field(default_factory=list)  # what torch.save() has written outside --checkpoints

    @staticmethod
    def read(directory: Path) -> Record:
        """Without a readable record, the files alone decide."""
        with contextlib.suppress(OSError, TypeError, ValueError):
            record = Record(**json.loads((directory / RECORD_FILE).read_text()))
            record.saves = [Save(**each) for each in vars(record)["saves"]]
            if record.format == FORMAT:
                return record
        return Record()

    def write(self, directory: Path) -> None:
        """Replaces the file atomically. A full disk must not end the training."""
        temporary = directory / f"{RECORD_FILE}.tmp"
        with contextlib.suppress(OSError):
            temporary.write_text(json.dumps(dataclasses.asdict(self)) + "\n")
            os.replace(temporary, directory / RECORD_FILE)

    def save_at(self, path: Path) -> Save | None:
        """Returns the last save to this path, which may have been overwritten since."""
        return next((each for each in self.saves if each.path == str(path)), None)

    def save_of(self, candidate: Candidate) -> Save | None:
        """Returns the save whose files are still unchanged. Files that were added later do not matter."""
        save = self.save_at(candidate.path)
        if save is None or any(candidate.versions.get(name) != version for name, version in save.files.items()):
            return None
        return save

    def add(self, candidate: Candidate, step: int, declared: bool = False) -> None:
        save = Save(str(candidate.path), self.launch, step, candidate.versions, declared)
        if (earlier := self.save_at(candidate.path)) is not None:
            is_later = (earlier.launch, earlier.step) != (self.launch, step)
            save.times = earlier.times + is_later
            save.declared |= earlier.declared
            self.saves.remove(earlier)
        self.saves = [*self.saves, save][-MOST_SAVES:]
        self.ignored.pop(save.path, None)

    def may_be_cut(self, candidate: Candidate) -> bool:
        """Returns whether a launch may have been killed while it was writing this candidate."""
        path = str(candidate.path)
        is_new = self.phase == TRAINING and self.seen.get(path) != candidate.signature
        return is_new or self.suspects.get(path) == candidate.signature

    def is_nonfinite(self, candidate: Candidate) -> bool:
        """Returns whether this candidate was saved while the weights were NaN or Inf."""
        path, save = str(candidate.path), self.save_of(candidate)
        if self.nonfinite.get(path) == candidate.signature:
            return True
        if save is None:
            return self.nonfinite_step > 0 and self.seen.get(path) != candidate.signature
        return save.launch == self.launch and 0 < self.nonfinite_step <= save.step

    def list_nonfinite(self, candidates: list[Candidate]) -> None:
        self.nonfinite = {str(each.path): each.signature for each in candidates if self.is_nonfinite(each)}

    def end_nonfinite(self, candidates: list[Candidate]) -> None:
        """Later saves are good again."""
        self.list_nonfinite(candidates)
        self.nonfinite_step = 0

    def inherit_nonfinite(self, directory: Path) -> None:
        """A command that is repeated without --run-dir gets a new run directory next to the old one."""
        with contextlib.suppress(OSError, TypeError, ValueError):
            others = (each for each in directory.parent.iterdir() if each != directory)
            for other in itertools.islice(others, MOST_OTHER_RUNS):
                self.nonfinite.update(Record.read(other).nonfinite)

    def ignores(self, candidate: Candidate) -> bool:
        """A launch that was killed before its first step may have written such a file again."""
        signature = self.ignored.get(str(candidate.path))
        was_starting = self.phase == STARTING and self.parameters > 0
        return signature == candidate.signature or (signature is not None and was_starting)
