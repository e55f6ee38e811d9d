"""What the ranks of a compared run leave behind: `_train/checks/recorder.py` writes it, and the
comparison reads it."""

from __future__ import annotations

import contextlib
import json
import pickle
from dataclasses import dataclass, field
from pathlib import Path

from .plan import Plan
from .trace import Trace


@dataclass
class Part:
    """Of one rank, over all launches."""

    plan: Plan | None = None
    obstacle: str = ""  # why the run cannot be compared
    trace: Trace = field(default_factory=Trace)
    steps: int = 0  # that have begun
    first_resumed: int = 0
    epoch_steps: int = 0
    global_batch: int = 1  # as in the header of the log
    # By the position of each microbatch, its indices or, for HDF5 data, its file. By step, and by
    # evaluation set.
    training: dict[int, dict[int, list[int] | str]] = field(default_factory=dict)
    evaluation: dict[int, dict[int, list[int] | str]] = field(default_factory=dict)

    @classmethod
    def read(cls, directory: Path, rank: int) -> Part:
        with contextlib.suppress(FileNotFoundError):
            part: Part = pickle.loads((directory / f"rank-{rank}.pickle").read_bytes())
            return part
        return cls()

    def write(self, directory: Path, rank: int) -> None:
        (aside := directory / f"rank-{rank}.new").write_bytes(pickle.dumps(self))
        aside.rename(aside.with_suffix(".pickle"))


def _merged(
    tables: list[dict[int, dict[int, list[int] | str]]],
) -> dict[int, list[list[int] | str]]:
    merged: dict[int, dict[int, list[int] | str]] = {}
    for table in tables:
        for key, microbatches in table.items():
            merged.setdefault(key, {}).update(microbatches)
    return {
        key: [each[position] for position in sorted(each)] for key, each in sorted(merged.items())
    }


class Record:
    """The parts of all ranks, with the losses and results of the run's log."""

    def __init__(self, parts: list[Part], plan: Plan, log: Path) -> None:
        self.first, self.plan = parts[0], plan
        self.obstacle = self.first.obstacle
        self.traces = [each.trace for each in parts]
        self.steps = plan.taken = max(each.steps for each in parts)
        self.logged = 0  # the completed steps
        for event in map(json.loads, log.read_text().splitlines() if log.exists() else ()):
            if event["event"] == "step":
                self.logged = event["step"]
                self.traces[0].add_loss(
                    self.logged - 1, float("nan") if event["loss"] is None else event["loss"]
                )
            elif event["event"] == "evaluation":
                self.traces[0].add_results(event["step"], event["eval"])
        training, evaluation = (
            _merged([each.training for each in parts]),
            _merged([each.evaluation for each in parts]),
        )
        if any(isinstance(each[0], str) for each in training.values()):
            plan.stored_steps = [list(map(str, each)) for each in training.values()]
            plan.stored_evaluation = list(map(str, evaluation.get(0, ())))
        else:
            plan.order = [
                [int(index) for part in each for index in part] for each in training.values()
            ] or None
            plan.evaluated = {
                key: [int(index) for part in each for index in part]
                for key, each in evaluation.items()
            }
            plan.evaluation_split = plan.evaluation_split if evaluation else None

    @classmethod
    def read(cls, directory: Path) -> Record | None:
        """None if the run has not begun its first step."""
        parts = [
            Part.read(directory, rank) for rank in range(len(list(directory.glob("rank-*.pickle"))))
        ]
        return (
            cls(parts, parts[0].plan, directory / "run/metrics.jsonl")
            if parts and parts[0].plan
            else None
        )

    def checksum(self, step: int) -> float:
        return sum(each.batches.get(step, 0) for each in self.traces)

    def place_of(self, step: int) -> str:
        """What is special about the step after so many, between commas."""
        if step and step == self.first.first_resumed:
            return ", the first after a resume,"
        offset = step % (self.first.epoch_steps or 1)
        if self.first.epoch_steps > 1 and step and offset in (0, self.first.epoch_steps - 1):
            return f", the {'last' if offset else 'first'} of an epoch,"
        return ""

    def summary(self, expected: Trace) -> str:
        ranks = f" on {len(self.traces)} ranks" * (len(self.traces) > 1)
        evaluations = sum(
            1 for step, each in expected.results.items() if each and step in self.traces[0].results
        )
        parts = [f"{evaluations} evaluation(s)"] * (evaluations > 0) + ["a resume"] * (
            self.first.first_resumed > 0
        )
        across = ", with " + " and ".join(parts) + "," if parts else ""
        return f"{self.steps} steps{ranks} in epochs of {self.first.epoch_steps}{across}"
