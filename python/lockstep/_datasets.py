"""Opens the splits of dataset(split), and reads microbatches of them reproducibly."""

from __future__ import annotations

import contextlib
import operator
from collections.abc import Sequence
from typing import Any, NamedTuple

import torch
from torch.utils.data import ConcatDataset, DataLoader, IterableDataset, Subset, default_collate

from ._library import DATA, LockstepError
from ._messages import as_error, listing, note
from ._nested import map_leaves, same, tensors_in
from ._script import Script
from ._seeds import derive, seed_host

EVALUATION_SPLITS = ("test", "validation", "val", "valid")


class Request(NamedTuple):
    """Determines a microbatch completely."""

    training: bool
    position: int
    epoch: int
    indices: tuple[int, ...]


def whole(dataset: Any) -> Any:
    return whole(dataset.dataset) if isinstance(dataset, Subset) else dataset


def reads_batches(dataset: Any) -> bool:
    """Whether it has __getitems__, and that does not bypass the __getitem__ of a subclass."""
    for kind in type(dataset).__mro__:
        if "__getitems__" in vars(kind):
            # That of Subset only loops over the samples unless its dataset has one too.
            return reads_batches(dataset.dataset) if kind is Subset else callable(dataset.__getitems__)
        if "__getitem__" in vars(kind):
            break
    return False


def arrays_in(samples: list[Any]) -> list[torch.Tensor]:
    """Tensors and numeric NumPy arrays."""

    def convert(leaf: Any) -> Any:
        numeric = type(leaf).__module__ == "numpy" and getattr(getattr(leaf, "dtype", None), "kind", "O") in "fiu"
        return torch.as_tensor(leaf.astype("float32", order="C")) if numeric else leaf

    return tensors_in(map_leaves(convert, samples))


