"""The split check: would the result depend on how a step's batch is divided among ranks and
microbatches?

It runs one batch whole and in two unequal parts. The weighted mean of the parts' gradients must
equal the gradient of the whole, and likewise for the buffers that a pass changes. If it does not,
other readings of the loss are tried on the same gradients (see observations.py).
metrics/evaluation.py does the same for metrics.
"""

from __future__ import annotations

import copy
import functools
import math
import statistics
from typing import Any

import torch
from torch import nn
from torch.utils.data import BatchSampler

from ..._base.messages import as_error, finding, listing, percent
from ..._base.nested import map_leaves, same, tensors_in
from ..._base.swallowed import raise_if_own_bug
from ..autograd import denominators, on_gradients
from ..data.collation import mixes
from ..data.datasets import collate
from ..data.split import evenly
from ..objective import Reading, rows_of, scalar
from ..runner import Runner
from ..seeds import seed_host
from ..state.variables import Variable
from .isolation import Isolation
from .observations import (
    Observation,
    alternative_readings,
    counts_labels,
    declared_reading,
    difference,
    evidence,
    varying_denominators,
)
from .probe import Probe, restore, snapshot

SKETCH = 2048  # about this many elements of each gradient are compared
FEWEST = 4  # this many samples are divided even if a batch sampler's microbatches are smaller
# A small microbatch may agree by chance, so up to MOST_TRIALS of them are tried, until they have
# ENOUGH samples in total.
ENOUGH, MOST_TRIALS = 32, 8
# These are the largest relative differences that pass. docs/reference/check.md explains them.
TOLERANCE, TOLERANCE_IN_16_BITS = 0.01, 0.1
ROUNDING = 1e-4  # a smaller relative difference needs no correction
DEPENDS = "depends on the microbatch size and the number of ranks"

Trial = tuple[Observation, list[Observation]]  # a whole batch and its parts


def sketch_of(tensor: torch.Tensor) -> torch.Tensor:
    """Returns evenly spaced elements, scaled so that they have about the norm of the tensor."""
    stride = tensor.numel() // SKETCH | 1
    sample = tensor.reshape(-1)[::stride]
    sample = torch.view_as_real(sample).flatten() if sample.is_complex() else sample
    return sample.float() * math.sqrt(stride)


