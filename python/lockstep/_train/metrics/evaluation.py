"""The metrics of an evaluation: those of the user's file, a built-in one, or a default.

Each rank collects a Share from its microbatches. At the end, trainer/external/torch_metrics.cpp
passes all shares to rank 0, which computes the values.
"""

from __future__ import annotations

import contextlib
import copy
import ctypes
import io
import math
import pickle
import struct
from collections.abc import Callable
from dataclasses import asdict, dataclass
from typing import Any, Protocol

import torch

from ..._base.generators import find_generators, global_generators
from ..._base.library import LockstepError
from ..._base.messages import finding, findings, note, notes
from ..._base.nested import cloned
from ..._base.swallowed import raise_if_own_bug, swallowed
from ..data.generators import state_digest
from ..objective import Loss, Objective, main_output
from ..recipe.script import Script
from ..settings import Settings
from .builtin import BuiltinMetric, default_accuracy
from .mean_check import REMEDY, Example, MeanCheck, Run
from .objects import IN_LOSS, MetricObjects, Usage
from .recording import Recording
from .share import NO_REPLAY, TOO_LARGE, Share, Verdict
from .values import (
    Returned,
    Sums,
    call_function,
    joined_arguments,
    kept,
    mean_of,
    named_numbers,
    numbers_in,
)
from .values import reduced


class Evaluator(Protocol):
    """What Metrics uses of the Runner that owns it."""

    script: Script
    model: torch.nn.Module
    objective: Objective
    settings: Settings
    device: torch.device
    precision: str
    predicts: bool
    evaluates: bool
    evaluates_gradients: bool
    metrics: list[str]
    stream: int | None
    before_evaluation: Callable[[], None]

    @property
    def evaluation_microbatch(self) -> int: ...
    def training_share(self) -> int: ...
    @property
    def spread_example(self) -> Example | None: ...
    def upload(self, data: Any) -> Any: ...
    def evaluating(self, position: int) -> contextlib.AbstractContextManager[None]: ...
    def on_stream(self, stream: int | None) -> contextlib.AbstractContextManager[None]: ...


@dataclass
class First:
    """A rank's first microbatch."""

    batch: Any
    rows: int
    usage: Usage
    returned: Returned
    recording: Recording | None

    def as_example(self) -> Example:
        """Returns this microbatch as an Example. It is for HDF5 data, whose batches are pairs."""
        return Example(
            self.batch,
            self.rows,
            lambda rows: tuple(each[rows] for each in self.batch),
            split_size=0,
        )


