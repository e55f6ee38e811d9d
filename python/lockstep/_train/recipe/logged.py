"""The values that a LightningModule's training_step() logs, as far as a scheduler or a hook may
read them."""

from __future__ import annotations

import math
from collections.abc import Collection
from typing import Any

import torch

from ..._base import collectives

EPOCH, STEP, VALIDATION = "epoch", "step", "validation"
LOSS = ":loss"  # the loss that training_step() returns is logged under this name


class Logged:
    """Gives each monitored name the value that it has in Lightning's callback_metrics on one
    device."""

    def __init__(self) -> None:
        # This maps each logged name to its kind: the EPOCH's mean, the last STEP's value, or
        # VALIDATION.
        self.names: dict[str, str] = {}
        self.watched: list[str] = []
        self.of_pass: dict[str, Any] = {}
        self.step = -1
        # These are the values and the sizes of this rank's microbatches in the current step.
        self.of_step: list[tuple[dict[str, Any], int]] = []
        # Each watched name has its weighted sum and its number of samples.
        self.totals: dict[str, tuple[float, float]] = {}
        self.latest: dict[str, Any] = {}  # the values of this rank's last microbatch
        self.evaluation: dict[str, float] = {}  # the results of the last evaluation

    def log(self, name: str, value: Any, on_step: bool | None, on_epoch: bool | None) -> None:
        """Records a scalar that the module logs in training.

        With on_step and on_epoch, Lightning adds NAME_step and NAME_epoch, and the plain name holds
        the epoch's mean at the end of the epoch.
        """
        both = bool(on_epoch) and on_step is not False
        names = {name: EPOCH if on_epoch else STEP}
        if both:
            names |= {f"{name}_step": STEP, f"{name}_epoch": EPOCH}
        is_scalar_tensor = isinstance(value, torch.Tensor) and value.numel() == 1
        if is_scalar_tensor or isinstance(value, (int, float)):
            self.names.update(
                {each: kind for each, kind in names.items() if each not in self.names}
            )
            self.latest.update(
                dict.fromkeys(names, value.detach() if isinstance(value, torch.Tensor) else value)
            )
            for each in self.watched:
                if each in names:
                    self.of_pass[each] = torch.as_tensor(value).detach().clone()

    def log_in_validation(self, names: list[str]) -> None:
        self.names.update({each: VALIDATION for each in names if each not in self.watched})

    def watch(self, name: str, evaluated: Collection[str] | None) -> bool:
        """Averages a name over all ranks from here on, if training logs it and it is not among the
        `evaluated` names. Returns whether the name is watched."""
        only_in_training = self.names.get(name) in (EPOCH, STEP) and name not in (evaluated or ())
        if only_in_training and name not in self.watched:
            self.watched.append(name)
        return name in self.watched

    def watch_all(self, with_loss: bool) -> None:
        """Watches all names that training logs, and the loss too if `with_loss` is set."""
        for name in self.names:
            if name != LOSS or with_loss:
                self.watch(name, None)

    def current(self, name: str) -> Any:
        """Returns the mean over all ranks of a watched name, or else the last microbatch's
        value."""
        return self.value(name) if name in self.watched else self.latest.get(name)

    def results(self) -> dict[str, Any]:
        """Returns the contents of Lightning's callback_metrics."""
        values = {name: self.current(name) for name in self.names if name != LOSS}
        evaluated = {
            name: each for name, each in self.evaluation.items() if name not in ("loss", "samples")
        }
        return {name: each for name, each in {**values, **evaluated}.items() if each is not None}

    def awaits_evaluation(self, name: str) -> bool:
        """Returns whether validation logs this name, but no evaluation has run yet."""
        return self.names.get(name) == VALIDATION and not self.evaluation

    def begin_pass(self) -> None:
        self.of_pass = {}

    def end_pass(self, step: int, samples: int) -> None:
        """Adds the watched values of a microbatch with so many samples to those of its step."""
        if step != self.step:
            self.step, self.of_step = step, []
        if samples:
            self.of_step.append((self.of_pass, samples))
        self.of_pass = {}

    def end_step(self, device: torch.device, ranks: int, begins_epoch: bool) -> None:
        """Collective. Sums the watched values of the step over all ranks, and updates their
        totals."""
        if begins_epoch:
            self.totals = {
                name: each for name, each in self.totals.items() if self.names[name] != EPOCH
            }
        sums = torch.zeros(len(self.watched), 2, dtype=torch.float64, device=device)
        for values, samples in self.of_step:
            for row, name in zip(sums, self.watched):
                if name in values:
                    row[0] += values[name].reshape(()).to(device) * samples
                    row[1] += samples
        self.of_step = []
        if ranks > 1:
            collectives.sum_in_place(sums)
        for name, (total, samples) in zip(self.watched, sums.tolist()):
            before = self.totals.get(name, (0.0, 0.0)) if self.names[name] == EPOCH else (0.0, 0.0)
            if samples and math.isfinite(total):
                self.totals[name] = before[0] + total, before[1] + samples

    def value(self, name: str) -> float | None:
        """Returns the mean of a watched name over its epoch or its last step, or None if it has
        none."""
        total, samples = self.totals.get(name, (0.0, 0.0))
        return total / samples if samples else None

    def state(self) -> dict[str, tuple[float, float]]:
        return dict(self.totals)

    def restore(self, state: dict[str, tuple[float, float]]) -> None:
        self.totals = {name: each for name, each in state.items() if name in self.watched}
