"""All that the reference receives from a run: its settings, and the order of the indices that
Lockstep chooses."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, NamedTuple


class Shortening(NamedTuple):
    """How both sides shorten an epoch."""

    steps: int
    batch: int  # the samples per step, unless a batch sampler defines them
    # of the size of such a batch, because the real run may divide it into more microbatches
    divisor: float


@dataclass
class Plan:
    """A run. The defaults are those of a file that needs no settings, on unshuffled data."""

    file: str
    steps: int  # task.steps
    batch: int  # batch.global
    # the steps between evaluations; 0: only the last step is followed by one; None: an epoch
    every: int | None
    taken: int = 0  # the steps to take; 0: all
    seed: int = 1
    args: dict[str, Any] = field(default_factory=dict)
    described: dict[str, Any] = field(default_factory=dict)  # the shapes and classes in `task`
    device: str = "cpu"
    clip_norm: float = 0
    loss: dict[str, Any] = field(default_factory=dict)  # the settings of a default loss
    # the arguments of Adam, if the run uses none of the file's optimizers
    adam: dict[str, float] | None = None
    # what the run says that each plateau scheduler follows
    monitors: list[str] = field(default_factory=list)
    training_split: str = "train"
    evaluation_split: str | None = "test"  # empty: the training split; None: no evaluation
    other_splits: tuple[str, ...] = ()  # that are opened in between, which may extend a vocabulary
    # modules that return a loss only in training mode
    detectors: list[str] = field(default_factory=list)
    # if the loss has collectives, an evaluation computes it for so many samples at a time
    microbatch: int = 0
    weights: str = ""  # a file with init.weights, and with the initial weights of lazy layers
    shortening: Shortening | None = None
    order: list[list[int]] | None = None  # of each step, if the file has no sampler
    # of each evaluation set, unless all are
    evaluated: dict[int, list[int]] = field(default_factory=dict)
    # The files of the microbatches of each step, and of the evaluation, if they come from
    # Lockstep's HDF5 loader.
    stored_steps: list[list[str]] = field(default_factory=list)
    stored_evaluation: list[str] = field(default_factory=list)


class Arguments(dict[str, Any]):
    """task.args"""

    def __getattr__(self, name: str) -> Any:
        if name not in self:
            raise AttributeError(name)
        return self[name]

    @classmethod
    def of(cls, value: Any) -> Any:
        return (
            cls({name: cls.of(each) for name, each in value.items()})
            if isinstance(value, dict)
            else value
        )


@dataclass
class Task:
    """The `task` of docs/reference/python-api.md."""

    args: Any
    seed: int
    input: tuple[int, ...] = ()
    target: tuple[int, ...] = ()
    classes: int = 0
    class_names: list[str] = field(default_factory=list)
    step: int = 0
    steps: int = 0
    steps_per_epoch: int = 0
    evaluation_set: int = 0
    evaluation_batch: int = 0

    @property
    def epoch(self) -> int:
        return self.step // self.steps_per_epoch if self.steps_per_epoch else 0

    @property
    def epochs(self) -> int:
        return -(-self.steps // (self.steps_per_epoch or 1))

    def call(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Appends the task if the function has one more parameter, which is required or called
        `task`."""
        for extra in list(inspect.signature(function).parameters.values())[len(arguments) :][:1]:
            if extra.kind != extra.VAR_KEYWORD and (
                extra.name == "task" or extra.default is extra.empty
            ):
                return (
                    function(*arguments, task=self)
                    if extra.kind == extra.KEYWORD_ONLY
                    else function(*arguments, self)
                )
        return function(*arguments)
