"""lockstep.log_validation() passes a script's validation metrics to `lockstep run`."""

from __future__ import annotations

from collections.abc import Callable
from typing import SupportsFloat

on_validation: Callable[[dict[str, float]], None] | None = None  # `lockstep run` sets it on rank 0


def log_validation(**metrics: SupportsFloat) -> None:
    """Records validation metrics at the current step, as in `log_validation(loss=0.3)`.

    Call it on rank 0, or on all ranks; the values of rank 0 are written to `metrics.jsonl`.
    `lockstep scale` then compares these metrics instead of the training loss. It does not
    communicate, and does nothing outside `lockstep run`.
    """
    if on_validation is not None:
        on_validation({name: float(value) for name, value in metrics.items()})
