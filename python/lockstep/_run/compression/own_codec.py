"""A user's compressor class as a codec of device_exchange.py."""

from __future__ import annotations

import zlib
from collections.abc import Mapping
from typing import Any

import torch
import torch.distributed as dist

from ..._base.own_compressor import OwnCompressor
from ..._base.torch_private import collective_count
from .codecs import Codec, Tensors
from .encoding import Padded
from .ranks import Ranks


class OwnCodec(Codec):
    """All-gathers the ranks' messages. The host waits for their sizes."""

    uses_axes = True

    def __init__(self, ranks: Ranks, tensors: Tensors, settings: Mapping[str, Any]) -> None:
        super().__init__(ranks, tensors)
        self.compressor = OwnCompressor(settings["class"])
        self.steps = 0
        if settings["feedback"]:
            self.state = [self.empty.new_zeros(sum(self.sizes.values()), dtype=torch.float32)]
        self.pending = self.empty  # the residual after this step

    def key(self) -> str:
        """Returns a text that must match for a stored state to be loaded into this codec."""
        return str((self.compressor.name, len(self.state), self.ranks.size, self.shapes))

    def _views(self, flat: torch.Tensor) -> dict[str, torch.Tensor]:
        parts = flat.split(list(self.sizes.values()))
        return {name: part.view(shape) for (name, shape), part in zip(self.shapes.items(), parts)}

    def _all_gather(self, mine: torch.Tensor) -> list[torch.Tensor]:
        """Collective. Returns the messages of all ranks, whose sizes may differ."""
        ranks = self.ranks
        if "cuda:gloo" in dist.get_backend_config(ranks.group):  # it lacks these collectives
            mine = mine.cpu()
        sizes = ranks.all_gather(torch.tensor([[len(mine)]], device=mine.device)).view(-1).tolist()
        padded = torch.nn.functional.pad(mine, (0, max(*sizes, 1) - len(mine)))
        rows = ranks.all_gather(padded[None]).to(self.empty.device)
        places = sorted(range(ranks.size), key=ranks.owners.__getitem__)
        return [rows[place, : sizes[place]] for place in places]

    def _collectives(self) -> int:
        try:
            return collective_count(self.ranks.group)
        except RuntimeError:  # not every backend counts them
            return 0

    def _average(self, values: Padded) -> torch.Tensor:
        """Collective. Encodes gradient plus residual, all-gathers that, and decodes the mean."""
        self.pending = values.flat().float()
        for residual in self.state:
            self.pending += residual
        self.steps += 1
        seed = zlib.crc32(
            f"{torch.initial_seed()} {dist.get_rank()} {self.steps} {self.key()}".encode()
        )
        before = self._collectives()
        message = self.compressor.encode(self._views(self.pending), seed)
        self.ranks.is_counted &= self._collectives() == before
        messages = self._all_gather(message)
        mean = torch.empty_like(self.pending)
        self.compressor.decode(messages, self.ranks.rank, list(self._views(mean).values()))
        values.assign(mean)
        if not self.state:
            self.pending = self.empty
        return mean

    def end_step(self, is_finite: torch.Tensor) -> None:
        for residual in self.state if len(self.pending) else ():
            torch.where(is_finite, self.pending, residual, out=residual)
        self.pending = self.empty

    def state_dict(self) -> dict[str, Any]:
        attributes = self.compressor.states()
        return dict(key=self.key(), steps=self.steps, attributes=attributes, residuals=self.state)

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        self.steps, self.compressor.saved = state["steps"], state["attributes"]
        self.state = [residual.to(self.empty.device) for residual in state["residuals"]]
