"""Horovod's process sets, which are subsets of the ranks, and their collectives that need no
PyTorch."""

from __future__ import annotations

import itertools
import operator
from collections.abc import Iterable
from typing import Any, TypeVar

from .group import Group, Place
from .job import current, job, rank, size
from .library import ArgumentError

T = TypeVar("T")
# IDs are not reused by a later job, so a set from before shutdown() is not found afterwards.
_ids = itertools.count(1)
_NOT_ADDED = -1
_ALONE = -2  # the key of the group that has only this rank


class ProcessSet:
    """A subset of the ranks, for the `process_set` argument of the collectives and of
    `DistributedOptimizer`.

    `ranks_or_comm` is a list of ranks, or an mpi4py communicator that contains this rank. Anything
    else raises `ValueError`. Register the set with `add_process_set()` or `init()` before you use
    it. A set can be copied and pickled, so a model may hold one.
    """

    def __init__(self, ranks_or_comm: Any) -> None:
        self.mpi_comm = ranks_or_comm if hasattr(ranks_or_comm, "py2f") else None
        """The mpi4py communicator from which the set was created, or None."""
        self._ranks: list[int] | None = None
        self._id = _NOT_ADDED
        if self.mpi_comm is None:
            try:
                self._ranks = sorted(set(map(operator.index, ranks_or_comm)))
            except TypeError:
                raise ArgumentError(
                    "a ProcessSet needs a list of ranks or an mpi4py communicator"
                ) from None

    @property
    def process_set_id(self) -> int | None:
        """The ID of the set, or None if it is not registered. The global set has the ID 0."""
        running = current()
        if self._id == 0 or (running is not None and self._id in running.groups):
            return self._id
        return None

    @property
    def ranks(self) -> list[int] | None:
        """The sorted ranks of the set. For a communicator, it is None until the set is
        registered."""
        return list(range(size())) if self._id == 0 and current() is not None else self._ranks

    def included(self) -> bool | None:
        """Returns whether this rank is in the set, or None if the ranks of the set are not known
        yet."""
        return None if (ranks := self.ranks) is None else rank() in ranks

    def size(self) -> int | None:
        """Returns the number of ranks in the set, or None if the set is not registered."""
        return None if self.process_set_id is None else len(self.ranks or ())

    def rank(self) -> int | None:
        """Returns the index of this rank in the set, or None if the set is not registered.

        Raises `ValueError` if this rank is not in the set.
        """
        return None if self.process_set_id is None else self._group().visible_place().rank

    def _group(self) -> Group:
        running = job()
        if self.process_set_id is None:
            raise ArgumentError(
                f"{self} has not been added", "call add_process_set() on all ranks first"
            )
        if (group := running.groups[self._id] if self._id else running) is None:
            raise ArgumentError(
                f"rank {rank()} is not in {self}", "make the call only if process_set.included()"
            )
        return group

    def __repr__(self) -> str:
        return f"ProcessSet(process_set_id={self.process_set_id}, ranks={self.ranks})"


global_process_set = ProcessSet([])
"""The `ProcessSet` of all ranks. It is always registered."""
global_process_set._id = 0


def add_process_set(process_set: ProcessSet | Iterable[int]) -> ProcessSet:
    """Collective over all ranks, including those outside the set. Registers a process set and
    returns it.

    `process_set` is a `ProcessSet` or a list of ranks. A set that is already registered is returned
    without communication. Raises `ValueError` if a rank does not exist, and `LockstepError` under
    `lockstep train`, which has no process sets.
    """
    added = process_set if isinstance(process_set, ProcessSet) else ProcessSet(process_set)
    running = job()
    if added.process_set_id is not None:
        return added
    running.require_subgroups()
    # A spawned worker imports the script again, but does not communicate.
    worker = running.process == 0
    if added.mpi_comm is not None:
        added._ranks = (
            sorted(added.mpi_comm.allgather(rank())) if added.mpi_comm and not worker else []
        )
    ranks = added._ranks or []
    if ranks and not 0 <= ranks[0] <= ranks[-1] < size():
        raise ArgumentError(
            f"the ranks of a process set must be between 0 and {size() - 1}, but are {ranks}"
        )
    group = None
    if not worker:
        running.call(
            "barrier",
            f"add_process_set({ranks if added.mpi_comm is None else 'a communicator'})".encode(),
        )
    if rank() in ranks and worker:
        group = Group(Place(ranks.index(rank()), len(ranks)), process=0)
    elif rank() in ranks:
        group = running.subgroup(ranks, running.settings)
    added._id = next(_ids)
    running.groups[added._id] = group
    return added


def remove_process_set(process_set: ProcessSet) -> bool:
    """Collective over the ranks of the set. Unregisters the set and frees its connection.

    Returns True if the set was removed, and False for the global set and for a set that is not
    registered.
    """
    if not (key := process_set.process_set_id):
        return False
    if (group := job().groups[key]) is not None:
        group.close()
    del job().groups[key]
    return True


def group_of(process_set: ProcessSet | None) -> Group:
    """Returns the group for a `process_set` argument. None stands for the whole job."""
    if process_set is not None and not hasattr(process_set, "process_set_id"):
        raise ArgumentError(
            f"{process_set!r} is not a ProcessSet", "pass the result of add_process_set()"
        )
    return job() if process_set is None else process_set._group()


def optimizer_group(process_set: ProcessSet | None) -> Group:
    """Returns the group of a DistributedOptimizer. As in Horovod, a rank outside the set works
    alone."""
    running = job()
    if (
        not isinstance(process_set, ProcessSet)
        or process_set.process_set_id is None
        or process_set.included()
    ):
        return group_of(process_set)
    if (alone := running.groups.get(_ALONE)) is None:
        alone = running.groups[_ALONE] = running.subgroup([rank()], {})
    return alone


def barrier(process_set: ProcessSet | None = None) -> None:
    """Collective. Blocks until all ranks have called it.

    It also completes the asynchronous collectives that all of these ranks have called.
    """
    group = group_of(process_set)
    if group.requests.pending:
        group.requests.start_round(blocked=False)
    for serve in group.before_barrier:
        serve()
    group.call("barrier", None)


def broadcast_object(
    obj: T, root_rank: int = 0, name: str | None = None, process_set: ProcessSet | None = None
) -> T:
    """Collective. Returns the `obj` of `root_rank` on all ranks. That object must be picklable."""
    group = group_of(process_set)
    return group.broadcast_object(obj, group.index_of(root_rank))


def allgather_object(
    obj: T, name: str | None = None, process_set: ProcessSet | None = None
) -> list[T]:
    """Collective. Returns a list with the `obj` of every rank, in rank order. The objects must be
    picklable."""
    return group_of(process_set).allgather_object(obj)
