"""Data-parallel training of PyTorch models over MPI. See docs/guides/own-loop.md and
docs/guides/pytorch.md."""

import importlib
from typing import TYPE_CHECKING

from . import _old_paths
from ._base.job import is_initialized, local_rank, local_size, rank, shutdown, size
from ._base.library import LockstepError
from ._base.process_sets import (
    ProcessSet,
    add_process_set,
    allgather_object,
    barrier,
    broadcast_object,
)
from ._base.process_sets import global_process_set, remove_process_set
from ._base.stop import saved, should_stop
from ._base.validation import log_validation
from ._loop.lifetime import init
from ._loop.queries import (
    ccl_built,
    cross_rank,
    cross_size,
    cuda_built,
    ddl_built,
    gloo_built,
    gloo_enabled,
)
from ._loop.queries import (
    is_homogeneous,
    mpi_built,
    mpi_enabled,
    mpi_threads_supported,
    nccl_built,
    rocm_built,
)
from ._run.attached.arming import attach

_old_paths.install()

__version__ = "0.9.0"  # a test compares it with that of CMakeLists.txt

HorovodInternalError = LockstepError
"""Horovod's name for `LockstepError`."""

_TORCH_MODULES = (
    "._base.reduction",
    "._base.compression",
    "._loop.calls",
    "._loop.broadcasts",
    "._loop.asynchronous",
    "._base.batch_norm",
    "._loop.optimizer",
    "._run.compression.fsdp",
)
_TIMELINE = "use torch.profiler"
_ABSENT = {
    "join": (
        "give all ranks equally many batches, as DistributedSampler does, or call step() without "
        "a backward pass"
    ),
    "elastic": "save checkpoints, and let `lockstep slurm` restart the script after a failure",
    "run": "start the script with mpirun or srun",
    "start_timeline": _TIMELINE,
    "stop_timeline": _TIMELINE,
}

if TYPE_CHECKING:
    from ._base.batch_norm import SyncBatchNorm
    from ._base.compression import Compression
    from ._base.reduction import Adasum, Average, Max, Min, Product, Sum
    from ._loop.asynchronous import (
        allgather_async,
        allreduce_async,
        allreduce_async_,
        alltoall_async,
    )
    from ._loop.asynchronous import broadcast_async, broadcast_async_, grouped_allgather_async
    from ._loop.asynchronous import (
        grouped_allreduce_async,
        grouped_allreduce_async_,
        grouped_reducescatter_async,
    )
    from ._loop.asynchronous import poll, reducescatter_async, sparse_allreduce_async, synchronize
    from ._loop.broadcasts import (
        broadcast,
        broadcast_,
        broadcast_optimizer_state,
        broadcast_parameters,
    )
    from ._loop.calls import (
        allgather,
        allreduce,
        allreduce_,
        alltoall,
        grouped_allgather,
        grouped_allreduce,
    )
    from ._loop.calls import grouped_allreduce_, grouped_reducescatter, reducescatter
    from ._loop.optimizer import DistributedOptimizer
else:

    def __getattr__(name):
        """Imports PyTorch only when a name that needs it is used."""
        if name in __all__:
            for module in _TORCH_MODULES:
                if name in (names := vars(importlib.import_module(module, __name__))):
                    return globals().setdefault(name, names[name])
        remedy = f": Horovod's {name} is not available; {_ABSENT[name]}" if name in _ABSENT else ""
        raise AttributeError(f"module 'lockstep' has no attribute '{name}'{remedy}")


__all__ = [
    "Adasum",
    "Average",
    "Compression",
    "DistributedOptimizer",
    "HorovodInternalError",
    "LockstepError",
    "Max",
    "Min",
    "ProcessSet",
    "Product",
    "Sum",
    "SyncBatchNorm",
    "add_process_set",
    "allgather",
    "allgather_async",
    "allgather_object",
    "allreduce",
    "allreduce_",
    "allreduce_async",
    "allreduce_async_",
    "alltoall",
    "alltoall_async",
    "attach",
    "barrier",
    "broadcast",
    "broadcast_",
    "broadcast_async",
    "broadcast_async_",
    "broadcast_object",
    "broadcast_optimizer_state",
    "broadcast_parameters",
    "ccl_built",
    "cross_rank",
    "cross_size",
    "cuda_built",
    "ddl_built",
    "global_process_set",
    "gloo_built",
    "gloo_enabled",
    "grouped_allgather",
    "grouped_allgather_async",
    "grouped_allreduce",
    "grouped_allreduce_",
    "grouped_allreduce_async",
    "grouped_allreduce_async_",
    "grouped_reducescatter",
    "grouped_reducescatter_async",
    "init",
    "is_homogeneous",
    "is_initialized",
    "local_rank",
    "local_size",
    "log_validation",
    "mpi_built",
    "mpi_enabled",
    "mpi_threads_supported",
    "nccl_built",
    "poll",
    "rank",
    "reducescatter",
    "reducescatter_async",
    "remove_process_set",
    "rocm_built",
    "saved",
    "should_stop",
    "shutdown",
    "size",
    "sparse_allreduce_async",
    "synchronize",
]
