"""When and how replicas are compared, in own loops and under `lockstep run`. Each route moves the
values itself."""

from __future__ import annotations

import torch

DRIFTING = "the replicas are drifting apart"
ROUNDING = 1e-5  # relative distance that different processors or thread counts may cause in fp32


def next_check(step: int, longest_interval: int) -> int:
    """The interval doubles, because most mistakes show in the first steps."""
    return step + min(max(step, 1), longest_interval)


def is_comparable(tensor: torch.Tensor) -> bool:
    """Dense and with data. Not a DTensor, which FSDP2 and tensor parallelism keep consistent
    themselves."""
    if torch.nn.parameter.is_lazy(tensor) or type(tensor.data) is not torch.Tensor:
        return False
    return (
        tensor.layout == torch.strided
        and not (tensor.is_meta or tensor.is_quantized)
        and tensor.numel() > 0
    )


def tolerance_of(tensor: torch.Tensor) -> float:
    return max(ROUNDING, torch.finfo(tensor.dtype).eps) if tensor.is_floating_point() else ROUNDING


def drift(own: torch.Tensor, other: torch.Tensor, tolerance: float) -> float:
    """The relative distance, or 0 if it is within the tolerance or NaN."""
    distance = float((own - other).norm() / torch.maximum(own.norm(), other.norm()))
    return distance if distance > tolerance else 0
