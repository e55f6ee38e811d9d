"""The training loss of a study's trial, averaged over the ranks and over recent steps."""

from __future__ import annotations

import collections
import math
from array import array
from collections.abc import Iterator

from ..._base.group import Group
from .loss import Scalar

NAME = "train_loss"  # kTrainingLoss in analysis/scaling/run_times.h
# The mean covers the last tenth of the steps so far, so that it becomes less noisy as the loss
# flattens. It is reported once it covers FEWEST_STEPS.
WINDOW_SHARE = 0.1
FEWEST_STEPS = 10
REPORTS_PER_WINDOW = 20
PATIENCE = 64  # steps; a value that has not arrived from the GPU by then is unknown


class MeanLoss:
    """The main thread calls add() and settle(), and one thread at a time calls exchange()."""

    def __init__(self) -> None:
        self.pending: collections.deque[tuple[float, Scalar]] = collections.deque()
        self.settled: collections.deque[tuple[float, float]] = collections.deque()
        # These are the running totals of the known losses of all ranks, by step.
        self.sums = array("d", [0])
        self.counts = array("d", [0])
        self.elapsed_s = 0.0  # at the end of the last of these steps
        self.reported = 0

    def add(self, elapsed_s: float, loss: Scalar) -> None:
        """Adds this rank's loss of a step that has ended at `elapsed_s`."""
        self.pending.append((elapsed_s, loss))
        self.settle(PATIENCE)

    def settle(self, most_pending: int = 0) -> None:
        """Reads the losses that have reached the host, and gives up on those that are too old."""
        while self.pending:
            value = self.pending[0][1]()
            if value is None and len(self.pending) <= most_pending:
                return
            self.settled.append((self.pending.popleft()[0], math.nan if value is None else value))

    def exchange(self, group: Group, last: bool) -> Iterator[dict[str, object]]:
        """Collective. Yields lines for metrics.jsonl, for the steps that all ranks have made."""
        count = min(group.gather_integers(len(self.settled), "the steps of a trial"))
        steps = [self.settled.popleft() for _ in range(count)]
        # A step with an infinite loss is one that GradScaler skips, or the end of the run.
        known = [math.isfinite(value) for _, value in steps]
        own = [value if is_known else 0 for (_, value), is_known in zip(steps, known)]
        totals = group.sum_floats([*own, *known], "the losses of a trial") if steps else []
        for index, (elapsed_s, _) in enumerate(steps):
            self.sums.append(self.sums[-1] + totals[index])
            self.counts.append(self.counts[-1] + totals[count + index])
            self.elapsed_s = elapsed_s
            yield from self._report(1 / REPORTS_PER_WINDOW)
        if last:
            yield from self._report(0)

    def _report(self, spacing: float) -> Iterator[dict[str, object]]:
        """Yields a line if more than this share of a window has passed since the last one."""
        step = len(self.sums) - 1
        window = max(FEWEST_STEPS, int(WINDOW_SHARE * step))
        if step < window or step - self.reported <= spacing * window:
            return
        self.reported = step
        mean: float | str = "nan"  # the run has diverged if none of its latest losses is finite
        if self.counts[step] > self.counts[step - FEWEST_STEPS]:
            count = self.counts[step] - self.counts[step - window]
            mean = (self.sums[step] - self.sums[step - window]) / count
        if self.counts[step]:  # otherwise the loss of this script cannot be read
            yield dict(event="evaluation", step=step, eval={NAME: mean}, elapsed_s=self.elapsed_s)
