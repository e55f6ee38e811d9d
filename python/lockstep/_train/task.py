"""What the functions of the user's file know about the run."""

from __future__ import annotations

import functools
import inspect
import os
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from .._base.messages import warn

UNCOUNTED = "the training data has no length and is too long to count"


class Arguments(dict[str, Any]):
    """model.torch.args, readable as args["width"] or args.width."""

    def __getattr__(self, name: str) -> Any:
        if name not in self:
            raise AttributeError(f"model.torch.args has no '{name}'")
        return self[name]

    @classmethod
    def from_paths(cls, values: dict[str, Any]) -> Arguments:
        root = cls()
        for path, value in values.items():
            *parents, name = path.split(".")
            node = root
            for parent in parents:
                node = node.setdefault(parent, cls())
            node[name] = value
        return root


@dataclass
class Task:
    """The `task` argument of the functions in a model file. It describes the data and the progress
    of the run.

    Lockstep creates this object and keeps it up to date. A value that is not known yet is empty or
    0.
    """

    args: Arguments
    """The values of the setting `model.torch.args`, readable as `task.args["width"]` or
    `task.args.width`."""
    seed: int
    """The value of the setting `run.seed`."""
    input: tuple[int, ...] = ()
    """The shape of the input of one sample."""
    target: tuple[int, ...] = ()
    """The shape of the target of one sample."""
    classes: int = 0
    """The number of classes."""
    class_names: list[str] = field(default_factory=list)
    """The names of the classes, if the dataset that `dataset()` returns has them."""
    step: int = 0
    """The number of steps that were completed before the current forward pass."""
    steps: int = 0
    """The number of steps in the whole run."""
    evaluation_set: int = 0
    """The index of the validation set that is being evaluated, if `dataset()` returns several."""
    evaluation_batch: int = 0
    """The index of the current microbatch in the validation set that is being evaluated."""
    epoch_steps: int = 0  # steps_per_epoch as far as it is known
    # This counts the steps per epoch of a stream without a length, and returns None if it is too
    # long. It is called only if the recipe depends on epochs.
    count_epoch: Callable[[], int | None] | None = None
    epoch_unknown: bool = False
    stream_end_unseen: bool = False

    @property
    def steps_per_epoch(self) -> int:
        """The number of steps in one epoch.

        For a stream without a length, the first use counts the samples of the stream.
        """
        if count := self.count_epoch:
            self.count_epoch = None
            steps = count()
            self.epoch_steps, self.epoch_unknown = steps or self.epoch_steps, steps is None
        return self.epoch_steps

    @property
    def epoch(self) -> int:
        """The current epoch, from 0. It stays 0, with a warning, if a stream without a length is
        too long to count."""
        epoch = self.step // self.steps_per_epoch if self.steps_per_epoch else 0
        if self.epoch_unknown:
            warn(f"the epoch stays 0, because {UNCOUNTED}: give it a __len__")
        return epoch

    @property
    def epochs(self) -> int:
        """The number of epochs in the whole run. The last one may be incomplete."""
        return -(-self.steps // (self.steps_per_epoch or 1))

    def given_to(self, function: Callable[..., Any], arguments: int) -> Callable[..., Any]:
        """Returns the function, with this task bound if a parameter `task` follows the first
        `arguments`."""
        try:
            rest = list(inspect.signature(function).parameters)[arguments:]
        except ValueError:  # a built-in function
            return function
        return functools.partial(function, task=self) if rest[:1] == ["task"] else function


@dataclass(frozen=True)
class Plan:
    """How the steps of a run are divided. A step has the microbatches 0 to `microbatches` - 1."""

    steps: int
    steps_per_epoch: int
    global_batch: int
    microbatch: int
    microbatches: int
    first: int  # this rank's microbatches, unless batch.balance moves them
    count: int
    rank: int
    ranks: int
    # This is the kind of optimizer state in the resumed checkpoint, or empty in a new run.
    saved_optimizer: str
    has_empty_microbatches: bool = (
        False  # a shard has fewer samples than its ranks have microbatches
    )
    shards_differ: str = ""  # how they differ in kind, as a clause; empty if they are alike

    @property
    def real_ranks(self) -> int:
        """The number of ranks for messages. A trial of `lockstep check` stands for several in one
        process."""
        return int(os.environ.get("LOCKSTEP_CHECK_RANKS", self.ranks))