class SplitCheck:
    """Checks the loss and the buffers of a model. It may correct the reading of the runner's
    objective."""

    def __init__(self, runner: Runner, probe: Probe, example: Any) -> None:
        """`example` is a microbatch if the data is in HDF5 files. Otherwise the check reads its own
        samples."""
        self.runner, self.objective = runner, runner.objective
        self.probe = probe
        self.example = example
        self.name = self.objective.name
        self.start = snapshot(probe.plan.variables)
        self.compared = [
            each for each in self.start if probe.matters(each) and not each.is_batch_norm
        ]
        has_16_bit_weights = any(each.dtype.itemsize == 2 for each in probe.stored)
        self.uses_16_bits = runner.precision in ("bf16", "f16") or has_16_bit_weights
        self.tolerance = TOLERANCE_IN_16_BITS if self.uses_16_bits else TOLERANCE

    def run(self) -> None:
        """Runs the passes, and records the findings.

        It first divides samples from all over the dataset into a third and two thirds. If the model
        fails on those, it divides a real batch of the run into halves.
        """
        for divisor in 3, 2:
            try:
                microbatches = self._samples(mixed=divisor > 2)
                trials = list(filter(None, (self._try(each, divisor) for each in microbatches)))
                break
            except Exception as error:
                raise_if_own_bug(error)
                reason = as_error(error).message.splitlines()[0]
            finally:
                restore(self.start)
        else:
            return self._skip(f"on a part of a batch, {reason}")
        if not trials:
            return self._skip("there is no batch to divide")
        self.isolation, whole, parts = max(trials, key=lambda each: evidence(*each[1:]))
        self._check_loss(whole, parts, [each[1:] for each in trials if not each[0].random])
        if not self.isolation.random:
            self._check_buffers(whole, parts)

    def _skip(self, reason: str) -> None:
        finding("loss", "skipped", f"{self.name} was not checked: {reason}")

    def _measured(self, error: float) -> str:
        """Returns a relative difference together with the tolerance, as in "0.3 % (tolerance
        1 %)"."""
        return f"{percent(error)} (tolerance {percent(self.tolerance)})"

    def _try(
        self, samples: list[Any], divisor: int
    ) -> tuple[Isolation, Observation, list[Observation]] | None:
        """Runs a pass on a whole microbatch and on its parts. Returns None if it cannot be
        divided."""
        if not (batches := self._batches(samples, divisor)):
            return None
        self.isolation = Isolation(self.runner.model, self.runner.device, batches[0][0].stop)
        whole, *parts = (self._observe(*each) for each in batches)
        return self.isolation, whole, parts

    def _samples(self, mixed: bool) -> list[list[Any]]:
        """Returns the samples of each microbatch to try. For HDF5 data, that is one empty list.

        With `mixed`, the samples come from all over the dataset, unless the user's own batch
        sampler defines the batches: only the samples of one such batch are known to fit together.
        """
        if self.runner.loader is None:
            return [[]]
        datasets, size = self.runner.loader.datasets, max(self.runner.microbatch, 2)
        order, split = datasets.order, datasets.used[True]
        if not (order and order.batched):
            if order and not mixed:
                return [split.inspect(order.first_indices()[:size])]
            return [datasets.spread(True, size)]
        large = [i for i, each in enumerate(order.first) if len(each) >= FEWEST] or [0]
        real = [order.first_batch(large[i]) for i in evenly(len(large), MOST_TRIALS)]
        sizes = [self._microbatch_size(len(each)) for each in real]
        count = math.ceil(ENOUGH / sizes[0])
        if mixed and type(order.cursor.iterable) is BatchSampler:
            count = min(count, MOST_TRIALS)
            samples = datasets.spread(True, sizes[0] * count)
            return [samples[i::count] for i in range(count)]
        return [split.inspect(each[:size]) for each, size in zip(real[:count], sizes)]

    def _microbatch_size(self, batch: int) -> int:
        """Returns how many samples to try from a batch sampler's batch of `batch` samples."""
        assert self.runner.plan
        return max(math.ceil(batch / self.runner.plan.microbatches), min(batch, FEWEST))

    def _batches(self, samples: list[Any], divisor: int) -> list[tuple[slice, Any]]:
        """Returns the rows and the collated data of a whole microbatch, and then those of its two
        parts.

        The first part has 1 / `divisor` of the rows. The result is empty if no division is
        possible.
        """
        loader = self.runner.loader
        count = len(samples) if loader else rows_of(self.example)
        if count < 2:
            return []
        cut = max(count // divisor, 1)
        cuts = slice(0, count), slice(0, cut), slice(cut, count)

        def collated(rows: slice, seed: int) -> Any:
            seed_host(seed)
            return collate(self.runner.script, copy.deepcopy(samples[rows]), training=True)

        whole = collated(cuts[0], 0) if loader else self.example
        # A deterministic collate() is called for each part, because it may pad the parts
        # differently. If it draws masks or mixes samples, the parts are sliced from the whole batch
        # instead.
        if loader and all(map(same, tensors_in(whole), tensors_in(collated(cuts[0], 1)))):
            return [(rows, collated(rows, 0)) for rows in cuts]
        if any(each.shape[:1] != (count,) for each in tensors_in(whole)):
            return []

        def part(rows: slice, leaf: Any) -> Any:
            return leaf[rows].clone() if isinstance(leaf, torch.Tensor) else leaf

        return [(rows, map_leaves(functools.partial(part, rows), whole)) for rows in cuts]

    def _observe(self, rows: slice, data: Any) -> Observation:
        """Runs a forward and a backward pass on `data`, which are these rows of the whole batch."""
        runner = self.runner
        sketches = {each: sketch_of(each.detach()).zero_() for each in self.probe.stored}

        def record(parameter: nn.Parameter) -> None:
            assert parameter.grad is not None
            sketches[parameter] += sketch_of(parameter.grad.to_dense())
            parameter.grad = None

        restore(self.start)
        labels = self.objective.inspect(data)
        length = rows_of(data)
        data = runner.uploader.upload(data) if runner.uploader else data
        runner.seed(training=True, position=0)
        with on_gradients(sketches, record), self.isolation.of_rows(rows):
            with runner.computing(gradients=True):
                value, count = self.objective.evaluate_loss(data, training=True)
                terms = {
                    key: each._replace(value=float(each.value))
                    for key, each in denominators(value).items()
                }
                # Scaling keeps small f16 gradients from underflowing.
                scaled = value.float() * (1024 if runner.precision == "f16" else 1)
            if scaled.requires_grad:
                scaled.backward()
        if count is not None:
            count = scalar(count, "the count that loss() returned")
        return Observation(
            samples=rows.stop - rows.start,
            rows=length,
            returned_count=count,
            labels=labels,
            denominators=terms,
            gradient=torch.cat([each.cpu() for each in sketches.values()]).double(),
            buffers={
                each: each.get().detach().to("cpu", torch.float64, copy=True)
                for each in self.compared
            },
        )

    def _check_loss(
        self, whole: Observation, parts: list[Observation], trials: list[Trial]
    ) -> None:
        """Records the finding on the loss, and corrects its reading if another reading fits.

        `whole` and `parts` are the trial with the largest difference. `trials` are all trials whose
        random numbers could be fixed.
        """
        if not 0 <= (whole.returned_count or 0) < math.inf:
            return  # the first step reports an invalid count
        readings = alternative_readings(whole, parts, self.runner.global_batch)
        errors = self._errors(list(readings), whole, parts, trials)
        error = errors[declared_reading(whole)]
        if not self.objective.correctable:
            # The trainer weights its own losses correctly, so only the model can be at fault.
            error, readings = min(errors.values()), {}
        obstacle = self._obstacle(whole, parts)
        fitting = [each for each in readings if not obstacle and self._fits(errors[each], error)]
        if not fitting and (obstacle or error <= self.tolerance):
            # Rare classes or masked labels may be absent from this batch, and noise or rounding may
            # hide their effect. The autograd graph still shows a division by their number.
            fitting = _weighted_by_labels(list(readings), whole, parts)
        if fitting:
            self._correct(fitting[0], readings[fitting[0]], errors[fitting[0]], error, not obstacle)
        else:
            self._report_uncorrected(whole, parts, error, obstacle)

    def _errors(
        self,
        readings: list[Reading],
        whole: Observation,
        parts: list[Observation],
        trials: list[Trial],
    ) -> dict[Reading, float]:
        """Returns the difference that remains with the declared reading and with each of
        `readings`.

        An alternative must fit most of the trials that exceed the tolerance, so it gets their
        median.
        """
        errors = {
            each: difference(each, whole, parts) for each in (declared_reading(whole), *readings)
        }
        if departing := [each for each in trials if evidence(*each) > self.tolerance]:
            for reading in readings:
                remaining = (difference(reading, *each) for each in departing)
                errors[reading] = statistics.median_high(remaining)
        return errors

    def _obstacle(self, whole: Observation, parts: list[Observation]) -> str:
        """Returns why the gradients cannot be compared, or an empty string if they can."""
        # A loss that is only a penalty on the weights has the same gradient for any data.
        is_constant = torch.equal(parts[0].gradient, parts[1].gradient)
        if is_constant or not (whole.gradient.isfinite().all() and whole.gradient.any()):
            return "its gradient is constant or not finite"
        return "it draws random numbers" if self.isolation.random else ""

    def _fits(self, remaining: float, error: float) -> bool:
        """Returns whether a reading that reduces the difference from `error` to `remaining`
        explains it."""
        return error > ROUNDING and remaining < min(self.tolerance, error / 10)

    def _correct(
        self, reading: Reading, explanation: str, remaining: float, error: float, is_measured: bool
    ) -> None:
        """Makes the trainer use a reading that fits, or warns if the trainer cannot apply it.

        The reading reduces the difference from `error` to `remaining`. Without `is_measured`, the
        gradients could not be compared, and both numbers are unreliable.
        """
        if not self._can_apply(reading, remaining):
            problem = f"{self.name} {explanation.partition(':')[0]}, and so {DEPENDS}"
            size = f"the gradient is off by {self._measured(error)}"
            finding("loss", "warning", f"{problem}: {size}; return a mean, or a sum and a count")
            return
        self.objective.reading = reading
        text = f"{self.name} {explanation}"
        if is_measured and error > self.tolerance:
            text += f"; the gradient would be off by {self._measured(error)}"
        finding("loss", "corrected", text)

    def _report_uncorrected(
        self, whole: Observation, parts: list[Observation], error: float, obstacle: str
    ) -> None:
        """Records the finding on a loss that keeps its declared reading, whose difference is
        `error`."""
        size = f"differ by {self._measured(error)}"
        if error <= self.tolerance:
            text = f"the gradients of {self.name} for a batch and for its parts {size}"
            finding("loss", "ok", text)
        elif obstacle:
            self._skip(obstacle)
        else:
            problem = f"{self.name} {DEPENDS}: the gradients of a batch and of its parts {size}"
            finding("loss", "warning", f"{problem}; {self._remedy(whole, parts)}")

    def _can_apply(self, reading: Reading, error: float) -> bool:
        """Returns whether training can use a reading that leaves a difference of `error`."""
        if reading.needs_graph:
            return reading.weight in self.probe.denominators
        # A sum must fit closely. Scaling it would also scale a penalty that is added to it, however
        # small that penalty is at first.
        is_precise = self.runner.device.type == "cpu" and not self.uses_16_bits
        return reading.divisor != "rows" or error < (ROUNDING if is_precise else self.tolerance / 3)

    def _remedy(self, whole: Observation, parts: list[Observation]) -> str:
        """Returns advice for the likeliest cause of a difference that no reading explains."""
        loader = self.runner.loader
        if loader and loader.datasets.collate_satisfies(mixes, training=True):
            return (
                "collate() mixes the samples of a microbatch; to mix others, do so in the dataset"
            )
        if self.isolation.asked_distributed:
            return (
                "torch.distributed is not initialised here: use lockstep.allgather(), rank() and "
                "size() instead"
            )
        error_as_sum = difference(Reading(divisor="rows"), whole, parts)
        if error_as_sum < difference(Reading(), whole, parts) / 2:
            return "a part of it is a sum over samples: return a mean"
        shares = (
            parts[0].weighted(Reading(weight=key))[1] / (whole.denominators[key].value or 1)
            for key in varying_denominators(whole, parts)
        )
        if len({round(each, 4) for each in shares}) > 1:
            remedy = "divide them all by one count, and return a sum and a count"
            return f"its terms are means over different things: {remedy}"
        remedy = "gather them with lockstep.allgather()"
        return f"mask any padding; if it compares samples, as a contrastive loss does, {remedy}"

    def _buffer_error(
        self, variable: Variable, whole: Observation, parts: list[Observation]
    ) -> float:
        """Returns how much a buffer differs after the whole batch and after its parts, relative to
        its change.

        The result is 0 if the values cannot be compared.
        """
        start = self.start[variable].to("cpu", torch.float64)
        expected = whole.buffers[variable]
        if any(each.buffers[variable].shape != start.shape for each in (whole, *parts)):
            return 0
        # A buffer that is not averaged gets its value from the first microbatch of a step.
        combined = parts[0].buffers[variable]
        if variable in self.probe.plan.averaged:
            shares = (each.buffers[variable] * each.samples / whole.samples for each in parts)
            combined = sum(shares, start * 0)
        change = max(float((each - start).norm()) for each in (expected, combined))
        # This floor lets the f32 rounding of a buffer that has hardly changed pass.
        floor = 1e-6 * float(expected.norm()) / self.tolerance
        error = float((combined - expected).norm())
        if not (error > 0 and math.isfinite(change + floor)):
            return 0
        lenient = error / (change + floor)
        return error / change if lenient > self.tolerance else lenient

    def _check_buffers(self, whole: Observation, parts: list[Observation]) -> None:
        """Records the finding on the buffers and numbers that a pass changes, if there are any."""
        errors = {each: self._buffer_error(each, whole, parts) for each in self.compared}
        if not errors:
            return
        size = f"in a batch and in its parts differ by {self._measured(max(errors.values()))}"
        if wrong := {each.label: error for each, error in errors.items() if error > self.tolerance}:
            problem = f"the state {listing(wrong)} {DEPENDS}: its changes {size}"
            remedy = (
                "update it from lockstep.allreduce() or allgather(), or accept that with "
                "model.torch.buffers"
            )
            finding("buffers", "warning", f"{problem}; {remedy}")
        else:
            finding("buffers", "ok", f"the changes of the model's state {size}")


def _weighted_by_labels(
    readings: list[Reading], whole: Observation, parts: list[Observation]
) -> list[Reading]:
    """Returns the readings that weight by a number of labels, if the loss has just one varying
    divisor."""
    divisors = {whole.denominators[key].value for key in varying_denominators(whole, parts)}
    if len(divisors) != 1 or whole.returned_count is not None:
        return []
    return [
        each
        for each in readings
        if each.needs_graph and counts_labels(each.weight, whole, parts[0])
    ]