class Datasets:
    """The training split at key True, and the evaluation split at key False."""

    def __init__(self, script: Script, train_split: str, eval_split: str, needs_training: bool) -> None:
        self.script = script
        self.names: dict[bool, str] = {}
        self.splits: dict[bool, Any] = {}
        # A trained model does not need the training split, but opening it may set globals such as a vocabulary.
        with contextlib.nullcontext() if needs_training else contextlib.suppress(LockstepError):
            if not self._open_first(True, [train_split]):
                raise LockstepError(
                    f"dataset('{train_split}') returned None", "return a dataset, or set data.split", DATA
                )
        if not self._open_first(False, [eval_split] if eval_split else EVALUATION_SPLITS):
            if eval_split or not self._open_first(False, [train_split]):
                raise LockstepError(f"dataset('{eval_split or 'test'}') returned None", "check eval.split", DATA)
            note("dataset() has no evaluation split: evaluating on the training data")
        if needs_training:
            script.task.class_names = class_names(whole(self.splits[True]))
        self._check_classes()

    def _open_first(self, training: bool, names: Sequence[str]) -> bool:
        failures = []
        for name in names:
            try:
                dataset = self.open(name)
            except Exception as error:
                failures.append(as_error(error, DATA, f"dataset('{name}') raised "))
                if not isinstance(error, (FileNotFoundError, KeyError, ValueError, AssertionError)):
                    raise failures[-1] from None
                continue
            if dataset is not None:
                self.names[training], self.splits[training] = name, dataset
                if name != names[0]:
                    reason = failures[0].message.splitlines()[0] if failures else f"there is no split '{names[0]}'"
                    note(f"evaluating on the split '{name}': {reason}")
                return True
        if failures:
            hint = "" if training else "set eval.split to the evaluation split, or return None if there is none"
            raise LockstepError(failures[0].message, hint, DATA)
        return False

    def open(self, name: str) -> Any:
        dataset = self.script.call_with_task("dataset", name)
        if dataset is None:
            return None
        kind = next((each for each in (DataLoader, IterableDataset) if isinstance(dataset, each)), None)
        if kind or not (hasattr(dataset, "__len__") and hasattr(dataset, "__getitem__")):
            hint = "return a map-style dataset, with __len__ and __getitem__: Lockstep shuffles, shards and batches it"
            raise LockstepError(f"dataset('{name}') returned an unsupported {(kind or type(dataset)).__name__}", hint)
        if len(dataset) == 0:
            raise LockstepError(f"dataset('{name}') has no samples", "check its path", DATA)
        return dataset

    def fill_task(self) -> None:
        """Reads samples. Fork the workers first, or they would share the handles that the dataset opens lazily."""
        task, dataset = self.script.task, whole(self.splits[True])
        request = Request(True, 0, 0, tuple(range(min(4, len(self.splits[True])))))
        with self.script.setting_up():
            samples, again = self.samples(request), self.samples(request)
        if not all(map(same, arrays_in(samples), arrays_in(again))):
            note(
                "resume will not be exact: the dataset has state or a random generator of its own; use the "
                "global generators of torch, numpy.random or random"
            )
        self.script.bare_samples = hasattr(samples[0], "shape")
        parts = samples[0] if isinstance(samples[0], (tuple, list)) else samples[:1]
        task.input, task.target, *_ = [tuple(getattr(part, "shape", ())) for part in (*parts, None, None)]
        task.classes = count_classes(dataset)

    def _check_classes(self) -> None:
        """ImageFolder numbers the directories that it finds, so a missing one shifts all later labels."""
        expected = self.script.record.get("class_names") or self.script.task.class_names
        for training, dataset in self.splits.items():
            names = class_names(whole(dataset))
            if expected and names != expected[: len(names)]:
                message = (
                    f"dataset('{self.names[training]}') numbers its classes differently from the model's training data"
                )
                differing = sorted(set(names) ^ set(expected)) or names
                raise LockstepError(f"{message}: {listing(differing)}", "give all splits the same classes", DATA)

    def spread(self, training: bool, count: int) -> list[Any]:
        """Samples from all over the split for a trial pass, the same on all ranks. There may be fewer than `count`."""
        size = len(self.splits[training])
        count = min(count, size)
        indices = tuple(i * (size - 1) // max(count - 1, 1) for i in range(count))
        with self.script.setting_up():
            return self.samples(Request(training, 0, 0, indices))

    def samples(self, request: Request) -> list[Any]:
        fetched = self._fetch(request, reads_batches(self.splits[request.training]))
        return fetched if isinstance(fetched, list) else list(self._fetch(request, False))

    def read(self, request: Request) -> Any:
        """As with DataLoader, __getitems__ may return anything that the file's collate() accepts."""
        if not self.script.defines("collate"):
            return collate(self.script, self.samples(request))
        return collate(self.script, self._fetch(request, reads_batches(self.splits[request.training])))

    def _fetch(self, request: Request, batched: bool) -> Any:
        dataset, samples = self.splits[request.training], []
        if hasattr(owner := dataset if hasattr(dataset, "set_epoch") else whole(dataset), "set_epoch"):
            owner.set_epoch(request.epoch)
        for position, index in enumerate(request.indices, request.position):
            seed_host(derive(self.script.task.seed, "sample", request.training, position))
            try:
                if batched:
                    return dataset.__getitems__(list(request.indices))
                samples.append(dataset[index])
            except Exception as error:
                what = f"the microbatch that starts with sample {index}" if batched else f"sample {index}"
                raise as_error(error, DATA, f"{what} of '{self.names[request.training]}' raised ") from None
        return samples


def collate(script: Script, samples: list[Any]) -> Any:
    own = script.defines("collate")
    try:
        return script.module.collate(samples) if own else default_collate(samples)
    except Exception as error:
        hint = "" if own else "return tensors of one shape from the dataset, or define collate(samples)"
        raise LockstepError(as_error(error, DATA, "collating samples raised ").message, hint, DATA) from None


def class_names(dataset: Any) -> list[str]:
    names = getattr(dataset, "classes", None)
    return [str(name) for name in names] if isinstance(names, (list, tuple)) else []


def count_classes(dataset: Any) -> int:
    """From `classes`, or the labels of a TensorDataset or a list of pairs, which cost nothing to read."""
    if names := class_names(dataset):
        return len(names)
    if getattr(getattr(dataset, "classes", None), "ndim", 0) == 1:
        return len(set(dataset.classes.tolist()))
    if isinstance(dataset, ConcatDataset):
        counts = [count_classes(whole(each)) for each in dataset.datasets]
        return max(counts) if all(counts) else 0
    if isinstance(dataset, torch.utils.data.TensorDataset) and len(dataset.tensors) == 2:
        labels = dataset.tensors[1]
        return int(labels.max()) + 1 if labels.dtype in (torch.int64, torch.int32, torch.uint8) else 0
    if isinstance(dataset, list):
        with contextlib.suppress(TypeError, ValueError):
            return max(operator.index(label) for _, label in dataset) + 1 if isinstance(dataset[0], tuple) else 0
    return 0
