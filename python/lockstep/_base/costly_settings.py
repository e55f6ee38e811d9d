"""Detects the settings that slow down a run without showing in any phase of a step.
job/bottleneck/remedies.cpp has the messages for them.

The autograd graph shows the precision wherever the user has enabled autocast: under autocast, there
is a cast between a parameter and its matrix multiplication.
"""

from __future__ import annotations

import os
from typing import Any

import torch

MOST_NODES = 20_000
MULTIPLICATIONS = ("AddmmBackward0", "MmBackward0")
NOTABLE = 0.25  # a precision is reported if this share of the parameters' elements uses it


def _leaves(loss: torch.Tensor) -> tuple[list[torch.Tensor], list[torch.Tensor]]:
    """Returns the leaves of the loss's graph, and those of them that enter a matrix multiplication
    without a cast."""
    leaves, multiplied = [], {}
    pending: list[Any] = [] if loss.grad_fn is None else [loss.grad_fn]
    seen = set(pending)
    while pending and len(seen) < MOST_NODES:
        node = pending.pop()
        if type(node).__name__ == "AccumulateGrad":
            leaves.append(node.variable)
        for source, _ in node.next_functions:
            if source is not None and source not in seen:
                seen.add(source)
                pending.append(source)
            if type(node).__name__ in MULTIPLICATIONS:
                factor = (
                    source.next_functions[0][0] if type(source).__name__ == "TBackward0" else source
                )
                if type(factor).__name__ == "AccumulateGrad":
                    multiplied[factor] = factor.variable
    return leaves, list(multiplied.values())


def _lacks_tf32(device: torch.device) -> bool:
    """Returns whether this GPU supports TF32, but matrix multiplications are not allowed to use
    it."""
    if torch.version.hip or torch.cuda.get_device_capability(device) < (8, 0):
        return False
    # From PyTorch 2.9 on, reading allow_tf32 raises if the script has set fp32_precision.
    flags = torch.backends.cuda.matmul
    return bool(
        flags.fp32_precision != "tf32" if torch.__version__ >= "2.9" else not flags.allow_tf32
    )


def _elements(tensors: list[torch.Tensor]) -> int:
    return sum(each.numel() for each in tensors)


def costly_settings(loss: object) -> list[str]:
    """Returns the names of the costly settings that apply to this loss.

    Call it just before the backward pass, and rarely, because it visits the whole graph.
    """
    leaves, multiplied = _leaves(loss) if isinstance(loss, torch.Tensor) else ([], [])
    notable = NOTABLE * _elements(leaves)
    in_float64 = [each for each in leaves if each.dtype == torch.float64]
    in_float32 = [each for each in multiplied if each.is_cuda and each.dtype == torch.float32]
    blocks_launches = os.environ.get("CUDA_LAUNCH_BLOCKING") == "1"
    found = {
        "anomaly_detection": torch.is_anomaly_enabled(),
        "float64": _elements(in_float64) > notable,
        "no_tf32": _elements(in_float32) > notable and _lacks_tf32(in_float32[0].device),
        "launch_blocking": blocks_launches and any(each.is_cuda for each in leaves),
    }
    return [name for name, applies in found.items() if applies]
