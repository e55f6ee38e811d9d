"""Checks by value that a part of a sum still is the gradient that observation has found there.

A *witness* samples a parameter's gradient in each backward pass. The summed tensor must then have a
multiple of the sum of the latest samples. So a line that suddenly sums other values stays exact.
"""

from __future__ import annotations

import collections
import weakref

import torch
from torch import Tensor

VALUES = 64  # sampled from each gradient
MOST_PASSES = 256  # of one accumulation
# Rounding to bfloat16 in each of that many passes leaves this much of the squared cosine.
LEAST_FIT = 0.998


class Witness:
    def __init__(self, parameter: Tensor, offset: int, size: int) -> None:
        """It stands for `size` values of the gradient, from `offset` on."""
        self.parameter, self.offset, self.size = weakref.ref(parameter), offset, size
        self.samples: collections.deque[Tensor] = collections.deque(maxlen=MOST_PASSES)
        generator = torch.Generator("cpu").manual_seed(size)
        self.places = torch.randint(size, (VALUES,), generator=generator, device="cpu")

    def _places_on(self, device: torch.device) -> Tensor:
        self.places = self.places.to(device)
        return self.places

    def see(self, gradient: Tensor) -> None:
        if gradient.layout == torch.strided and gradient.numel() >= self.offset + self.size:
            places = self._places_on(gradient.device) + self.offset
            self.samples.appendleft(gradient.detach().take(places))

    def confirms(self, values: Tensor) -> bool:
        """Returns whether the values fit the samples, which it then forgets. The zeros of an unused
        parameter fit. NaN and Inf do not; at places that are not sampled, the formats keep them."""
        seen = values.take(self._places_on(values.device)).cpu().double()
        sums = torch.stack([*self.samples] or [seen * 0]).to(seen).cumsum(0)  # of the last n
        self.samples.clear()
        lengths = sums.square().sum(1) * seen.square().sum()
        fits = ((sums * seen).sum(1).square() >= LEAST_FIT * lengths) & (lengths > 0)
        return bool(seen.isfinite().all() and (fits.any() or not seen.any()))
