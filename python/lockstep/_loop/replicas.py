"""Keeps the replicas of an own loop equal at the start, and notices when they drift apart.

Ranks compare one hash of their weights and hyperparameters at the first step, and then ever more
rarely. Only if it differs do they exchange details, to tell rounding errors from a mistake and to
find its likely cause.
"""

from __future__ import annotations

import zlib
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import torch

from .._base.collectives import broadcast_from
from .._base.drift import checksums, comparable, drift, drift_warning, next_check, tolerance_of
from .._base.group import Group
from .._base.job import job
from .._base.messages import listing, training_step
from .._base.nested import tensors_in
from .broadcasts import copy_optimizer_state
from .reducer import Reducer

LONGEST_INTERVAL = 128  # all-reduces between two checks, each of which reads the weights about once
OPT_OUT = "If the replicas differ on purpose, pass check_replicas=False to DistributedOptimizer."
RATE = "the learning rate"
SAME_INPUT = (
    "give the LR scheduler the same input on all ranks, such as lockstep.allreduce(validation_loss)"
)


def _all_equal(group: Group, value: object, tag: str) -> bool:
    return len(set(group.gather_integers(zlib.crc32(repr(value).encode()), tag))) == 1


def _differing(group: Group, mine: Mapping[str, object]) -> dict[str, list[Any]]:
    """Collective. Returns the values of all ranks for each key in which they differ."""
    if _all_equal(group, mine, "the comparison of the replicas"):
        return {}
    everyone = group.allgather_object(mine)
    values = {key: [each.get(key) for each in everyone] for key in everyone[0]}
    return {key: found for key, found in values.items() if len(set(map(repr, found))) > 1}


def _differing_weights(
    group: Group, parameters: Mapping[str, torch.Tensor]
) -> dict[str, torch.Tensor]:
    """Collective. Returns the parameters whose bits differ between ranks, if their shape and type
    do not."""
    plain = comparable(parameters)
    sums = checksums(plain.values())
    mine = {
        name: (each.shape, each.dtype, each.is_cuda, total)
        for (name, each), total in zip(plain.items(), sums)
    }
    found = _differing(group, mine)
    return {
        name: plain[name]
        for name, values in found.items()
        if all(v and v[:3] == values[0][:3] for v in values)
    }


def _distances(group: Group, parameters: Mapping[str, torch.Tensor]) -> dict[str, float]:
    """Collective. Returns the largest relative distance from rank 0 of each parameter for which
    rounding cannot explain it."""
    if not parameters:
        return {}
    mine = []
    for each in parameters.values():
        first = broadcast_from(each.data, 0, group).to(
            torch.promote_types(each.dtype, torch.float32)
        )
        mine.append(drift(each.data, first, tolerance_of(each)))
    largest = map(max, zip(*group.allgather_object(mine)))
    return {name: distance for name, distance in zip(parameters, largest) if distance}


def _as_numbers(value: object) -> object:
    """Returns a hyperparameter as plain numbers, or None if it may differ between equal replicas,
    like a device or a function."""
    if isinstance(value, (tuple, list)):
        return tuple(map(_as_numbers, value))
    if isinstance(value, torch.Tensor) and value.numel() == 1:
        return value.item()
    return float(value) if isinstance(value, (int, float)) else None


@dataclass(eq=False)
class Overwritten:
    """A parameter that was replaced by rank 0's. The script may still broadcast it, even from
    another root."""

    name: str
    parameter: torch.Tensor
    own: torch.Tensor | None  # on the host; None on rank 0
    checksum: list[list[int]]  # the checksum of rank 0's value

    def is_stored_in(self, tensor: torch.Tensor) -> bool:
        return (
            tensor.data_ptr() == self.parameter.data_ptr() and tensor.shape == self.parameter.shape
        )

    def own_value(self, tensor: torch.Tensor) -> torch.Tensor:
        """Returns what `tensor` would hold if it had not been overwritten."""
        return self.own if self.own is not None and checksums([tensor]) == self.checksum else tensor


