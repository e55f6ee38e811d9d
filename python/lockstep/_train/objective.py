"""The loss: that of the user's file, or a default. It is a mean with its count."""

from __future__ import annotations

import math
import numbers
from collections.abc import Mapping
from typing import Any, NamedTuple

import torch
import torch.nn.functional as F

from .._base.library import DATA, LockstepError
from .._base.messages import chosen, note
from .._base.nested import tensors_in
from .denominators import denominators
from .recipe.script import Script
from .recipe.trials import Trials
from .settings import Settings

OWN_LOSS = "define loss(model, batch), which returns a mean, or a sum and a count"


class Loss(NamedTuple):
    mean: torch.Tensor
    labels: Any = None  # a number, or a tensor that has not been read yet; None: the mean is over the samples


class Reading(NamedTuple):
    """How the value of a loss becomes a mean, and what weight that has among the microbatches of a step."""

    divisor: str = ""  # "count", which loss() returns; "rows", for a sum over the samples; empty: it is a mean
    weight: str = "samples"  # or "count"; "labels", counted on the host; or a key of denominators()
    scale: float = 1  # for "rows" the global batch size; for a denominator, its usual value per sample

    @property
    def needs_graph(self) -> bool:
        return self.weight not in ("samples", "count", "labels")


def rows_of(batch: Any) -> int:
    return next((len(each) for each in tensors_in(batch) if each.ndim and not each.is_nested), 0)


def is_pair(batch: Any) -> bool:
    return isinstance(batch, (tuple, list)) and len(batch) == 2 and isinstance(batch[1], torch.Tensor)


def is_detector(module: torch.nn.Module) -> bool:
    """Detectors of torchvision and their stages return losses in training mode, and otherwise boxes."""
    names = ("GeneralizedRCNN", "RegionProposalNetwork", "RoIHeads", "RetinaNet", "FCOS", "SSD")
    return any(each.__module__.startswith("torchvision.") and each.__name__ in names for each in type(module).__mro__)


def main_output(output: Any) -> Any:
    """Unwraps the results of transformers and torchvision."""
    if isinstance(output, Mapping):
        return next((output[key] for key in ("logits", "out") if key in output), output)
    return output[0] if isinstance(output, (tuple, list)) and output else output


def apply(model: torch.nn.Module, inputs: Any) -> torch.Tensor:
    output = main_output(model(**inputs) if isinstance(inputs, Mapping) else model(inputs))
    if not isinstance(output, torch.Tensor):
        hint = OWN_LOSS + "; for `lockstep predict`, define predict(model, batch)"
        raise LockstepError(f"the model returned a {type(output).__name__} instead of a tensor", hint)
    return output


def scalar(value: Any, what: str) -> float:
    if isinstance(value, numbers.Real) or math.prod(getattr(value, "shape", (0,))) == 1:
        return float(value.item() if hasattr(value, "item") else value)
    raise LockstepError(f"{what} is not a single number", "return a mean, or a sum and a count")


def is_distribution(target: torch.Tensor) -> bool:
    if target.ndim < 2 or target.shape[1] < 2:
        return False
    return bool((target >= 0).all() and ((target.sum(1) - 1).abs() < 1e-3).all())


def checked(result: Any) -> tuple[torch.Tensor, Any]:
    value, count = result if isinstance(result, (tuple, list)) and len(result) == 2 else (result, None)
    if not isinstance(value, torch.Tensor) or value.numel() != 1:
        what = f"a tensor of shape {list(value.shape)}" if isinstance(value, torch.Tensor) else type(value).__name__
        raise LockstepError(f"loss() returned {what} instead of a scalar tensor", "return a mean, or a sum and a count")
    if getattr(count, "requires_grad", False):
        raise LockstepError("the count that loss() returned requires a gradient", "to combine two losses, add them")
    if isinstance(count, torch.Tensor) and count.numel() == 1:
        return value.reshape(()), count.reshape(())
    return value.reshape(()), None if count is None else scalar(count, "the count that loss() returned")


