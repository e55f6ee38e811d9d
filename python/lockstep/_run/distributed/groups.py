"""The connections of a supervised job, and how many collectives this rank has begun in each process
group."""

from __future__ import annotations

import contextlib
import itertools
import os
import socket
import sys
import threading
import time
from array import array
from collections.abc import Mapping, Sequence
from ctypes import c_char_p
from typing import Any, NamedTuple

import torch.distributed as dist

from ..._base import job, torch_private
from ..._base.group import NO_DEADLINE as NO_DEADLINE
from ..._base.group import Group
from ..._base.library import LockstepError, library
from ..._base.patching import replaced
from ..._base.torch_private_dispatch import HAS_KERNELS
from ..calls.call import MESSAGES, Call
from ..calls.entry import CallObserver, Entrance
from ..exits import flush_files

# How long the end of the job waits for collectives that the script has not waited for.
LAST_COLLECTIVES_S = 5


def ranks_per_node(hosts: Sequence[str]) -> int:
    """Returns the ranks of each node, or 0 unless all nodes have equally many consecutive ones."""
    counts = [len(list(ranks)) for _, ranks in itertools.groupby(hosts)]
    is_regular = len(set(counts)) == 1 and len(counts) == len(set(hosts))
    return counts[0] if is_regular else 0


def own_subgroup(partition: list[list[int]]) -> Any:
    """Collective. Returns this rank's process group in a partition of the default group, with its
    timeout. If NCCL can split its communicator, it does so once instead of once per group."""
    world: Any = dist.group.WORLD
    timeout = torch_private.group_timeout(world)
    is_bound = getattr(world, "bound_device_id", None) and dist.get_backend() == "nccl"
    if is_bound and hasattr(dist, "split_group"):
        return dist.split_group(world, partition, timeout)
    return dist.new_subgroups_by_enumeration(partition, timeout)[0]


class Count(NamedTuple):
    """The collectives that this rank has begun in one group."""

    members: Sequence[int]
    collectives: int
    exact: bool = True  # PyTorch's own backends may also count sends and receives


def sum_counts(group: Group, values: list[int], tag: str) -> list[int]:
    """Collective. Returns the sums of the values over the ranks."""
    counts = array("i", values)
    group.allreduce_counts(counts, tag)
    return counts.tolist()


class OwnTraffic(threading.local):
    is_sending = False  # this thread makes Lockstep's own transfers


