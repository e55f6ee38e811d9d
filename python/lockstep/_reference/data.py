"""Loads the batches of the user's file, as a DataLoader without workers does."""

from __future__ import annotations

import contextlib
import functools
import inspect
import itertools
import operator
import sys
from collections.abc import Iterable, Iterator
from typing import Any

import torch
from torch.utils import data

from .._base.nested import map_leaves
from .conditions import Conditions, is_batch
from .model_file import ModelFile, overrides

# These samplers select every sample of their dataset.
ALL_SAMPLES = data.SequentialSampler, data.RandomSampler, data.DistributedSampler


def _set_epoch(value: Any, epoch: int) -> None:
    """Calls set_epoch() on a dataset or a sampler, and on the datasets and samplers that it
    wraps."""
    if callable(getattr(value, "set_epoch", None)):
        value.set_epoch(epoch)
    inner = [getattr(value, "__dict__", {}).get("sampler")]
    if isinstance(value, (data.Subset, data.ChainDataset)):
        inner = [value.dataset] if isinstance(value, data.Subset) else list(value.datasets)
    for each in inner:
        if each is not None:
            _set_epoch(each, epoch)


def _is_stream(dataset: Any) -> bool:
    return isinstance(dataset, data.IterableDataset) or not hasattr(dataset, "__getitem__")


def _reads_batches(dataset: Any) -> bool:
    """Returns whether the dataset has a __getitems__() that no subclass's __getitem__()
    overrides."""
    if type(dataset) is data.Subset:
        return _reads_batches(dataset.dataset)
    getters = {"__getitem__", "__getitems__"}
    owner = next(each for each in type(dataset).__mro__ if vars(each).keys() & getters)
    if owner is data.Subset:
        return _reads_batches(dataset.dataset)
    return callable(vars(owner).get("__getitems__"))


def _as_key(index: Any) -> Any:
    """Returns an integer index of NumPy or PyTorch as an int, and any other index unchanged."""
    return operator.index(index) if hasattr(index, "__index__") else index


def _chunks(items: Iterable[Any], size: int) -> Iterator[list[Any]]:
    items = iter(items)
    return iter(lambda: list(itertools.islice(items, size)), [])


def _joined(files: list[str]) -> tuple[torch.Tensor, ...]:
    """Loads the microbatches in `files`, and returns them as one batch."""
    return tuple(
        torch.cat(parts) for parts in zip(*(torch.load(each, weights_only=True) for each in files))
    )


def _parameter_names(function: Any) -> list[str]:
    """Returns the names of a Python function's parameters, and none for any other object."""
    return list(inspect.signature(function).parameters) if inspect.isfunction(function) else []


class Split:
    """Reads and collates the samples of `given`, which is a dataset, a stream or a DataLoader."""

    def __init__(self, source: Source, given: Any, name: str, training: bool) -> None:
        self.source, self.conditions = source, source.conditions
        self.given, self.name = given, name
        self.loader: Any = given if isinstance(given, data.DataLoader) else None
        self.dataset = given if self.loader is None else given.dataset
        self.collate = source.file.function("collate") or data.default_collate
        wanted = _parameter_names(self.collate)[1:]
        offered = {"training": training, "split": name}
        if options := {key: value for key, value in offered.items() if key in wanted}:
            self.collate = functools.partial(self.collate, **options)
        if self.loader is not None and given.collate_fn is not data.default_collate:
            self.collate = given.collate_fn

    def fetch(self, indices: list[Any], epoch: int) -> Any:
        """Returns the samples of the dataset at `indices`, not yet collated."""
        _set_epoch(self.dataset, epoch)
        keys = list(map(_as_key, indices))
        if _reads_batches(self.dataset):
            return self.conditions.sample(self.dataset.__getitems__, keys)
        return [self.conditions.sample(self.dataset.__getitem__, each) for each in keys]

    def stream(self, epoch: int) -> Iterator[Any]:
        """Returns the samples of a stream for one epoch."""
        if epoch and isinstance(self.dataset, Iterator):  # the previous epoch has exhausted it
            self.dataset = self.source.open(self.name)
        _set_epoch(self.dataset, epoch)
        return self.conditions.epoch(self.dataset, epoch, is_sampler=False)

    def batch(self, samples: Any) -> Any:
        batch = self.conditions.collate(self.collate, samples)
        return self.source.on_device(batch)


