"""Accumulates torchmetrics objects over the evaluation split, and merges them across ranks.

The model file's objects start empty for each microbatch, so whatever metrics() reads from them
describes that microbatch. Each update also goes into a *total*, which the file cannot reset. A
*leaf* is an object with state of its own, unlike a collection or a wrapper. A *reading* is what the
file got from a leaf's compute() or forward().
"""

from __future__ import annotations

import contextlib
import functools
import operator
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

import torch
from torch import nn

from ..._base.library import LockstepError
from ..._base.nested import map_leaves, moved, same
from ..._base.patching import replaced
from ..._base.search import Search
from ..._base.swallowed import raise_if_own_bug
from ..recipe.script import Script

State = dict[str, Any]
FOLDS: dict[str, Callable[[Any, Any, Any], Any]] = {
    "dim_zero_sum": lambda first, second, default: first + (second - default),
    "dim_zero_max": lambda first, second, _: torch.maximum(first, second),
    "dim_zero_min": lambda first, second, _: torch.minimum(first, second),
}
METHODS = ("update", "forward", "compute")
IN_LOSS = "loss:"  # starts the key of a total that loss() has updated


def is_metric_object(value: Any) -> bool:
    library = sys.modules.get("torchmetrics")
    return library is not None and issubclass(
        type(value), (library.Metric, library.MetricCollection)
    )


def reject_history(name: str, metric: nn.Module) -> None:
    """Raises if the metric has a wrapper whose value depends on the sequence of its calls, which
    differs between ranks."""
    wrappers = sys.modules["torchmetrics"].wrappers
    kinds = tuple(
        getattr(wrappers, each) for each in ("Running", "MinMaxMetric") if hasattr(wrappers, each)
    )
    if found := [type(each).__name__ for each in metric.modules() if isinstance(each, kinds)]:
        message = (
            f"the metric '{name}' is a {found[0]}, which depends on earlier batches or evaluations"
        )
        raise LockstepError(
            message, "return the metric that it wraps; for the best value so far, set eval.best"
        )


def leaves_of(metric: nn.Module) -> dict[str, Any]:
    return {
        path: each
        for path, each in metric.named_modules()
        if is_metric_object(each) and has_state(each)
    }


def has_state(metric: Any) -> bool:
    return bool(vars(metric).get("_defaults"))


def state_of(leaf: Any) -> State:
    return {name: getattr(leaf, name) for name in leaf._defaults}


def set_state(leaf: Any, state: State) -> None:
    """Gives the leaf a copy of the state, because update() works in place."""
    for name, value in state.items():
        setattr(leaf, name, list(value) if isinstance(value, list) else value.clone())
    leaf._computed = None


def fold_for(leaf: Any, name: str) -> Callable[[Any, Any, Any], Any] | None:
    """Returns the function that combines two values of this state variable, or None if none is
    exact."""
    if isinstance(leaf._defaults[name], list):
        extend: Callable[[Any, Any], Any] = operator.iadd
        return lambda first, second, _: extend(first, second)
    return FOLDS.get(getattr(leaf._reductions[name], "__name__", ""))


def can_fold(leaf: Any, state: State) -> bool:
    """Returns whether each variable of the state can be combined exactly, or has its default value.

    Running means and variables without a reduction cannot be combined.
    """
    return all(
        isinstance(value, list) == isinstance(leaf._defaults[name], list)
        and (fold_for(leaf, name) or same(value, leaf._defaults[name]))
        for name, value in state.items()
    )


def folded(leaf: Any, first: State, second: State) -> State:
    """Returns the combination of two states. It extends the lists of `first` in place."""
    folds = {name: fold for name in first if (fold := fold_for(leaf, name))}
    return {
        **first,
        **{
            name: fold(first[name], second[name], leaf._defaults[name])
            for name, fold in folds.items()
        },
    }


@dataclass
class Total:
    """All updates of one leaf in this rank's evaluation."""

    state: State | None = None
    # These are the arguments of the updates whose state cannot be folded.
    updates: list[Any] = field(default_factory=list)

    def add(self, leaf: Any, state: State) -> None:
        self.state = state if self.state is None else folded(leaf, self.state, state)


