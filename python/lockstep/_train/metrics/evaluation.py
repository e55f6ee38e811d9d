"""The metrics of an evaluation: those of the user's file, a built-in one, or a default.

Each rank collects a *share* from its microbatches. At the end, trainer/external/torch_metrics.cpp passes all shares to
rank 0, which computes the values.
"""

from __future__ import annotations

import contextlib
import copy
import ctypes
import io
import math
import pickle
import struct
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import torch

from ..._base.library import LockstepError
from ..._base.messages import finding, findings, note, notes
from ..._base.nested import cloned, map_leaves, moved
from ..objective import Loss, is_pair, main_output
from .builtin import BuiltinMetric
from .mean_check import NO_REPLAY, REMEDY, TOO_LARGE, Example, MeanCheck, Run, Verdict, generator_states, is_generator
from .objects import IN_LOSS, MetricObjects, Total, Usage
from .of_loss import OfLoss
from .reachable import reachable
from .recording import MOST_BYTES, Columns, Recording, bytes_in
from .values import (
    Returned,
    Sums,
    add_sums,
    call_function,
    joined_arguments,
    kept,
    mean_of,
    named_numbers,
    numbers_in,
)

if TYPE_CHECKING:
    from ..runner import Batch, Runner


@dataclass
class Share:
    rows: int = 0
    sums: Sums = field(default_factory=dict)
    first_sums: Sums = field(default_factory=dict)
    varied: set[str] = field(default_factory=set)  # means that differ between microbatches
    arguments: dict[str, list[list[Any]]] = field(default_factory=dict)  # of each function, per microbatch
    totals: dict[str, Total] = field(default_factory=dict)
    columns: list[tuple[int, Columns]] = field(default_factory=list)  # per microbatch, with the number of rows
    of_loss: OfLoss = field(default_factory=OfLoss)
    kept_bytes: int = 0
    obstacle: str = ""  # why `columns` is incomplete

    def add_sums(self, sums: Sums) -> None:
        add_sums(self.sums, sums)
        for name, pair in sums.items():
            if pair[1] and not math.isclose(mean_of(pair), mean_of(self.first_sums.setdefault(name, pair))):
                self.varied.add(name)

    def extend(self, other: Share) -> None:
        add_sums(self.sums, other.sums)
        self.rows += other.rows
        self.of_loss.extend(other.of_loss)
        self.varied |= other.varied
        for name, arguments in other.arguments.items():
            self.arguments.setdefault(name, []).extend(arguments)
        self.columns += other.columns
        self.obstacle = self.obstacle or other.obstacle


@dataclass
class First:
    """A rank's first microbatch."""

    batch: Any
    rows: int
    usage: Usage
    sums: Sums
    readings: dict[str, Any]
    recording: Recording | None

    def as_example(self) -> Example:
        """For HDF5 data, whose batches are pairs."""
        return Example(self.batch, self.rows, lambda rows: tuple(each[rows] for each in self.batch), 0)


