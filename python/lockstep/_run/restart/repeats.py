"""Recognises a start of a script that has not resumed, and so repeats the previous start.

Rank 0 stores a trajectory: a few weights after 0, 1, 2, 4, ... steps. A seeded script repeats it
exactly. A script without a fixed seed is not recognised.
"""

from __future__ import annotations

import contextlib
import dataclasses
import json
import math
import os
from collections.abc import Iterable
from pathlib import Path

import torch
from torch.optim import Optimizer

from ..._base.drift import is_comparable
from ..._base.kept.access import OWNER, own_user_ids, require_own_file
from ..._base.kept.code import write_file
from ..._base.run_files import REPEATED_FILE, SCRIPT_FILE, START_FILE
from ..._base.stepping import parameters_of
from ..progress.step_log import learning_rate
from .layout import Candidate, without_numbers
from .saves import Saves, now

MOST_REPEATS = 3  # as many starts as a job may have without a new checkpoint
TENSORS = 32
ELEMENTS = 32  # sampled from each tensor

Sample = list[list[float]]


@dataclasses.dataclass
class Start:
    """What one start records for the next."""

    identity: list[str]  # the job and the command
    trajectory: list[Sample] = dataclasses.field(default_factory=list)  # the latest optimizer's
    trained_at: float = math.inf  # the end of the first step
    repeats: int = 0  # earlier starts in a row that began at the same point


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


def _kinds(checkpoints: Iterable[Candidate]) -> set[str]:
    """Returns the file names of the checkpoints, without any numbers."""
    return {without_numbers(each.path.name) for each in checkpoints}


class Repeats:
    """Compares this start with the previous one, on rank 0."""

    def __init__(self, directory: Path, command: list[str], saves: Saves, advice: str) -> None:
        """Reads the previous start. Call it before the script starts."""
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
            self.previous_kinds = _kinds(saves.checkpoints(since=self.previous.trained_at))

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
        if self.previous is not None and self._replays(self.previous):
            self.start.repeats = self.previous.repeats + 1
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

    def verdict(self) -> str:
        """Stores and returns why another start would be in vain, or "". Call it after a stop."""
        if self.previous is None or not self.saves.step_ends:
            return ""
        written = list(self.saves.checkpoints(since=self.saves.step_ends[0]))
        verdict = self._chain()
        if not _kinds(written) <= self.previous_kinds:
            # A new kind of file is progress: the previous start may have ended before it saved one.
            verdict = ""
        elif written and self._replays(self.previous):
            verdict = (
                "this launch repeated the steps of the previous one instead of resuming from its "
                "checkpoint; " + self.advice
            )
        self._write(REPEATED_FILE, verdict)
        return verdict