@dataclass
class Usage:
    """What one evaluation of a microbatch did with the leaves, by their keys."""

    readings: dict[str, Any] = field(default_factory=dict)
    # These leaves were updated after a reading, so the file uses each for several values.
    reused: set[str] = field(default_factory=set)
    returned: set[str] = field(default_factory=set)
    # If compute() fails, it returns NaN in the form of these earlier readings.
    placeholders: dict[str, Any] | None = None

    def shifted(self) -> Usage:
        """Returns a copy with other readings, which reveal the values that depend on them."""

        def shift(leaf: Any) -> Any:
            if not torch.is_tensor(leaf):
                return leaf
            return leaf.nan_to_num() * 0.7 + 0.11 if leaf.is_floating_point() else leaf + 1

        return Usage(map_leaves(shift, self.readings), self.reused, self.returned)


def undefined(leaf: Any) -> Any:
    return leaf * torch.nan if isinstance(leaf, torch.Tensor) else leaf


@dataclass
class Tap:
    """Stands in for the methods of one leaf while the file uses it."""

    leaf: Any
    key: str
    total: Callable[[], Total]  # returns the leaf's total, and creates it at the first update
    usage: Usage

    def __post_init__(self) -> None:
        self.own_update, self.own_forward, self.own_compute = (
            getattr(self.leaf, name) for name in METHODS
        )
        self.in_forward = self.counted = False

    def update(self, *args: Any, **kwargs: Any) -> None:
        """Updates the leaf, and adds the same update to its total."""
        if self.in_forward and self.counted:  # forward() may update twice
            self.own_update(*args, **kwargs)
            return
        self.counted = True
        if self.key in self.usage.readings:
            self.usage.reused.add(self.key)
        before = state_of(self.leaf)
        set_state(self.leaf, self.leaf._defaults)
        self.own_update(*args, **kwargs)
        if can_fold(self.leaf, added := state_of(self.leaf)):
            self.total().add(self.leaf, moved(added, self.leaf.device))
            set_state(self.leaf, folded(self.leaf, before, added))
        else:
            self.total().updates.append(moved((args, kwargs), "cpu"))
            set_state(self.leaf, before)
            self.own_update(*args, **kwargs)

    def forward(self, *args: Any, **kwargs: Any) -> Any:
        self.in_forward, self.counted = True, False
        self.usage.readings[self.key] = result = self.own_forward(*args, **kwargs)
        self.in_forward = False
        return result

    def compute(self) -> Any:
        try:
            result = self.own_compute()
        except Exception as error:
            if self.usage.placeholders is None:
                raise
            raise_if_own_bug(error)
            # One microbatch may be too small, as for an R2 score. A real error recurs for the whole
            # split.
            result = map_leaves(undefined, self.usage.placeholders.get(self.key, torch.zeros(())))
        if not self.in_forward:
            self.usage.readings[self.key] = result
        return result


