"""A user's compressor class as a codec of device_exchange.py, and its state across a requeue.

The script's checkpoint does not have that state. So at a graceful stop, each rank stores it in the
run directory with a checksum of its weights. A launch that begins from other weights ignores it.
"""

from __future__ import annotations

import contextlib
import pickle
import zlib
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import torch
import torch.distributed as dist
from torch import load as unpatched_load, save as unpatched_save
from torch.optim import Optimizer

from ..._base.drift import checksums
from ..._base.kept.code import replacing
from ..._base.own_compressor import OwnCompressor
from ..._base.run_files import COMPRESSOR_STATE_FILE
from ..observers import Observer
from ..run_directory import RunDirectory
from .device_codecs import Codec, Ranks, Tensors
from .device_encoding import Padded

codecs: list[OwnCodec] = []  # of this launch, in the order of their creation
stored: list[dict[str, Any]] = []  # their states at the last stop


class OwnCodec(Codec):
    """All-gathers the ranks' messages. The host waits for their sizes."""

    def __init__(self, ranks: Ranks, tensors: Tensors, settings: Mapping[str, Any]) -> None:
        super().__init__(ranks, tensors)
        self.compressor = OwnCompressor(settings["class"])
        self.steps = 0
        if settings["feedback"]:
            self.state = [self.empty.new_zeros(sum(self.sizes.values()), dtype=torch.float32)]
        self.pending = self.empty  # the residual after this step
        for each in stored:
            if each["key"] == self._key():
                self.steps, self.compressor.saved = each["steps"], each["attributes"]
                self.state = [residual.to(self.empty.device) for residual in each["residuals"]]
                stored.remove(each)
                break
        codecs.append(self)

    def _key(self) -> str:
        return str((self.compressor.name, len(self.state), self.ranks.size, self.shapes))

    def _views(self, flat: torch.Tensor) -> dict[str, torch.Tensor]:
        parts = flat.split(list(self.sizes.values()))
        return {name: part.view(shape) for (name, shape), part in zip(self.shapes.items(), parts)}

    def _all_gather(self, mine: torch.Tensor) -> list[torch.Tensor]:
        """Collective. Returns the messages of all ranks, whose sizes may differ."""
        if "cuda:gloo" in dist.get_backend_config(self.ranks.group):  # it has no all-to-all
            mine = mine.cpu()
        flat = self.ranks._replace(per_node=self.ranks.size)
        sizes = flat.all_gather(torch.tensor([[len(mine)]], device=mine.device)).view(-1).tolist()
        received, sent = mine.new_empty(sum(sizes)), [len(mine)] * len(sizes)
        dist.all_to_all_single(received, mine.repeat(len(sizes)), sizes, sent, self.ranks.group)
        self.bytes = (len(sizes) - 1) * (len(mine) + 8)
        return list(received.to(self.empty.device).split(sizes))

    def _average(self, values: Padded) -> torch.Tensor:
        self.pending = values.flat().float()
        for residual in self.state:
            self.pending += residual
        self.steps += 1
        seed = zlib.crc32(
            f"{torch.initial_seed()} {dist.get_rank()} {self.steps} {self._key()}".encode()
        )
        messages = self._all_gather(self.compressor.encode(self._views(self.pending), seed))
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
        return dict(key=self._key(), steps=self.steps, attributes=attributes, residuals=self.state)


def _checksums(optimizer: Optimizer) -> list[list[int]]:
    weights = (each.detach() for group in optimizer.param_groups for each in group["params"])
    return checksums(each.to_local() if hasattr(each, "to_local") else each for each in weights)


class OwnState(Observer):
    """Reads the stored state before the first step, and replaces it at the end of the launch."""

    def __init__(self, directory: RunDirectory) -> None:
        self.directory = directory
        self.path = Path(directory.path, COMPRESSOR_STATE_FILE.format(directory.rank))
        self.optimizer: Optimizer | None = None

    def before_step(self, completed: int, optimizer: Optimizer) -> None:
        is_first, self.optimizer = self.optimizer is None, self.optimizer or optimizer
        if not (is_first and self.path.exists()):
            return
        with contextlib.suppress(OSError, RuntimeError, EOFError, pickle.UnpicklingError):
            found = unpatched_load(self.path, "cpu", weights_only=True)
            stored[:] = found["codecs"] if found["weights"] == _checksums(optimizer) else []
        self.directory.note(
            "the compressor continues with its state of the last stop"
            if stored
            else "the compressor begins anew, because the weights are not those of the last stop"
        )

    def finish(self, stopped: bool) -> None:
        if not stopped:
            self.path.unlink(missing_ok=True)
        elif self.optimizer is not None and (codecs or stored):
            states = [each.state_dict() for each in codecs] + stored
            try:
                with replacing(self.path) as partial, partial.open("wb") as file:
                    unpatched_save({"weights": _checksums(self.optimizer), "codecs": states}, file)
            except (OSError, RuntimeError) as error:
                self.directory.print(f"warning: cannot store the compressor's state: {error}")
