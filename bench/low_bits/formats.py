"""Simulates the exchanges of the table in one process, without any code of Lockstep.

An exchange takes the gradients of all ranks as [ranks, blocks, BLOCK], and returns their mean.
"""

from __future__ import annotations

import functools
import math
from dataclasses import dataclass

import torch
from torch import Tensor

BLOCK = 256
# The distance between the levels with the least squared error for a standard normal value.
SPACING = {2: 0.9957, 4: 0.3352, 8: 0.0308}
# The most that dividing by the units may multiply a block's squared error by.
MISFIT = {2: 2, 4: 16, 8: 1024}
TINY = 1e-30


@functools.lru_cache(maxsize=None)
def _factors(device: torch.device) -> tuple[Tensor, Tensor]:
    """Returns the orthogonal Hadamard matrix of 16 rows, and a block's random signs."""
    matrix = torch.ones(1, 1, device="cpu")
    for _ in range(4):
        matrix = torch.cat([torch.cat([matrix, matrix], 1), torch.cat([matrix, -matrix], 1)])
    signs = torch.randn(BLOCK, generator=torch.Generator().manual_seed(0), device="cpu").sign()
    return (matrix / 4).to(device), signs.to(device)


def transform(blocks: Tensor) -> Tensor:
    """Returns the Hadamard transform of each block, which is its own inverse."""
    matrix, _ = _factors(blocks.device)
    halfway = blocks.reshape(-1, 16, 16) @ matrix
    return (halfway.mT.contiguous() @ matrix).view(blocks.shape)


def energy(blocks: Tensor) -> Tensor:
    """Returns the mean square of each block."""
    return torch.linalg.vector_norm(blocks, dim=-1, keepdim=True).square() / BLOCK


class Exchange:
    """The exact mean."""

    def mean(self, gradients: Tensor) -> Tensor:
        return gradients.mean(0)


class Feedback(Exchange):
    """int4 with feedback=true: the largest rotated value of a block sets its scale."""

    def __init__(self) -> None:
        self.residuals: Tensor | float = 0
        self.owners: Tensor | float = 0

    @staticmethod
    def rounded(blocks: Tensor) -> Tensor:
        step = torch.linalg.vector_norm(blocks, math.inf, dim=-1, keepdim=True) / 7 + TINY
        return (blocks / step).round_().mul_(step)

    def mean(self, gradients: Tensor) -> Tensor:
        _, signs = _factors(gradients.device)
        values = transform(gradients * signs).add_(self.residuals)
        sent = self.rounded(values)
        wanted = sent.mean(0).add_(self.owners)
        mean = self.rounded(wanted)
        self.residuals, self.owners = values.sub_(sent), wanted.sub_(mean)
        return transform(mean).mul_(signs)


@dataclass
class Unbiased(Exchange):
    """Unbiased rounding without feedback. The defaults are those of comm/compress/codes.h."""

    bits: int
    normalise: bool = True
    decay: float = 0.98
    floor: float = 2**-28
    growth: float = 16
    guard: float = 1  # a factor of MISFIT
    fill: int = 8

    def __post_init__(self) -> None:
        self.age = 0
        self.squares = torch.zeros(1, BLOCK)

    def rounded(self, blocks: Tensor) -> Tensor:
        is_filling = self.normalise and self.age < self.fill
        bits = 8 if is_filling else self.bits
        _, signs = _factors(blocks.device)
        if self.normalise:
            units = self.squares.clamp(min=self.floor).sqrt_().mul_(signs)
            # The squared error grows by this factor if the units do not fit the values.
            misfit = energy(blocks / units) * energy(units) / (energy(blocks) + TINY)
            fits = (misfit <= MISFIT[bits] * self.guard).float()
            signs = torch.addcmul(signs * (1 - fits), units, fits)
        rotated = transform(blocks / signs)
        squares = energy(rotated)
        codes = (rotated / (SPACING[bits] * squares.sqrt() + TINY)).floor_()
        codes = codes.clamp_(-(2 ** (bits - 1)), 2 ** (bits - 1) - 1).add_(0.5)
        scale = squares / (rotated.mul_(codes).mean(-1, keepdim=True) + TINY)
        return transform(codes).mul_(scale).mul_(signs)

    def mean(self, gradients: Tensor) -> Tensor:
        mean = self.rounded(torch.stack([self.rounded(each) for each in gradients]).mean(0))
        if self.normalise:
            old, largest = self.squares.clamp(min=self.floor), mean.abs().amax(-1, keepdim=True)
            new = (mean / (largest + TINY)).square()
            if self.age >= self.fill:
                new = new.minimum(self.growth * old)
            new = torch.lerp(old, new, max(1 - self.decay, 1 / (self.age + 1)))
            self.squares = torch.where(largest > TINY, new, old).bfloat16().float()
        self.age += 1
        return mean


class PowerSgd(Exchange):
    """PowerSGD with feedback. It is linear, so the mean gradient determines its result."""

    def __init__(self, rank: int, matrices: list[tuple[int, torch.Size]], exact_steps: int) -> None:
        """`matrices` has the first index and the shape of each tensor."""
        self.matrices = matrices
        self.factors = [torch.randn(shape[1:].numel(), rank) for _, shape in matrices]
        self.residual: Tensor | float = 0
        self.exact_steps = exact_steps

    def mean(self, gradients: Tensor) -> Tensor:
        wanted = gradients.mean(0).add_(self.residual)
        self.exact_steps -= 1
        if self.exact_steps >= 0:
            return wanted
        mean = torch.zeros_like(wanted)
        for index, (first, shape) in enumerate(self.matrices):
            place = slice(first, first + shape.numel())
            matrix = wanted.view(-1)[place].view(shape[0], -1)
            columns: list[Tensor] = []
            for column in (matrix @ self.factors[index]).T:
                for earlier in columns:
                    column = column - earlier * (earlier @ column)
                columns.append(column / (column.norm() + TINY))
            left = torch.stack(columns, 1)
            self.factors[index] = matrix.T @ left
            mean.view(-1)[place] = (left @ self.factors[index].T).view(-1)
        self.residual = wanted - mean
        return mean
