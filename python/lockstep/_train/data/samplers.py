"""The order of the training split that sampler(dataset) or a DataLoader defines.

A step takes the next global batch of indices, or the next batch of a batch sampler. Every rank runs
the sampler.
"""

from __future__ import annotations

import contextlib
import inspect
import itertools
import operator
import re
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import torch
from torch.utils import data

from ..._base.library import DATA, LockstepError
from ..._base.messages import as_error, note, warn
from ..._base.patching import replaced
from ..recipe.script import Script
from ..seeds import derive
from .cursor import Cursor, Origin, length_of, set_epoch
from .generators import Entropy

# Trial passes take their samples from this many items of the first epoch, and ranks compare them.
TRIAL_ITEMS = 1024
STATELESS = (
    data.SequentialSampler,
    data.RandomSampler,
    data.SubsetRandomSampler,
    data.WeightedRandomSampler,
)


def one_replica() -> contextlib.AbstractContextManager[None]:
    """Makes DistributedSampler yield the indices of all ranks. A global batch then has the same
    samples as in DDP."""
    original = data.DistributedSampler.__init__

    def initialise(
        self: Any, dataset: Any, num_replicas: Any = None, rank: Any = None, *args: Any, **kw: Any
    ) -> None:
        note(
            "DistributedSampler is used with one replica, because Lockstep divides each batch "
            "among the ranks"
        )
        original(self, dataset, 1, 0, *args, **kw)

    return replaced(data.DistributedSampler, "__init__", initialise)


@contextlib.contextmanager
def creating_data(script: Script, *call: Any) -> Iterator[None]:
    """Seeds a call of the file that creates data, so that its result is the same in every
    process."""
    keys = (each for each in call if isinstance(each, (str, int)))
    with one_replica(), Entropy(derive(script.task.seed, *keys)).active(), script.setting_up():
        yield


def call_hook(script: Script, name: str, *arguments: Any) -> Any:
    with creating_data(script, name, *arguments):
        return script.call_with_task(name, *arguments)


def defines_sampler(script: Script) -> bool:
    """Returns whether the model file's sampler() orders a dataset, and warns if it has other
    parameters.

    The name is also common for a function that draws from a generative model.
    """
    if not script.defines("sampler") or isinstance(script.module.sampler, torch.nn.Module):
        return False
    parameters = list(inspect.signature(script.module.sampler).parameters.values())
    required = [
        each.name
        for each in parameters[1:]
        if each.default is each.empty and each.kind < each.VAR_POSITIONAL
    ]
    takes_data = parameters and re.search(
        r"data|set|split|source|train|^(_|d|ds|items|samples)$", parameters[0].name
    )
    if takes_data and required in ([], ["task"], ["epoch"]):
        return True
    warn(
        "sampler() is not used: to order the training split, define it as sampler(dataset) or "
        "sampler(dataset, task)"
    )
    return False


class Renewed:
    """Calls `create(epoch)` for each epoch."""

    def __init__(self, create: Callable[[int], Iterable[Any]]) -> None:
        self.create = create
        self.epoch = 0

    def set_epoch(self, epoch: int) -> None:
        self.epoch = epoch

    def __iter__(self) -> Iterator[Any]:
        with one_replica():
            sampler = self.create(self.epoch)
        set_epoch(sampler, self.epoch)
        return iter(sampler)


def file_sampler(script: Script, dataset: Any) -> Any:
    """Calls the model file's sampler(), and returns an iterable that can be read in every epoch."""
    function = script.module.sampler
    second = [*inspect.signature(function).parameters.values()][1:2]
    if second and second[0].name == "epoch":
        return Renewed(lambda epoch: function(dataset, epoch))
    try:
        sampler = call_hook(script, "sampler", dataset)
    except Exception as error:
        raise as_error(error, DATA, "sampler() raised ") from None
    if isinstance(sampler, Iterator):
        return Renewed(lambda _: script.task.given_to(function, 1)(dataset))
    if sampler is not None and not isinstance(sampler, Iterable):
        hint = (
            "return a torch.utils.data.Sampler, or any iterable of indices or of lists of indices"
        )
        raise LockstepError(
            f"sampler() returned {type(sampler).__name__}, which is not iterable", hint
        )
    return sampler


