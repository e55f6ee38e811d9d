"""Tells whether the state of an exchange fits on the GPU, beside the script's own peak."""

from __future__ import annotations

import torch

from ..._base.compression_plan import CompressionPlan
from .codecs import Tensors

# Per value of a part: its payloads of up to 16 bits, as encoded, received, summed and gathered.
PAYLOAD_BYTES = 8
# The allocator cannot fill its segments completely, and NCCL allocates outside it.
SPARE_SHARE = 0.05


def _state_bytes(plan: CompressionPlan, compressor: str) -> int:
    """Returns the bytes per value of a running RMS or a residual: 2 for the integer formats."""
    settings = plan.on_device.get(compressor, {"feedback": True})
    if not (settings.get("normalise") or settings.get("feedback")):
        return 0
    return 2 if compressor.startswith("int") else 8  # at most an old and a new residual in fp32


def lack_of_gpu_memory(
    plan: CompressionPlan, parameters: Tensors, has_state: bool, has_bases: bool
) -> str:
    """Returns why the payloads do not fit, or an empty string. `has_state` adds the state of a new
    exchange, and `has_bases` the copy of the gradients that accumulation.py keeps."""
    needed, local = 0, []
    for name, each in parameters.items():
        shard = each.to_local() if hasattr(each, "to_local") else each
        local.append(shard)
        needed += shard.nbytes if has_bases else 0
        if has_state:
            needed += shard.numel() * _state_bytes(plan, plan.compressor_of(name, each))
    needed += PAYLOAD_BYTES * max(plan.part_values(local), *map(torch.numel, local))
    device = next(each.device for each in local if each.is_cuda)
    free, total = torch.cuda.mem_get_info(device)
    fraction = getattr(torch.cuda, "get_per_process_memory_fraction", lambda _: 1)(device)
    usable = min(free + torch.cuda.memory_reserved(device), fraction * total)
    room = (1 - SPARE_SHARE) * usable - torch.cuda.max_memory_allocated(device)
    if needed <= room:
        return ""
    return (
        f"it needs {needed / 2**20:,.0f} MiB of GPU memory, and the script's peak leaves "
        f"{max(room, 0) / 2**20:,.0f} MiB; a smaller batch per pass would make room"
    )
