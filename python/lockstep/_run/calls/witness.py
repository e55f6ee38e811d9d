"""Checks by value that a part of a sum still is the gradient that observation has found there.

A *witness* samples a parameter's gradient in each backward pass. The summed tensor must then have a
multiple of the sum of the latest samples. So a line that suddenly sums other values stays exact.
"""

from __future__ import annotations

import collections
import enum

import torch
from torch import Tensor

VALUES = 64  # sampled from each gradient
MOST_PASSES = 256  # of one accumulation
# Rounding to bfloat16 in each of that many passes leaves this much of the squared cosine.
LEAST_FIT = 0.998


class Testimony(enum.Enum):
    FITS = enum.auto()
    DIFFERS = enum.auto()
    SILENT = enum.auto()  # all samples are zero, which proves nothing


class Witness:
    def __init__(self, offset: int, size: int) -> None:
        """It stands for `size` values of the gradient, from `offset` on."""
        self.offset, self.size = offset, size
        self.samples: collections.deque[Tensor] = collections.deque(maxlen=MOST_PASSES)
        generator = torch.Generator("cpu").manual_seed(size)
        self.places = torch.randint(size, (VALUES,), generator=generator, device="cpu")

    def _places_on(self, device: torch.device) -> Tensor:
        self.places = self.places.to(device)
        return self.places

    def see(self, gradient: Tensor | None) -> None:
        """A gradient hook. A layer that accumulates a weight's gradient itself returns None."""
        is_dense = gradient is not None and gradient.layout == torch.strided
        if gradient is not None and is_dense and gradient.numel() >= self.offset + self.size:
            places = self._places_on(gradient.device) + self.offset
            self.samples.appendleft(gradient.detach().take(places))

    def testify(self, values: Tensor) -> Testimony:
        """Compares the values with the samples, and then forgets those. It waits for a GPU. NaN and
        Inf differ; at places that are not sampled, the formats keep them."""
        seen = values.take(self._places_on(values.device)).cpu().double()
        sums = torch.stack([*self.samples] or [seen * 0]).to(seen).cumsum(0)  # of the last n
        self.samples.clear()
        if not seen.any():
            return Testimony.DIFFERS if sums[0].any() else Testimony.SILENT
        lengths = sums.square().sum(1) * seen.square().sum()
        fits = ((sums * seen).sum(1).square() >= LEAST_FIT * lengths) & (lengths > 0)
        return Testimony.FITS if seen.isfinite().all() and fits.any() else Testimony.DIFFERS
