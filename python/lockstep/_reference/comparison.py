"""Compares a recorded run with the reference, and reports the first value that differs.

Each value has a Key (see trace.py), such as ("the loss of step", 0) or ("'fc.bias' before step",
3). docs/reference/check.md explains the tolerances.
"""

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
from typing import Any, NamedTuple

import torch

from .._base.kept.code import write_json
from .._base.swallowed import raise_if_own_bug
from . import noise, trainer
from .model_file import ModelFile, one_process
from .plain import Run, Variant
from .plan import Plan
from .record import Record
from .trace import Key, Trace

TOLERANCE = 1e-3  # for losses, metrics and learning rates, relative to their value
# This is relative to how far training has moved a tensor. It is larger, because rounding can switch
# a ReLU on or off, and so change a gradient.
TENSOR_TOLERANCE = 1e-2
MARGIN = (
    20  # a difference counts only if it is this many times what rounding causes in the reference
)
FINDING = "comparison.json"  # kFindingFile in analysis/check/comparison.h
PLAIN = Variant()
LOSS = "the loss of step"
FIRST_LOSS = LOSS, 0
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
    """The result of one run of the reference."""

    name: str  # of the loop that has trained the model, for messages
    trace: Trace
    returns_pairs: bool = False  # whether the model file's loss has returned a tuple or a list
    error: str = ""


def run_reference(plan: Plan, variant: Variant = PLAIN) -> Outcome:
    """Trains the model file in this process, with Lightning's Trainer or with the plain loop."""
    with one_process(), noise.fixed(None):
        run = Run(ModelFile(plan), variant)
        if package := trainer.lightning_package(run):
            trainer.fit(run, package)
            return Outcome("Lightning's Trainer", run.trace, run.returns_pairs)
        run.train()
        return Outcome("a plain loop", run.trace, run.returns_pairs)


def _in_new_process(plan: Plan, directory: Path, variant: Variant = PLAIN) -> Outcome:
    """Returns the outcome of run_reference() in a child process, including any error.

    Each run needs its own process, because it may change global variables of the user's modules.
    """
    path = directory / "reference.pickle"
    path.unlink(missing_ok=True)
    if (child := os.fork()) == 0:
        try:
            # PyTorch rebuilds its thread pool after a fork, and fails if two threads do so at once.
            torch.set_num_threads(torch.get_num_threads())
            sys.path.insert(0, os.path.dirname(plan.file))
            sys.argv = [plan.file]
            try:
                outcome = run_reference(plan, variant)
            except Exception as error:
                traceback.print_exc()
                raise_if_own_bug(error, ValueError)
                summary = ": ".join([type(error).__name__, *str(error).splitlines()[:1]])
                outcome = Outcome("", Trace(), error=summary)
            path.write_bytes(pickle.dumps(outcome))
        finally:
            os._exit(0)
    status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    if not path.exists():
        return Outcome("", Trace(), error=f"its process has ended with the status {status}")
    result: Outcome = pickle.loads(path.read_bytes())
    return result


def _is_tensor(key: Key) -> bool:
    """Returns whether the key is that of a parameter, a buffer or a copy of the weights."""
    return key[0].startswith("'")


def _is_result(key: Key) -> bool:
    """Returns whether the key is that of the loss or of a metric in an evaluation."""
    return "the result '" in key[0]


def _tolerance(key: Key) -> float:
    return TENSOR_TOLERANCE if _is_tensor(key) else TOLERANCE


def _percent(fraction: float) -> str:
    return f"{100 * fraction:.3g} %"


def _finite(values: torch.Tensor) -> torch.Tensor:
    """Returns the values with 0 in place of NaN, and large numbers in place of infinities."""
    return values.nan_to_num(0, 1e38, -1e38)


