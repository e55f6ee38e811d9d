"""The split check: would the result depend on how a step's batch is divided among ranks and
microbatches?

It runs one batch whole and in two unequal parts. The weighted mean of the parts' gradients must
equal the gradient of the whole, and likewise for the buffers that a pass changes. If it does not,
other readings of the loss are tried on the same gradients (see Reading in objective.py).
metrics/evaluation.py does the same for metrics.
"""

from __future__ import annotations

import copy
import functools
import math
import statistics
from typing import Any, NamedTuple

import torch
from torch import nn
from torch.utils.data import BatchSampler

from ..._base.messages import as_error, finding, listing
from ..._base.nested import map_leaves, same, tensors_in
from ..._base.swallowed import raise_if_own_bug
from ..autograd import Denominator, denominators, on_gradients
from ..data.collation import mixes
from ..data.datasets import collate
from ..data.split import evenly
from ..objective import Reading, rows_of, scalar
from ..runner import Runner
from ..seeds import seed_host
from ..state.variables import Variable
from .isolation import Isolation
from .probe import Probe, restore, snapshot

SKETCH = 2048  # elements of each gradient that are compared
FEWEST = 4  # samples that are divided, even if a microbatch of a batch sampler has fewer
# a small microbatch may agree by chance, so several make up that many samples
ENOUGH, MOST_TRIALS = 32, 8
ROUNDING = 1e-4  # a smaller difference needs no correction
DEPENDS = "depends on the microbatch size and the number of ranks"


class Observation(NamedTuple):
    """The results of one pass, on the whole batch or on a part."""

    samples: int
    rows: int  # of the batch's first tensor
    returned_count: float | None
    labels: float | None  # counted on the host
    denominators: dict[str, Denominator]
    gradient: torch.Tensor  # the sketches of all parameters, for the value that the loss returns
    buffers: dict[Variable, torch.Tensor]

    def weighted(self, reading: Reading) -> tuple[float, float]:
        """The factor that makes a mean of the value, and the weight of that mean."""
        count = self.returned_count or 0
        factor = 1 / {"count": count or math.inf, "rows": self.rows or 1, "": 1}[reading.divisor]
        if reading.weight in self.denominators:
            return factor, self.denominators[reading.weight].value
        weights = {"samples": self.samples, "count": count, "labels": self.labels or 0}
        return factor, weights.get(reading.weight, math.nan)


Trial = tuple[Observation, list[Observation]]  # the whole and its parts


def difference(reading: Reading, whole: Observation, parts: list[Observation]) -> float:
    """Between the gradient of the whole and the one that the trainer would compute from the parts,
    relative."""
    if reading.divisor == "count" and not whole.returned_count:
        return math.inf  # it has a gradient, so it is no sum over no labels
    terms = [(*each.weighted(reading), each.gradient) for each in parts]
    total = sum(weight for _, weight, _ in terms)
    expected = whole.weighted(reading)[0] * whole.gradient
    if not total > 0 or any(weight < 0 for _, weight, _ in terms):
        return math.inf
    combined = sum(
        factor * weight / total * gradient for factor, weight, gradient in terms if weight
    )
    return float(((combined - expected).norm() / expected.norm()).nan_to_num(math.inf, math.inf))


def counts_labels(key: str, whole: Observation, part: Observation) -> bool:
    """Whether a denominator depends on the labels, as class weights and masked labels make it
    do."""
    denominator, other = whole.denominators[key], part.denominators.get(key)
    uneven = other is not None and other.value * whole.samples != denominator.value * part.samples
    return denominator.by_labels or (uneven and key.startswith("NllLoss"))


def sketch_of(tensor: torch.Tensor) -> torch.Tensor:
    """Evenly spaced elements, scaled so that they have about the norm of the tensor."""
    stride = tensor.numel() // SKETCH | 1
    sample = tensor.reshape(-1)[::stride]
    sample = torch.view_as_real(sample).flatten() if sample.is_complex() else sample
    return sample.float() * math.sqrt(stride)


