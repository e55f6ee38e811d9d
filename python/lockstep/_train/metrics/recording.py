"""Records what metrics() gets from the model, so that it can run again on other rows without the
model.

A recording is a tree that holds the batch, and the inputs and outputs of the outermost calls of the
model or its submodules. A *column* is a tensor or a list in that tree with one row per sample, and
is identified by its path. Rows can be selected, and the columns of microbatches concatenated. In a
replay, all other values are made unusable, so that a metric which depends on them fails instead of
being wrong.
"""

from __future__ import annotations

import contextlib
import copy
import dataclasses
import functools
import math
from collections.abc import Callable, Collection, Iterator, Mapping, MutableMapping
from typing import Any

import torch
from torch import nn
from torch.overrides import TorchFunctionMode

from ..._base.nested import moved, tensors_in
from ..._base.patching import replaced
from .objects import is_metric_object

Columns = dict[str, Any]
MOST_CALLS = 64  # more calls are probably the steps of a decoder, which depend on each other
MOST_BYTES = 1 << 29  # the limit for one microbatch's outputs, and for a split's columns
INPUTS = "/inputs/"


class CannotReplay(Exception):
    """metrics() has called the model in another way than when it was recorded."""


def bytes_in(value: Any) -> int:
    return sum(each.numel() * each.element_size() for each in tensors_in(value))


class LargestTensor(TorchFunctionMode):
    """Measures the largest result of a PyTorch function."""

    bytes = 1

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        result = func(*args, **kwargs or {})
        if isinstance(result, torch.Tensor) and not result.is_meta:
            self.bytes = max(self.bytes, bytes_in(result))
        return result


def has_rows(value: Any, rows: int) -> bool:
    if isinstance(value, torch.Tensor) and (value.is_nested or value.layout != torch.strided):
        return False
    if isinstance(value, torch.Tensor) or type(value).__module__ == "numpy":
        return bool(getattr(value, "shape", ())[:1] == (rows,))
    return type(value) in (list, tuple) and len(value) == rows


def is_column(value: Any, rows: int) -> bool:
    """Returns whether a value has one row per sample. A list of `rows` columns, such as an input
    and a target in a batch of two, does not count."""

    def holds_columns(item: Any) -> bool:
        if isinstance(item, Mapping):
            return all(map(holds_columns, item.values()))
        return has_rows(item, rows)

    return has_rows(value, rows) and (hasattr(value, "shape") or not all(map(holds_columns, value)))


def map_paths(
    function: Callable[[str, Any], Any],
    value: Any,
    stop: Callable[[str, Any], bool],
    path: str = "",
) -> Any:
    """Like map_leaves(), but passes the path, and takes each container for a leaf at which `stop`
    holds."""
    if stop(path, value) or isinstance(value, torch.Tensor):
        return function(path, value)
    if isinstance(value, MutableMapping):
        mapping = copy.copy(value)
        for key, item in value.items():
            mapping[key] = map_paths(function, item, stop, f"{path}/{key}")
        return mapping
    if isinstance(value, (list, tuple)) and not hasattr(value, "to"):
        items = [map_paths(function, item, stop, f"{path}/{i}") for i, item in enumerate(value)]
        return type(value)(*items) if hasattr(value, "_fields") else type(value)(items)
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        record = copy.copy(value)
        for name in (field.name for field in dataclasses.fields(value)):
            object.__setattr__(
                record, name, map_paths(function, getattr(value, name), stop, f"{path}/{name}")
            )
        return record
    return function(path, value)


def unusable(leaf: Any) -> Any:
    """Returns a stand-in without data for a value that is not a column.

    A scalar, such as the loss of a transformers model, becomes NaN. That spares the metrics that do
    not use it.
    """
    if isinstance(leaf, torch.Tensor):
        if leaf.ndim == 0 and leaf.is_floating_point():
            return torch.tensor(math.nan)
        return moved(leaf, "meta")
    return leaf if isinstance(leaf, (str, bool)) else None


def selected(columns: Columns, rows: list[int]) -> Columns:
    return {
        path: column[rows]
        if hasattr(column, "shape")
        else type(column)(moved(column[row]) for row in rows)
        for path, column in columns.items()
    }