class Replicas:
    """Compares the weights, state and hyperparameters of one DistributedOptimizer between the
    ranks."""

    def __init__(self, reducer: Reducer, named: Mapping[str, torch.Tensor], enabled: bool) -> None:
        """Collective if enabled. Copies rank 0's weights now, because the first gradient must be
        computed with them."""
        self.reducer = reducer
        self.group = reducer.group
        self.enabled = enabled and reducer.group.place.size > 1
        self.due = 0  # the number of all-reduces at the next check
        self.steps = self.checked_steps = 0
        self.rates = 0  # a hash of the learning rates since the last check
        self.local = False  # a step has used gradients that were not averaged
        self.known: set[str] = set()  # the parameters of earlier checks
        self.overwritten: list[Overwritten] = []
        if not self.enabled:
            return
        frozen = {name: each for name, each in named.items() if not each.requires_grad}
        for name, each in _differing_weights(self.group, {**frozen, **reducer.parameters}).items():
            own = each.data.to("cpu", copy=True) if self.group.place.rank else None
            each.data.copy_(broadcast_from(each.data, 0, self.group))
            self.overwritten.append(Overwritten(name, each, own, checksums([each])))
        job().overwritten += self.overwritten

    def _warn(self, text: str) -> None:
        ranks = self.group.parent_ranks
        within = f" (ranks count within the process set {ranks})" if ranks else ""
        self.group.warn(f"{text}{within}. {OPT_OUT}")

    def record_step(self, local: bool) -> None:
        """Counts a step and hashes its learning rates. It runs at every step, so it must not wait
        for a GPU."""
        if self.enabled:
            self.steps += 1
            self.local |= local
            rates = [group.get("lr") for group in self.reducer.optimizer.param_groups]
            self.rates = hash(
                (self.rates, *[each for each in rates if isinstance(each, (int, float))])
            )

    def check(self) -> None:
        """Collective, before an update. Compares the replicas if that is due, and warns if they
        differ."""
        parameters = self.reducer.parameters
        is_due = self.reducer.reductions >= self.due or not parameters.keys() <= self.known
        if not (self.enabled and is_due):
            return
        first = self.due == 0
        self.due = next_check(self.reducer.reductions, LONGEST_INTERVAL)
        with torch.inference_mode(False), torch.no_grad():
            if first or self.reducer.within is self.group:
                self._compare(first)
            else:  # under a synchronisation rule, only new parameters must be equal
                new = {name: each for name, each in parameters.items() if name not in self.known}
                self._adopt_new(list(_differing_weights(self.group, new)))
        self.known = set(parameters)

    def _compare(self, first: bool) -> None:
        """Collective. Makes new parameters and the first state equal, and warns of any drift."""
        if first:
            self._report_overwritten()
        if any(self.group.gather_integers(self.local, "the comparison of the replicas")):
            # Local steps under skip_synchronize() separate the replicas on purpose.
            self.enabled = False
            return
        distances = _distances(self.group, _differing_weights(self.group, self.reducer.parameters))
        self._adopt_new([name for name in distances if name not in self.known])
        if first and self._state_differs():
            self._adopt_state()
        drifted = {name: each for name, each in distances.items() if name in self.known}
        if cause := self._cause(drifted):
            self.enabled = False
            self._warn(drift_warning(self.steps + 1, *cause))
        self.checked_steps = self.steps
        self.rates = 0

    def _report_overwritten(self) -> None:
        pending = job().overwritten
        if names := [each.name for each in self.overwritten if each in pending]:
            self._warn(
                f"the ranks had different initial values of {listing(names)}, so all start from "
                "rank 0's; to copy the buffers too, call "
                "lockstep.broadcast_parameters(model.state_dict())"
            )
        pending[:] = [each for each in pending if each not in self.overwritten]
        self.overwritten = []

    def _adopt_new(self, names: list[str]) -> None:
        """Copies rank 0's values of parameters that were loaded, materialised or added after the
        optimizer was created."""
        for name in names:
            data = self.reducer.parameters[name].data
            data.copy_(broadcast_from(data, 0, self.group))
        if names:
            self._warn(
                f"the ranks computed their first gradients of {listing(names)} with different "
                "weights, and continue with rank 0's; call lockstep.broadcast_parameters() after "
                "creating or loading weights"
            )

    def _state_differs(self) -> bool:
        state = self.reducer.optimizer.state
        values = [state[each] for each in self.reducer.parameters.values() if each in state]
        sums = checksums(comparable(dict(enumerate(tensors_in(values)))).values())
        return not _all_equal(self.group, sums, "the comparison of optimizer state")

    def _adopt_state(self) -> None:
        """Copies rank 0's optimizer state if it has any. Typically, only rank 0 has loaded a
        checkpoint."""
        if self.group.gather_integers(
            len(self.reducer.optimizer.state), "the comparison of optimizer state"
        )[0]:
            copy_optimizer_state(self.reducer.optimizer, 0, self.group)
            self._warn(
                "the ranks had different optimizer state, so all start from rank 0's; call "
                "lockstep.broadcast_optimizer_state() after loading it, and load the LR scheduler "
                "on all ranks"
            )

    def _cause(self, distances: Mapping[str, float]) -> tuple[str, str] | None:
        """Collective. Returns the likely cause of a drift and its remedy, or None if the replicas
        are equal and will stay so."""
        optimizer = self.reducer.optimizer
        settings = {
            f"{RATE if key == 'lr' else repr(key)} of parameter group {i}": _as_numbers(group[key])
            for i, group in enumerate(optimizer.param_groups)
            for key in sorted(optimizer.defaults.keys() & group.keys())
        }
        for what, values in _differing(self.group, settings).items():
            other = next(rank for rank, each in enumerate(values) if repr(each) != repr(values[0]))
            remedy = SAME_INPUT if what.startswith(RATE) else "use the same value on all ranks"
            return f"{what} is {values[0]} on rank 0, but {values[other]} on rank {other}", remedy
        if not distances:
            return None
        effect = (
            f"the weights differ by up to {100 * max(distances.values()):.2g} % in "
            f"{listing(distances)}"
        )
        if not _all_equal(self.group, self.rates, "the comparison of learning rates"):
            reason = f"the learning rates differed after step {training_step(self.checked_steps)}"
            return f"{effect}, because {reason}", SAME_INPUT
        if self._state_differs():
            return f"{effect}, and the optimizer state differs too", (
                "after loading a checkpoint, call broadcast_parameters() and "
                "broadcast_optimizer_state(), and modify averaged gradients only in the same way "
                "on all ranks"
            )
        return effect, (
            "probably they were changed outside the optimizer, such as by load_state_dict() on one "
            "rank or by Embedding(max_norm=); call lockstep.broadcast_parameters() after that"
        )