class Training(Split):
    """The training split, whose epochs follow its sampler."""

    def __init__(self, source: Source, given: Any, name: str) -> None:
        super().__init__(source, given, name, training=True)
        self.plan = source.file.plan
        needs_no_sampler = _is_stream(self.dataset) or self.plan.order is not None
        self.sampler = None if needs_no_sampler else self._sampler()

    def _sampler(self) -> Any:
        """Returns the sampler from the model file's sampler(), or else the DataLoader's batch
        sampler, or None."""
        file = self.source.file
        if not (function := file.function("sampler")):
            return None if self.loader is None else self.loader.batch_sampler
        if list(inspect.signature(function).parameters)[1:2] == ["epoch"]:
            return _Renewed(function, self.dataset)
        if isinstance(made := file.call("sampler", self.dataset), Iterator):
            return _Renewed(lambda dataset, _: file.task.call(function, dataset), self.dataset)
        return made

    def _indices(self, epoch: int) -> Iterator[list[Any]]:
        """Returns the indices of each batch of an epoch."""
        if self.sampler is None and self.plan.order is not None:
            assert self.plan.shortening
            steps = self.plan.shortening.steps
            return iter(self.plan.order[epoch * steps :][:steps])
        sampler = range(len(self.dataset)) if self.sampler is None else self.sampler
        _set_epoch(sampler, epoch)
        items = list(self.conditions.epoch(sampler, epoch, is_sampler=True))
        return iter(items) if is_batch(items[0]) else self._full(items)

    def _full(self, items: Iterable[Any]) -> Iterator[list[Any]]:
        """Groups the items into batches, and drops a last partial batch."""
        return (each for each in _chunks(items, self.plan.batch) if len(each) == self.plan.batch)

    def count_steps(self) -> int:
        """Returns the number of steps in the first epoch."""
        items = self.dataset if self.sampler is None else self.sampler
        most = self.plan.shortening.steps if self.plan.shortening else sys.maxsize
        if self.sampler is None and not _is_stream(items):
            return min(len(items) // self.plan.batch, most)
        if (
            isinstance(items, data.BatchSampler)
            and type(items).__iter__ is data.BatchSampler.__iter__
        ):
            with contextlib.suppress(TypeError):
                return min(len(items), most)
        # Reading may change a sampler or a stream, so the batches of a second instance are counted.
        other = Training(self.source, self.source.open(self.name), self.name)
        batches = other._full(other.stream(0)) if _is_stream(other.dataset) else other._indices(0)
        return sum(1 for _ in batches)

    def epoch(self, epoch: int) -> Iterator[Any]:
        """Returns the collated batches of an epoch, on the device."""
        if _is_stream(self.dataset):
            return map(self.batch, self._full(self.stream(epoch)))
        return (self.batch(self.fetch(each, epoch)) for each in self._indices(epoch))


class _Renewed:
    """A sampler that is created for each epoch."""

    def __init__(self, create: Any, dataset: Any) -> None:
        self.create, self.dataset, self.epoch = create, dataset, 0

    def set_epoch(self, epoch: int) -> None:
        self.epoch = epoch

    def __iter__(self) -> Iterator[Any]:
        sampler = self.create(self.dataset, self.epoch)
        _set_epoch(sampler, self.epoch)
        indices: Iterator[Any] = iter(sampler)
        return indices


class Evaluation(Split):
    """One evaluation set. If its DataLoader's sampler selects a subset, only that subset is
    evaluated."""

    def __init__(self, source: Source, given: Any, name: str, number: int) -> None:
        super().__init__(source, given, name, training=False)
        self.positions = source.file.plan.evaluated.get(number)
        self.kept: list[Any] | None = None  # the samples of a stream
        if self.loader is None or _is_stream(self.dataset):
            return
        sampler = self.loader.batch_sampler
        if sampler is None or not source.file.plan.evaluation_split:
            return
        selects_all = type(sampler) is data.BatchSampler and type(sampler.sampler) in ALL_SAMPLES
        if not selects_all:
            source.file.seed()
            indices = sorted(_as_key(each) for batch in sampler for each in batch)
            self.dataset = data.Subset(self.dataset, indices)

    def batches(self, size: int | None) -> Iterator[tuple[Any, int]]:
        """Yields each batch of at most `size` samples, together with its number of samples.

        A `size` of 0 gives one batch. None gives the DataLoader's batch size, if there is one.
        """
        streamed = _is_stream(self.dataset)
        if streamed and (self.kept is None or not isinstance(self.dataset, Iterator)):
            self.kept = list(self.stream(0))
        samples = self.kept or []
        positions = self.positions or range(len(samples if streamed else self.dataset))
        size = getattr(self.loader, "batch_size", None) if size is None else size
        for part in _chunks(positions, size or len(positions)):
            chosen = [samples[each] for each in part] if streamed else self.fetch(part, 0)
            yield self.batch(chosen), len(part)


class Stored:
    """Replaces Training and Evaluation for HDF5 data. It reads the microbatches that the run has
    stored."""

    given = None

    def __init__(self, source: Source) -> None:
        self.source, self.plan = source, source.file.plan
        assert self.plan.shortening
        self.steps = self.plan.shortening.steps

    def count_steps(self) -> int:
        return self.steps

    def epoch(self, epoch: int) -> Iterator[Any]:
        return (
            self.source.on_device(_joined(each))
            for each in self.plan.stored_steps[epoch * self.steps :][: self.steps]
        )

    def batches(self, size: int | None) -> Iterator[tuple[Any, int]]:
        files = self.plan.stored_evaluation
        for batch in map(_joined, _chunks(files, 1 if size else len(files))):
            yield self.source.on_device(batch), len(batch[0])


class Source:
    """Opens the splits: from dataset(), stream(), a data module, or the model's own
    train_dataloader()."""

    def __init__(self, file: ModelFile, conditions: Conditions) -> None:
        self.file, self.conditions = file, conditions
        self.module: Any = None  # the object with train_dataloader()
        self.model: Any = None  # set if the model supplies the data
        plan = file.plan
        self.training: Training | Stored
        self.sets: dict[str, Evaluation | Stored] = {}
        if plan.stored_steps:
            self.training = stored = Stored(self)
            self.sets = {"": stored} if plan.stored_evaluation else {}
            return
        self.training = Training(self, self.open(plan.training_split), plan.training_split)
        for name in plan.other_splits:
            self.open(name)
        if plan.evaluation_split is not None:
            name = plan.evaluation_split or plan.training_split
            given = self.training.given
            if plan.evaluation_split or _is_stream(self.training.dataset):
                given = self.open(name)
            named = enumerate(_sets_in(given).items())
            self.sets = {key: Evaluation(self, each, name, number) for number, (key, each) in named}

    def on_device(self, batch: Any) -> Any:
        return map_leaves(
            lambda leaf: leaf.to(self.file.plan.device) if hasattr(leaf, "to") else leaf, batch
        )

    def open(self, name: str) -> Any:
        """Returns the dataset, the stream or the DataLoader that the file provides for the split
        `name`."""
        file = self.file
        is_sharded = _parameter_names(file.function("stream"))[1:3] == ["index", "count"]
        prefers_stream = is_sharded and name == file.plan.training_split
        given = None
        if self.module is None and file.function("dataset") and not prefers_stream:
            given = file.call("dataset", name)
        if given is None and is_sharded:
            given = file.call("stream", name, 0, 1)
            return iter(given) if isinstance(given, (list, tuple)) else given
        if given is not None and not hasattr(given, "train_dataloader"):
            return given
        return self._loader_of_module(name, given)

    def _loader_of_module(self, name: str, given: Any) -> Any:
        """Returns a data module's loader for the split `name`. `given` is the result of dataset(),
        or None."""
        self.file.seed()
        if self.module is None:
            self.module = self._set_up(given)
        stage = "val" if name in ("validation", "valid") else name
        if stage in ("test", "predict") and overrides(self.module, "setup"):
            self.module.setup(stage)
        return getattr(type(self.module), f"{stage}_dataloader")(self.module)

    def _set_up(self, module: Any) -> Any:
        """Returns a data module after its prepare_data() and setup().

        If `module` is None, this is the model file's `datamodule`, or else its model.
        """
        if module is None:
            module = getattr(self.file.module, "datamodule", None)
            if module is None:
                module = self.model = self.file.call("model")
            elif isinstance(module, type) or not hasattr(module, "train_dataloader"):
                module = self.file.call("datamodule")
        self.file.seed()
        if overrides(module, "prepare_data"):
            module.prepare_data()
        if overrides(module, "setup"):
            module.setup("fit")
        return module


def _sets_in(given: Any) -> dict[str, Any]:
    """Returns the evaluation sets in `given` by name. A single set has the empty name."""
    if type(given) is dict:
        return given
    if type(given) in (list, tuple) and all(_is_dataset(each) for each in given):
        return {str(number): each for number, each in enumerate(given)}
    return {"": given}


def _is_dataset(value: Any) -> bool:
    return isinstance(value, (data.Dataset, data.DataLoader)) or hasattr(value, "column_names")
