"""The time at which a curve of validation losses reaches the uncompressed run's final loss."""

from __future__ import annotations

import math
import statistics

TOLERANCE = 0.02  # nats above the uncompressed run's final loss
FIRST_SEED = 10  # the choice has used lower ones
Curve = list[tuple[float, float]]  # the validation loss by the seconds of training


def mean_curve(curves: list[Curve]) -> Curve:
    points = (zip(*each) for each in zip(*curves))
    return [(statistics.mean(seconds), statistics.mean(losses)) for seconds, losses in points]


def seconds_to(curve: Curve, baseline: Curve) -> float:
    """Returns the time to the target that `baseline` sets, or infinity if the curve misses it."""
    return next(
        (seconds for seconds, loss in curve if loss <= baseline[-1][1] + TOLERANCE), math.inf
    )


def seconds_text(seconds: float) -> str:
    return f"{seconds:.1f}" if seconds < math.inf else "missed"


def gaps_text(curves: list[Curve], baselines: list[Curve]) -> str:
    """Returns the gap in the final loss for each seed."""
    return ", ".join(f"{own[-1][1] - other[-1][1]:+.3f}" for own, other in zip(curves, baselines))