def as_index(item: Any) -> Any:
    """Converts an index to an int. Other keys, which a dataset may have too, stay as they are."""
    try:
        return operator.index(item)
    except TypeError:
        return item


def is_stateless(sampler: Any) -> bool:
    """Returns whether all epochs are known to have the same length and to be independent."""
    if type(sampler) is data.BatchSampler:
        return is_stateless(sampler.sampler)
    known = type(sampler) in (*STATELESS, data.DistributedSampler, list, tuple, range, torch.Tensor)
    return known and getattr(sampler, "generator", None) is None


class Order:
    """The indices of each step, which a sampler or a batch sampler yields."""

    def __init__(self, origin: Origin, sampler: Any, samples: int, seed: int, wraps: bool) -> None:
        """`samples` is the length of the dataset."""
        self.cursor = Cursor("the sampler", origin, derive(seed, "sampler"), sampler)
        self.wraps = wraps
        self.stateless = is_stateless(sampler)
        self.length = length_of(sampler)  # of the first epoch, in items; None: endless
        self.first = self.cursor.peek(TRIAL_ITEMS)
        self.batched = (
            isinstance(self.first[0], (list, tuple, range))
            or getattr(self.first[0], "ndim", 0) == 1
        )
        if self.length is None or self.length >= 2**53:
            limit = (
                4 * samples // (max(len(self.first[0]), 1) if self.batched else 1)
                + 10 * TRIAL_ITEMS
            )
            counted = len(self.cursor.peek(limit))
            self.length = counted if counted < limit else None
        sizes = [len(each) for each in self.first] if self.batched else [0]
        # A smaller last batch alone does not count as variation.
        self.varies = len(set(sizes[:-1])) > 1 or sizes[-1] > sizes[0]
        # This is the usual size of a batch sampler's batches, and 0 for other samplers.
        self.usual = round(sum(sizes) / len(sizes)) if self.varies else sizes[0]
        # The size of each step's batch is kept until the trainer has counted its samples.
        self.sizes: dict[int, int] = {}
        # The epoch and the indices are kept for several steps, because prefetching runs ahead.
        self.recent: dict[int, tuple[int, list[Any]]] = {}

    def first_indices(self) -> list[Any]:
        return list(
            map(as_index, itertools.chain.from_iterable(self.first) if self.batched else self.first)
        )

    def first_batch(self, step: int) -> list[Any]:
        """Returns the indices of one of a batch sampler's first batches, for a trial pass."""
        return list(map(as_index, self.first[step % len(self.first)]))

    def batch(self, step: int, global_batch: int) -> tuple[int, list[Any]]:
        """Returns the step's epoch and indices."""
        if step not in self.recent:
            size = 1 if self.batched else global_batch
            self._skip_epochs(step, size)
            items = self.cursor.block(step, size, wraps=self.wraps, wanted=range(size))
            indices = list(map(as_index, items[0] if self.batched else items))
            if not indices:
                raise LockstepError(
                    f"the sampler's batch for step {step} is empty", "leave it out", DATA
                )
            self.recent[step] = self.cursor.epoch, indices
            if self.batched:
                self.sizes[step] = len(indices)
        return self.recent[step]

    def forget_before(self, step: int) -> None:
        self.recent = {each: batch for each, batch in self.recent.items() if each >= step}

    def _skip_epochs(self, step: int, size: int) -> None:
        """Moves a stateless sampler to the start of the step's epoch, without replaying earlier
        ones."""
        if not (self.stateless and self.length):
            return
        steps = max(-(-self.length // size) if self.wraps else self.length // size, 1)
        if step // steps > self.cursor.epoch or step < self.cursor.blocks:
            with self.cursor.reading():
                self.cursor.begin(step // steps)
            self.cursor.blocks = step - step % steps


def share(samples: int, microbatch: int, microbatches: int) -> range:
    """Returns the offsets of a microbatch in a batch of any size. The first one is never empty."""
    return range(*(-(-each * samples // microbatches) for each in (microbatch, microbatch + 1)))
