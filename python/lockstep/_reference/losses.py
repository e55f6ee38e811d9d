"""Lockstep's default losses, for a model file without loss(), written with PyTorch's own
functions."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import torch
import torch.nn.functional as F
from torch import nn


def default_loss(model: nn.Module, batch: Any, settings: dict[str, Any]) -> Any:
    """Returns the loss of a batch as a mean, as a sum and a count, or as None if it has no labels.

    `settings` has the config's `loss.name` and the options of that loss.
    """
    if isinstance(batch, Mapping):
        output = model(**batch)
        return output["loss"] if isinstance(output, Mapping) else output.loss
    inputs, target = batch
    output = model(**inputs) if isinstance(inputs, Mapping) else model(inputs)
    if isinstance(output, Mapping):
        output = output["logits" if "logits" in output else "out"]
    output = output[0] if isinstance(output, (tuple, list)) else output
    if settings["name"] == "softmax_cross_entropy":
        return _cross_entropy(output, target, settings, model.training)
    output, target = output.reshape(len(target), -1), target.float().reshape(len(target), -1)
    present = ~target.isnan()  # the HDF5 loader marks a missing value with NaN
    function: Any = {
        "mse": F.mse_loss,
        "binary_cross_entropy": F.binary_cross_entropy_with_logits,
    }.get(settings["name"])
    if function:
        errors = function(output, target.nan_to_num(), reduction="none")
    else:
        errors = F.smooth_l1_loss(
            output, target.nan_to_num(), reduction="none", beta=settings["beta"]
        )
    return ((errors * present).sum(1) / present.sum(1).clamp(min=1)).sum(), present.any(1).sum()


def _cross_entropy(
    output: torch.Tensor, target: torch.Tensor, settings: dict[str, Any], training: bool
) -> Any:
    """Returns the mean cross-entropy for class indices or probabilities, or None if all are
    ignored."""
    weights = output.new_tensor(settings["class_weights"]) if settings["class_weights"] else None
    smoothing = settings["label_smoothing"] if training else 0
    if target.is_floating_point():
        return F.cross_entropy(output, target.float(), weights, label_smoothing=smoothing)
    if output.ndim == 2 or (output.ndim == 3 and output.shape[:2] == target.shape):
        # Here the classes are the last axis, but F.cross_entropy() expects them second.
        output, target = output.flatten(0, -2), target.flatten()
    if (target == settings["ignore_index"]).all():
        return None
    return F.cross_entropy(
        output,
        target.long(),
        weights,
        ignore_index=settings["ignore_index"],
        label_smoothing=smoothing,
    )
