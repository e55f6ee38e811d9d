"""The record of a run's saves.

Rank 0 keeps it in the run directory, for later launches and for the Slurm job.
"""

from __future__ import annotations

import contextlib
import dataclasses
import itertools
import json
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from ..._base.kept.access import OWNER, own_user_ids, require_own_file
from ..._base.kept.code import write_json
from ..._base.library import CHECKPOINT, LockstepError
from ..._base.run_files import SAVES_FILE, SCRIPT_FILE
from .layout import Candidate, shown, without_numbers

FORMAT = 1
MOST_SAVES = 64
MOST_OTHER_RUNS = 2000
# The phases of a launch. If a launch is killed, the record keeps the phase that it was in.
STARTING, TRAINING, ENDED = "starting", "training", "ended"


@dataclass
class Save:
    """A checkpoint that was seen to be complete."""

    path: str
    launch: int  # counted from 1
    step: int  # counted from the beginning of that launch
    files: dict[str, list[int]]  # the size and the modification time of each file, by its name
    declared: bool = False  # the script has passed the path to lockstep.saved()
    times: int = 1  # how often the script has saved to this path
    # This is like `files`, for the optimizer's files next to a declared file of weights.
    optimizer_files: dict[str, list[int]] = field(default_factory=dict)
    first_step: int = 0  # the steps of the training before that launch

    @property
    def training_step(self) -> int:
        return self.first_step + self.step

    @property
    def series(self) -> str:
        return without_numbers(self.path)

    @property
    def modified_ns(self) -> int:
        return max(modified for _, modified in self.files.values())


