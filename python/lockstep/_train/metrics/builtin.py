"""Prepares the arrays for a metric of trainer/metric, where the file has its own dataset or
loss."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import torch
import torch.nn.functional as F

from ..._base.library import DATA, LockstepError
from ..._base.torch_private import node_name
from ..data.samples import label_of
from ..objective import Loss, Objective, apply, is_pair, scalar
from .values import Sums

TARGET_KEYS = ("labels", "label", "targets", "target", "y", "mask")
OWN_METRIC = "remove metric.name, and return the metric from metrics(model, batch)"


def target_of(batch: Any) -> torch.Tensor | None:
    target = label_of(batch, TARGET_KEYS)
    return target if isinstance(target, torch.Tensor) else None


def inputs_of(batch: Any) -> Any:
    return batch[0] if isinstance(batch, (tuple, list)) else batch


def ends_with_sigmoid(output: torch.Tensor, compute: Callable[[], torch.Tensor]) -> bool:
    """Returns whether the model's last operation is a sigmoid.

    Logits may be between 0 and 1 by chance, so in that case `compute` repeats the forward pass, and
    its autograd graph decides.
    """
    if not bool(((output >= 0) & (output <= 1)).all()):
        return False
    torch.clear_autocast_cache()  # the cached weights have no graph
    with torch.enable_grad():
        node = compute().grad_fn
    reshapes = (
        "View",
        "Squeeze",
        "Unsqueeze",
        "Select",
        "Slice",
        "Reshape",
        "Permute",
        "ToCopy",
        "Clamp",
        "Upsample",
    )
    while node is not None and node_name(node).startswith(reshapes):
        node = node.next_functions[0][0]
    return node is not None and node_name(node).startswith("Sigmoid")


def default_accuracy(output: Any, batch: Any, objective: Objective, classes: int) -> Sums:
    """Returns the accuracy if the model is a classifier, or else nothing.

    Under the user's loss, an output whose width is not `classes` may be an embedding.
    """
    target = None
    if is_pair(batch):
        target = batch[1]
    elif isinstance(batch, Mapping):
        target = batch.get("labels")
    if not (isinstance(output, torch.Tensor) and isinstance(target, torch.Tensor)):
        return {}
    if target.is_floating_point():
        return {}
    if output.ndim != 2 or output.shape[1] < 2 or output.shape[:1] != target.shape:
        return {}
    if objective.own and output.shape[1] != classes:
        return {}
    counted = target.long() != objective.options["ignore_index"]
    return {
        "accuracy": (float(((output.argmax(1) == target) & counted).sum()), float(counted.sum()))
    }


class BuiltinMetric:
    """Converts the output and the target of each microbatch to the form that the metric
    `metric.name` reads."""

    def __init__(self, name: str, objective: Objective) -> None:
        if name == "average_precision":
            hint = "return a MeanAveragePrecision of torchmetrics from metrics(model, batch)"
            raise LockstepError(
                "metric 'average_precision' needs the built-in model 'detector'", hint
            )
        self.name = name
        self.objective = objective
        self.ignored = objective.options["ignore_index"]
        # `targets` is what trainer/metric/metric.h calls Judged. `probabilities` says whether the
        # model returns probabilities instead of logits.
        self.targets: dict[str, Any] = {
            "classes": 0,
            "shape": [],
            "tokens": False,
            "multi_label": False,
        }
        self.probabilities: bool | None = None
        self.tensors: dict[str, torch.Tensor] = {}

    def arrays(self) -> dict[str, Any]:
        """Returns the addresses and shapes of the tensors, which are valid until the next pass."""
        shapes = {f"{name}_shape": list(each.shape) for name, each in self.tensors.items()}
        return {**shapes, **{name: each.data_ptr() for name, each in self.tensors.items()}}

    def add(self, batch: Any, outputs: list[Any], loss: Loss, samples: int) -> None:
        """Converts one microbatch. `outputs` are what the model has returned during the loss."""
        model = self.objective.model
        output = outputs[0] if len(outputs) == 1 and isinstance(outputs[0], torch.Tensor) else None
        if self.name == "perplexity":
            self.targets |= {"classes": 1, "tokens": True}
            self.tensors = {
                "loss": torch.tensor(
                    self._token_losses(batch, output, loss, samples), dtype=torch.float32
                )
            }
            return
        if (target := target_of(batch)) is None:
            raise LockstepError(
                f"metric '{self.name}' needs (input, target) pairs, or dicts with 'labels'",
                OWN_METRIC,
            )
        output = (apply(model, inputs_of(batch)) if output is None else output).detach().float()
        if self.name in ("rmse", "mae"):
            self._require(output.squeeze().shape == target.squeeze().shape, output, target)
            output, target = output.reshape(target.shape), target.float()
        else:
            binary = output.squeeze().shape == target.squeeze().shape
            if binary and self.probabilities is None:
                self.probabilities = ends_with_sigmoid(
                    output, lambda: apply(model, inputs_of(batch))
                )
            output = output.logit(1e-7) if binary and self.probabilities else output
            convert = self._tags if self.name == "auroc" else self._classes
            output, target = convert(output, target, binary)
        self.targets |= {"shape": list(target.shape[1:]), "multi_label": self.name == "auroc"}
        self.tensors = {
            "prediction": output.cpu().contiguous(),
            "target": target.detach().cpu().contiguous(),
        }

    def _require(self, fits: bool, output: torch.Tensor, target: torch.Tensor) -> None:
        if not fits:
            shapes = (
                f"an output of shape {list(output.shape)} with targets of shape "
                f"{list(target.shape)}"
            )
            raise LockstepError(f"metric '{self.name}' cannot compare {shapes}", OWN_METRIC)

    def _token_losses(
        self, batch: Any, output: Any, loss: Loss, samples: int
    ) -> tuple[float, float]:
        """Returns the sum of the tokens' cross-entropy, and their number.

        It prefers the logits, because the model file's loss may have other terms. It uses that loss
        if the labels may need shifting.
        """
        if is_pair(batch) and output is not None and not batch[1].is_floating_point():
            logits, labels = output.detach().float(), batch[1].long()
            if logits.shape[:-1] == labels.shape:
                logits, labels = logits.flatten(0, -2), labels.flatten()
            if (
                logits.shape[:1] + logits.shape[2:] == labels.shape
                and not self.objective.shifts_labels
            ):
                total = F.cross_entropy(logits, labels, ignore_index=self.ignored, reduction="sum")
                return float(total), float((labels != self.ignored).sum())
        count = samples if loss.labels is None else scalar(loss.labels, "the count of the loss")
        return float(loss.mean.detach()) * count if count else 0, count

    def _labels(
        self, output: torch.Tensor, target: torch.Tensor
    ) -> tuple[torch.Tensor, torch.Tensor]:
        """Returns logits of shape [N, K, ...] and valid labels of shape [N, ...]."""
        if target.shape == output.shape:  # one-hot or soft labels
            target = target.argmax(1)
        elif target.ndim == output.ndim > 1 and target.shape[1] == 1:
            target = target[:, 0]
        if output.ndim == 3 and output.shape[:2] == target.shape:
            output = output.transpose(1, 2)
        elif output.ndim == 4 and target.ndim == 3 and output.shape[2:] != target.shape[1:]:
            # The losses of transformers also scale the logits to the size of the labels.
            output = F.interpolate(output, target.shape[1:], mode="bilinear")
        self._require(
            output.ndim > 1 and output.shape[:1] + output.shape[2:] == target.shape, output, target
        )
        invalid = (target != self.ignored) & (
            (target < 0) | (target >= output.shape[1]) | (target != target.long())
        )
        if invalid.any():
            message = (
                f"metric '{self.name}' got the label {target[invalid][0].item():g} for "
                f"{output.shape[1]} classes"
            )
            raise LockstepError(
                message, "set loss.softmax_cross_entropy.ignore_index if it does not count", DATA
            )
        return output, target.long()

    def _classes(
        self, output: torch.Tensor, target: torch.Tensor, binary: bool
    ) -> tuple[torch.Tensor, torch.Tensor]:
        """Returns logits and labels for a metric with one class per sample. With `binary`, the
        output and the target have the same shape."""
        if binary and (
            output.ndim < 2 or output.shape[1] == 1 or (self.name == "iou" and output.ndim == 3)
        ):
            output = output[:, 0] if output.ndim > 1 and output.shape[1] == 1 else output
            target = target.reshape(output.shape)
            target = torch.where((target > 0) & (target < 1), target >= 0.5, target)
            output = torch.stack([torch.zeros_like(output), output], 1)
        elif binary and not bool(((target.sum(1) - 1).abs() < 1e-3).all()):
            raise LockstepError(
                f"metric '{self.name}' needs one class, but the targets have several", OWN_METRIC
            )
        output, target = self._labels(output, target)
        self.targets["classes"] = output.shape[1]
        if self.name == "accuracy":  # each token or pixel counts as a sample
            output, target = output.movedim(1, -1).reshape(-1, output.shape[1]), target.flatten()
        return output, target.int()

    def _tags(
        self, output: torch.Tensor, target: torch.Tensor, binary: bool
    ) -> tuple[torch.Tensor, torch.Tensor]:
        """Returns logits and 0/1 targets per class. Exclusive classes become one against the
        rest."""
        if binary:
            shape = (len(target), 1) if target.ndim == 1 else target.shape
            known = target.float().masked_fill(target == self.ignored, torch.nan)
            return output.reshape(shape), known.reshape(shape)
        output, labels = self._labels(output, target)
        tags = (
            F.one_hot(labels.masked_fill(labels == self.ignored, 0), output.shape[1])
            .movedim(-1, 1)
            .float()
        )
        tags = tags.masked_fill((labels == self.ignored).unsqueeze(1), torch.nan)
        odds = output.double().softmax(1).logit(1e-15).float()
        return (odds[:, 1:], tags[:, 1:]) if output.shape[1] == 2 else (odds, tags)
