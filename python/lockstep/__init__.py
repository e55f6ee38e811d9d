"""Data-parallel training of PyTorch models over MPI. See docs/guides/own-loop.md and docs/guides/pytorch.md."""

import importlib
from typing import TYPE_CHECKING

from ._job import allgather_object, barrier, broadcast_object, init, is_initialized, local_rank, local_size
from ._job import rank, shutdown, size
from ._library import LockstepError

if TYPE_CHECKING:
    from ._batch_norm import SyncBatchNorm
    from ._collectives import Average, Sum, allgather, allreduce, allreduce_, broadcast, broadcast_
    from ._collectives import broadcast_optimizer_state, broadcast_parameters
    from ._optimizer import Compression, DistributedOptimizer
else:

    def __getattr__(name):
        """Imports PyTorch only when a name that needs it is used."""
        if name not in __all__:
            raise AttributeError(f"module 'lockstep' has no attribute '{name}'")
        modules = {"Compression": "._optimizer", "DistributedOptimizer": "._optimizer", "SyncBatchNorm": "._batch_norm"}
        module = modules.get(name, "._collectives")
        return globals().setdefault(name, getattr(importlib.import_module(module, __name__), name))


__all__ = [
    "Average",
    "Compression",
    "DistributedOptimizer",
    "LockstepError",
    "Sum",
    "SyncBatchNorm",
    "allgather",
    "allgather_object",
    "allreduce",
    "allreduce_",
    "barrier",
    "broadcast",
    "broadcast_",
    "broadcast_object",
    "broadcast_optimizer_state",
    "broadcast_parameters",
    "init",
    "is_initialized",
    "local_rank",
    "local_size",
    "rank",
    "shutdown",
    "size",
]
