"""Sends a script's gradients with the compressors and the collectives of liblockstep."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping

import torch

from ..._base.buckets import Bucket
from ..._base.exchange import Exchange

RATE = 1.0  # residuals are not weighted by the learning rate, as in PyTorch's own PowerSGD hook


def _filled(bucket: Bucket, gradients: Mapping[str, torch.Tensor]) -> torch.Tensor:
    """Returns the bucket's flat tensor, filled with the gradients.

    On a CPU, copying a whole bucket costs more than a call per gradient, so it is filled in place.
    """
    parts = [gradients.get(name) for name in bucket.names]
    if not all(each is not None and each.is_cpu for each in parts):
        return bucket.pack(parts)
    end = 0
    for name, place in bucket.ranges.items():
        bucket.flat[end : place.start].zero_()  # the padding is undefined after a step
        bucket.views[name].copy_(gradients[name])
        end = place.stop
    return bucket.flat


@contextlib.contextmanager
def exclusively(device: torch.device) -> Iterator[None]:
    """Keeps the GPU free of other work during the block.

    Kernels of two NCCL communicators, here PyTorch's and ours, can deadlock if they run together.
    """
    if device.type == "cuda":
        torch.cuda.synchronize(device)
    yield
    if device.type == "cuda":
        torch.cuda.synchronize(device)


class LibraryExchange:
    """Starts each bucket of an Exchange once its gradients are there."""

    def __init__(self, exchange: Exchange, ranks: int) -> None:
        self.exchange = exchange
        self.ranks = ranks
        self.sent = 0  # buckets of this step

    def send(self, gradients: Mapping[str, torch.Tensor], complete: bool) -> None:
        """Collective. Starts the ready buckets. If `complete`, it also writes all the averages."""
        device = self.exchange.channel.device  # the CPU, unless the exchange runs on the GPU
        if complete:
            with exclusively(device):
                self._start(gradients, complete)
                self.exchange.finish(gradients, self.ranks, RATE)
            self.sent = 0
        elif self.exchange.overlap and device.type != "cuda":
            # On a GPU nothing starts early, because PyTorch may use NCCL until the backward pass
            # ends.
            self._start(gradients, complete)

    def _start(self, gradients: Mapping[str, torch.Tensor], complete: bool) -> None:
        for bucket in self.exchange.buckets[self.sent :]:
            if not (complete or all(name in gradients for name in bucket.names)):
                return
            self.exchange.send(self.sent, _filled(bucket, gradients), RATE)
            self.sent += 1

    def bytes_sent(self) -> int:
        self.exchange.wait_for_readers()
        return self.exchange.bytes_sent()

    def running_squares(self) -> dict[str, torch.Tensor]:
        return self.exchange.running_squares()

    def free(self) -> None:
        self.exchange.free()
