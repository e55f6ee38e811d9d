"""The outer optimizer: SGD with Nesterov momentum on the groups' mean delta.

With momentum m, its buffer b and the delta d = anchor - weights, as in trainer/sync/outer_step.h:

    b = m b + mean(d);   anchor = anchor - rate (mean(d) + m b);   weights = anchor
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Any

import torch

from ..drift import checksums, real
from ..library import library
from .links import Links, Tensors
from .optimizers import FIRST_MOMENTS
from .rule import Rule


@dataclass
class Entry:
    """The outer state of one parameter."""

    name: str
    parameter: torch.Tensor
    anchor: torch.Tensor  # in at least fp32
    momentum: torch.Tensor | None
    updated_at: int = 0  # the number of backward passes at its last step

    def delta(self, device: torch.device) -> torch.Tensor:
        """Returns anchor - weights in fp32, without the rounding error of 16-bit weights."""
        weights = real(self.parameter).to(self.anchor.device)
        start = self.anchor.to(weights.dtype).to(self.anchor.dtype)
        return (start - weights).to(device, torch.float32).contiguous()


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
        self.always_averages_state = False  # the optimizer's state holds earlier weights

    def parameters(self) -> dict[str, torch.Tensor]:
        return {each.name: each.parameter for each in self.entries.values()}

    def add(self, name: str, parameter: torch.Tensor) -> None:
        """Begins to follow a parameter, which must be equal on all ranks.

        It takes the saved state only if the parameter has the value with which that was saved.
        """
        weights = real(parameter)
        anchor = weights.to(torch.promote_types(weights.dtype, torch.float32), copy=True)
        momentum = torch.zeros_like(anchor) if self.rule.momentum else None
        saved = self.saved.pop(name, None)
        if saved is not None and [saved["checksum"]] == checksums([parameter]):
            self.restored += 1
            anchor.copy_(saved["anchor"])
            if momentum is not None and saved["momentum"] is not None:
                momentum.copy_(saved["momentum"])
        self.entries[id(parameter)] = Entry(name, parameter, anchor, momentum)

    def state_dict(self) -> dict[str, Any]:
        """Returns the state for the current weights, which becomes `saved` in the next launch."""
        sums = checksums(self.parameters().values())
        return {
            each.name: {"checksum": checksum, "anchor": each.anchor, "momentum": each.momentum}
            for each, checksum in zip(self.entries.values(), sums)
        }

    def is_state_due(self, compresses: bool, tensors: int) -> bool:
        """Returns whether the next outer step should average the inner optimizer's `tensors`.

        The state is not compressed. So with a compressor, it waits until the deltas have taken
        twice its bytes, as in trainer/sync/delta_mean.cpp.
        """
        if self.always_averages_state or self.rule.optimizer_state != "average":
            return self.always_averages_state
        buffers = tensors / max(len(self.entries), 1)
        if compresses and buffers and self.last_share:  # a study must measure that many steps
            periods = math.ceil(2 * buffers / self.last_share)
            library().lockstep_private_log_cycle(periods * self.rule.period)
        return not compresses or self.deltas_sent + self.last_share >= 2 * buffers

    def _named(self, names: list[str]) -> list[Entry]:
        entries = {each.name: each for each in self.entries.values()}
        return [entries[name] for name in names]

    def step(self, links: Links, names: list[str]) -> None:
        """Collective. Makes an outer step, after which these parameters are equal on all ranks."""
        entries = self._named(names)
        deltas = {each.name: each.delta(links.device) for each in entries}
        self.last_share = links.average(deltas, compresses=True)
        self.deltas_sent += self.last_share
        for each in entries:
            delta = deltas.pop(each.name).to(each.anchor.device)
            if each.momentum is not None:
                each.momentum.mul_(self.rule.momentum).add_(delta)
                delta.add_(each.momentum, alpha=self.rule.momentum)
            real(each.parameter).copy_(each.anchor.sub_(delta, alpha=self.rule.rate))

    def restart(self, links: Links, names: list[str]) -> None:
        """Collective. Begins again from the mean of the weights, without momentum and residuals."""
        links.average({each.name: real(each.parameter) for each in self._named(names)})
        links.planned = []
        for each in self.entries.values():
            each.anchor.copy_(real(each.parameter))
            if each.momentum is not None:
                each.momentum.zero_()

    def update_state(self, links: Links, state: Tensors, averages: bool) -> None:
        """Collective. Averages, resets or keeps the inner optimizer's state after an outer step."""
        if averages:
            links.average(state)
            self.deltas_sent = 0
        elif self.rule.optimizer_state == "reset":
            for name, each in state.items():
                if name.partition(" ")[0] in FIRST_MOMENTS:
                    each.zero_()
