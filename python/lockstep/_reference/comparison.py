"""Compares a recorded run with the reference, and names the first value that differs."""

from __future__ import annotations

import functools
import math
import os
import pickle
import re
import sys
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import torch

from .._base.kept.code import write_json
from .._base.swallowed import raise_if_own_bug
from . import noise, trainer
from .model_file import ModelFile, one_process
from .plain import Run, Variant
from .plan import Plan
from .record import Record
from .trace import Key, Trace

TOLERANCE = 1e-3  # relative to a number
# relative to how far training has moved it; rounding can switch a ReLU, and so change a gradient
TENSOR_TOLERANCE = 1e-2
MARGIN = 20  # a difference must be this much larger than what rounding causes in the reference
FINDING = "comparison.json"  # kFindingFile in tools/check/comparison.h
PLAIN = Variant()
FIRST_LOSS = "the loss of step", 0
RESULT_HINT = (
    "training agrees; Lockstep computes a metric from the whole split, and a mean over batches "
    "may differ from that"
)
RESUME_HINT = (
    "checkpoints may lack some state: keep it in the parameters, buffers or submodules of the "
    "model, and a moving average in a submodule such as torch.optim.swa_utils.AveragedModel"
)
HINT = (
    "see any warnings above; otherwise look for code that depends on the batch or the rank, or "
    "for state outside the model"
)


class Outcome(NamedTuple):
    """Of a run of the reference."""

    name: str
    trace: Trace
    returns_pairs: bool = False
    error: str = ""


def run_reference(plan: Plan, variant: Variant = PLAIN) -> Outcome:
    with one_process(), noise.fixed(None):
        run = Run(ModelFile(plan), variant)
        package = trainer.lightning_package(run)
        trainer.fit(run, package) if package else run.train()
    return Outcome(
        "Lightning's Trainer" if package else "a plain loop", run.trace, run.returns_pairs
    )


def _in_new_process(plan: Plan, directory: Path, variant: Variant = PLAIN) -> Outcome:
    """A run may change the variables of the file and of its modules."""
    path = directory / "reference.pickle"
    path.unlink(missing_ok=True)
    if (child := os.fork()) == 0:
        try:
            sys.path.insert(0, os.path.dirname(plan.file))
            sys.argv = [plan.file]
            try:
                outcome = run_reference(plan, variant)
            except Exception as error:
                traceback.print_exc()
                raise_if_own_bug(error, ValueError)
                outcome = Outcome(
                    "",
                    Trace(),
                    error=": ".join([type(error).__name__, *str(error).splitlines()[:1]]),
                )
            path.write_bytes(pickle.dumps(outcome))
        finally:
            os._exit(0)
    status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    if not path.exists():
        return Outcome("", Trace(), error=f"its process has ended with the status {status}")
    result: Outcome = pickle.loads(path.read_bytes())
    return result


def deviation(key: Key, value: torch.Tensor | None, trace: Trace) -> float:
    """From the value in `trace`, relative. The f32 rounding of a tensor that has hardly moved does
    not count."""
    if (
        value is None
        or value.shape != trace.values[key].shape
        or not value.isnan().equal(trace.values[key].isnan())
    ):
        return math.inf
    expected = trace.values[key].nan_to_num(0, 1e38, -1e38)
    name = re.match(r"'.*'", key[0])
    initial = trace.values.get((f"{name[0]} before step", 0)) if name else None
    moved = (
        expected
        if initial is None or initial.shape != expected.shape
        else expected - initial.nan_to_num(0, 1e38, -1e38)
    )
    floor = 1e-3 * float(expected.norm()) + (1e-30 if "learning rate" in key[0] else 1e-4)
    return float((value.nan_to_num(0, 1e38, -1e38) - expected).norm()) / (
        float(moved.norm()) + floor
    )