def percent(fraction: float) -> str:
    return f"{100 * fraction:.0f} %" if fraction < 100 else "orders of magnitude"


class SplitCheck:
    """run() records its findings, and may correct the reading of the runner's objective."""

    def __init__(self, runner: Runner, probe: Probe, example: Any) -> None:
        """`example` is a microbatch of HDF5 data; the samples of dataset() are read from all over
        the split."""
        self.runner, self.objective = runner, runner.objective
        self.probe = probe
        self.example = example
        self.name = self.objective.name
        self.start = snapshot(probe.plan.variables)
        self.compared = [
            each for each in self.start if probe.matters(each) and not each.is_batch_norm
        ]
        halves = runner.precision in ("bf16", "f16") or any(
            each.dtype.itemsize == 2 for each in probe.stored
        )
        self.tolerance = 0.1 if halves else 0.01

    def run(self) -> None:
        """If unequal parts of mixed samples fail, it tries the halves of a batch that the run
        has."""
        for divisor in 3, 2:
            try:
                trials = [
                    each
                    for samples in self._samples(mixed=divisor > 2)
                    if (each := self._try(samples, divisor))
                ]
                break
            except Exception as error:
                raise_if_own_bug(error)
                reason = as_error(error).message.splitlines()[0]
            finally:
                restore(self.start)
        else:
            return finding(
                "loss", "skipped", f"{self.name} was not checked: on a part of a batch, {reason}"
            )
        if not trials:
            return finding(
                "loss", "skipped", f"{self.name} was not checked: there is no batch to divide"
            )
        self.isolation, whole, parts = max(trials, key=lambda each: self._evidence(*each[1:]))
        self._check_loss(whole, parts, [each[1:] for each in trials if not each[0].random])
        if not self.isolation.random:
            self._check_buffers(whole, parts)

    def _try(
        self, samples: list[Any], divisor: int
    ) -> tuple[Isolation, Observation, list[Observation]] | None:
        if not (batches := self._batches(samples, divisor)):
            return None
        self.isolation = Isolation(self.runner.model, self.runner.device, batches[0][0].stop)
        whole, *parts = (self._observe(*each) for each in batches)
        return self.isolation, whole, parts

    def _evidence(self, whole: Observation, parts: list[Observation]) -> float:
        error = difference(self._declared(whole), whole, parts)
        return error if math.isfinite(error) else -1

    def _samples(self, mixed: bool) -> list[list[Any]]:
        """Microbatches. Only the samples of one batch of a user's batch sampler are known to fit
        together."""
        if self.runner.loader is None:
            return [[]]
        assert self.runner.plan
        datasets, size = self.runner.loader.datasets, max(self.runner.microbatch, 2)
        order, split = datasets.order, datasets.used[True]
        if not (order and order.batched):
            return [
                split.inspect(order.first_indices()[:size])
                if order and not mixed
                else datasets.spread(True, size)
            ]
        large = [i for i, each in enumerate(order.first) if len(each) >= FEWEST] or [0]
        real = [order.first_batch(large[i]) for i in evenly(len(large), MOST_TRIALS)]
        sizes = [
            max(-(-len(each) // self.runner.plan.microbatches), min(len(each), FEWEST))
            for each in real
        ]
        count = -(-ENOUGH // sizes[0])
        if mixed and type(order.cursor.iterable) is BatchSampler:
            count = min(count, MOST_TRIALS)
            samples = datasets.spread(True, sizes[0] * count)
            return [samples[i::count] for i in range(count)]
        return [split.inspect(each[:size]) for each, size in zip(real[:count], sizes)]

    def _batches(self, samples: list[Any], divisor: int) -> list[tuple[slice, Any]]:
        """The whole and its parts."""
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
        # A collate() that pads must see the parts. One that draws masks or mixes samples would
        # change them.
        if loader and all(map(same, tensors_in(whole), tensors_in(collated(cuts[0], 1)))):
            return [(rows, collated(rows, 0)) for rows in cuts]
        if any(each.shape[:1] != (count,) for each in tensors_in(whole)):
            return []

        def part(rows: slice, leaf: Any) -> Any:
            return leaf[rows].clone() if isinstance(leaf, torch.Tensor) else leaf

        return [(rows, map_leaves(functools.partial(part, rows), whole)) for rows in cuts]

    def _observe(self, rows: slice, data: Any) -> Observation:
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
                scaled = value.float() * (1024 if runner.precision == "f16" else 1)
            if scaled.requires_grad:
                scaled.backward()
        return Observation(
            samples=rows.stop - rows.start,
            rows=length,
            returned_count=None
            if count is None
            else scalar(count, "the count that loss() returned"),
            labels=labels,
            denominators=terms,
            gradient=torch.cat([each.cpu() for each in sketches.values()]).double(),
            buffers={
                each: each.get().detach().to("cpu", torch.float64, copy=True)
                for each in self.compared
            },
        )

    def _readings(
        self, whole: Observation, parts: list[Observation], varying: list[str]
    ) -> dict[Reading, str]:
        """The alternatives to the declared reading, the more plausible first, each with its
        explanation."""
        readings = {}
        if whole.returned_count is not None:
            if whole.returned_count > 1:
                text = "returns a count that does not grow with the batch: weighting by samples"
                readings[Reading(divisor="count")] = text
            text = "returns a mean and a count instead of a sum and a count: not dividing it"
            readings[Reading(weight="count")] = text
            readings[Reading()] = (
                "returns a mean and a second value that is not its count: ignoring that value"
            )
        else:
            readings[Reading()] = (
                "is a mean over samples: weighting the microbatches by samples instead of labels"
            )
            text = (
                "is a mean over labels or weights whose number varies: weighting the microbatches "
                "by that number"
            )
            for key in varying:
                readings[
                    Reading(weight=key, scale=whole.denominators[key].value / whole.samples)
                ] = text
        if all(each.rows == each.samples for each in (whole, *parts)):
            text = (
                "is a sum over samples: adding the microbatches of a step instead of averaging them"
            )
            readings[Reading(divisor="rows", scale=self.runner.global_batch)] = text
        return readings

    def _declared(self, whole: Observation) -> Reading:
        declared = (
            Reading(divisor="count", weight="count")
            if whole.returned_count is not None
            else Reading()
        )
        return Reading(weight="labels") if whole.labels is not None else declared

    def _check_loss(
        self, whole: Observation, parts: list[Observation], trials: list[Trial]
    ) -> None:
        """The first arguments are the trial with the largest error. A correction must fit most of
        those that depart."""
        declared = self._declared(whole)
        varying = [
            key
            for key, each in whole.denominators.items()
            if any(
                key in part.denominators and part.denominators[key].value != each.value
                for part in parts
            )
        ]
        readings = self._readings(whole, parts, varying)
        if not 0 <= (whole.returned_count or 0) < math.inf:
            return  # the first step reports it
        errors = {each: difference(each, whole, parts) for each in (declared, *readings)}
        if departing := [each for each in trials if self._evidence(*each) > self.tolerance]:
            errors |= {
                one: statistics.median_high(difference(one, *each) for each in departing)
                for one in readings
            }
        if not self.objective.correctable:
            # the trainer weights its own losses, so only the model can be at fault
            errors[declared] = min(errors.values())
            readings = {}
        error = errors[declared]
        # as that of a penalty alone
        is_constant = torch.equal(parts[0].gradient, parts[1].gradient)
        usable = bool(whole.gradient.isfinite().all() and whole.gradient.any()) and not is_constant
        comparable = usable and not self.isolation.random
        bound = min(self.tolerance, error / 10) if comparable and error > ROUNDING else -1
        fitting = [each for each in readings if errors[each] < bound]
        # Rare classes or masked labels may be absent from this batch, and noise or rounding may
        # hide their effect.
        single = (
            len({whole.denominators[key].value for key in varying}) == 1
            and whole.returned_count is None
        )
        if not fitting and single and (not comparable or error <= self.tolerance):
            fitting = [
                each
                for each in readings
                if each.needs_graph and counts_labels(each.weight, whole, parts[0])
            ]
        if fitting and not self._can_apply(fitting[0], errors[fitting[0]]):
            problem = f"{self.name} {readings[fitting[0]].partition(':')[0]}, and so {DEPENDS}"
            remedy = "return a mean, or a sum and a count"
            finding(
                "loss", "warning", f"{problem}: the gradient is off by {percent(error)}; {remedy}"
            )
        elif fitting:
            self.objective.reading = fitting[0]
            size = (
                f"; the gradient would be off by {percent(error)}"
                if comparable and error > self.tolerance
                else ""
            )
            finding("loss", "corrected", f"{self.name} {readings[fitting[0]]}{size}")
        elif error <= self.tolerance:
            finding(
                "loss", "ok", f"{self.name} gives the same gradient for a batch and for its parts"
            )
        elif not comparable:
            reason = (
                "it draws random numbers" if usable else "its gradient is constant or not finite"
            )
            finding("loss", "skipped", f"{self.name} was not checked: {reason}")
        else:
            problem = (
                f"{self.name} {DEPENDS}: the gradients of a batch and of its parts differ by "
                f"{percent(error)}"
            )
            finding("loss", "warning", f"{problem}; {self._remedy(whole, parts, varying)}")

    def _can_apply(self, reading: Reading, error: float) -> bool:
        if reading.needs_graph:
            return reading.weight in self.probe.denominators
        # Scaling a sum would also scale a penalty that is added to it, however small that is at
        # first.
        precise = self.runner.device.type == "cpu" and self.tolerance < 0.1
        return reading.divisor != "rows" or error < (ROUNDING if precise else self.tolerance / 3)

    def _remedy(self, whole: Observation, parts: list[Observation], varying: list[str]) -> str:
        if self.runner.loader and self.runner.loader.datasets.collate_satisfies(
            mixes, training=True
        ):
            return (
                "collate() mixes the samples of a microbatch; to mix others, do so in the dataset"
            )
        if self.isolation.asked_distributed:
            return (
                "torch.distributed is not initialised here: use lockstep.allgather(), rank() and "
                "size() instead"
            )
        if (
            difference(Reading(divisor="rows"), whole, parts)
            < difference(Reading(), whole, parts) / 2
        ):
            return "a part of it is a sum over samples: return a mean"
        shares = (
            parts[0].weighted(Reading(weight=key))[1] / (whole.denominators[key].value or 1)
            for key in varying
        )
        if len({round(each, 4) for each in shares}) > 1:
            remedy = "divide them all by one count, and return a sum and a count"
            return f"its terms are means over different things: {remedy}"
        remedy = "gather them with lockstep.allgather()"
        return f"mask any padding; if it compares samples, as a contrastive loss does, {remedy}"

    def _check_buffers(self, whole: Observation, parts: list[Observation]) -> None:
        errors = {}
        for variable in self.compared:
            start = self.start[variable].to("cpu", torch.float64)
            expected = whole.buffers[variable]
            if any(each.buffers[variable].shape != start.shape for each in (whole, *parts)):
                continue
            # the first microbatch of a step sets what cannot be averaged
            combined = parts[0].buffers[variable]
            if variable in self.probe.plan.averaged:
                combined = sum(
                    (each.buffers[variable] * each.samples / whole.samples for each in parts),
                    start * 0,
                )
            change = max(float((each - start).norm()) for each in (expected, combined))
            error = float((combined - expected).norm())
            if error > self.tolerance * change + 1e-6 * float(expected.norm()):
                errors[variable.label] = error / change
        if errors:
            problem = (
                f"the state {listing(errors)} {DEPENDS}: its changes in a batch and in its parts "
                "differ by"
            )
            remedy = (
                "update it from lockstep.allreduce() or allgather(), or accept that with "
                "model.torch.buffers"
            )
            finding("buffers", "warning", f"{problem} {percent(max(errors.values()))}; {remedy}")
        elif self.compared:
            finding(
                "buffers", "ok", "the state of the model changes alike in a batch and in its parts"
            )
