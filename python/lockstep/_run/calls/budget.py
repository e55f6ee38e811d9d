"""How much memory the copies of a lane may take, on the host and on the GPU."""

from __future__ import annotations

from ctypes import byref, c_int64

import torch

from ..._base.library import call_private
from ..compression import memory
from ..distributed.context import Context
from .copies import Usage

# Of the memory that the script leaves. The rest is for its checkpoints, loaders and evaluations.
MEMORY_SHARE = 0.5


def free_host_bytes(context: Context) -> int:
    """Returns this rank's share of the free memory of its node, within the job's limit."""
    groups, free = context.groups, c_int64()
    ranks = groups.hosts.count(groups.hosts[groups.world.place.rank])
    limit = c_int64(int(context.options.memory_gib * 2**30))
    call_private("free_memory", limit, ranks, byref(free))
    return max(free.value, 0) // ranks


class Budget:
    """Each lane of the rank gets an equal part."""

    def __init__(self, context: Context, device: torch.device) -> None:
        self.context, self.device = context, device
        self.least_on_gpu = float("inf")  # a script may reset its peak, or empty its cache

    def gpu_bytes(self, usage: Usage) -> int:
        """Returns what the slots may take on the GPU. That only ever falls."""
        if self.device.type != "cuda":
            return 0
        left = min(memory.room_on(self.device), torch.cuda.mem_get_info(self.device)[0])
        available = left / len(self.context.gathers) + usage.slot_bytes(on_gpu=True)
        self.least_on_gpu = min(self.least_on_gpu, MEMORY_SHARE * available)
        return int(self.least_on_gpu)

    def total_bytes(self, usage: Usage) -> int:
        """Returns what the slots may take in both memories, after the lane's buffers."""
        held = usage.slot_bytes(on_gpu=False) + usage.buffer_bytes
        available = free_host_bytes(self.context) / len(self.context.gathers) + held
        return max(int(MEMORY_SHARE * available) - usage.buffer_bytes, 0) + self.gpu_bytes(usage)