def deviation(key: Key, value: torch.Tensor | None, trace: Trace) -> float:
    """Returns the relative difference between `value` and the value of `key` in `trace`.

    For a tensor, it is relative to the tensor's change since the start of training. It is infinite
    if `value` is missing, has another shape, or has NaN in other places.
    """
    expected = trace.values[key]
    if value is None or value.shape != expected.shape or not value.isnan().equal(expected.isnan()):
        return math.inf
    change = expected = _finite(expected)
    name = re.match(r"'.*'", key[0])
    initial = trace.values.get((f"{name[0]} before step", 0)) if name else None
    if initial is not None and initial.shape == expected.shape:
        change = expected - _finite(initial)
    # The floor keeps the f32 rounding of a tensor that has hardly changed from counting.
    floor = 1e-3 * float(expected.norm()) + (1e-30 if "learning rate" in key[0] else 1e-4)
    return float((_finite(value) - expected).norm()) / (float(change.norm()) + floor)


class Comparison:
    """Compares each value of the reference with the same value in every rank of the recorded
    run."""

    def __init__(self, record: Record, reference: Outcome) -> None:
        self.record, self.reference, self.expected = record, reference, reference.trace
        # Each key that exceeds its tolerance maps to the lowest such rank, and to that rank's
        # value.
        self.differing: dict[Key, tuple[int, torch.Tensor | None]] = {}
        self.measured: dict[Key, float] = {}  # the largest difference among the ranks
        for key in self.expected.values:
            # The initial weights are not compared. The run has already made any data-dependent
            # initialisation, but the reference makes it in its first pass.
            if not (_is_tensor(key) and key[1] == 0):
                self._compare(key)

    def _compare(self, key: Key) -> None:
        for rank, trace in enumerate(self.record.traces):
            value = trace.values.get(key)
            # A rank may lack a value. For example, a rank without evaluation batches records no
            # weights at the evaluation.
            if value is None and not (rank == 0 and self._must_be_logged(key)):
                continue
            difference = self._difference(key, value)
            self.measured[key] = max(self.measured.get(key, 0), difference)
            if not difference <= _tolerance(key):  # NaN differs too
                self.differing.setdefault(key, (rank, value))

    def _must_be_logged(self, key: Key) -> bool:
        """Returns whether the key is a loss or a result that the log of the run must contain."""
        what, step = key
        is_completed = step < self.record.logged
        if _is_result(key):
            return is_completed or step in self.record.traces[0].results
        return what == LOSS and is_completed and bool(self.expected.values[key].isfinite())

    def _difference(self, key: Key, value: torch.Tensor | None) -> float:
        """Returns the relative difference of a rank's value from the reference.

        If the loss is a sum over samples, the run reports it per global batch, but the reference
        for a whole evaluation set. An evaluation loss is therefore also tried at the scale of each
        set.
        """
        if value is None:
            return math.inf
        factors = [1.0]
        if re.match(r"the result '(.*/)?loss'", key[0]):
            sets = self.record.plan.evaluated.values()
            factors += [len(each) / self.record.first.global_batch for each in sets]
        return min(deviation(key, value * each, self.expected) for each in factors)

    def describe(self, key: Key) -> str:
        """Returns the text for a key that differs: where it is, and by how much it differs."""
        what, step = key
        rank, actual = self.differing[key]
        name = self.reference.name
        where = f"{what} {step + 1}{self.record.place_of(step)}"
        if rank > 0:
            where += f" on rank {rank}"
        if actual is None:
            return f"{where} is missing, but {name} has it"
        difference = _percent(deviation(key, actual, self.expected))
        tolerance = f"tolerance {_percent(_tolerance(key))}"
        if _is_tensor(key):
            return f"{where} is off by {difference} of its change in {name} ({tolerance})"
        text = f"{where} is {_numbers(actual)}, but {_numbers(self.expected.values[key])} in {name}"
        if what == LOSS and self._is_first_other_batch(step):
            text += ", whose batch has other values"
        return f"{text} (difference {difference}, {tolerance})"

    def _is_first_other_batch(self, step: int) -> bool:
        """Returns whether both sides have the same batches before a step, but not in it.

        If earlier batches differ too, the cause may be harmless: a collate() that pads with a value
        other than 0 changes the checksum of every batch that is split.
        """
        *earlier, same = (
            math.isclose(
                self.record.checksum(each), self.expected.batches.get(each, 0), rel_tol=1e-5
            )
            for each in range(step + 1)
        )
        return all(earlier) and not same

    def _hint(self, key: Key) -> str:
        if all(map(_is_result, self.differing)):
            return RESULT_HINT
        return RESUME_HINT if key[1] == self.record.first.first_resumed > 0 else HINT

    def _agreement(self) -> str:
        """Returns the text for a run that agrees, with the largest differences that were
        measured."""
        tensors, numbers = [0.0], [0.0]
        for key, difference in self.measured.items():
            if key not in self.differing:
                (tensors if _is_tensor(key) else numbers).append(difference)
        text = (
            f"{self.record.summary(self.expected)} agree with {self.reference.name}\n"
            f"tensors differ by up to {_percent(max(tensors))} "
            f"(tolerance {_percent(TENSOR_TOLERANCE)}), "
            f"losses and other numbers by up to {_percent(max(numbers))} "
            f"(tolerance {_percent(TOLERANCE)})"
        )
        if self.differing:
            what, step = next(iter(self.differing))
            text += (
                f"\nrounding alone explains larger differences in {len(self.differing)} value(s), "
                f"such as {what} {step + 1}"
            )
        return text

    def finding(self, repeat: Callable[..., Trace]) -> dict[str, str]:
        """Returns the level, the text and any hint of the result.

        A difference is a failure only if it is much larger than the effect of rounding and of
        random numbers. `repeat` measures these: it runs the reference again, with fields of Variant
        changed.
        """
        undecided = None
        for key, (_, value) in self.differing.items():
            difference = deviation(key, value, self.expected)
            rounding = deviation(key, repeat(nudged=True).values.get(key), self.expected)
            is_rounding = difference <= MARGIN * rounding < math.inf
            if is_rounding and (_is_tensor(key) or rounding < TOLERANCE):
                # For example, the gradient of a bias before a normalisation is only a rounding
                # error.
                continue
            randomness = deviation(key, repeat(salt=1).values.get(key), self.expected)
            if max(rounding, randomness) < difference / MARGIN:
                return {"level": "FAILED", "text": self.describe(key), "hint": self._hint(key)}
            undecided = undecided or key
            if not _is_result(key):
                break  # a difference in training may cause all later differences
        if undecided:
            cause = "even two runs of it differ there, by rounding or by random numbers"
            return {"level": "skipped", "text": f"{self.describe(undecided)}, but {cause}"}
        losses = [each for key, each in self.expected.values.items() if key[0] == LOSS]
        if not any(each.isfinite().all() for each in losses):
            return {"level": "skipped", "text": "the loss is not finite with fixed random numbers"}
        return {"level": "ok", "text": self._agreement()}


