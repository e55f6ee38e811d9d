"""The outer optimizer: SGD with Nesterov momentum on the groups' mean delta.

With momentum m, its buffer b and the delta d = anchor - weights, as in trainer/sync/outer_step.h:

    b = m b + mean(d);   anchor = anchor - rate (mean(d) + m b);   weights = anchor
"""

from __future__ import annotations

import weakref
import zlib
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import torch
from torch.optim import Optimizer

from ..drift import checksums
from .links import Links
from .rule import Rule

FIRST_MOMENTS = ("momentum_buffer", "exp_avg")  # their keys in the optimizers of torch.optim


def _real(tensor: torch.Tensor) -> torch.Tensor:
    """Returns a real view of the tensor, whose changes autograd does not notice."""
    return torch.view_as_real(tensor.data) if tensor.is_complex() else tensor.data


@dataclass
class Entry:
    """The outer state of one parameter."""

    name: str
    parameter: torch.Tensor
    optimizer: weakref.ref[Optimizer]
    anchor: torch.Tensor  # in at least fp32
    momentum: torch.Tensor | None

    def delta(self, device: torch.device) -> torch.Tensor:
        """Returns anchor - weights in fp32, without the rounding error of 16-bit weights."""
        weights = _real(self.parameter).to(self.anchor.device)
        start = self.anchor.to(weights.dtype).to(self.anchor.dtype)
        return (start - weights).to(device, torch.float32).contiguous()

    def optimizer_state(self) -> dict[str, torch.Tensor]:
        """Returns the inner optimizer's tensors that have a value for each element."""
        state = getattr(self.optimizer(), "state", {}).get(self.parameter, {})
        return {
            key: each
            for key, each in state.items()
            if isinstance(each, torch.Tensor)
            and each.is_floating_point()
            and each.shape == self.parameter.shape
            and key != "step"
        }


class OuterOptimizer:
    """Owns the anchor and the momentum. Call its methods without autograd."""

    def __init__(self, rule: Rule) -> None:
        self.rule = rule
        self.entries: dict[int, Entry] = {}  # by the id() of a parameter
        self.saved: dict[str, Any] = {}  # the part of a loaded state that add() has not used yet
        self.restored = 0  # the number of parameters whose state add() has restored
        # The bytes of deltas since the optimizer state was averaged, in units of an uncompressed
        # one.
        self.deltas_sent = 0.0
        self.last_share = 0.0

    @property
    def device(self) -> torch.device:
        """Returns the device on which training began."""
        return next(iter(self.entries.values())).anchor.device

    def add(self, name: str, parameter: torch.Tensor, optimizer: Optimizer) -> None:
        """Begins to follow a parameter, which must be equal on all ranks.

        It takes the saved state only if the parameter has the value with which that was saved.
        """
        weights = _real(parameter)
        anchor = weights.to(torch.promote_types(weights.dtype, torch.float32), copy=True)
        momentum = torch.zeros_like(anchor) if self.rule.momentum else None
        saved = self.saved.pop(name, None)
        if saved is not None and [saved["checksum"]] == checksums([parameter]):
            self.restored += 1
            anchor.copy_(saved["anchor"])
            if momentum is not None and saved["momentum"] is not None:
                momentum.copy_(saved["momentum"])
        entry = Entry(name, parameter, weakref.ref(optimizer), anchor, momentum)
        self.entries[id(parameter)] = entry

    def state_dict(self) -> dict[str, Any]:
        """Returns the state for the current weights, which becomes `saved` in the next launch."""
        sums = self.checksums()
        return {
            each.name: {"checksum": checksum, "anchor": each.anchor, "momentum": each.momentum}
            for each, checksum in zip(self.entries.values(), sums)
        }

    def checksums(self) -> list[list[int]]:
        """Returns a checksum of each parameter. It waits for a GPU."""
        return checksums(each.parameter for each in self.entries.values())

    def layout(self) -> int:
        """Returns a hash of the tensors that the ranks would exchange."""
        shapes = [(each.name, each.anchor.shape) for each in self.entries.values()]
        state = list(self._optimizer_state()) if self.rule.optimizer_state == "average" else []
        return zlib.crc32(repr((shapes, state)).encode())

    def _optimizer_state(self) -> dict[str, torch.Tensor]:
        return {
            f"{key} of {entry.name}": each
            for entry in self.entries.values()
            for key, each in entry.optimizer_state().items()
        }

    def _weights(self) -> Mapping[str, torch.Tensor]:
        return {each.name: _real(each.parameter) for each in self.entries.values()}

    def is_state_due(self, compresses: bool) -> bool:
        """Returns whether the next outer step should also average the inner optimizer's state.

        The state is not compressed. So with a compressor, it waits until the deltas have taken
        twice its bytes, as in trainer/sync/delta_mean.cpp.
        """
        if self.rule.optimizer_state != "average" or not self.entries:
            return False
        buffers = len(self._optimizer_state()) / len(self.entries)
        return not compresses or self.deltas_sent + self.last_share >= 2 * buffers

    def step(self, links: Links, averages_state: bool) -> None:
        """Collective. Makes an outer step, after which all ranks have the same weights."""
        entries = list(self.entries.values())
        deltas = {each.name: each.delta(self.device) for each in entries}
        self.last_share = links.average(deltas, self.device, compresses=True)
        self.deltas_sent += self.last_share
        for each in entries:
            delta = deltas.pop(each.name).to(each.anchor.device)
            if each.momentum is not None:
                each.momentum.mul_(self.rule.momentum).add_(delta)
                delta.add_(each.momentum, alpha=self.rule.momentum)
            _real(each.parameter).copy_(each.anchor.sub_(delta, alpha=self.rule.rate))
        if averages_state:
            links.average(self._optimizer_state(), self.device)
            self.deltas_sent = 0
        elif self.rule.optimizer_state == "reset":
            for state in map(Entry.optimizer_state, entries):
                for key in state.keys() & FIRST_MOMENTS:
                    state[key].zero_()

    def average(self, links: Links) -> None:
        """Collective. Replaces the weights by their exact mean. The next outer step is unaffected,
        because the mean delta stays the same."""
        links.average(self._weights(), self.device)

    def restart(self, links: Links) -> None:
        """Collective. Begins again from the mean of the weights, without momentum and residuals."""
        self.average(links)
        links.planned = []
        for each in self.entries.values():
            each.anchor.copy_(_real(each.parameter))
            if each.momentum is not None:
                each.momentum.zero_()