@dataclass
class Record:
    """What a run's launches have seen of its checkpoints. The Slurm job reads `progress` and
    `latest`."""

    format: int = FORMAT
    progress: int = 0  # grows with each new checkpoint
    latest: str | None = None  # the checkpoint from which a launch would resume
    identity: str = ""  # identifies the newest checkpoint, so that `progress` counts it once
    launch: int = 0
    first_step: int = 0  # the steps of the training before that launch
    phase: str = ENDED
    parameters: int = 0  # the number of trained values; 0 until a step has been seen
    command: list[str] = field(default_factory=list)  # the command of the last launch with a step
    start_from: str = ""  # the value of --start-from, once it has been applied
    saves: list[Save] = field(default_factory=list)  # oldest first
    # The next four fields map a path to its Candidate.signature, so that an entry lapses when the
    # file is written again. First, the candidates that must not be taken for checkpoints:
    ignored: dict[str, int] = field(default_factory=dict)
    # The candidates that the last launch found, and that were not being written at the time:
    seen: dict[str, int] = field(default_factory=dict)
    # The candidates that an earlier launch may have been writing when it was killed:
    suspects: dict[str, int] = field(default_factory=dict)
    # The candidates that were saved while the weights were NaN or Inf:
    nonfinite: dict[str, int] = field(default_factory=dict)
    # The step of the last launch since which the weights have been NaN or Inf; 0 if they are
    # finite.
    nonfinite_step: int = 0
    # The paths that torch.save() has written where a search of --checkpoints may miss them.
    elsewhere: list[str] = field(default_factory=list)

    @staticmethod
    def read(directory: Path) -> Record:
        """Returns the run's record, or a new one. Raises LockstepError if it cannot be read."""
        file = directory / SAVES_FILE
        try:
            return _load(file, {file.stat().st_uid})  # any owner: the user chose the directory
        except FileNotFoundError:
            return Record()
        except OSError as error:
            problem = error.strerror or str(error)
        hint = (
            "restore the file, or remove it to let the checkpoints alone decide. If you remove it, "
            "omit --start-from, which would otherwise set the run's checkpoints aside again"
        )
        message = f"cannot read the record of this run's saves, {shown(file)}: {problem}"
        raise LockstepError(message, hint, CHECKPOINT)

    def write(self, directory: Path) -> None:
        """Replaces the file atomically and durably. Raises OSError."""
        write_json(directory / SAVES_FILE, dataclasses.asdict(self), readers=OWNER)

    def save_at(self, path: Path) -> Save | None:
        """Returns the last save to this path, which may have been overwritten since."""
        return next((each for each in self.saves if each.path == str(path)), None)

    def save_of(self, candidate: Candidate) -> Save | None:
        """Returns the candidate's save if its recorded files are unchanged. It may have more
        files."""
        save = self.save_at(candidate.path)
        if save is None:
            return None
        is_unchanged = all(candidate.versions.get(name) == old for name, old in save.files.items())
        return save if is_unchanged else None

    def origin_of(self, copy: Candidate, place: Path) -> tuple[int, int]:
        """Returns the launch and the step of the finite save that this may be a copy of, or zeros.
        A copy has the same sizes, and the same path or one that ends alike in a new place."""
        sizes = {(name, size) for name, (size, _) in copy.versions.items()}
        for start, save in itertools.product(range(len(copy.path.parts)), reversed(self.saves)):
            path, ending = Path(save.path), copy.path.parts[start:]
            is_moved = path.parts[-len(ending) :] == ending and not path.is_relative_to(place)
            is_whole = all((name, size) in sizes for name, (size, _) in save.files.items())
            if (is_moved or path == copy.path) and is_whole and save.path not in self.nonfinite:
                return save.launch, save.step
        return 0, 0

    def has_saved(self, candidate: Candidate) -> bool:
        """Returns whether this run has written the candidate, and not only resumed from it."""
        save = self.save_of(candidate)
        return save is not None and save.step > 0

    def is_familiar(self, candidate: Candidate) -> bool:
        """Returns whether this run may have saved the candidate, or has saved one of its series."""
        in_series = any(each.series == candidate.series for each in self.saves)
        return in_series or self.may_be_cut(candidate)

    def add(self, candidate: Candidate, step: int, declared: bool = False) -> None:
        """Records the candidate as the newest save, in place of any earlier save to its path."""
        save = Save(str(candidate.path), self.launch, step, candidate.versions, declared)
        save.optimizer_files, save.first_step = candidate.optimizer_versions, self.first_step
        if (earlier := self.save_at(candidate.path)) is not None:
            is_later = (earlier.launch, earlier.step) != (self.launch, step)
            save.times = earlier.times + is_later
            save.declared |= earlier.declared
            self.saves.remove(earlier)
        self.saves = [*self.saves, save][-MOST_SAVES:]
        self.ignored.pop(save.path, None)

    def may_be_cut(self, candidate: Candidate) -> bool:
        """Returns whether a launch may have been killed while it was writing this candidate."""
        if candidate.postdates_record:
            return False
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
        """Stores the signatures of those candidates that were saved with NaN or Inf weights."""
        self.nonfinite = {
            str(each.path): each.signature for each in candidates if self.is_nonfinite(each)
        }

    def end_nonfinite(self, candidates: list[Candidate]) -> None:
        """Stores which candidates hold NaN or Inf weights, and treats later saves as finite."""
        self.list_nonfinite(candidates)
        self.nonfinite_step = 0

    def ignores(self, candidate: Candidate) -> bool:
        """Returns whether the candidate is listed in `ignored`, and so is not a checkpoint.

        An entry also holds for a changed file if the last launch was killed before its first step,
        because that launch may have written the file again.
        """
        signature = self.ignored.get(str(candidate.path))
        was_starting = self.phase == STARTING and self.parameters > 0
        return signature == candidate.signature or (signature is not None and was_starting)


def _load(file: Path, owners: Collection[int]) -> Record:
    """Returns the record in a file of one of these users. Raises OSError for any other file."""
    require_own_file(file, owners)
    try:
        fields = json.loads(file.read_text())
        record = Record(**{**fields, "saves": [Save(**each) for each in fields["saves"]]})
    except (KeyError, TypeError, ValueError):
        raise OSError("it is damaged") from None
    defaults = vars(Record(latest=record.latest and ""))
    if any(type(value) is not type(defaults[name]) for name, value in vars(record).items()):
        raise OSError("it is damaged")
    if record.format != FORMAT:
        raise OSError("another release of Lockstep has written it")
    return record


def records_beside(directory: Path) -> Iterator[tuple[Path, Record]]:
    """Yields this user's other runs, with their records.

    A command that is repeated without --run-dir gets a new run directory next to the old one.
    """
    owners = own_user_ids(directory / SCRIPT_FILE)
    with contextlib.suppress(OSError):
        others = (each for each in directory.parent.iterdir() if each != directory)
        for other in itertools.islice(others, MOST_OTHER_RUNS):
            with contextlib.suppress(OSError):
                yield other, _load(other / SAVES_FILE, owners)