class MetricObjects:
    """The torchmetrics objects that the file and the model can reach, with their totals."""

    def __init__(self, script: Script, model: nn.Module, device: torch.device) -> None:
        self.search = Search(str(script.path.parent))
        self.roots = {"model": model, "file": script.module}
        self.device = device
        self.leaves: dict[str, Any] = {}  # the leaves that the file can reach, by their paths
        self.totals: dict[str, Total] = {}
        self.received: list[dict[str, Total]] = []  # the totals of the other ranks

    def discover(self) -> bool:
        """Searches the file and the model for torchmetrics objects. Returns whether there are new
        leaves."""
        if not (library := sys.modules.get("torchmetrics")):
            return False
        known = set(map(id, self.leaves.values()))
        for find in self.search.find((library.Metric, library.MetricCollection), self.roots):
            if id(find.value) not in known:
                self._prepare(find.value)
                if has_state(find.value):
                    self.leaves[find.path] = find.value
        return len(self.leaves) > len(known)

    def _prepare(self, metric: Any) -> None:
        """Gives each member of a collection its own state, and moves a metric to the device."""
        if vars(metric).get("_enable_compute_groups"):
            # A collection shares the state of members that agree after its first update, which
            # differs between ranks.
            vars(metric).update(_enable_compute_groups=False, _groups_checked=False, _groups={})
            for leaf in leaves_of(metric).values():
                set_state(leaf, state_of(leaf))
        if has_state(metric) and metric.device.type != self.device.type:
            metric.to(self.device)
            update = metric.update  # the file may pass it CPU tensors

            @functools.wraps(update)
            def update_on_device(*args: Any, **kwargs: Any) -> None:
                update(
                    *moved(args, metric.device, copy=False),
                    **moved(kwargs, metric.device, copy=False),
                )

            metric.update = update_on_device

    def reset(self) -> None:
        for leaf in self.leaves.values():
            leaf.reset()

    def clear(self) -> None:
        self.totals, self.received = {}, []
        self.reset()

    @contextlib.contextmanager
    def tapped(
        self, usage: Usage, prefix: str = "", leaves: dict[str, Any] | None = None
    ) -> Iterator[None]:
        """Inside the block, adds the leaves' updates to their totals, and records their use in
        `usage`."""
        with contextlib.ExitStack() as stack:
            for key, leaf in (self.leaves if leaves is None else leaves).items():
                tap = Tap(
                    leaf,
                    key,
                    functools.partial(self.totals.setdefault, prefix + key, Total()),
                    usage,
                )
                for method in METHODS:
                    stack.enter_context(replaced(leaf, method, getattr(tap, method)))
            yield

    @contextlib.contextmanager
    def frozen(self, usage: Usage) -> Iterator[None]:
        """Inside the block, leaves return the readings of `usage`, whatever their input. Reused
        leaves work as usual."""
        self.reset()
        with contextlib.ExitStack() as stack:
            for key in (usage.readings.keys() | usage.returned) - usage.reused:
                constant = functools.partial(
                    lambda value, /, *_, **__: value, usage.readings.get(key)
                )
                for method in METHODS:
                    stack.enter_context(replaced(self.leaves[key], method, constant))
            yield

    def keys_of(self, name: str, metric: nn.Module, own_totals: bool) -> dict[str, Any]:
        """Returns the leaves of an object that metrics() has returned, by the keys of their
        totals."""
        known = {} if own_totals else {id(leaf): key for key, leaf in self.leaves.items()}
        return {
            known.get(id(leaf), f"{name}:{path}"): leaf for path, leaf in leaves_of(metric).items()
        }

    def add(self, name: str, metric: Any, arguments: tuple[Any, ...], usage: Usage) -> None:
        """Accumulates an object that metrics() has returned, alone or with the arguments of an
        update."""
        reject_history(name, metric)
        leaves = self.keys_of(name, metric, own_totals=bool(arguments))
        if arguments:
            for each in filter(is_metric_object, metric.modules()):
                self._prepare(each)
            metric.reset()
            with self.tapped(Usage(), leaves=leaves):
                metric.update(*arguments)
            return
        usage.returned.update(leaves.keys() & self.leaves.keys())
        for key, leaf in leaves.items():
            if key not in self.leaves:  # created by this call of metrics()
                if not can_fold(leaf, state := state_of(leaf)):
                    message = (
                        f"the metric '{name}' is a new {type(leaf).__name__} for each microbatch"
                    )
                    raise LockstepError(
                        message, "create it once, or return (metric, preds, target)"
                    )
                self.totals.setdefault(key, Total()).add(leaf, moved(state, leaf.device))
                leaf.reset()

    def load_totals(self, leaves: dict[str, Any]) -> None:
        """Gives the leaves the state of the whole split. Updates by loss() count if metrics() has
        made none."""
        ranks = [self.totals, *self.received]
        for key, leaf in leaves.items():
            totals = [each[key] for each in ranks if key in each]
            totals = totals or [each[IN_LOSS + key] for each in ranks if IN_LOSS + key in each]
            leaf.reset()  # may keep a part of the state, such as the real features of an FID
            for total in totals:
                if total.state is not None:
                    set_state(
                        leaf,
                        folded(leaf, state_of(leaf), moved(total.state, leaf.device, copy=False)),
                    )
            for total in totals:
                for args, kwargs in total.updates:
                    leaf.update(*moved(args, leaf.device), **moved(kwargs, leaf.device))
            leaf._update_count = len(totals)

    def compute(self, name: str, metric: Any, own_totals: bool) -> Any:
        """Returns the value of a returned object on the whole split."""
        self.load_totals(self.keys_of(name, metric, own_totals))
        for each in filter(is_metric_object, metric.modules()):
            each._computed = None
        return metric.compute()

    def final(self, usage: Usage) -> Usage:
        """Returns a copy of `usage` with the readings of the whole split."""
        leaves = {key: self.leaves[key] for key in usage.readings.keys() - usage.reused}
        self.load_totals(leaves)
        return Usage(
            {key: leaf.compute() for key, leaf in leaves.items()}, usage.reused, usage.returned
        )

    def on_host(self) -> dict[str, Total]:
        return {
            key: Total(moved(total.state, "cpu"), total.updates)
            for key, total in self.totals.items()
        }