class Metrics:
    def __init__(self, runner: Runner) -> None:
        self.runner, self.script, self.model = runner, runner.script, runner.model
        self.objective, self.device = runner.objective, runner.device
        self.own = self.script.defines("metrics")
        name = runner.settings.metric
        named = name != "auto" and not self.objective.builtin_metrics and not runner.predicts
        self.builtin = BuiltinMetric(name, self.objective) if named else None
        self.objects = MetricObjects(self.script, self.model, self.device)
        self.objects.discover()
        self.check = MeanCheck(self.device, runner.precision in ("bf16", "f16"), self._generators)
        self.names: list[str] = []  # of the values of metrics(), as far as the trial pass has shown them
        self.evaluations = 0
        self._clear()

    def _clear(self) -> None:
        self.share, self.packed = Share(), io.BytesIO()
        self.first: First | None = None
        self.functions: dict[str, Any] = {}
        self.returned_objects: dict[str, tuple[Any, bool]] = {}  # and whether they came with arguments
        if self.own:
            self.objects.clear()

    def _generators(self) -> list[Any]:
        return [each for _, each in reachable(self.script, self.model) if is_generator(each)]

    def plan(self) -> dict[str, Any]:
        return {
            "names": self.names,
            "verdict": self.check.verdict.as_json(),
            "rounds_coarsely": self.check.rounds_coarsely,
            "builtin": self.builtin and [self.builtin.targets, self.builtin.probabilities],
            "findings": [each for each in findings if each["topic"] == "metrics"],
        }

    def follow(self, plan: dict[str, Any]) -> None:
        self.names, self.check.verdict = plan["names"], Verdict(**copy.deepcopy(plan["verdict"]))
        self.check.rounds_coarsely = plan["rounds_coarsely"]
        if self.builtin and plan["builtin"]:
            self.builtin.targets, self.builtin.probabilities = plan["builtin"]
        for each in plan["findings"]:
            finding(**each)

    def evaluate(self, batch: Batch, rows: int, trial: bool = False) -> tuple[Loss, Sums]:
        """Returns the loss and the default accuracy. All other metrics go into the share."""
        self.model.eval()  # the file's functions may have called train()
        for detector in self.objective.detectors:
            detector.training = True
        untouched = cloned(batch.data) if self.own or self.builtin else batch.data
        outputs: list[Any] = []
        default = not (self.own or self.objective.builtin_metrics)
        with contextlib.ExitStack() as stack:
            if (default or self.builtin) and not isinstance(self.model, torch.jit.ScriptModule):
                hook = self.model.register_forward_hook(lambda _, __, output: outputs.append(main_output(output)))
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
        return loss, self._accuracy(outputs[0], untouched) if default and len(outputs) == 1 else {}

    def _accuracy(self, output: Any, batch: Any) -> Sums:
        """Only for a classifier. Under the user's loss, an output of another width may be an embedding."""
        target = batch[1] if is_pair(batch) else batch.get("labels") if isinstance(batch, Mapping) else None
        if not (isinstance(output, torch.Tensor) and isinstance(target, torch.Tensor)) or target.is_floating_point():
            return {}
        if output.ndim != 2 or output.shape[1] < 2 or output.shape[:1] != target.shape:
            return {}
        if self.objective.own and output.shape[1] != self.script.task.classes:
            return {}
        counted = target.long() != self.objective.options["ignore_index"]
        return {"accuracy": (float(((output.argmax(1) == target) & counted).sum()), float(counted.sum()))}

    def _call(self, batch: Any, rows: int, usage: Usage) -> Returned:
        self.model.eval()
        with torch.set_grad_enabled(self.runner.evaluates_gradients):  # the loss may need a graph for its count
            values = self.script.task.given_to(self.script.module.metrics, 2)(self.model, batch)
        return Returned.parse(values, rows, usage)

    def _add(self, batch: Any, rows: int, trial: bool, repeated: bool = False) -> Sums:
        records = trial or (self.check.keeps_columns and not self.share.obstacle)
        recording, usage = Recording(self.model, batch, rows, trial) if records else None, Usage()
        if not trial or rows == 1:
            usage.placeholders = self.first.usage.readings if self.first else {}
        original = cloned(batch) if self.first is None else None
        with self.objects.tapped(usage), recording.recording() if recording else contextlib.nullcontext():
            returned = self._call(batch, rows, usage)
        # The first call may have created and stored torchmetrics objects, which then went unobserved.
        if self.first is None and not repeated and self.objects.discover():
            self.objects.clear()
            return self._add(original, rows, trial, repeated=True)
        self.first = self.first or First(original, rows, usage, returned.sums, returned.readings, recording)
        self.share.rows += rows
        self.share.add_sums(returned.sums)
        for name, (function, *arguments) in returned.functions.items():
            self.functions.setdefault(name, function)
            self.share.arguments.setdefault(name, []).append(kept(tuple(arguments)))
        for name, (metric, *arguments) in returned.objects.items():
            self.returned_objects.setdefault(name, (metric, bool(arguments)))
            self.objects.add(name, metric, tuple(arguments), usage)
        if recording and not trial:
            self._keep(recording)
        return returned.sums

    def _keep(self, recording: Recording) -> None:
        share, verdict = self.share, self.check.verdict
        columns = recording.columns(verdict.needed)
        share.kept_bytes += bytes_in(columns)
        if share.kept_bytes > MOST_BYTES:
            share.obstacle, share.columns = TOO_LARGE, []
        elif not recording.complete or recording.calls != verdict.calls or len(columns) < len(verdict.needed):
            share.obstacle, share.columns = NO_REPLAY, []
        else:
            share.columns.append((recording.rows, moved(columns, "cpu", copy=False)))
        recording.drop_data([] if share.obstacle else verdict.paths)

    def _rerun(self, batch: Any, rows: int, usage: Usage, seed: int = 0) -> Returned:
        """Leaves the share as it is."""
        with self.runner.evaluating(seed), self.objects.frozen(usage):
            return self._call(batch, rows, usage)

    def _run_with(self, usage: Usage) -> Run:
        return lambda batch, rows, seed: self._rerun(batch, rows, usage, seed).sums

    def finish_trial(self, example: Example) -> None:
        """Call it after evaluate(), with the same microbatch."""
        if (first := self.first) and first.recording:
            of_loss = self.share.of_loss.values()
            for name in of_loss:
                finding("metrics", "ok", f"the metric '{name}' is computed from the loss of the whole split")
            sums = {name: pair for name, pair in first.sums.items() if name not in of_loss}
            self.check.before_training(
                self._run_with(first.usage), first.recording, sums, example, self.runner.microbatch
            )
            self.names = [*first.sums, *self._trial_names(first)]
            for name in self.names[len(first.sums) :]:
                finding("metrics", "ok", f"the metric '{name}' is computed once on the whole split")
        self._clear()

    def _trial_names(self, first: First) -> list[str]:
        names = [name for key, value in first.readings.items() for name, _ in numbers_in(key, value)]
        for name in *self.functions, *self.returned_objects:
            try:
                names += self._whole_value(name)
            except LockstepError:
                raise
            except Exception as error:  # it may need more samples, as an AUC needs both classes
                names.append(name)
                text = f"the metric '{name}' raised {error!r} on one microbatch, and may do so on the whole split"
                finding("metrics", "skipped", text)
                note(text)
        return names

    def _whole_value(self, name: str) -> dict[str, float]:
        if name in self.returned_objects:
            return named_numbers(name, self.objects.compute(name, *self.returned_objects[name]))
        arguments = joined_arguments(name, self.share.arguments.pop(name))
        return named_numbers(name, call_function(self.functions[name], arguments, self.device))

    def _from_readings(self, first: First, usage: Usage) -> dict[str, float]:
        """The values that the file derives from compute(), which are those that change with the readings."""

        def values(usage: Usage) -> dict[str, float]:
            returned = self._rerun(cloned(first.batch), first.rows, usage)
            means = {name: mean_of(pair) for name, pair in returned.sums.items()}
            return {**means, **{name: x for each in returned.readings.items() for name, x in numbers_in(*each)}}

        def shift(leaf: Any) -> Any:
            return (
                (leaf.nan_to_num() * 0.7 + 0.11 if leaf.is_floating_point() else leaf + 1)
                if torch.is_tensor(leaf)
                else leaf
            )

        final, shifted = values(usage), values(Usage(map_leaves(shift, usage.readings), usage.reused, usage.returned))
        unchanged = {name for name, x in shifted.items() if math.isclose(x, final.get(name, 0), rel_tol=1e-5)}
        unchanged |= {name for name, x in shifted.items() if math.isnan(x)}
        return {name: x for name, x in final.items() if name not in unchanged}

    def _corrected(self, first: First, usage: Usage) -> dict[str, float]:
        share, verdict, values = self.share, self.check.verdict, {}
        obstacle = verdict.obstacle or share.obstacle
        if self.check.keeps_columns and first.recording and not obstacle and len(share.columns) > 1:
            try:
                values = self.check.correct(
                    self._run_with(usage), first.recording, share.columns, share.sums, first.sums, share.varied
                )
            except ValueError as error:
                obstacle = str(error)
        if obstacle == TOO_LARGE or not verdict.whole:  # later evaluations need not try again
            verdict.obstacle = obstacle
        if first.rows == share.rows:  # a single microbatch is the whole split
            return values
        warned = " ".join(each["text"] for each in findings if each["level"] == "warning")
        for name in verdict.whole:
            if name not in values and f"the metric '{name}'" not in warned:
                text = f"the metric '{name}' is averaged over microbatches, although it is not a mean over samples"
                finding("metrics", "warning", f"{text}, because {obstacle or NO_REPLAY}: {REMEDY}")
        doubtful = [name for name in verdict.unconfirmed if obstacle or name not in verdict.replayable]
        if doubtful and self.evaluations & (self.evaluations + 1) == 0:  # in ever rarer evaluations
            with contextlib.suppress(Exception):
                self._check_with_model(self.runner.spread_example or first.as_example(), usage, obstacle)
        return values

    def _check_with_model(self, example: Example, usage: Usage, obstacle: str) -> None:
        batch = self.runner.upload(copy.deepcopy(example.batch))
        recording, generators = Recording(self.model, batch, example.rows, True), self._generators()
        with self.runner.evaluating(0), self.objects.frozen(usage), recording.recording():
            states = generator_states(generators, self.device)
            sums = self._call(batch, example.rows, usage).sums
            noisy = states != generator_states(generators, self.device)
        self.check.with_model(self._run_with(usage), recording, sums, example, noisy, obstacle)

    # The requests of torch_metrics.cpp, in their order.

    def begin(self) -> dict[str, Any] | None:
        self._clear()
        if not (self.own or self.builtin):
            return None
        targets = None
        if self.builtin and self.runner.evaluates:
            targets = {**self.builtin.targets, "ignore_index": self.builtin.ignored}
        return {"has_metrics": self.own, "names": self.names, "builtin": targets}

    def kept_bytes(self) -> int:
        return self.share.kept_bytes

    def pack(self, kept_bytes: float, sends: bool) -> dict[str, int]:
        """`kept_bytes` is the sum over all ranks, so that the limit does not depend on their number."""
        if kept_bytes > MOST_BYTES:
            self.share.obstacle, self.share.columns = TOO_LARGE, []
        if not sends or self.first is None:
            return {"address": 0, "size": 0}
        self.share.totals = self.objects.on_host()
        pickle.dump(self.share, self.packed, pickle.HIGHEST_PROTOCOL)
        memory = self.packed.getbuffer()
        return {"address": ctypes.addressof(ctypes.c_char.from_buffer(memory)), "size": len(memory)}

    def receive(self, address: int, size: int) -> None:
        """From another rank of this job."""
        share = pickle.loads((ctypes.c_char * size).from_address(address))
        self.share.extend(share)
        self.objects.received.append(share.totals)

    def finish(self) -> dict[str, Any]:
        known, values = len(notes), {name: math.nan for name in self.runner.metrics}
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
        new, notes[known:] = notes[known:], []
        return {
            "values": [(name, *struct.unpack("Q", struct.pack("d", value))) for name, value in values.items()],
            "verdict": self.check.verdict.as_json(),
            "notes": [text.removeprefix("warning: ") for text in new],
        }

    def end(self, verdict: dict[str, Any]) -> None:
        self.check.verdict = Verdict(**verdict)
        self.evaluations += 1
        self._clear()