class Objective:
    def __init__(self, script: Script, model: torch.nn.Module, settings: Settings) -> None:
        self.script, self.model, self.options, self.hdf5 = script, model, dict(settings.loss), settings.hdf5
        self.own, self.configured = script.defines("loss"), settings.loss["name"]
        for key in ("label_smoothing", "class_weights"):
            if self.own and settings.loss[key]:
                raise LockstepError(f"{key} has no effect, because the file defines loss()", "remove one of them")
        self.class_weights = torch.tensor(self.options["class_weights"]) if self.options["class_weights"] else None
        self.device_weights = self.class_weights
        # The output and unreduced losses of the last evaluation. With HDF5 data the built-in metrics read them.
        self.output: Any = None
        self.rows: Any = None
        self.builtin_metrics = bool(self.hdf5) and not self.own
        self.function = script.task.given_to(script.module.loss, 2) if self.own else None
        self.correctable = self.own  # whether it is not one of Lockstep's losses; known after the first pass
        self.reading: Reading | None = None  # where the split check has found the declared one to be wrong
        self.soft_labels: bool | None = None
        self.detectors: list[torch.nn.Module] = []  # in training mode for the loss, unlike their layers
        self.shifts_labels = any(
            type(each).__name__.endswith(("ForCausalLM", "LMHeadModel"))
            or getattr(each, "loss_type", "") == "ForCausalLM"
            for each in model.modules()
        )
        if not settings.training and (choices := Trials(script).get("loss", settings.loss)):
            self.restore(choices)

    def choices(self) -> dict[str, Any]:
        """What the data and the split check have decided."""
        return {
            "name": self.options["name"],
            "soft_labels": self.soft_labels,
            "correctable": self.correctable,
            "reading": self.reading,
        }

    def restore(self, choices: dict[str, Any]) -> None:
        self.options["name"], self.soft_labels = choices["name"], choices["soft_labels"]
        self.correctable = choices["correctable"]
        self.reading = Reading(*choices["reading"]) if choices["reading"] else None

    @property
    def needs_graph(self) -> bool:
        """Whether the count of the loss is read from its autograd graph."""
        return self.reading is not None and self.reading.needs_graph

    @property
    def name(self) -> str:
        if self.own:
            return getattr(self.script.module.loss, "stands_for", "loss") + "()"
        return "the model's loss" if self.correctable else str(self.options["name"])

    def summary(self) -> str:
        if self.own or self.correctable:
            return self.name.replace("the model's loss", "of the model")
        named = self.options["named"] and self.options["name"] == self.configured
        return self.name if named else chosen(self.name)

    def choose_default(self, target: torch.Tensor) -> None:
        """For real-valued targets, which should come from all over the training split."""
        if target.ndim > 1 and target.shape[1] > 1 and bool(((target == 0) | (target == 1)).all()):
            if not is_distribution(target):
                note("the targets are several labels of 0 or 1 per sample: using the loss binary_cross_entropy")
                self.options["name"], self.soft_labels = "binary_cross_entropy", False
                return
        self._choose_for_real_targets(target)

    def _choose_for_real_targets(self, target: torch.Tensor) -> None:
        self.soft_labels = not self.hdf5 and is_distribution(target)
        if not self.soft_labels and self.class_weights is not None:
            raise LockstepError("class_weights needs class labels, but the targets are real numbers", "remove it")
        if not self.soft_labels:
            note("the targets are real numbers: using the loss mse")
            self.options["name"] = "mse"

    def evaluate_loss(self, batch: Any, training: bool) -> tuple[torch.Tensor, Any]:
        """The value as the loss returns it, and the count that it returns, if any."""
        if self.function:
            return checked(self.function(self.model, batch))
        if is_pair(batch):
            return self._supervised(apply(self.model, batch[0]), batch[1], training), None
        output = self.model(**batch) if isinstance(batch, Mapping) else None
        mean = output.get("loss") if isinstance(output, Mapping) else getattr(output, "loss", None)
        if mean is None:
            message = "the default loss needs (input, target) pairs, or dicts from which the model computes a loss"
            raise LockstepError(message, OWN_LOSS)
        if self.class_weights is not None:
            raise LockstepError("class_weights has no effect, because the model computes its loss", OWN_LOSS)
        self.correctable = True
        return checked(mean)[0], None

    def loss(self, batch: Any, training: bool) -> Loss:
        """Does not wait for the device. The labels of a default loss are counted by inspect() instead."""
        rows = max(rows_of(batch), 1) if self.reading else 0
        value, count = self.evaluate_loss(batch, training)
        reading = self.reading or Reading("count", "count")
        if reading.divisor == "rows":
            return Loss(value.float() * (reading.scale / rows))
        if reading.needs_graph:
            denominator = denominators(value).get(reading.weight)  # absent if this batch took another branch
            return Loss(value, reading.scale * rows if denominator is None else denominator.value)
        if reading.divisor == "count" and count is not None:
            divisor = count.float() + (count == 0) if isinstance(count, torch.Tensor) else count or 1
            value = value.float() / divisor
        return Loss(value, count if reading.weight == "count" else None)

    def inspect(self, batch: Any, size: int | None = None) -> float | None:
        """Checks the targets of a default loss while the batch is on the host, and returns the number of labels.

        `size` is the number of samples, if that varies between microbatches.
        """
        labels = None if size == 0 else self._count_labels(batch)  # filler samples do not count
        return size if labels is None else labels

    def _count_labels(self, batch: Any) -> float | None:
        if self.own or self.reading:
            return None
        if is_pair(batch):
            target, name = batch[1], self.options["name"]
            guessed = self.soft_labels and not self.options["named"] and target.is_floating_point()
            if guessed and not is_distribution(target):
                message = "the targets seemed to be class probabilities, but those of a later sample do not add up to 1"
                raise LockstepError(
                    message, "set loss.name to binary_cross_entropy, mse or softmax_cross_entropy", DATA
                )
            if name == "binary_cross_entropy" and not target.is_complex() and ((target < 0) | (target > 1)).any():
                hint = "store one value from 0 to 1 per label; for one class index per sample use softmax_cross_entropy"
                raise LockstepError("loss 'binary_cross_entropy' needs targets from 0 to 1", hint, DATA)
            if name != "softmax_cross_entropy" or target.is_floating_point() or target.is_complex() or self.hdf5:
                return None  # the trainer counts the labels of HDF5 data
            return float(self._label_weights(target, self.class_weights).sum())
        labels = batch.get("labels") if isinstance(batch, Mapping) else None
        if not isinstance(labels, torch.Tensor) or labels.is_floating_point():
            return None
        return float(((labels[..., 1:] if self.shifts_labels and labels.ndim > 1 else labels) != -100).sum())

    def _label_weights(self, labels: torch.Tensor, weights: torch.Tensor | None) -> torch.Tensor:
        """What each class label adds to the denominator of the loss."""
        counted: torch.Tensor = labels.long() != self.options["ignore_index"]
        if weights is None:
            return counted
        weights = weights.to(labels.device, torch.float64)
        return weights[labels.long().clamp(0, len(weights) - 1)] * counted

    def _supervised(self, output: torch.Tensor, target: torch.Tensor, training: bool) -> torch.Tensor:
        if output.is_complex() or target.is_complex():
            raise LockstepError("the default loss does not support complex outputs or targets", OWN_LOSS)
        output = output.float()
        if self.options["name"] == "softmax_cross_entropy" and target.is_floating_point() and self.soft_labels is None:
            self._choose_for_real_targets(target)
        if self.options["name"] == "softmax_cross_entropy":
            rows, counted = self._cross_entropy(output, target, training)
        else:
            rows, counted = self._regression(output, target.float())
        if not training:
            self.output, self.rows = output.detach(), rows.detach().masked_fill(~counted, -1)
        weighted = self.class_weights is not None and not target.is_floating_point()
        total = self._label_weights(target, self.device_weights).sum().float() if weighted else counted.sum()
        mean: torch.Tensor = rows.sum() / (total + (total == 0))
        return mean

    def _cross_entropy(self, output: torch.Tensor, target: torch.Tensor, training: bool) -> tuple[Any, Any]:
        smoothing, ignored = self.options["label_smoothing"] if training else 0, self.options["ignore_index"]
        if target.is_floating_point():
            rows = F.cross_entropy(
                output, target.float(), self._weight(output), reduction="none", label_smoothing=smoothing
            )
            return rows, torch.ones_like(rows, dtype=torch.bool)
        if output.ndim == 3 and output.shape[1] == output.shape[2] and not (self.hdf5 and self.hdf5["tokens"]):
            note(
                "the output has as many positions as classes: assuming classes on the last axis; if not, define loss()"
            )
        if output.ndim == 3 and output.shape[:2] == target.shape or output.ndim == 2 and target.numel() == len(output):
            output, target = output.flatten(0, -2), target.flatten()
        if output.ndim < 2 or output.shape[1] < 2 or output.shape[:1] + output.shape[2:] != target.shape:
            raise self._mismatch(output, target)
        weight = self._weight(output)
        rows = F.cross_entropy(
            output, target.long(), weight, reduction="none", ignore_index=ignored, label_smoothing=smoothing
        )
        return rows, target.long() != ignored

    def _weight(self, output: torch.Tensor) -> torch.Tensor | None:
        if self.device_weights is not None:
            if len(self.device_weights) != output.shape[1]:
                message = f"class_weights has {len(self.device_weights)} values for {output.shape[1]} classes"
                raise LockstepError(message, "give one weight per class, in the order of the labels")
            self.device_weights = self.device_weights.to(output.device)
        return self.device_weights

    def _regression(self, output: torch.Tensor, target: torch.Tensor) -> tuple[Any, Any]:
        """Each sample's mean over its values. The HDF5 loader marks missing values with NaN."""
        if output.squeeze().shape != target.squeeze().shape:
            raise self._mismatch(output, target)
        output, target = output.reshape(len(target), -1), target.reshape(len(target), -1)
        present = ~target.isnan() if self.hdf5 else torch.ones_like(target, dtype=torch.bool)
        if self.options["name"] == "binary_cross_entropy":
            errors = F.binary_cross_entropy_with_logits(output, target.masked_fill(~present, 0), reduction="none")
            errors = errors * present
            return errors.sum(1) / present.sum(1).clamp(min=1), present.any(1)
        target = torch.where(present, target, output.detach())
        if self.options["name"] == "mse":
            errors = F.mse_loss(output, target, reduction="none")
        else:
            errors = F.smooth_l1_loss(output, target, reduction="none", beta=self.options["beta"])
        return errors.sum(1) / present.sum(1).clamp(min=1), present.any(1)

    def _mismatch(self, output: torch.Tensor, target: torch.Tensor) -> LockstepError:
        shapes = f"an output of shape {list(output.shape)} with targets of shape {list(target.shape)}"
        return LockstepError(f"the loss {self.options['name']} cannot compare {shapes}", OWN_LOSS, DATA)

    def warn_of_padding(self, batch: Any, loss: Loss) -> None:
        if self.own and loss.labels is None and not self.reading:
            if any(each.dtype == torch.int64 and bool((each.to_dense() == -100).any()) for each in tensors_in(batch)):
                note(
                    "loss() returns a mean, but the batch has masked labels (-100): return a sum and a count, so "
                    "that the result does not depend on the microbatch size"
                )