class Metrics:
    """Evaluates microbatches, and answers the trainer's requests at the start and the end of an
    evaluation."""

    def __init__(self, runner: Evaluator) -> None:
        self.runner = runner
        self.script = runner.script
        self.model = runner.model
        self.objective = runner.objective
        self.own = self.script.defines("metrics")
        name = runner.settings.metric
        named = name != "auto" and not self.objective.builtin_metrics and not runner.predicts
        self.builtin = BuiltinMetric(name, self.objective) if named else None
        self.objects = MetricObjects(self.script, self.model, runner.device)
        self.objects.discover()
        self.check = MeanCheck(runner.device, runner.precision in ("bf16", "f16"), self._generators)
        # These are the names of the values of metrics(), as far as the trial pass has shown them.
        self.names: list[str] = []
        self.evaluations = 0
        self._clear()

    def _clear(self) -> None:
        self.share = Share()
        self.packed = io.BytesIO()
        self.first: First | None = None
        self.functions: dict[str, Any] = {}
        # Each returned torchmetrics object is stored with whether it came with arguments.
        self.returned_objects: dict[str, tuple[Any, bool]] = {}
        if self.own:
            self.objects.clear()

    def _generators(self) -> list[Any]:
        finds = find_generators(
            self.script.path.parent, libraries=False, model=self.model, file=self.script.module
        )
        return [each.value for each in finds]

    def sets(self) -> list[dict[str, Any]]:
        """Returns the evaluation sets, as EvaluationSet in trainer/metric/model_metrics.h.

        They have a batch size only for a LightningModule, whose results may depend on it, and
        for a training split that forms its own batches.
        """
        sets = self.script.evaluation_sets
        logs = hasattr(getattr(self.script.module, "metrics", None), "stands_for")
        if len(sets) <= 1 and not logs:
            size = self.runner.training_share()
            return [{"name": "", "microbatch": size, "names_metrics": False}] if size else []
        return [
            {
                "name": name if len(sets) > 1 else "",
                "microbatch": size if logs else 0,
                "names_metrics": logs,
            }
            for name, size in sets.items()
        ]

    def plan(self) -> dict[str, Any]:
        """Returns what the trial pass has found out about the metrics, as JSON for follow()."""
        return {
            "names": self.names,
            "verdict": asdict(self.check.verdict),
            "rounds_coarsely": self.check.rounds_coarsely,
            "builtin": self.builtin and [self.builtin.targets, self.builtin.probabilities],
            "findings": [each for each in findings if each["topic"] == "metrics"],
        }

    def follow(self, plan: dict[str, Any]) -> None:
        """Restores the result of plan(), in place of a trial pass."""
        self.names = plan["names"]
        self.check.verdict = Verdict(**copy.deepcopy(plan["verdict"]))
        self.check.rounds_coarsely = plan["rounds_coarsely"]
        if self.builtin and plan["builtin"]:
            self.builtin.targets, self.builtin.probabilities = plan["builtin"]
        for each in plan["findings"]:
            finding(**each)

    def evaluate(self, batch: Any, rows: int, trial: bool = False) -> tuple[Loss, Sums]:
        """Evaluates a runner.Batch, and returns its loss and default accuracy. All other metrics
        are added to the share."""
        self.model.eval()  # the model file's functions may have called train()
        for detector in self.objective.detectors:
            detector.training = True
        untouched = cloned(batch.data) if self.own or self.builtin else batch.data
        outputs: list[Any] = []
        default = not (self.own or self.objective.builtin_metrics)
        with contextlib.ExitStack() as stack:
            if (default or self.builtin) and not isinstance(self.model, torch.jit.ScriptModule):
                hook = self.model.register_forward_hook(
                    lambda _, __, output: outputs.append(main_output(output))
                )
                stack.enter_context(hook)
            if self.own:
                self.objects.reset()
                stack.enter_context(self.objects.tapped(Usage(), IN_LOSS))
            loss = batch.counted(self.objective.loss(batch.data, False))
        if self.builtin:
            self.builtin.add(untouched, outputs, loss, rows)
        if self.own:
            sums = self._add(untouched, rows, trial)
            if not self.objective.builtin_metrics:  # the trainer counts those labels
                self.share.of_loss.add(loss, sums, rows)
        if default and len(outputs) == 1:
            return loss, default_accuracy(
                outputs[0], untouched, self.objective, self.script.task.classes
            )
        return loss, {}

    def _call(self, batch: Any, rows: int, usage: Usage) -> Returned:
        """Calls the model file's metrics() in evaluation mode, and parses its result."""
        self.model.eval()
        # The caller may have enabled autograd only for the count of the loss.
        with torch.set_grad_enabled(self.runner.evaluates_gradients):
            values = self.script.task.given_to(self.script.module.metrics, 2)(self.model, batch)
        return Returned.parse(values, rows, usage)

    def _add(self, batch: Any, rows: int, trial: bool, repeated: bool = False) -> Sums:
        """Calls metrics() on a microbatch and adds its values to the share. Returns its means as
        sums."""
        records = trial or (self.check.keeps_columns and not self.share.obstacle)
        recording = Recording(self.model, batch, rows, with_inputs=trial) if records else None
        usage = Usage()
        if not trial or rows == 1:
            usage.placeholders = self.first.usage.readings if self.first else {}
        original = cloned(batch) if self.first is None else None
        with (
            self.objects.tapped(usage),
            recording.recording() if recording else contextlib.nullcontext(),
        ):
            returned = self._call(batch, rows, usage)
        # The first call may have created and stored torchmetrics objects, which then went
        # unobserved.
        if self.first is None and not repeated and self.objects.discover():
            self.objects.clear()
            return self._add(original, rows, trial, repeated=True)
        self.first = self.first or First(original, rows, usage, returned, recording)
        self._collect(returned, rows, usage)
        if recording and not trial:
            self.share.keep_columns(recording, self.check.verdict)
        return returned.sums

    def _collect(self, returned: Returned, rows: int, usage: Usage) -> None:
        """Adds each form of value that metrics() has returned for a microbatch to the totals."""
        self.share.add(returned.sums, rows)
        for name, value in returned.per_batch.items():
            self.share.per_batch.setdefault(name, []).append(value)
        for name, (function, *arguments) in returned.functions.items():
            self.functions.setdefault(name, function)
            self.share.arguments.setdefault(name, []).append(kept(tuple(arguments)))
        for name, (metric, *arguments) in returned.objects.items():
            self.returned_objects.setdefault(name, (metric, bool(arguments)))
            self.objects.add(name, metric, tuple(arguments), usage)

    def _rerun(self, batch: Any, rows: int, usage: Usage, seed: int = 0) -> Returned:
        """Calls metrics() again, without changing the share or the totals of torchmetrics
        objects."""
        with self.runner.evaluating(seed), self.objects.frozen(usage):
            return self._call(batch, rows, usage)

    def _run_with(self, usage: Usage) -> Run:
        return lambda batch, rows, seed: self._rerun(batch, rows, usage, seed).sums

    def finish_trial(self, example: Example) -> None:
        """Tests which metrics are means, and learns their names. Call it after evaluate(), with the
        same microbatch."""
        first = self.first
        if first and first.recording:
            of_loss = self.share.of_loss.values()
            for name in of_loss:
                finding(
                    "metrics",
                    "ok",
                    f"the metric '{name}' is computed from the loss of the whole split",
                )
            sums = {name: pair for name, pair in first.returned.sums.items() if name not in of_loss}
            run = self._run_with(first.usage)
            self.check.before_training(
                run, first.recording, sums, example, self.runner.evaluation_microbatch
            )
            self.names = [*first.returned.sums, *self._trial_names(first)]
            for name in self.names[len(first.returned.sums) :]:
                finding("metrics", "ok", f"the metric '{name}' is computed once on the whole split")
            self.names += first.returned.per_batch
        self._clear()

    def _trial_names(self, first: First) -> list[str]:
        """Returns the names of the values that are computed once on the whole split."""
        names = [
            name
            for key, value in first.returned.readings.items()
            for name, _ in numbers_in(key, value)
        ]
        for name in *self.functions, *self.returned_objects:
            try:
                names += self._whole_value(name)
            except LockstepError:
                raise
            except Exception as error:  # the metric may need more samples, as an AUC does
                raise_if_own_bug(error, TypeError, ValueError, RuntimeError)
                names.append(name)
                text = (
                    f"the metric '{name}' raised {error!r} on one microbatch, and may do so on "
                    "the whole split"
                )
                finding("metrics", "skipped", text)
                note(text)
        return names

    def _whole_value(self, name: str) -> dict[str, float]:
        """Computes a returned function or torchmetrics object on all collected microbatches."""
        if name in self.returned_objects:
            return named_numbers(name, self.objects.compute(name, *self.returned_objects[name]))
        arguments = joined_arguments(name, self.share.arguments.pop(name))
        return named_numbers(
            name, call_function(self.functions[name], arguments, self.runner.device)
        )

    def _from_readings(self, first: First, usage: Usage) -> dict[str, float]:
        """Returns the values that the file derives from compute() of a torchmetrics object.

        They are recognised because they change when compute() gives another result.
        """

        def values(usage: Usage) -> dict[str, float]:
            returned = self._rerun(cloned(first.batch), first.rows, usage)
            means = {name: mean_of(pair) for name, pair in returned.sums.items()}
            return {
                **means,
                **{name: x for each in returned.readings.items() for name, x in numbers_in(*each)},
            }

        final = values(usage)
        shifted = values(usage.shifted())
        unchanged = {
            name for name, x in shifted.items() if math.isclose(x, final.get(name, 0), rel_tol=1e-5)
        }
        unchanged |= {name for name, x in shifted.items() if math.isnan(x)}
        return {name: x for name, x in final.items() if name not in unchanged}

    def _corrected(self, first: First, usage: Usage) -> dict[str, float]:
        """Returns the values on the whole split of the metrics that are not means, where
        possible."""
        share = self.share
        verdict = self.check.verdict
        values = {}
        obstacle = verdict.obstacle or share.obstacle
        if self.check.keeps_columns and first.recording and not obstacle and len(share.columns) > 1:
            try:
                values = self.check.correct(
                    self._run_with(usage), first.recording, first.returned.sums, share
                )
            except ValueError as error:
                obstacle = str(error)
        if obstacle == TOO_LARGE or not verdict.whole:  # later evaluations need not try again
            verdict.obstacle = obstacle
        if first.rows != share.rows:  # otherwise one microbatch is the whole split
            self._warn_of_uncorrected(values, obstacle)
            self._check_doubtful(first, usage, obstacle)
        return values

    def _warn_of_uncorrected(self, corrected: dict[str, float], obstacle: str) -> None:
        """Warns once of each metric that is not a mean, and is not among the `corrected` ones."""
        warned = " ".join(each["text"] for each in findings if each["level"] == "warning")
        for name in self.check.verdict.whole:
            if name not in corrected and f"the metric '{name}'" not in warned:
                text = (
                    f"the metric '{name}' is averaged over microbatches, although it is not a "
                    "mean over samples"
                )
                finding("metrics", "warning", f"{text}, because {obstacle or NO_REPLAY}: {REMEDY}")

    def _check_doubtful(self, first: First, usage: Usage, obstacle: str) -> None:
        """In evaluations 1, 2, 4, 8, ..., tests the metrics that no replay can confirm as means."""
        verdict = self.check.verdict
        has_doubts = any(obstacle or name not in verdict.replayable for name in verdict.unconfirmed)
        if has_doubts and self.evaluations & (self.evaluations + 1) == 0:
            with swallowed():
                example = self.runner.spread_example or first.as_example()
                self._check_with_model(example, usage, obstacle)

    def _check_with_model(self, example: Example, usage: Usage, obstacle: str) -> None:
        """Repeats the test for means with the trained model, on the samples of `example`."""
        batch = self.runner.upload(copy.deepcopy(example.batch))
        recording = Recording(self.model, batch, example.rows, with_inputs=True)
        generators = [*global_generators(), *self._generators()]
        if self.runner.device.type == "cuda":
            generators.append(torch.cuda.default_generators[self.runner.device.index])
        with self.runner.evaluating(0), self.objects.frozen(usage), recording.recording():
            states = state_digest(generators)
            sums = self._call(batch, example.rows, usage).sums
            noisy = states != state_digest(generators)
        self.check.with_model(self._run_with(usage), recording, sums, example, noisy, obstacle)

    # The requests of torch_metrics.cpp, in their order.

    def begin(self) -> dict[str, Any] | None:
        """Starts an evaluation. Returns what the trainer must know of its metrics, or None if there
        are none."""
        self.runner.before_evaluation()
        self._clear()
        self.script.task.evaluation_batch = 0
        sets = self.sets()
        if not (self.own or self.builtin or sets):
            return None
        targets = None
        if self.builtin and self.runner.evaluates:
            targets = {**self.builtin.targets, "ignore_index": self.builtin.ignored}
        return {"has_metrics": self.own, "names": self.names, "builtin": targets, "sets": sets}

    def kept_bytes(self) -> int:
        return self.share.kept_bytes

    def pack(self, kept_bytes: float, sends: bool) -> dict[str, int]:
        """Pickles the share if this rank `sends` it, and returns the address and size of the bytes.

        `kept_bytes` is the sum over all ranks, so that the limit does not depend on their number.
        """
        self.share.limit_columns(kept_bytes)
        if not sends or self.first is None:
            return {"address": 0, "size": 0}
        self.share.totals = self.objects.on_host()
        pickle.dump(self.share, self.packed, pickle.HIGHEST_PROTOCOL)
        memory = self.packed.getbuffer()
        return {"address": ctypes.addressof(ctypes.c_char.from_buffer(memory)), "size": len(memory)}

    def receive(self, address: int, size: int) -> None:
        """Adds the pickled share of another rank of this job."""
        share = pickle.loads((ctypes.c_char * size).from_address(address))
        self.share.extend(share)
        self.objects.received.append(share.totals)

    def finish(self) -> dict[str, Any]:
        """On rank 0, computes the metrics of the whole split. Values are returned as the bits of a
        double."""
        known = len(notes)
        self.script.task.evaluation_batch = 0
        values = dict.fromkeys(self.runner.metrics, math.nan)
        values |= {name: mean_of(pair) for name, pair in self.share.sums.items()}
        with self.runner.on_stream(self.runner.stream):
            if first := self.first:
                usage = self.objects.final(first.usage)
                derived = self._from_readings(first, usage) if usage.readings else {}
                derived = self.share.of_loss.values() | derived
                self.check.give_up(derived)
                values |= {**self._corrected(first, usage), **derived}
            for name in *self.functions, *self.returned_objects:
                values |= self._whole_value(name)
        values |= {name: math.nan for name in self.share.arguments}
        values |= {name: reduced(each) for name, each in self.share.per_batch.items()}
        new = notes[known:]
        del notes[known:]
        return {
            "values": [
                (name, *struct.unpack("Q", struct.pack("d", value)))
                for name, value in values.items()
            ],
            "verdict": asdict(self.check.verdict),
            "notes": [text.removeprefix("warning: ") for text in new],
        }

    def end(self, verdict: dict[str, Any]) -> None:
        """Adopts the verdict of rank 0, and discards the data of this evaluation."""
        self.check.verdict = Verdict(**verdict)
        self.evaluations += 1
        self._clear()
