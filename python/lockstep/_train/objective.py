"""The loss: that of the user's file, or a default. It is a mean with its count."""

from __future__ import annotations

import contextlib
import math
import numbers
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

import torch

from .._base.library import LockstepError
from .._base.messages import chosen, note
from .._base.nested import tensors_in
from .autograd import denominators
from .default_loss import OWN_LOSS, DefaultLoss
from .recipe.foresight import foresee
from .recipe.script import Script
from .recipe.trials import Trials
from .settings import Settings


class Loss(NamedTuple):
    """The loss of a microbatch, with its weight among the microbatches of a step."""

    mean: torch.Tensor
    # The count is a number or a tensor that has not been read yet. None means a mean over the
    # samples.
    labels: Any = None


class Reading(NamedTuple):
    """How the value of a loss becomes a mean, and what weight that has among the microbatches of a
    step."""

    # The divisor is "count" if loss() returns one, "rows" for a sum over samples, and empty for a
    # mean.
    divisor: str = ""
    weight: str = "samples"  # or "count"; "labels", counted on the host; or a key of denominators()
    # For the divisor "rows", this is the global batch size. For a weight from denominators(), it is
    # the usual value per sample.
    scale: float = 1

    @property
    def needs_graph(self) -> bool:
        return self.weight not in ("samples", "count", "labels")


def rows_of(batch: Any) -> int:
    return next((len(each) for each in tensors_in(batch) if each.ndim and not each.is_nested), 0)


def is_pair(batch: Any) -> bool:
    return (
        isinstance(batch, (tuple, list)) and len(batch) == 2 and isinstance(batch[1], torch.Tensor)
    )


def is_detector(module: torch.nn.Module) -> bool:
    """Returns whether the module is a torchvision detector or one of its stages. These return
    losses only in training mode."""
    names = ("GeneralizedRCNN", "RegionProposalNetwork", "RoIHeads", "RetinaNet", "FCOS", "SSD")
    return any(
        each.__module__.startswith("torchvision.") and each.__name__ in names
        for each in type(module).__mro__
    )


def main_output(output: Any) -> Any:
    """Unwraps the results of transformers and torchvision."""
    if isinstance(output, Mapping):
        return next((output[key] for key in ("logits", "out") if key in output), output)
    return output[0] if isinstance(output, (tuple, list)) and output else output


def apply(model: torch.nn.Module, inputs: Any) -> torch.Tensor:
    """Calls the model and returns its main output, which must be a tensor."""
    output = main_output(model(**inputs) if isinstance(inputs, Mapping) else model(inputs))
    if not isinstance(output, torch.Tensor):
        hint = OWN_LOSS + "; for `lockstep predict`, define predict(model, batch)"
        raise LockstepError(
            f"the model returned a {type(output).__name__} instead of a tensor", hint
        )
    return output


def scalar(value: Any, what: str) -> float:
    if isinstance(value, numbers.Real) or math.prod(getattr(value, "shape", (0,))) == 1:
        return float(value.item() if hasattr(value, "item") else value)
    raise LockstepError(f"{what} is not a single number", "return a mean, or a sum and a count")


def checked(result: Any) -> tuple[torch.Tensor, Any]:
    """Returns the result of loss() as a scalar tensor and its count, which may be None."""
    value, count = (
        result if isinstance(result, (tuple, list)) and len(result) == 2 else (result, None)
    )
    if not isinstance(value, torch.Tensor) or value.numel() != 1:
        what = (
            f"a tensor of shape {list(value.shape)}"
            if isinstance(value, torch.Tensor)
            else type(value).__name__
        )
        raise LockstepError(
            f"loss() returned {what} instead of a scalar tensor",
            "return a mean, or a sum and a count",
        )
    if getattr(count, "requires_grad", False):
        raise LockstepError(
            "the count that loss() returned requires a gradient", "to combine two losses, add them"
        )
    if isinstance(count, torch.Tensor) and count.numel() == 1:
        return value.reshape(()), count.reshape(())
    number = None if count is None else scalar(count, "the count that loss() returned")
    return value.reshape(()), number


def is_skipped(count: Any) -> bool:
    """Returns whether the count of a loss is known on the host to be 0, as for a skipped batch."""
    return isinstance(count, float) and count == 0


def divided(total: torch.Tensor, count: Any) -> torch.Tensor:
    """Returns total / count in float32, or the total if the count is 0."""
    if isinstance(count, torch.Tensor):
        return total.float() / (count.float() + (count == 0))  # an `if` would wait for the device
    return total.float() / (count or 1)


@contextlib.contextmanager
def thawed(model: torch.nn.Module) -> Iterator[None]:
    """Lets the frozen parameters require gradients inside the block, so that the loss of a frozen
    average of the weights has a graph. A much larger frozen part is a base model, and stays
    frozen."""
    parameters = [each for each in model.parameters() if each.is_floating_point()]
    frozen = [each for each in parameters if not each.requires_grad]
    if 3 * sum(each.numel() for each in frozen) > 2 * sum(each.numel() for each in parameters):
        frozen = []
    with contextlib.ExitStack() as stack:
        for each in frozen:
            stack.callback(each.requires_grad_().requires_grad_, False)
        yield


