"""The forms of value that metrics() may return, and how they become named numbers."""

from __future__ import annotations

import math
import numbers
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import torch

from ..._base.library import LockstepError
from ..._base.nested import map_leaves, moved, tensors_in
from ..objective import scalar
from .objects import Usage, is_metric_object

Sums = dict[str, tuple[float, float]]  # a sum and a count per metric
# An array with more numbers is a curve or a matrix, which does not belong in a log.
MOST_NUMBERS = 1000
FORMS = (
    "return {name: mean}, {name: (sum, count)}, {name: (function, tensor, ...)} or torchmetrics "
    "objects"
)


def mean_of(pair: tuple[float, float]) -> float:
    return pair[0] / pair[1] if pair[1] else math.nan


def add_sums(total: Sums, sums: Sums) -> None:
    for name, (value, count) in sums.items():
        before = total.get(name, (0, 0))
        total[name] = before[0] + value, before[1] + count


def reproduced(sums: Sums, *replays: Sums) -> list[str]:
    """Returns the metrics that have the same value in all replays."""

    def is_same(first: float, second: float) -> bool:
        return math.isclose(first, second, rel_tol=1e-5, abs_tol=1e-7) or (
            math.isnan(first) and math.isnan(second)
        )

    return [
        name
        for name, pair in sums.items()
        if all(name in each and is_same(mean_of(pair), mean_of(each[name])) for each in replays)
    ]


def joined(name: str, key: Any) -> str:
    """Returns the name of a nested value. {"map": {"map": 1, "map_50": 2}} gives "map" and
    "map/map_50"."""
    return f"{name}/{key}" if name and key != name else str(key)


class PerBatch(NamedTuple):
    """One batch's value of a metric that is reduced over batches, as by Lightning's log()."""

    value: float
    reduction: str  # mean, sum, max or min
    weight: float | None  # the batch's weight in a mean; None: its number of samples


def reduced(values: list[PerBatch]) -> float:
    """Combines the values of all batches with their reduction. A mean is weighted."""
    numbers = [each.value for each in values]
    if (reduction := values[0].reduction) != "mean":
        return float(getattr(torch.tensor(numbers, dtype=torch.float64), reduction)())
    weights = [each.weight or 0 for each in values]
    return mean_of((sum(number * weight for number, weight in zip(numbers, weights)), sum(weights)))


def is_reading(value: Any, readings: set[int]) -> bool:
    """Returns whether a value, or each item of a sequence, has an id() that is in `readings`."""
    if id(value) in readings:
        return True
    is_sequence = isinstance(value, (tuple, list)) and len(value) > 0
    return is_sequence and all(id(each) in readings for each in value)


@dataclass
class Returned:
    """The result of one call of metrics()."""

    sums: Sums = field(default_factory=dict)
    # In `functions` and `objects`, each tuple has the callable and then its arguments.
    functions: dict[str, tuple[Any, ...]] = field(default_factory=dict)
    objects: dict[str, tuple[Any, ...]] = field(default_factory=dict)
    # These values, often arrays, are results of a torchmetrics object.
    readings: dict[str, Any] = field(default_factory=dict)
    per_batch: dict[str, PerBatch] = field(default_factory=dict)

    @classmethod
    def parse(cls, result: Any, samples: int, usage: Usage) -> Returned:
        if is_metric_object(result):
            result = {
                "" if isinstance(result, torch.nn.ModuleDict) else type(result).__name__: result
            }
        if not isinstance(result, Mapping) or "loss" in result or "samples" in result:
            raise LockstepError(
                "metrics() must return a dict, without the keys 'loss' and 'samples'", FORMS
            )
        returned = cls()
        readings = [value for key, value in usage.readings.items() if key not in usage.reused]
        returned._add("", result, samples, set(map(id, tensors_in(readings))))
        return returned

    def _add(self, name: str, value: Any, samples: int, readings: set[int]) -> None:
        """Sorts one returned value into its field. `readings` has the id() of each tensor that a
        torchmetrics object has computed."""
        what = f"the metric '{name}'"
        is_sequence = isinstance(value, (tuple, list)) and len(value) > 0
        if is_metric_object(value):
            self.objects[name] = (value,)
        elif isinstance(value, PerBatch):
            self.per_batch[name] = value._replace(weight=value.weight or samples)
        elif isinstance(value, Mapping):
            for key, item in value.items():
                self._add(joined(name, key), item, samples, readings)
        elif is_sequence and callable(value[0]):
            (self.objects if is_metric_object(value[0]) else self.functions)[name] = tuple(value)
        elif is_reading(value, readings):
            self.readings[name] = value
        elif is_sequence and len(value) == 2:
            self.sums[name] = scalar(value[0], what), scalar(value[1], what)
        else:
            self.sums[name] = scalar(value, what) * samples, samples


