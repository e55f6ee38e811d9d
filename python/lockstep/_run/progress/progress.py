"""The progress of a script: its loss on rank 0, the samples per second of all ranks, and its total
steps."""

from __future__ import annotations

import collections
import math

from torch.optim import Optimizer

from ..._base.group import Group
from ..._base.messages import training_step
from ..frameworks import remaining_steps
from ..observers import Observers
from ..options import Options
from ..run_directory import RunDirectory
from .loss import Loss, Scalar, unknown
from .samples import Samples, Tally
from .steps import Steps

ROUNDS_PER_SUM = 8  # rounds of supervision, about 2 s
# If the rates of one rank are unknown, NaN makes their sum over all ranks unknown too.
UNKNOWN_RATES = (math.nan, math.nan)
TAG = "the samples of a script"
MOST_NEW_LOSSES = 1024  # between two updates of status.json


def for_json(value: float) -> float | str:
    return value if math.isfinite(value) else str(value)


def _rates(interval: Tally) -> tuple[float, float]:
    """Returns the samples per step and per second, or zeros on a rank without its own loader."""
    if interval.steps == 0 or not interval.is_fed:
        return 0.0, 0.0
    return interval.samples / interval.steps, interval.samples / interval.time_s


class Progress:
    """Tracks the loss and the samples. The main thread calls after_step(), and a supervising thread
    calls exchange()."""

    def __init__(
        self, steps: Steps, options: Options, directory: RunDirectory, observers: Observers
    ) -> None:
        has_loss = directory.rank == 0 or options.is_trial
        self.losses = Loss(steps, directory.print) if has_loss else None
        self.samples = Samples(observers, directory.print)
        self.step_limit = options.steps  # 0: none
        self.planned_steps: int | None = None  # as a framework has planned them
        self.loss: float | None = None  # the latest loss
        self.new_losses: collections.deque[tuple[object, float]] = collections.deque(
            maxlen=MOST_NEW_LOSSES
        )
        self.samples_per_step: float | None = None  # summed over the ranks, in recent steps
        self.rounds = 0
        self.summed = Tally()  # the totals at the end of the last interval
        self.rates = UNKNOWN_RATES  # this rank's rates in the last interval

    def install(self) -> None:
        self.samples.install()
        if self.losses is not None:
            self.losses.install()

    @property
    def total_steps(self) -> int | None:
        """Returns the number of steps that this launch is expected to make, or None if unknown."""
        return min(filter(None, (self.step_limit, self.planned_steps)), default=None)

    def after_step(self, step: int, optimizer: Optimizer) -> Scalar:
        """Counts a step's samples. Returns its loss, to be read once the device has completed
        it."""
        self.samples.after_step()
        if self.losses is None:
            return unknown
        if step == (self.planned_steps or 0) + 1:  # a script may call its framework again
            left = remaining_steps()
            self.planned_steps = None if left is None else step + left
        loss = self.losses.take(optimizer)
        return unknown if self.losses.failure else loss

    def loss_field(self, step: object, loss: Scalar) -> dict[str, object]:
        """Records the loss of a step, and returns its field of metrics.jsonl, if it is known."""
        if (value := loss()) is None:
            return {}
        self.loss = value
        if math.isfinite(value):
            self.new_losses.append((step, value))
        return {"loss": for_json(value)}

    def status(self) -> dict[str, object]:
        """Returns fields of status.json, with the losses since the previous call. Any thread may
        call it."""
        return dict(
            earlier_steps=training_step(0),
            total_steps=self.total_steps,
            loss=None if self.loss is None else for_json(self.loss),
            loss_history=[self.new_losses.popleft() for _ in range(len(self.new_losses))],
            samples_per_step=self.samples_per_step,
        )

    def exchange(self, group: Group, last: bool = False) -> dict[str, object]:
        """Collective. Every few rounds, returns a line for metrics.jsonl with the throughput.

        Each rank measures between its own steps, so the ranks need not be in the same step.
        """
        self.rounds += 1
        if self.rounds % ROUNDS_PER_SUM and not last:
            return {}
        tally = self.samples.tally
        interval = tally.since(self.summed if self.summed.steps else self.samples.first)
        if advanced := tally.steps > 0 and interval.steps > 0:
            self.summed, self.rates = tally, _rates(interval)
        rates = self.rates if self.samples.iterators or tally.samples else (0, 0)
        per_step, per_s = group.sum_floats(UNKNOWN_RATES if self.samples.failure else rates, TAG)
        self.samples_per_step = per_step if per_step > 0 else None
        if not (advanced and per_step > 0):
            return {}
        return dict(
            event="throughput", step=tally.steps, samples_per_step=per_step, samples_per_s=per_s
        )

    def summary(self, world: Group, median_ms: float | None) -> dict[str, object]:
        """Collective. Returns fields of summary.json, which mean the same under
        `lockstep train`."""
        tally = self.samples.tally
        rates = UNKNOWN_RATES if self.samples.failure else _rates(tally.since(self.samples.first))
        own = tally.samples if tally.is_fed else 0
        samples, per_step, per_s = world.sum_floats([own, *rates], TAG)
        fields: dict[str, object] = {}
        if self.loss is not None:
            fields["final_train_loss"] = for_json(self.loss)
        if per_step > 0 and median_ms:
            fields.update(
                samples=round(samples),
                samples_per_s=1e3 * per_step / median_ms,
                mean_samples_per_s=per_s,
            )
        return fields