class Objective:
    """Computes the loss of a batch with the model file's loss(), a default loss or the model's own,
    in this order."""

    def __init__(self, script: Script, model: torch.nn.Module, settings: Settings) -> None:
        self.script = script
        self.model = model
        self.options = dict(settings.loss)
        self.configured = settings.loss["name"]
        self.own = script.defines("loss")
        for key in ("label_smoothing", "class_weights"):
            if self.own and settings.loss[key]:
                raise LockstepError(
                    f"{key} has no effect, because the file defines loss()", "remove one of them"
                )
        self.default = DefaultLoss(self.options, settings.hdf5)
        self.builtin_metrics = bool(settings.hdf5) and not self.own
        self.function = script.task.given_to(script.module.loss, 2) if self.own else None
        self.may_skip = self.own and foresee(script).skips  # the loss may return None
        # The split check may correct any loss but Lockstep's own. The first pass shows which it is.
        self.correctable = self.own
        # This is set if the split check has found that the declared reading is wrong.
        self.reading: Reading | None = None
        self.step_samples = 0  # the size of the global batch, if a batch sampler decides it
        # These modules must be in training mode to return a loss, even during evaluation.
        self.detectors: list[torch.nn.Module] = []
        self.shifts_labels = any(
            type(each).__name__.endswith(("ForCausalLM", "LMHeadModel"))
            or getattr(each, "loss_type", "") == "ForCausalLM"
            for each in model.modules()
        )
        choices = None if settings.training else Trials(script).get("loss", settings.loss)
        if choices:
            self.restore(choices)

    def choices(self) -> dict[str, Any]:
        """Returns what the data and the split check have decided about the loss, for restore()."""
        return {
            "name": self.options["name"],
            "soft_labels": self.default.soft_labels,
            "correctable": self.correctable,
            "reading": self.reading,
        }

    def restore(self, choices: dict[str, Any]) -> None:
        self.options["name"] = choices["name"]
        self.default.soft_labels = choices["soft_labels"]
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

    def evaluate_loss(self, batch: Any, training: bool) -> tuple[torch.Tensor, Any]:
        """Returns the value as the loss has computed it, and the count that it returns, if any."""
        if self.function:
            result = self.function(self.model, batch)
            if result is None and not self.may_skip:
                hint = (
                    f"return the loss; to skip a batch, write `return None` in {self.name} itself"
                )
                raise LockstepError(
                    f"{self.name} returned NoneType instead of a scalar tensor", hint
                )
            return (torch.zeros(()), 0.0) if result is None else checked(result)
        if is_pair(batch):
            return self.default.mean(apply(self.model, batch[0]), batch[1], training), None
        output = self.model(**batch) if isinstance(batch, Mapping) else None
        mean = output.get("loss") if isinstance(output, Mapping) else getattr(output, "loss", None)
        if mean is None:
            message = (
                "the default loss needs (input, target) pairs, or dicts from which the model "
                "computes a loss"
            )
            raise LockstepError(message, OWN_LOSS)
        if self.options["class_weights"]:
            raise LockstepError(
                "class_weights has no effect, because the model computes its loss", OWN_LOSS
            )
        self.correctable = True
        return checked(mean)[0], None

    def loss(self, batch: Any, training: bool) -> Loss:
        """Returns the mean loss and its count, without waiting for the device.

        The labels of a default loss are counted by inspect() instead.
        """
        rows = max(rows_of(batch), 1) if self.reading else 0
        with thawed(self.model) if self.needs_graph and not training else contextlib.nullcontext():
            value, count = self.evaluate_loss(batch, training)
        if self.may_skip and is_skipped(count):
            return Loss(value, count)
        reading = self.reading or Reading(divisor="count", weight="count")
        if reading.divisor == "rows":
            global_batch = (training and self.step_samples) or reading.scale
            return Loss(value.float() * (global_batch / rows))
        if reading.needs_graph:
            # The term is absent if this batch has taken another branch of the loss.
            denominator = denominators(value).get(reading.weight)
            return Loss(value, reading.scale * rows if denominator is None else denominator.value)
        if reading.divisor == "count" and count is not None:
            value = divided(value, count)
        return Loss(value, count if reading.weight == "count" else None)

    def inspect(self, batch: Any, size: int | None = None) -> float | None:
        """Checks the targets of a default loss while the batch is on the host, and returns the
        number of labels.

        `size` is the number of samples, if that varies between microbatches.
        """
        labels = None if size == 0 else self._count_labels(batch)  # filler samples do not count
        return size if labels is None else labels

    def _count_labels(self, batch: Any) -> float | None:
        if self.own or self.reading:
            return None
        if is_pair(batch):
            return self.default.count_labels(batch[1])
        labels = batch.get("labels") if isinstance(batch, Mapping) else None
        if not isinstance(labels, torch.Tensor) or labels.is_floating_point():
            return None
        return float(
            ((labels[..., 1:] if self.shifts_labels and labels.ndim > 1 else labels) != -100).sum()
        )

    def warn_of_padding(self, batch: Any, loss: Loss) -> None:
        if self.own and loss.labels is None and not self.reading:
            if any(
                each.dtype == torch.int64 and bool((each.to_dense() == -100).any())
                for each in tensors_in(batch)
            ):
                remedy = (
                    "return a sum and a count, so that the result does not depend on the "
                    "microbatch size"
                )
                note(f"loss() returns a mean, but the batch has masked labels (-100): {remedy}")