def numbers_in(name: str, value: Any) -> Iterator[tuple[str, float]]:
    """Yields the numbers in a value with their names, and leaves out text and long arrays.

    An entry of a dict or an array gets its key or index after a slash.
    """
    if isinstance(value, numbers.Real) or math.prod(getattr(value, "shape", (0,))) == 1:
        yield name, scalar(value, f"the metric '{name}'")
    elif isinstance(value, Mapping) or hasattr(value, "_asdict"):
        for key, item in (value if isinstance(value, Mapping) else value._asdict()).items():
            yield from numbers_in(joined(name, key), item)
    elif isinstance(value, (tuple, list)) or hasattr(value, "shape"):
        if math.prod(getattr(value, "shape", (len(value),))) <= MOST_NUMBERS:
            for index, item in enumerate(value.tolist() if hasattr(value, "tolist") else value):
                yield from numbers_in(joined(name, index), item)


def named_numbers(name: str, value: Any) -> dict[str, float]:
    if found := dict(numbers_in(name, value)):
        return found
    message = f"the metric '{name}' gave a {type(value).__name__} instead of a number"
    raise LockstepError(
        message, f"compute a number, a dict of numbers, or an array of at most {MOST_NUMBERS}"
    )


def kept(arguments: tuple[Any, ...]) -> list[Any]:
    """Returns a copy of the arguments on the host.

    16-bit tensors become float32, because NumPy has no bfloat16 and their sums are inexact.
    """

    def convert(leaf: Any) -> Any:
        if type(leaf).__module__ == "numpy":
            return leaf.copy()
        if getattr(leaf, "dtype", None) in (torch.bfloat16, torch.float16):
            return leaf.float()
        return leaf

    return [map_leaves(convert, moved(each, "cpu")) for each in arguments]


def concatenated(parts: list[Any]) -> Any:
    """Joins one value of several microbatches. Raises ValueError with the reason if that is
    impossible."""
    first = parts[0]
    if isinstance(first, Mapping):
        if any(each.keys() != first.keys() for each in parts):
            raise ValueError("a dict has other keys in other microbatches")
        return {key: concatenated([each[key] for each in parts]) for key in first}
    if isinstance(first, (list, tuple)):
        items = [item for each in parts for item in each]
        return tuple(items) if isinstance(first, tuple) else items
    if hasattr(first, "shape"):
        return concatenated_arrays(parts)
    if any(each != first for each in parts):
        raise ValueError(f"a value of type {type(first).__name__} differs between microbatches")
    return first


def concatenated_arrays(parts: list[Any]) -> Any:
    """Joins tensors or NumPy arrays along axis 0. Raises ValueError if other axes differ."""
    # squeeze() leaves a last microbatch of one sample without its first axis.
    axes = max(1, *(each.ndim for each in parts))
    arrays = [each[None] if each.ndim < axes else each for each in parts]
    shape = arrays[0].shape
    if other := next((each.shape for each in arrays if each.shape[1:] != shape[1:]), None):
        raise ValueError(f"microbatches have the shapes {list(shape)} and {list(other)}")
    if isinstance(parts[0], torch.Tensor):
        return torch.cat(arrays)
    import numpy

    return numpy.concatenate(arrays)


def joined_arguments(name: str, microbatches: list[list[Any]]) -> list[Any]:
    try:
        return [concatenated(list(parts)) for parts in zip(*microbatches)]
    except ValueError as error:
        hint = (
            "pass tensors that differ only in their first axis, or lists with an entry per "
            "sample: list(tensor)"
        )
        raise LockstepError(
            f"cannot concatenate the arguments of the metric '{name}': {error}", hint
        ) from None


def call_function(function: Any, arguments: list[Any], device: torch.device) -> Any:
    """Calls a metric's function with CPU tensors, and again on `device` if it needs them there."""
    try:
        return function(*arguments)
    except RuntimeError as error:
        if device.type == "cpu" or "device" not in str(error):
            raise
    return function(*moved(arguments, device))
