"""The arithmetic of the split check: what its passes measure, and how well a reading explains that.

A reading (see Reading in ../objective.py) says how the value of a loss becomes a mean, and what
weight that mean has among the microbatches of a step. It is right if the weighted mean of the
gradients of a batch's parts equals the gradient of the whole batch.
"""

from __future__ import annotations

import math
from typing import NamedTuple

import torch

from ..autograd import Denominator
from ..objective import Reading
from ..state.variables import Variable


class Observation(NamedTuple):
    """The results of one pass, on the whole batch or on a part."""

    samples: int
    rows: int  # the length of the batch's first tensor
    returned_count: float | None  # the second value, if the loss returns a pair
    labels: float | None  # the number of labels, if the trainer counts them on the host
    denominators: dict[str, Denominator]  # the divisors in the autograd graph of the loss
    gradient: torch.Tensor  # sampled elements of all gradients of the value that the loss returns
    buffers: dict[Variable, torch.Tensor]  # after the pass

    def weighted(self, reading: Reading) -> tuple[float, float]:
        """Returns the factor that turns the loss into a mean, and the weight of that mean."""
        count = self.returned_count or 0
        factor = 1 / {"count": count or math.inf, "rows": self.rows or 1, "": 1}[reading.divisor]
        if reading.weight in self.denominators:
            return factor, self.denominators[reading.weight].value
        weights = {"samples": self.samples, "count": count, "labels": self.labels or 0}
        return factor, weights.get(reading.weight, math.nan)


def difference(reading: Reading, whole: Observation, parts: list[Observation]) -> float:
    """Returns the relative difference between the whole batch's gradient and the gradient that the
    trainer would compute from the parts with `reading`. It is infinite if the reading is
    impossible."""
    if reading.divisor == "count" and not whole.returned_count:
        return math.inf  # a sum over no labels would have no gradient
    terms = [(*each.weighted(reading), each.gradient) for each in parts]
    total = sum(weight for _, weight, _ in terms)
    expected = whole.weighted(reading)[0] * whole.gradient
    if not total > 0 or any(weight < 0 for _, weight, _ in terms):
        return math.inf
    combined = sum(
        factor * weight / total * gradient for factor, weight, gradient in terms if weight
    )
    return float(((combined - expected).norm() / expected.norm()).nan_to_num(math.inf, math.inf))


def declared_reading(whole: Observation) -> Reading:
    """Returns the reading that the trainer uses unless the split check corrects it."""
    if whole.labels is not None:
        return Reading(weight="labels")
    if whole.returned_count is not None:
        return Reading(divisor="count", weight="count")
    return Reading()


def evidence(whole: Observation, parts: list[Observation]) -> float:
    """Returns the difference() of the declared reading, or -1 if that is not finite."""
    error = difference(declared_reading(whole), whole, parts)
    return error if math.isfinite(error) else -1


def varying_denominators(whole: Observation, parts: list[Observation]) -> list[str]:
    """Returns the keys of the denominators that have another value in a part than in the whole
    batch."""
    return [
        key
        for key, each in whole.denominators.items()
        if any(
            key in part.denominators and part.denominators[key].value != each.value
            for part in parts
        )
    ]


def counts_labels(key: str, whole: Observation, part: Observation) -> bool:
    """Returns whether a denominator depends on the labels, as with class weights or masked
    labels."""
    denominator, other = whole.denominators[key], part.denominators.get(key)
    uneven = other is not None and other.value * whole.samples != denominator.value * part.samples
    return denominator.by_labels or (uneven and key.startswith("NllLoss"))


def alternative_readings(
    whole: Observation, parts: list[Observation], global_batch: int
) -> dict[Reading, str]:
    """Returns the readings that could replace the declared one, the most plausible first.

    Each has an explanation for the user, in the form "what the loss is: what the trainer does".
    """
    readings = {}
    if whole.returned_count is not None:
        if whole.returned_count > 1:
            text = "returns a count that does not grow with the batch: weighting by samples"
            readings[Reading(divisor="count")] = text
        text = "returns a mean and a count instead of a sum and a count: not dividing it"
        readings[Reading(weight="count")] = text
        text = "returns a mean and a second value that is not its count: ignoring that value"
        readings[Reading()] = text
    else:
        text = "is a mean over samples: weighting the microbatches by samples instead of labels"
        readings[Reading()] = text
        text = (
            "is a mean over labels or weights whose number varies: weighting the microbatches by "
            "that number"
        )
        for key in varying_denominators(whole, parts):
            per_sample = whole.denominators[key].value / whole.samples
            readings[Reading(weight=key, scale=per_sample)] = text
    if all(each.rows == each.samples for each in (whole, *parts)):
        text = "is a sum over samples: adding the microbatches of a step instead of averaging them"
        readings[Reading(divisor="rows", scale=global_batch)] = text
    return readings
