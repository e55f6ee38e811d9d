"""The losses of loss.name, for (input, target) pairs. They apply if the user's file defines no
loss()."""

from __future__ import annotations

from typing import Any

import torch
import torch.nn.functional as F

from .._base.library import DATA, LockstepError
from .._base.messages import note

OWN_LOSS = "define loss(model, batch), which returns a mean, or a sum and a count"


def is_distribution(target: torch.Tensor) -> bool:
    """Returns whether the targets are probabilities that add up to 1 along axis 1."""
    if target.ndim < 2 or target.shape[1] < 2:
        return False
    return bool((target >= 0).all() and ((target.sum(1) - 1).abs() < 1e-3).all())


class DefaultLoss:
    """Cross-entropy or a regression loss. Real-valued targets may change the choice in
    options["name"]."""

    def __init__(self, options: dict[str, Any], hdf5: dict[str, Any] | None) -> None:
        self.options = options
        self.hdf5 = hdf5
        self.class_weights = (
            torch.tensor(options["class_weights"]) if options["class_weights"] else None
        )
        self.device_weights = self.class_weights
        self.soft_labels: bool | None = None  # whether real-valued targets are class probabilities
        # The output and unreduced losses of the last evaluation. With HDF5 data the built-in
        # metrics read them.
        self.output: Any = None
        self.rows: Any = None

    def choose(self, target: torch.Tensor) -> None:
        """Selects the loss for real-valued targets with several values per sample. `target` has
        samples from all over the training split."""
        if ((target == 0) | (target == 1)).all() and not is_distribution(target):
            note(
                "the targets are several labels of 0 or 1 per sample: using the loss "
                "binary_cross_entropy"
            )
            self.options["name"] = "binary_cross_entropy"
            self.soft_labels = False
        else:
            self._choose_for_real_targets(target)

    def _choose_for_real_targets(self, target: torch.Tensor) -> None:
        self.soft_labels = not self.hdf5 and is_distribution(target)
        if not self.soft_labels and self.class_weights is not None:
            raise LockstepError(
                "class_weights needs class labels, but the targets are real numbers", "remove it"
            )
        if not self.soft_labels:
            note("the targets are real numbers: using the loss mse")
            self.options["name"] = "mse"

    def count_labels(self, target: torch.Tensor) -> float | None:
        """Checks the targets, and returns the denominator of the loss, or None if that is the
        number of samples."""
        name = self.options["name"]
        guessed = self.soft_labels and not self.options["named"] and target.is_floating_point()
        if guessed and not is_distribution(target):
            message = (
                "the targets seemed to be class probabilities, but those of a later sample do not "
                "add up to 1"
            )
            raise LockstepError(
                message, "set loss.name to binary_cross_entropy, mse or softmax_cross_entropy", DATA
            )
        if (
            name == "binary_cross_entropy"
            and not target.is_complex()
            and ((target < 0) | (target > 1)).any()
        ):
            hint = (
                "store one value from 0 to 1 per label; for one class index per sample use "
                "softmax_cross_entropy"
            )
            raise LockstepError("loss 'binary_cross_entropy' needs targets from 0 to 1", hint, DATA)
        if (
            name != "softmax_cross_entropy"
            or target.is_floating_point()
            or target.is_complex()
            or self.hdf5
        ):
            return None  # the trainer counts the labels of HDF5 data
        return float(self._label_weights(target, self.class_weights).sum())

    def _label_weights(self, labels: torch.Tensor, weights: torch.Tensor | None) -> torch.Tensor:
        """Returns what each class label adds to the denominator of the loss."""
        counted: torch.Tensor = labels.long() != self.options["ignore_index"]
        if weights is None:
            return counted
        weights = weights.to(labels.device, torch.float64)
        return weights[labels.long().clamp(0, len(weights) - 1)] * counted

    def mean(self, output: torch.Tensor, target: torch.Tensor, training: bool) -> torch.Tensor:
        """Returns the mean loss. In evaluation, it also keeps the output and the unreduced
        losses."""
        if output.is_complex() or target.is_complex():
            raise LockstepError(
                "the default loss does not support complex outputs or targets", OWN_LOSS
            )
        output = output.float()
        if (
            self.options["name"] == "softmax_cross_entropy"
            and target.is_floating_point()
            and self.soft_labels is None
        ):
            self._choose_for_real_targets(target)
        if self.options["name"] == "softmax_cross_entropy":
            rows, counted = self._cross_entropy(
                output, target, self.options["label_smoothing"] if training else 0
            )
        else:
            rows, counted = self._regression(output, target.float())
        if not training:
            self.output, self.rows = output.detach(), rows.detach().masked_fill(~counted, -1)
        weighted = self.class_weights is not None and not target.is_floating_point()
        total = (
            self._label_weights(target, self.device_weights).sum().float()
            if weighted
            else counted.sum()
        )
        # This avoids 0 / 0. An `if` would wait for the device.
        mean: torch.Tensor = rows.sum() / (total + (total == 0))
        return mean

    def _cross_entropy(
        self, output: torch.Tensor, target: torch.Tensor, smoothing: float
    ) -> tuple[Any, Any]:
        """Returns the unreduced losses, and a mask of those that count."""
        options: dict[str, Any] = {"reduction": "none", "label_smoothing": smoothing}
        if target.is_floating_point():
            rows = F.cross_entropy(output, target.float(), self._weight(output), **options)
            return rows, torch.ones_like(rows, dtype=torch.bool)
        if (
            output.ndim == 3
            and output.shape[1] == output.shape[2]
            and not (self.hdf5 and self.hdf5["tokens"])
        ):
            assumption = "assuming classes on the last axis; if not, define loss()"
            note(f"the output has as many positions as classes: {assumption}")
        if (
            output.ndim == 3
            and output.shape[:2] == target.shape
            or output.ndim == 2
            and target.numel() == len(output)
        ):
            output, target = output.flatten(0, -2), target.flatten()
        if (
            output.ndim < 2
            or output.shape[1] < 2
            or output.shape[:1] + output.shape[2:] != target.shape
        ):
            raise self._mismatch(output, target)
        ignored = self.options["ignore_index"]
        rows = F.cross_entropy(
            output, target.long(), self._weight(output), ignore_index=ignored, **options
        )
        return rows, target.long() != ignored

    def _weight(self, output: torch.Tensor) -> torch.Tensor | None:
        """Returns the class weights on the device of the output, or None if there are none."""
        if self.device_weights is not None:
            if len(self.device_weights) != output.shape[1]:
                message = (
                    f"class_weights has {len(self.device_weights)} values for {output.shape[1]} "
                    "classes"
                )
                raise LockstepError(
                    message, "give one weight per class, in the order of the labels"
                )
            self.device_weights = self.device_weights.to(output.device)
        return self.device_weights

    def _regression(self, output: torch.Tensor, target: torch.Tensor) -> tuple[Any, Any]:
        """Returns each sample's mean error, and a mask of the samples that count.

        The HDF5 loader marks missing values with NaN.
        """
        if output.squeeze().shape != target.squeeze().shape:
            raise self._mismatch(output, target)
        output, target = output.reshape(len(target), -1), target.reshape(len(target), -1)
        present = ~target.isnan() if self.hdf5 else torch.ones_like(target, dtype=torch.bool)
        if self.options["name"] == "binary_cross_entropy":
            errors = F.binary_cross_entropy_with_logits(
                output, target.masked_fill(~present, 0), reduction="none"
            )
            errors = errors * present
        elif self.options["name"] == "mse":
            errors = F.mse_loss(
                output, torch.where(present, target, output.detach()), reduction="none"
            )
        else:
            target = torch.where(present, target, output.detach())
            errors = F.smooth_l1_loss(output, target, reduction="none", beta=self.options["beta"])
        return errors.sum(1) / present.sum(1).clamp(min=1), present.any(1)

    def _mismatch(self, output: torch.Tensor, target: torch.Tensor) -> LockstepError:
        shapes = (
            f"an output of shape {list(output.shape)} with targets of shape {list(target.shape)}"
        )
        return LockstepError(
            f"the loss {self.options['name']} cannot compare {shapes}", OWN_LOSS, DATA
        )
