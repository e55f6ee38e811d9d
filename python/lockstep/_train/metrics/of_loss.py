"""Recognises metrics that are a function of the mean loss, such as the perplexity.

A replay cannot correct them if the model itself has computed the loss, or if batches are padded to
different shapes.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass

from ..objective import Loss
from .values import Sums, mean_of

FUNCTIONS: dict[str, Callable[[float], float]] = {
    "identity": lambda x: x,
    "exp": lambda x: math.exp(x) if x < 700 else math.inf,
    "sqrt": lambda x: math.sqrt(x) if x >= 0 else math.nan,
}


@dataclass
class OfLoss:
    """The weighted sum of the losses of microbatches, and the metrics that have followed them."""

    total: float = 0
    weight: float = 0
    # These pairs of a metric and a key of FUNCTIONS have matched in all microbatches.
    fitting: set[tuple[str, str]] | None = None

    def add(self, loss: Loss, sums: Sums, rows: int) -> None:
        if (weight := rows if loss.labels is None else loss.labels) == 0:
            return
        mean = float(loss.mean.detach())
        fitting = {
            (name, key)
            for name, pair in sums.items()
            for key, function in FUNCTIONS.items()
            if pair[1] == rows and math.isclose(mean_of(pair), function(mean), rel_tol=1e-5)
        }
        self.extend(OfLoss(mean * weight, weight, fitting))

    def extend(self, other: OfLoss) -> None:
        if other.fitting is not None:
            self.total += other.total
            self.weight += other.weight
            self.fitting = other.fitting if self.fitting is None else self.fitting & other.fitting

    def values(self) -> dict[str, float]:
        return {
            name: FUNCTIONS[key](self.total / self.weight)
            for name, key in sorted(self.fitting or ())
        }
