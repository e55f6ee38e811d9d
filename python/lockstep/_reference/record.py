"""The record of the run that is compared with the reference.

`_train/checks/recorder.py` writes one Part per rank, and comparison.py reads all of them as a
Record.
"""

from __future__ import annotations

import contextlib
import json
import pickle
from dataclasses import dataclass, field
from pathlib import Path
from typing import Union

from .._base.run_files import METRICS_FILE
from .plan import Plan
from .trace import Trace


# This maps a step or an evaluation set to its microbatches, by their positions. A microbatch is a
# list of indices or, for HDF5 data, the name of a file with its tensors.
Microbatches = dict[int, dict[int, Union[list[int], str]]]


@dataclass
class Part:
    """What one rank has recorded, in the first launch and after the resume."""

    plan: Plan | None = None
    obstacle: str = ""  # why the run cannot be compared
    trace: Trace = field(default_factory=Trace)
    steps: int = 0  # the number of steps that have begun
    first_resumed: int = 0  # the number of steps before the resume, or 0 without a resume
    epoch_steps: int = 0
    global_batch: int = 1  # as in the header of the log
    training: Microbatches = field(default_factory=dict)  # by step
    evaluation: Microbatches = field(default_factory=dict)  # by evaluation set

    @classmethod
    def read(cls, directory: Path, rank: int) -> Part:
        """Returns the stored part of a rank, or an empty part if there is none yet."""
        with contextlib.suppress(FileNotFoundError):
            part: Part = pickle.loads((directory / f"rank-{rank}.pickle").read_bytes())
            return part
        return cls()

    def write(self, directory: Path, rank: int) -> None:
        aside = directory / f"rank-{rank}.new"
        aside.write_bytes(pickle.dumps(self))
        aside.rename(aside.with_suffix(".pickle"))


def _merged(tables: list[Microbatches]) -> dict[int, list[list[int] | str]]:
    """Returns the microbatches of all ranks for each step or evaluation set, in order."""
    merged: Microbatches = {}
    for table in tables:
        for key, microbatches in table.items():
            merged.setdefault(key, {}).update(microbatches)
    return {
        key: [each[position] for position in sorted(each)] for key, each in sorted(merged.items())
    }


def _indices(microbatches: list[list[int] | str]) -> list[int]:
    return [int(index) for each in microbatches for index in each]


def _add_samples(plan: Plan, parts: list[Part]) -> None:
    """Stores in the plan which samples the ranks have trained on and evaluated."""
    training = _merged([each.training for each in parts])
    evaluation = _merged([each.evaluation for each in parts])
    is_hdf5 = any(isinstance(each[0], str) for each in training.values())
    if is_hdf5:
        plan.stored_steps = [list(map(str, each)) for each in training.values()]
        plan.stored_evaluation = list(map(str, evaluation.get(0, ())))
        return
    plan.order = [_indices(each) for each in training.values()] or None
    plan.evaluated = {key: _indices(each) for key, each in evaluation.items()}
    if not evaluation:
        plan.evaluation_split = None


class Record:
    """The parts of all ranks, with the losses and results of the run's log."""

    def __init__(self, parts: list[Part], plan: Plan, log: Path) -> None:
        """Also completes `plan` with the steps and the samples of the run."""
        self.first, self.plan = parts[0], plan
        self.obstacle = self.first.obstacle
        self.traces = [each.trace for each in parts]
        self.steps = plan.taken = max(each.steps for each in parts)
        self.logged = 0  # the number of completed steps
        if log.exists():
            self._read_log(log)
        _add_samples(plan, parts)

    def _read_log(self, log: Path) -> None:
        """Adds the losses and the evaluation results in the run's log to the trace of rank 0."""
        for event in map(json.loads, log.read_text().splitlines()):
            if event["event"] == "step":
                self.logged = event["step"]
                loss = float("nan") if event["loss"] is None else event["loss"]
                self.traces[0].add_loss(self.logged - 1, loss)
            elif event["event"] == "evaluation":
                self.traces[0].add_results(event["step"], event["eval"])

    @classmethod
    def read(cls, directory: Path) -> Record | None:
        """Returns the record in `directory`, or None if the run has not begun its first step."""
        ranks = len(list(directory.glob("rank-*.pickle")))
        parts = [Part.read(directory, rank) for rank in range(ranks)]
        if not (parts and parts[0].plan):
            return None
        return cls(parts, parts[0].plan, directory / "run" / METRICS_FILE)

    def checksum(self, step: int) -> float:
        """Returns the checksum of a step's global batch, which is the sum over all ranks."""
        return sum(each.batches.get(step, 0) for each in self.traces)

    def place_of(self, step: int) -> str:
        """Returns a clause such as ", the first of an epoch," for a step, counted from 0.

        The result is empty for a step that is neither next to an epoch's boundary nor after a
        resume.
        """
        if step and step == self.first.first_resumed:
            return ", the first after a resume,"
        offset = step % (self.first.epoch_steps or 1)
        if self.first.epoch_steps > 1 and step and offset in (0, self.first.epoch_steps - 1):
            return f", the {'last' if offset else 'first'} of an epoch,"
        return ""

    def summary(self, expected: Trace) -> str:
        """Returns what was compared with `expected`, as in "9 steps on 2 ranks in epochs of 4"."""
        ranks = f" on {len(self.traces)} ranks" if len(self.traces) > 1 else ""
        evaluated = [step for step, results in expected.results.items() if results]
        evaluations = len(self.traces[0].results.keys() & evaluated)
        events = [f"{evaluations} evaluation(s)"] if evaluations else []
        if self.first.first_resumed:
            events.append("a resume")
        across = f", with {' and '.join(events)}," if events else ""
        return f"{self.steps} steps{ranks} in epochs of {self.first.epoch_steps}{across}"
