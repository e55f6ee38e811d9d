"""Decides whether `lockstep predict` turns the output of a model into probabilities, and how."""

from __future__ import annotations

from collections.abc import Callable
from typing import Literal, NamedTuple

import torch

from .._base.messages import note
from .._base.swallowed import swallowed
from .data.datasets import collate
from .metrics.builtin import ends_with_sigmoid, target_of
from .runner import Runner

SAMPLES = 64  # the samples whose targets decide between one class and several


class Activation(NamedTuple):
    """The function that is applied to the output for one sample."""

    kind: Literal["", "softmax", "sigmoid"]  # empty: the output is written as it is
    in_model: bool = False  # the model has applied it already

    def __call__(self, row: torch.Tensor) -> torch.Tensor:
        if not self.kind or self.in_model:
            return row
        return row.softmax(0) if self.kind == "softmax" else row.sigmoid()


def some_targets(runner: Runner) -> torch.Tensor | None:
    """Returns the targets of some samples, or None if they cannot be read.

    It prefers the training split, because the labels of a test split may be hidden.
    """
    if runner.loader is not None:
        datasets = runner.loader.datasets
        with swallowed(), runner.script.setting_up():
            training = True in datasets.splits
            return target_of(collate(runner.script, datasets.spread(training, SAMPLES), training))
    return None


def from_targets(runner: Runner, row: torch.Tensor) -> tuple[Activation, str]:
    """Infers the activation from the targets. Returns it with the reason, for the log."""
    targets = some_targets(runner)
    if targets is None:
        if runner.objective.own and runner.script.task.target == tuple(row.shape):
            return Activation(""), "the targets have a value for each class"
        return Activation("softmax"), "the output has a value for each class"
    if targets.shape[1:2] == row.shape[:1] and targets.ndim == row.ndim + 1:
        known = (
            targets.double()
            .nan_to_num(0)
            .masked_fill(targets == runner.objective.options["ignore_index"], 0)
        )
        if not bool(((known >= 0) & (known <= 1)).all()):
            return Activation(""), "the targets are real numbers"
        if bool(((known.sum(1) - 1).abs() < 1e-3).all()):
            return Activation("softmax"), "the targets add up to 1"
        # With such targets Lockstep's default loss is mse, so only another loss implies logits.
        own_loss = runner.objective.own or len(runner.script.task.target) != row.ndim
        if own_loss and bool(((known == 0) | (known == 1)).all()):
            return Activation("sigmoid"), "a sample can have several classes"
        return Activation(""), "the targets do not add up to 1"
    one_label = targets.ndim == row.ndim or targets.ndim == row.ndim + 1 and targets.shape[1] == 1
    if one_label and bool((targets == targets.long()).all()):
        return Activation("softmax"), "each sample has one class"
    return Activation(""), "the targets are not class labels"


def applied_by_model(
    expected: Activation, row: torch.Tensor, again: Callable[[], torch.Tensor]
) -> Activation | None:
    """Returns the activation that the model has applied itself, or None if `row` holds logits."""
    values = row.double()
    is_distribution = bool((values >= 0).all() and ((values.sum(0) - 1).abs() < 1e-5).all())
    if is_distribution and expected.kind == "softmax":
        return Activation("softmax", in_model=True)
    return Activation("sigmoid", in_model=True) if ends_with_sigmoid(row, again) else None


def activation_for(
    runner: Runner, row: torch.Tensor, again: Callable[[], torch.Tensor]
) -> Activation:
    """Returns the activation for the predictions, and logs it unless it is the obvious one.

    `row` is the output for the first sample. `again` computes the output for its batch once more.
    """
    loss = runner.objective.options["name"]
    if runner.script.defines("predict"):
        return Activation("")
    classes = runner.script.task.classes
    if loss == "binary_cross_entropy":
        activation, evidence = Activation("sigmoid"), ""
    elif classes < 2 or row.shape[:1] != (classes,):
        return Activation("")
    elif loss != "softmax_cross_entropy":
        activation, evidence = Activation(""), f"the loss is {loss}"
    else:
        activation, evidence = from_targets(runner, row)
    if activation.kind and runner.objective.own:
        activation = applied_by_model(activation, row, again) or activation
    if evidence and (runner.objective.own or activation.kind != "softmax"):
        action = (
            f"applying {activation.kind} to the output"
            if activation.kind
            else "writing the output as it is"
        )
        text = "the model returns probabilities" if activation.in_model else f"{evidence}: {action}"
        note(f"{text}; predict(model, batch) overrides this")
    return activation
