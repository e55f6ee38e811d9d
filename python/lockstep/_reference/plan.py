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
    # A batch sampler's batches are cut by this factor, because the real run may have more
    # microbatches.
    divisor: float


@dataclass
class Plan:
    """The run that the reference repeats. The defaults are those of a file that needs no settings,
    on unshuffled data."""

    file: str
    steps: int  # task.steps
    batch: int  # batch.global
    # This is the number of steps between evaluations. 0 evaluates only at the end, and None each
    # epoch.
    every: int | None
    taken: int = 0  # the reference stops after this many steps, or after `steps` if this is 0
    seed: int = 1
    args: dict[str, Any] = field(default_factory=dict)
    described: dict[str, Any] = field(default_factory=dict)  # the shapes and classes in `task`
    device: str = "cpu"
    clip_norm: float = 0
    loss: dict[str, Any] = field(default_factory=dict)  # the settings of a default loss
    # These are the arguments of Adam, if the run uses none of the model file's optimizers.
    adam: dict[str, float] | None = None
    # These are the names of the metrics that the run's plateau schedulers follow.
    monitors: list[str] = field(default_factory=list)
    training_split: str = "train"
    evaluation_split: str | None = "test"  # empty: the training split; None: no evaluation
    # The run also opens these splits. The reference does too, because that may extend a vocabulary.
    other_splits: tuple[str, ...] = ()
    # These submodules return a loss only in training mode, as torchvision's detectors do.
    detectors: list[str] = field(default_factory=list)
    # If the loss calls collectives, an evaluation computes it for this many samples at a time.
    microbatch: int = 0
    weights: str = ""  # a file with init.weights, and with the initial weights of lazy layers
    shortening: Shortening | None = None
    order: list[list[int]] | None = None  # the indices of each step, if the file has no sampler
    # These are the evaluated indices, by the number of the set. A set without an entry is used in
    # full.
    evaluated: dict[int, list[int]] = field(default_factory=dict)
    # If the data comes from Lockstep's HDF5 loader, these files hold the microbatches of each step
    # and of the evaluation.
    stored_steps: list[list[str]] = field(default_factory=list)
    stored_evaluation: list[str] = field(default_factory=list)


class Arguments(dict[str, Any]):
    """The type of `task.args`: a dictionary whose entries are also attributes."""

    def __getattr__(self, name: str) -> Any:
        if name not in self:
            raise AttributeError(name)
        return self[name]

    @classmethod
    def of(cls, value: Any) -> Any:
        """Returns `value` with all nested dictionaries converted to Arguments."""
        if not isinstance(value, dict):
            return value
        return cls({name: cls.of(each) for name, each in value.items()})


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
        """Returns function(*arguments), with this task as a further argument if the function wants
        it.

        It does if its next parameter is required or is called `task`.
        """
        unfilled = list(inspect.signature(function).parameters.values())[len(arguments) :]
        if unfilled and unfilled[0].kind != inspect.Parameter.VAR_KEYWORD:
            extra = unfilled[0]
            if extra.name == "task" or extra.default is extra.empty:
                if extra.kind == extra.KEYWORD_ONLY:
                    return function(*arguments, task=self)
                return function(*arguments, self)
        return function(*arguments)
