"""Horovod's queries about the nodes of the job and about the build."""

from __future__ import annotations

from ctypes import byref, c_int

from .._base.group import Place
from .._base.job import job
from .._base.library import LockstepError, library


def _places() -> list[Place]:
    """Returns the places of all ranks, without communication."""
    running = job()
    place = running.visible_place()
    if place.local_size == place.size:
        return [place._replace(rank=rank, local_rank=rank) for rank in range(place.size)]
    if not running.places:
        hint = (
            "on several nodes, these queries work only in the main process of your own training "
            "loop"
        )
        raise LockstepError(
            "cross_rank(), cross_size() and is_homogeneous() are not known here", hint
        )
    return running.places


def _cross_ranks() -> list[int]:
    mine = job().visible_place()
    return [each.rank for each in _places() if each.local_rank == mine.local_rank]


def cross_rank() -> int:
    """Returns the index of this rank among the ranks that have the same local rank.

    On several nodes, it works only in the main process of your own training loop, and raises
    `LockstepError` elsewhere. The same applies to `cross_size()` and `is_homogeneous()`.
    """
    return _cross_ranks().index(job().visible_place().rank)


def cross_size() -> int:
    """Returns the number of nodes that have a rank with the same local rank as this one."""
    return len(_cross_ranks())


def is_homogeneous() -> bool:
    """Returns whether all nodes have the same number of ranks."""
    return len({each.local_size for each in _places()}) == 1


def nccl_built() -> int:
    """Returns NCCL's version code, as in Horovod, or False if Lockstep was built without NCCL."""
    version = c_int(0)
    if hasattr(library(), "ncclGetVersion"):  # the search includes the dependencies of the library
        library().ncclGetVersion(byref(version))
    return version.value or False


def cuda_built() -> bool:
    """Returns whether Lockstep was built with CUDA."""
    return bool(nccl_built())  # a CUDA build always has NCCL


def _yes() -> bool:
    return True


def _no() -> bool:
    return False


mpi_built = mpi_enabled = mpi_threads_supported = _yes
"""These functions take no arguments and always return True."""
gloo_built = gloo_enabled = ccl_built = ddl_built = rocm_built = _no
"""These functions take no arguments and always return False."""
