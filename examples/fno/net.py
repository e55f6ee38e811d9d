"""A Fourier neural operator (Li et al., 2021) that adds a correction to a field.

There is no dataset(): Lockstep reads, normalises and shards the HDF5 files that the config names.
"""

from typing import Any

import torch
import torch.nn.functional as F
from torch import Tensor, nn


class FourierLayer(nn.Module):
    """Mixes the channels at each of the lowest frequencies, and at each grid point."""

    def __init__(self, width: int, modes: int) -> None:
        super().__init__()
        self.modes = modes
        self.weight = nn.Parameter(
            torch.randn(2 * modes, modes, width, width, dtype=torch.complex64) / width
        )
        self.pointwise = nn.Conv2d(width, width, 1)

    def forward(self, x: Tensor) -> Tensor:
        spectrum = torch.fft.rfft2(x.float())  # there is no bfloat16 FFT
        low = (..., torch.arange(-self.modes, self.modes, device=x.device), slice(self.modes))
        mixed = torch.zeros_like(spectrum)
        mixed[low] = torch.einsum("biyx,yxio->boyx", spectrum[low], self.weight)
        return F.gelu(torch.fft.irfft2(mixed, s=x.shape[-2:]) + self.pointwise(x))


class FourierOperator(nn.Module):
    def __init__(self, channels: int, width: int, modes: int, layers: int) -> None:
        super().__init__()
        self.lift = nn.Conv2d(channels, width, 1)
        self.layers = nn.Sequential(*(FourierLayer(width, modes) for _ in range(layers)))
        self.project = nn.Conv2d(width, channels, 1)

    def forward(self, field: Tensor) -> Tensor:
        return field + self.project(self.layers(self.lift(field)))


def model(task: Any) -> nn.Module:
    channels, *grid = task.input
    if 2 * task.args.modes > min(grid):
        raise ValueError(
            f"a grid of {grid} has at most {min(grid) // 2} modes: lower model.torch.args.modes"
        )
    return FourierOperator(channels, **task.args)
