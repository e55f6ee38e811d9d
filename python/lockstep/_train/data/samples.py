"""What can be learned from samples and from the attributes of a dataset: identity, labels and
classes."""

from __future__ import annotations

import contextlib
import ctypes
import hashlib
import io
import numbers
import operator
import os
import pickle
from collections.abc import Mapping
from typing import Any

import torch
from torch.utils.data import ConcatDataset, Subset, TensorDataset

from ..._base.nested import map_leaves, tensors_in
from ..._base.swallowed import swallowed

LABEL_KEYS = ("label", "labels", "target", "targets", "y", "cls")


def arrays_in(samples: list[Any]) -> list[torch.Tensor]:
    """Returns the tensors in the samples, including numeric NumPy arrays as float32 tensors."""

    def convert(leaf: Any) -> Any:
        numeric = (
            type(leaf).__module__ == "numpy"
            and getattr(getattr(leaf, "dtype", None), "kind", "O") in "fiu"
        )
        return torch.as_tensor(leaf.astype("float32", order="C")) if numeric else leaf

    return tensors_in(map_leaves(convert, samples))


def digest(value: Any) -> str:
    """Returns a hash of the contents that is the same in every process, or an empty string if the
    value cannot be pickled."""

    class Pickler(pickle.Pickler):
        """Replaces each tensor with a hash of its elements."""

        def persistent_id(self, item: Any) -> Any:
            if not isinstance(item, torch.Tensor):
                return None
            dense = item.detach().to_dense().cpu().clone(memory_format=torch.contiguous_format)
            content = ctypes.string_at(dense.data_ptr(), dense.nbytes) if dense.numel() else b""
            return f"{item.dtype} {list(item.shape)} {hashlib.sha256(content).hexdigest()}"

    pickler = Pickler(file := io.BytesIO(), 4)
    pickler.fast = True  # otherwise the hash would depend on which objects are identical
    with swallowed(pickle.PicklingError, TypeError, AttributeError, ValueError, RuntimeError):
        pickler.dump(value)
        return hashlib.sha256(file.getbuffer()).hexdigest()[:16]
    return ""


def content_digest(samples: list[Any]) -> str:
    """Returns a hash of the samples' arrays, or of the whole samples if they have none.

    Other fields, such as the path of a local copy, may differ between processes.
    """
    return digest(arrays_in(samples) or samples)


def label_of(sample: Any, keys: tuple[str, ...] = LABEL_KEYS) -> Any:
    """Returns the label of a sample or a batch, or None if it has none."""
    if isinstance(sample, Mapping):
        return next((sample[key] for key in keys if key in sample), None)
    if isinstance(sample, (tuple, list)) and len(sample) > 1:
        return sample[1]
    return getattr(sample, "y", None)


def uniform_value(label: Any) -> str | None:
    """Returns the value that all elements of a label have, or None if they differ.

    The value is text, so that NaN equals NaN.
    """
    if label is None or isinstance(label, str):
        return f"'{label}'" if label else "missing"
    with swallowed(TypeError, ValueError, RuntimeError):  # not numbers
        values = torch.as_tensor(
            label.copy() if type(label).__module__ == "numpy" else label
        ).flatten()
        if values.numel() == 0:
            return "missing"
        if bool(values.isnan().all() or (values == values[0]).all()):
            return f"{float(values[0]):g}"
    return None


def read_same_files(first: Any, second: Any) -> bool:
    """Returns whether two datasets hold the same data, even if their transforms differ."""
    if isinstance(first, Subset) and isinstance(second, Subset):
        same_indices = digest(first.indices) == digest(second.indices)
        return same_indices and read_same_files(first.dataset, second.dataset)
    if type(first) is not type(second):
        return False
    ours, theirs = (getattr(each, "__dict__", {}) for each in (first, second))
    of_torchvision = any(kind.__module__.startswith("torchvision.") for kind in type(first).__mro__)
    if of_torchvision and "data" in ours:
        is_array = hasattr(ours["data"], "shape")
        return is_array and digest(ours["data"][:64]) == digest(theirs["data"][:64])
    return list_same_files(first, ours, theirs)


def list_same_files(dataset: Any, ours: dict[str, Any], theirs: dict[str, Any]) -> bool:
    """Returns whether `ours`, the attributes of `dataset`, include a list with one file per sample
    that `theirs` include too."""
    for name, entries in ours.items():
        if isinstance(entries, list) and len(entries) == len(dataset) > 1:
            paths = [
                each[0] if isinstance(each, tuple) and each else each
                for each in (entries[0], entries[-1])
            ]
            if all(isinstance(each, (str, os.PathLike)) and os.path.isfile(each) for each in paths):
                return paths[0] != paths[1] and digest(entries) == digest(theirs.get(name)) != ""
    return False


def class_names(dataset: Any) -> list[str]:
    """Returns the names in `classes`, or in the only ClassLabel of a Hugging Face dataset."""
    names = getattr(dataset, "classes", None)
    features = getattr(dataset, "features", None) if names is None else None
    if isinstance(features, Mapping):
        for columns in (
            features.values(),
            [getattr(each, "feature", None) for each in features.values()],
        ):
            if labels := [each for each in columns if type(each).__name__ == "ClassLabel"]:
                names = getattr(labels[0], "names", None) if len(labels) == 1 else None
                break
    return [str(name) for name in names] if isinstance(names, (list, tuple)) else []


def count_classes(dataset: Any) -> int:
    """Returns the number of classes if it is known without reading samples, or else 0."""
    if isinstance(dataset, Subset):
        return count_classes(dataset.dataset)
    if names := class_names(dataset):
        return len(names)
    if getattr(getattr(dataset, "classes", None), "ndim", 0) == 1:
        return len(set(dataset.classes.tolist()))
    if isinstance(dataset, ConcatDataset):
        counts = [count_classes(each) for each in dataset.datasets]
        return max(counts) if all(counts) else 0
    if isinstance(dataset, TensorDataset) and len(dataset.tensors) == 2:
        labels = dataset.tensors[1]
        return (
            int(labels.max()) + 1 if labels.dtype in (torch.int64, torch.int32, torch.uint8) else 0
        )
    if isinstance(dataset, list):
        with contextlib.suppress(TypeError, ValueError):
            if isinstance(dataset[0], tuple):
                return max(operator.index(label) for _, label in dataset) + 1
            return 0
    return next(
        filter(None, (count_stored_labels(dataset, name) for name in ("targets", "labels"))), 0
    )


def count_stored_labels(dataset: Any, name: str) -> int:
    """Returns the number of classes that the labels in the attribute `name` imply, or 0.

    They must include the label 0, because otherwise __getitem__ probably renumbers them.
    """
    labels: Any = getattr(dataset, "__dict__", {}).get(name)
    values = labels.tolist() if getattr(labels, "ndim", 0) == 1 else labels
    if isinstance(values, (list, tuple)) and all(
        issubclass(each, numbers.Integral) for each in set(map(type, values))
    ):
        return int(max(values)) + 1 if 0 in values else 0
    return 0
