"""Tells whether the state and the pieces of an exchange fit beside the script's peak on a GPU."""

from __future__ import annotations

import torch

from ..._base.compression_plan import CompressionPlan
from .codecs import Tensors
from .pieces import PIECE_VALUES

# Per value of a piece: a copy in fp32, and its payloads of up to 16 bits, as encoded, received,
# summed and gathered.
PIECE_BYTES = 12
# The allocator cannot fill its segments completely, and NCCL allocates outside it.
SPARE_SHARE = 0.05


def _state_bytes(plan: CompressionPlan, compressor: str) -> int:
    """Returns the bytes per value of a running RMS or a residual: 2 for the integer formats."""
    settings = plan.on_device.get(compressor, {"feedback": True})
    if not (settings.get("normalise") or settings.get("feedback")):
        return 0
    return 2 if compressor.startswith("int") else 8  # at most an old and a new residual in fp32


def _local(parameters: Tensors) -> dict[str, torch.Tensor]:
    """Returns this rank's shards of DTensors, and other tensors as they are."""
    return {
        name: each.to_local() if hasattr(each, "to_local") else each
        for name, each in parameters.items()
    }


def lasting_bytes(
    plan: CompressionPlan, parameters: Tensors, has_state: bool, has_bases: bool
) -> int:
    """Returns what compression keeps between steps. `has_state` adds the state of a new exchange,
    and `has_bases` the copy of the gradients that accumulation.py keeps."""
    needed = 0
    for name, shard in _local(parameters).items():
        if has_bases:
            needed += shard.nbytes
        if has_state:
            needed += shard.numel() * _state_bytes(plan, plan.compressor_of(name, parameters[name]))
    return needed


def exchange_piece_bytes(plan: CompressionPlan, parameters: Tensors) -> int:
    """Returns the temporary bytes of an exchange. `auto` joins pieces on a link with a long
    latency, and a compressor that needs the shapes takes each tensor whole."""
    shards = _local(parameters).values()
    sizes = [each.numel() for each in shards]
    values = max(min(sum(sizes), PIECE_VALUES), plan.part_values(shards))
    return PIECE_BYTES * (values if plan.suits_any_layout else max(values, *sizes))


def scatter_piece_bytes(parameters: Tensors, piece_values: int) -> int:
    """Returns the temporary bytes of a reduce-scatter, whose input has the whole gradients."""
    return PIECE_BYTES * min(sum(each.numel() for each in parameters.values()), piece_values)


def room_bytes(parameters: Tensors) -> float:
    """Returns the memory that the script's peak leaves on the GPU of these parameters."""
    return room_on(next(each.device for each in _local(parameters).values() if each.is_cuda))


def room_on(device: torch.device) -> float:
    """Returns the memory that the script's peak leaves on a GPU."""
    free, total = torch.cuda.mem_get_info(device)
    fraction = getattr(torch.cuda, "get_per_process_memory_fraction", lambda _: 1)(device)
    usable = min(free + torch.cuda.memory_reserved(device), fraction * total)
    return max((1 - SPARE_SHARE) * usable - torch.cuda.max_memory_allocated(device), 0)


def lack_of_memory(needed: int, room: float) -> str:
    """Returns why `needed` bytes do not fit, or an empty string."""
    if needed <= room:
        return ""
    return (
        f"it needs {needed / 2**20:,.0f} MiB of GPU memory, and the script's peak leaves "
        f"{room / 2**20:,.0f} MiB; a smaller batch per pass would make room"
    )