def _numbers(values: torch.Tensor) -> str:
    return ", ".join(f"{each:.6g}" for each in values.reshape(-1).tolist())


def compare(directory: Path) -> dict[str, str]:
    """Compares the run that is recorded in `directory`, and returns a result for `lockstep check`.

    The result has a "level", which is "none" if the run has not started, a "text" and maybe a
    "hint". Its entry "last" says where the run has ended, in case the run has failed.
    """
    record = Record.read(directory)
    if record is None:
        return {"level": "none"}
    if record.obstacle:
        return {"level": "skipped", "text": record.obstacle}
    reference = _in_new_process(record.plan, directory)
    if reference.error:
        text = f"on whole batches in short epochs, the reference fails: {reference.error}"
        return {"level": "skipped", "text": text}
    comparison, variant = Comparison(record, reference), PLAIN
    if reference.returns_pairs and FIRST_LOSS in comparison.differing:
        # The first value of the pair may be a mean instead of a sum, which Lockstep accepts too.
        other = Comparison(record, _in_new_process(record.plan, directory, Variant(divides=False)))
        if not other.reference.error and FIRST_LOSS not in other.differing:
            comparison, variant = other, Variant(divides=False)

    @functools.cache
    def repeat(**changes: Any) -> Trace:
        return _in_new_process(record.plan, directory, variant._replace(**changes)).trace

    last = f"in step {record.steps}{record.place_of(record.steps - 1)} or after it"
    return {**comparison.finding(repeat), "last": last}


def main(directory: str) -> int:
    write_json(Path(directory, FINDING), compare(Path(directory)))
    return 0
