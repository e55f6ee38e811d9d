"""Fingerprints of the tensors that checkpoints leave out: frozen parameters and large constant
buffers.

model() must rebuild them. A fingerprint tolerates rounding, because they may be computed on another
kind of CPU.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable

import torch

from .variables import Variable

FINGERPRINTS = ":fingerprints"
CHUNK = 1 << 18  # elements; bounds the temporary memory
TOLERANCE = 1e-6


def name_key(variable: Variable) -> int:
    return zlib.crc32(variable.name.encode()) >> 8  # 24 bits are exact in f32


def fingerprints(variables: Iterable[Variable]) -> torch.Tensor:
    """Returns one row per variable: the hash of its name, a weighted sum, and the sum of
    magnitudes."""
    rows = []
    weights = torch.arange(CHUNK, dtype=torch.float64).square_().remainder_(1009).div_(504).sub_(1)
    for variable in variables:
        tensor = variable.get().detach()
        if tensor.layout != torch.strided:
            tensor = tensor.to_sparse_coo().coalesce().values()
        if tensor.is_complex():
            tensor = torch.view_as_real(tensor)
        elif tensor.is_quantized:
            tensor = tensor.dequantize()
        weights = weights.to(tensor.device)
        sums = weights.new_zeros(2)
        for chunk in tensor.reshape(-1).split(CHUNK):
            # Attention masks hold huge numbers, whose sum would overflow.
            values = chunk.double().nan_to_num().clamp_(-1e18, 1e18)
            sums += torch.stack([values @ weights[: len(values)], values.abs().sum()])
        rows.append([name_key(variable), *sums.tolist()])
    return torch.tensor(rows, dtype=torch.float32).reshape(-1, 3)


def changed(variables: list[Variable], saved: torch.Tensor) -> list[str]:
    """Returns the names of the variables that have no matching row in `saved`."""
    saved = saved.cpu()
    names = []
    for variable, row in zip(variables, fingerprints(variables)):
        candidates = saved[saved[:, 0] == row[0]]
        if not ((candidates - row).abs() <= TOLERANCE * row[2]).all(1).any():
            names.append(variable.name)
    return names
