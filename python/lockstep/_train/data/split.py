"""One split of the model file's data, whatever dataset() or stream() returns, and how its samples
are read reproducibly."""

from __future__ import annotations

import copy
import functools
import itertools
from collections.abc import Callable, Sequence
from typing import Any

from torch.utils import data

from ..._base.library import DATA, LockstepError
from ..._base.messages import as_error
from ..._base.patching import replaced
from ..recipe.script import Script
from ..seeds import derive
from .collation import file_collate, unmixed
from .cursor import Cursor, Origin
from .datamodule import is_datamodule, loader_of
from .generators import Entropy, SampleGenerators, preserving, state_digest
from .samplers import Order, as_index, call_hook, creating_data, defines_sampler, file_sampler
from .samples import content_digest
from .streams import Stream, is_stream, seed_web_dataset


def whole(dataset: Any) -> Any:
    """Returns the dataset inside any Subset and Stream wrappers."""
    return whole(dataset.dataset) if isinstance(dataset, (data.Subset, Stream)) else dataset


def reads_batches(dataset: Any) -> bool:
    """Returns whether the dataset has a __getitems__ that bypasses no __getitem__ of a subclass."""
    for kind in type(dataset).__mro__:
        if "__getitems__" in vars(kind):
            # Subset.__getitems__ only loops over the samples, unless its dataset has the method
            # too.
            if kind is data.Subset:
                return reads_batches(dataset.dataset)
            return callable(dataset.__getitems__)
        if "__getitem__" in vars(kind):
            break
    return False


def sets_in(result: Any) -> dict[str, Any]:
    """Returns the datasets by name if `result` is a list or dict of datasets, or else an empty
    dict.

    Hugging Face datasets are recognised by their attribute `column_names`.
    """
    if type(result) is dict and all(isinstance(name, str) for name in result):
        return result
    if type(result) not in (list, tuple) or not result:
        return {}
    several = all(
        isinstance(each, (data.Dataset, data.DataLoader)) or hasattr(each, "column_names")
        for each in result
    )
    return {str(number): each for number, each in enumerate(result)} if several else {}