class Groups:
    """Owns MPI and every connection that `lockstep run` opens."""

    def __init__(self, world: Group) -> None:
        """Collective. Takes ownership of `world`, which is for the main thread."""
        self.world = world
        self.everyone = range(self.world.place.size)
        self.hosts: list[str] = (
            job.hosts.arrival.hosts if job.hosts else world.allgather_object(socket.gethostname())
        )
        self.connected: list[Group] = []
        # This connection belongs to the thread that exchanges stop requests.
        self.control = self.connect(self.everyone, NO_DEADLINE)
        self.control.prepare_for_thread()
        self.counted: dict[str, tuple[Sequence[int], Group]] = {}
        # The members and the Connection of each process group that backend.py serves, by its name.
        self.served: dict[str, tuple[Sequence[int], Any]] = {}
        self.workers: list[Any] = []  # each Worker of backend.py, and each Channel with a thread
        self.entrance = Entrance()
        self.has_messages = False  # the script has used send() or recv()
        self.own = OwnTraffic()
        self.own_loop = False  # the script has had a DistributedOptimizer
        self.failure: LockstepError | None = None  # the first communication error of that backend

    def connect(
        self, members: Sequence[int], settings: Mapping[str, object], name: str = ""
    ) -> Group:
        """Collective over `members`. Returns a new connection, whose calls count if it has a name.

        It stays open until disconnect() or the end of the job.
        """
        group = self.world.subgroup(members, settings)
        library().lockstep_private_quiet(group.comm)
        self.connected.append(group)
        if name:
            earlier = sum(ranks == members for ranks, _ in self.counted.values())
            self.counted[f"{name} {hash(tuple(members))} {earlier}"] = members, group
        return group

    def disconnect(self, group: Group) -> None:
        """Collective over its members. Frees a connection with its threads and its buffers."""
        self.connected.remove(group)
        group.close()

    def own_traffic(self) -> contextlib.AbstractContextManager[None]:
        """Returns a context in which this thread's sends and receives are not the script's."""
        return replaced(self.own, "is_sending", True)

    def is_own_traffic(self) -> bool:
        return self.own.is_sending

    def has_torch_ranks(self) -> bool:
        """Returns whether torch.distributed numbers the ranks as MPI does. A script may renumber
        them."""
        return (dist.get_rank(), dist.get_world_size()) == self.world.place[:2]

    def counts(self) -> dict[str, Count]:
        """Returns the count of each group, under a name that is unique and equal on all its
        members.

        Any thread may call it, because it only reads counters.
        """
        found = {
            name: Count(ranks, group.calls) for name, (ranks, group) in list(self.counted.items())
        }
        if (own := job.current()) is not None and own.place.size == len(self.everyone):
            found["lockstep.init()"] = Count(self.everyone, own.calls)
        for group, name in torch_private.group_names().items():
            # The group may be destroyed meanwhile, and other backends need not count.
            with contextlib.suppress(KeyError, RuntimeError):
                members = torch_private.group_ranks(group)
                found[f"process group {name}"] = Count(
                    members, torch_private.collective_count(group), exact=False
                )
        for name, (ranks, connection) in list(self.served.items()):
            # A group for CPUs and GPUs has two backends, and reports the count of only one.
            found[f"CPU backend {name}"] = Count(ranks, connection.collectives)
        return found

    def collectives(self) -> int:
        """Returns how many collectives the script has begun together with other ranks."""
        counts = self.counts().items()
        return sum(
            each.collectives
            for name, each in counts
            if len(each.members) > 1 and "should_stop" not in name
        )

    def notice_messages(self) -> None:
        """Sets `has_messages` at the first send or receive, because most backends do not count
        those."""

        def notice(call: Call) -> None:
            self.has_messages |= not self.is_own_traffic()

        self.has_messages = not HAS_KERNELS  # it cannot be ruled out then
        if len(self.everyone) > 1:
            self.entrance.observe(CallObserver(notice, collectives=MESSAGES))

    def counts_all(self) -> bool:
        """Returns whether collectives() sees all communication. It never sees that of mpi4py."""
        names = torch_private.group_names().values()
        counts = self.counts()
        return (
            all(f"process group {name}" in counts for name in names)
            and "mpi4py.MPI" not in sys.modules
        )

    def lost_host(self) -> str:
        """Returns the host of a rank that MPI has lost, or ""."""
        library().lockstep_private_lost_host.restype = c_char_p
        return os.fsdecode(library().lockstep_private_lost_host(self.world.context))

    def with_loss(self, error: LockstepError) -> LockstepError:
        """Returns `error` with the rank that was lost, which NCCL and Gloo do not name."""
        library().lockstep_private_loss.restype = c_char_p
        text = os.fsdecode(library().lockstep_private_loss(self.world.context))
        loss, _, hint = text.partition("\n")
        if loss in error.message:
            return error
        return LockstepError(f"{loss}\n{error.message}", hint, error.status)

    def end_workers(self, waits: bool) -> bool:
        """Ends the threads that execute collectives, and returns whether all have completed."""
        deadline = time.monotonic() + (LAST_COLLECTIVES_S if waits else 0)
        return all([worker.end(deadline - time.monotonic()) for worker in list(self.workers)])

    def close(self, exit_code: int) -> None:
        """Collective. Ends MPI."""
        is_busy = not self.end_workers(waits=True) or self.failure is not None
        if any(self.world.gather_integers(is_busy, "the end of the script")):
            flush_files()
            # A thread may still wait inside MPI, as after a timeout that the script has caught, so
            # MPI cannot be finalised.
            self.abort(exit_code)
        for group in self.connected:
            group.close()
        self.world.close()
        if job.hosts is not None and job.hosts.lifeline is not None:
            job.hosts.lifeline.close()

    abort = staticmethod(job.abort)
