"""When and how replicas are compared, in own loops and under `lockstep run`. Each route moves the
values itself."""

from __future__ import annotations

import torch

DRIFTING = "the replicas are drifting apart"
ROUNDING = 1e-5  # relative distance that different processors or thread counts may cause in fp32


def next_check(step: int, longest_interval: int) -> int:
    """Returns the step of the next comparison. The interval doubles, since most mistakes show
    early."""
    return step + min(max(step, 1), longest_interval)


def is_comparable(tensor: torch.Tensor) -> bool:
    """Returns whether a tensor is dense and has data. A DTensor is excluded, because FSDP2 and
    tensor parallelism keep it consistent themselves."""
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
    """Returns the relative distance of two tensors, or 0 if it is within the tolerance or NaN."""
    distance = float((own - other).norm() / torch.maximum(own.norm(), other.norm()))
    return distance if distance > tolerance else 0