def evenly(size: int, count: int) -> list[int]:
    """Returns up to `count` evenly spaced indices from 0 to `size` - 1."""
    count = min(count, size)
    return [i * (size - 1) // max(count - 1, 1) for i in range(count)]


class Split:
    """A result of dataset() or stream(). Its `dataset` is map-style, or None if the function
    returns None."""

    def __init__(
        self, script: Script, call: tuple[Any, ...], training: bool, guessed: bool = False
    ) -> None:
        """`call` is the name of the function, and its arguments. `guessed`: the config does not
        name this split."""
        self.script = script
        self.call = call
        self.training, self.guessed = training, guessed
        # These are the evaluation sets by name, if the function has returned several.
        self.sets: dict[str, Any] = {}
        self.member = 0  # the index of this split in `sets`
        self.unmixes = False  # whether collate() must be kept from mixing its samples
        self.name = call[1]
        self.title = f"{call[0]}('{self.name}')"
        self._open(self._create)

    def _open(self, create: Callable[[], Any]) -> None:
        """Calls `create` for the dataset, checks its type, and finds its random number
        generators."""
        script, call = self.script, self.call
        self.loader: Any = None  # the DataLoader that the function has returned
        origin = Origin(self._create, getattr(script.module, call[0]), script.path.parent)
        self.dataset = create()
        if self.dataset is None:
            return
        if is_stream(self.dataset):
            seed = derive(script.task.seed, "stream", *call[1:3])
            self.dataset = Stream(Cursor(self.title, origin, seed, self.dataset))
        elif call[0] == "stream" or not (
            hasattr(self.dataset, "__len__") and hasattr(self.dataset, "__getitem__")
        ):
            kinds = (
                "an iterable of samples"
                if call[0] == "stream"
                else "a Dataset, an IterableDataset or a DataLoader"
            )
            message = f"{self.title} returned an unsupported {type(self.dataset).__name__}"
            raise LockstepError(message, "return " + kinds)
        elif len(self.dataset) == 0:
            raise LockstepError(f"{self.title} has no samples", "check its path", DATA)
        elif self.loader is not None and not self.training:
            self._select_as_loader()
        self.generators = SampleGenerators(
            script.path.parent,
            # The cursor of a stream manages its generators.
            dataset=None if self.streamed else self.dataset,
            collate_fn=self.collate,
            collate=getattr(script.module, "collate", None),
        )

    def _create(self) -> Any:
        """Calls the model file's function, and returns the dataset inside its result."""
        dataset = call_hook(self.script, *self.call)
        if is_datamodule(dataset):
            with creating_data(self.script, *self.call):
                dataset = loader_of(self.script, dataset, self.name, self.guessed)
        if sets := sets_in(dataset):
            if self.training and len(sets) > 1:
                hint = (
                    "combine them with ConcatDataset, or keep your own loop and use `lockstep run`"
                )
                raise LockstepError(
                    f"{self.title} returned several datasets, which only evaluation supports", hint
                )
            self.sets = sets
            dataset = list(sets.values())[self.member]
        return self._unwrapped(dataset)

    def members(self) -> list[Split]:
        """Returns one Split per evaluation set. The first one is this object."""
        members = [self]
        for number, dataset in list(enumerate(self.sets.values()))[1:]:
            members.append(member := copy.copy(self))
            member.member = number
            member._open(functools.partial(member._unwrapped, dataset))
        return members

    def _unwrapped(self, dataset: Any) -> Any:
        """Returns the dataset of a DataLoader, which it stores in `loader`, or any other
        dataset."""
        if isinstance(dataset, data.DataLoader):
            if dataset.batch_sampler is None:
                message = (
                    f"{self.title} returned a DataLoader with batch_size=None, whose batches "
                    "cannot be divided"
                )
                raise LockstepError(
                    message, "return a dataset of single samples, and define collate(samples)"
                )
            self.loader, dataset = dataset, dataset.dataset
        if self.call[0] == "stream" and isinstance(dataset, (list, tuple)):
            dataset = iter(dataset)
        seed_web_dataset(dataset, derive(self.script.task.seed, "stages", *self.call[1:3]))
        return dataset

    def _select_as_loader(self) -> None:
        """Restricts the dataset to the samples that its DataLoader draws.

        A SubsetRandomSampler is a common way to hold out the evaluation samples.
        """
        batches = self.loader.batch_sampler
        everything = data.SequentialSampler, data.RandomSampler, data.DistributedSampler
        if type(batches) is not data.BatchSampler or type(batches.sampler) not in everything:
            with self.script.setting_up():
                indices = sorted(as_index(index) for batch in batches for index in batch)
            self.dataset = data.Subset(self.dataset, indices)

    @property
    def streamed(self) -> bool:
        return isinstance(self.dataset, Stream)

    @property
    def collate(self) -> Any:
        """The DataLoader's collate function, or else the model file's. None stands for
        default_collate."""
        if self.loader is not None and self.loader.collate_fn is not data.default_collate:
            return self.loader.collate_fn
        function = file_collate(self.script, self.name, self.training)
        return functools.partial(unmixed, function) if self.unmixes else function

    def twin(self, own_reader: bool) -> Split:
        """Returns an evaluation split with the same samples.

        Without `own_reader`, it shares the cursor of a stream, which suffices for trial passes.
        """
        other = copy.copy(self)
        other.training = False
        if self.streamed:
            cursor = self.dataset.cursor
            other.dataset = copy.copy(self.dataset)
            other.dataset.cursor = (
                Cursor(cursor.name, cursor.origin, cursor.seed) if own_reader else cursor
            )
        return other

    def open_order(self, wraps: bool) -> Order | None:
        """Returns the order of sampler() or of the DataLoader, or None if the trainer chooses
        it."""
        script = self.script
        if defines_sampler(script):
            if self.streamed:
                raise LockstepError(
                    f"sampler() cannot order {self.title}, which is iterable", "remove sampler()"
                )
            origin = Origin(
                lambda: file_sampler(script, self.dataset),
                script.module.sampler,
                script.path.parent,
            )
            sampler = origin.create()
        elif self.loader is not None and not self.streamed:
            origin = Origin(self._new_batch_sampler, script.module.dataset, script.path.parent)
            sampler = self.loader.batch_sampler
        else:
            return None
        if sampler is None:
            return None
        with script.setting_up():
            return Order(
                origin, sampler, samples=len(self.dataset), seed=script.task.seed, wraps=wraps
            )

    def _new_batch_sampler(self) -> Any:
        return Split(self.script, self.call, training=True).loader.batch_sampler

    def fetch(
        self,
        indices: Sequence[Any],
        training: bool,
        position: int,
        epoch: int,
        collated: bool = False,
    ) -> Any:
        """Returns a list of samples, which are seeded by their position.

        If the result will be `collated`, it may be anything that __getitems__ returns, as with
        DataLoader.
        """
        dataset = self.dataset
        run_seed = self.script.task.seed
        if self.streamed:
            samples = dataset.samples(
                indices, peek=training or list(indices) == list(range(len(indices)))
            )
            self.generators.seed(derive(run_seed, "sample", training, position))
            return samples
        owner = dataset if hasattr(dataset, "set_epoch") else whole(dataset)
        if hasattr(owner, "set_epoch"):
            owner.set_epoch(epoch)
        seeds = [derive(run_seed, "sample", training, position + i) for i in range(len(indices))]
        entropy = Entropy(0)
        with entropy.active(), self.generators.reading():
            if reads_batches(dataset):
                fetched = self._get(dataset.__getitems__, list(indices), seeds[0], entropy)
                if collated or isinstance(fetched, list):
                    return fetched
            return [
                self._get(dataset.__getitem__, index, seed, entropy)
                for index, seed in zip(indices, seeds)
            ]

    def _get(self, getter: Any, key: Any, seed: int, entropy: Entropy) -> Any:
        self.generators.seed(seed)
        entropy.restart(seed)
        try:
            return getter(key)
        except Exception as error:
            what = (
                f"the microbatch that starts with sample {key[0]}"
                if isinstance(key, list)
                else f"sample {key}"
            )
            raise as_error(error, DATA, f"{what} of '{self.name}' raised ") from None

    def inspect(self, indices: Sequence[Any], training: bool = True) -> list[Any]:
        """Reads samples during setup. Leaves the generators as they were, because model() may use
        one too."""
        with self.script.setting_up(), self.generators.preserved():
            return list(self.fetch(indices, training, position=0, epoch=0))

    def spread(self, count: int) -> list[int]:
        """Returns indices from all over the split, or the first ones of a stream."""
        if not self.streamed:
            return evenly(len(self.dataset), count)
        with self.script.setting_up():
            return list(range(len(self.dataset.cursor.peek(count))))

    def derives_seeds(self) -> bool:
        """Returns whether samples depend on a generator without advancing it, as they do with
        `initial_seed() + index`."""
        if self.streamed or not (self.generators.common or self.generators.in_part):
            return False
        indices = self.spread(4)
        reseeded = content_digest(self.inspect(indices))
        generators = [*self.generators.common, *itertools.chain(*self.generators.of_part.values())]
        before = state_digest(generators)
        with preserving(generators), replaced(self.generators, "enabled", False):
            return (
                content_digest(self.inspect(indices)) != reseeded
                and state_digest(generators) == before
            )