class Comparison:
    """Of the values that the reference has computed. A rank that evaluates nothing has no weights
    of that."""

    def __init__(self, record: Record, reference: Outcome) -> None:
        self.record, self.reference, self.expected = record, reference, reference.trace
        self.differing: dict[Key, tuple[int, torch.Tensor | None]] = {}
        for key, expected in self.expected.values.items():
            if key[0].startswith("'") and key[1] == 0:
                # a data-dependent initialisation precedes the run's first pass, but is a part of
                # the reference's
                continue
            is_required = "the result '" in key[0] and (
                key[1] < record.logged or key[1] in record.traces[0].results
            )
            is_required |= (
                key[0] == "the loss of step"
                and key[1] < record.logged
                and bool(expected.isfinite())
            )
            for rank, trace in enumerate(record.traces):
                value = trace.values.get(key)
                if (value is not None or (is_required and rank == 0)) and not self._agrees(
                    key, value
                ):
                    self.differing.setdefault(key, (rank, value))

    def _agrees(self, key: Key, value: torch.Tensor | None) -> bool:
        """An evaluation reports a loss that is a sum over the samples for one global batch."""
        factors = [1.0]
        if re.match(r"the result '(.*/)?loss'", key[0]):
            factors += [
                len(each) / self.record.first.global_batch
                for each in self.record.plan.evaluated.values()
            ]
        bound = TENSOR_TOLERANCE if key[0].startswith("'") else TOLERANCE
        return value is not None and any(
            deviation(key, value * each, self.expected) <= bound for each in factors
        )

    def describe(self, key: Key) -> str:
        (what, step), (rank, actual), name = key, self.differing[key], self.reference.name
        where = f"{what} {step + 1}{self.record.place_of(step)}" + f" on rank {rank}" * (rank > 0)
        if actual is None:
            return f"{where} is missing, but {name} has it"
        if what.startswith("'"):
            return (
                f"{where} is off by {100 * deviation(key, actual, self.expected):.3g} % of its "
                f"change in {name}"
            )
        pair = actual, self.expected.values[key]
        text = "{} is {}, but {} in {}".format(where, *map(_numbers, pair), name)
        # A collate() that pads with other values than 0 gives all batches other checksums.
        checksums = (
            (self.record.checksum(each), self.expected.batches.get(each, 0))
            for each in range(step + 1)
        )
        *earlier, same = (math.isclose(*each, rel_tol=1e-5) for each in checksums)
        return text + ", whose batch has other values" * (
            what.startswith("the loss") and all(earlier) and not same
        )

    def _hint(self, key: Key) -> str:
        if all("the result '" in each[0] for each in self.differing):
            return RESULT_HINT
        return RESUME_HINT if key[1] == self.record.first.first_resumed > 0 else HINT

    def finding(self, repeat: Callable[..., Trace]) -> dict[str, str]:
        """`repeat` runs the reference with the changes of a Variant."""
        undecided = None
        for key, (_, value) in self.differing.items():
            difference = deviation(key, value, self.expected)
            rounding = deviation(key, repeat(nudged=True).values.get(key), self.expected)
            if difference <= MARGIN * rounding < math.inf and (
                key[0].startswith("'") or rounding < TOLERANCE
            ):
                # such as a bias before a normalisation, whose gradient is only a rounding error
                continue
            if (
                max(rounding, deviation(key, repeat(salt=1).values.get(key), self.expected))
                < difference / MARGIN
            ):
                return {"level": "FAILED", "text": self.describe(key), "hint": self._hint(key)}
            undecided = undecided or key
            if "the result '" not in key[0]:
                break  # it may cause all later differences
        if undecided:
            cause = "even two runs of it differ there, by rounding or by random numbers"
            return {"level": "skipped", "text": f"{self.describe(undecided)}, but {cause}"}
        losses = [
            each for key, each in self.expected.values.items() if key[0] == "the loss of step"
        ]
        if not any(each.isfinite().all() for each in losses):
            return {"level": "skipped", "text": "the loss is not finite with fixed random numbers"}
        return {
            "level": "ok",
            "text": f"{self.record.summary(self.expected)} agree with {self.reference.name}",
        }


def _numbers(values: torch.Tensor) -> str:
    return ", ".join(f"{each:.6g}" for each in values.reshape(-1).tolist())


def compare(directory: Path) -> dict[str, str]:
    """The level, the text and the hint of a line of `lockstep check`."""
    record = Record.read(directory)
    if record is None:
        return {"level": "none"}
    if record.obstacle:
        return {"level": "skipped", "text": record.obstacle}
    reference = _in_new_process(record.plan, directory)
    if reference.error:
        return {
            "level": "skipped",
            "text": f"on whole batches in short epochs, the reference fails: {reference.error}",
        }
    comparison, variant = Comparison(record, reference), PLAIN
    if reference.returns_pairs and FIRST_LOSS in comparison.differing:
        # the first value may be a mean
        other = Comparison(record, _in_new_process(record.plan, directory, Variant(divides=False)))
        if not other.reference.error and FIRST_LOSS not in other.differing:
            comparison, variant = other, Variant(divides=False)
    repeat = functools.cache(
        lambda **changes: _in_new_process(record.plan, directory, variant._replace(**changes)).trace
    )
    # where a failed run has ended
    last = f"in step {record.steps}{record.place_of(record.steps - 1)} or after it"
    return {**comparison.finding(repeat), "last": last}


def main(directory: str) -> int:
    write_json(Path(directory, FINDING), compare(Path(directory)))
    return 0