@contextlib.contextmanager
def intercepted(
    model: nn.Module, answer: Callable[[str, Any, Callable[[], Any]], Any]
) -> Iterator[None]:
    """Routes the outermost calls of the model's modules to answer(name, inputs, run). Layers
    without parameters, such as losses, run as usual."""
    names = {id(module): name for name, module in model.named_modules()}
    own_call = nn.Module.__call__

    def ask(name: str, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        if nn.Module.__call__ is own_call:  # inside another call
            return function(*args, **kwargs)
        with replaced(nn.Module, "__call__", own_call):
            return answer(
                name, {**dict(enumerate(args)), **kwargs}, lambda: function(*args, **kwargs)
            )

    def call(module: nn.Module, /, *args: Any, **kwargs: Any) -> Any:
        if (
            id(module) not in names
            or is_metric_object(module)
            or next(module.parameters(), None) is None
        ):
            return own_call(module, *args, **kwargs)
        return ask(names[id(module)], own_call.__get__(module), *args, **kwargs)

    with replaced(nn.Module, "__call__", call), contextlib.ExitStack() as stack:
        for name, module in model.named_modules():
            if callable(getattr(type(module), "generate", None)):
                generate = functools.partial(ask, name + ".generate", module.generate)
                stack.enter_context(replaced(module, "generate", generate))
        yield


class Recording:
    """The batch of one call of metrics(), and what the model has returned to it."""

    def __init__(self, model: nn.Module, batch: Any, rows: int, with_inputs: bool) -> None:
        self.model = model
        self.rows = rows
        self.with_inputs = with_inputs
        self.tree: dict[str, Any] = {"batch": moved(batch), "inputs": {}, "outputs": {}}
        self.calls: list[str] = []
        self.complete = True

    def recording(self) -> contextlib.AbstractContextManager[None]:
        """Returns a context in which the calls of the model are added to this recording."""

        def answer(name: str, inputs: Any, run: Callable[[], Any]) -> Any:
            number = len(self.calls)
            self.complete &= number < MOST_CALLS
            if self.complete and self.with_inputs:
                self.tree["inputs"][number] = moved(inputs)
            output = run()
            self.complete = self.complete and bytes_in([self.tree["outputs"], output]) <= MOST_BYTES
            if self.complete:
                self.calls.append(name)
                self.tree["outputs"][number] = moved(output)
            return output

        return intercepted(self.model, answer)

    def columns(self, paths: Collection[str] | None = None) -> Columns:
        """Returns those of `paths` that are columns here, or by default everything that looks like
        one."""
        found = {}

        def stop(path: str, value: Any) -> bool:
            if paths is None:
                return is_column(value, self.rows)
            return path in paths and has_rows(value, self.rows)

        def collect(path: str, value: Any) -> Any:
            if stop(path, value):
                found[path] = value
            return value

        map_paths(collect, self.tree, stop)
        return found

    def drop_data(self, paths: Collection[str]) -> None:
        self.tree = self.rebuilt(paths, {}, self.rows)

    def rebuilt(self, paths: Collection[str], columns: Columns, rows: int) -> Any:
        """Returns the tree with other columns. Columns in `paths` that are not given keep only
        their shape."""

        def replace(path: str, value: Any) -> Any:
            if path in columns:
                return columns[path]
            if path not in paths:
                return unusable(value)
            if isinstance(value, torch.Tensor):
                return torch.empty((rows, *value.shape[1:]), dtype=value.dtype, device="meta")
            return [moved(value[0], "meta")] * rows

        return map_paths(replace, self.tree, lambda path, _: path in paths)

    @contextlib.contextmanager
    def replaying(self, paths: Collection[str], columns: Columns, rows: int) -> Iterator[Any]:
        """Yields a batch of the given columns, and answers the model's calls with their recorded
        outputs.

        If `columns` has inputs, the model must get the same ones again, or this raises
        CannotReplay.
        """
        tree = self.rebuilt(paths, columns, rows)
        number = 0

        def check(path: str, value: Any) -> Any:
            expected = columns.get(path)
            if isinstance(expected, torch.Tensor) and not is_close(value, expected):
                raise CannotReplay
            return value

        def answer(name: str, inputs: Any, _: Callable[[], Any]) -> Any:
            nonlocal number
            if self.calls[number : number + 1] != [name]:
                raise CannotReplay
            map_paths(check, inputs, lambda path, _: path in paths, f"{INPUTS}{number}")
            number += 1
            return tree["outputs"][number - 1]

        with intercepted(self.model, answer):
            yield tree["batch"]


def is_close(value: Any, expected: torch.Tensor) -> bool:
    if not isinstance(value, torch.Tensor):
        return False
    if (value.shape, value.dtype) != (expected.shape, expected.dtype):
        return False
    tolerance = 1e-4 if value.element_size() > 2 else 2**-6
    exact = not (value.is_floating_point() or value.is_complex())
    if exact:
        return torch.equal(value, expected)
    return torch.allclose(value, expected, tolerance, tolerance, True)
