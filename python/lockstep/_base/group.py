"""A group of ranks: its connection, its collectives on Python objects, and its pending asynchronous
calls."""

from __future__ import annotations

import collections
import ctypes
import functools
import os
import pickle
import warnings
from array import array
from collections.abc import Callable, Mapping, Sequence
from ctypes import byref, c_char, c_int, c_int32, c_int64, c_void_p
from dataclasses import dataclass
from typing import Any, NamedTuple, TypeVar, cast

from .library import COMMUNICATION, ArgumentError, LockstepError, call_private, check, library
from .settings import setting_list

T = TypeVar("T")
G = TypeVar("G", bound="Group")
F64, I64, I32, U8, HOST = 0, 4, 5, 7, -1  # include/lockstep/collectives.h
LOCAL_CALLS = ("comm_check", "comm_stream")  # all other functions of a lockstep_comm are collective
NO_DEADLINE = {"run.deadline_s": 1e9}  # for connections whose waits have no limit
ROUND = "the wait for an asynchronous collective"  # the tag of the barrier that starts a round


class Buffer(ctypes.Structure):
    """A lockstep_buffer."""

    _fields_ = [("data", c_void_p), ("count", c_int64), ("dtype", c_int32), ("gpu", c_int32)]


class Place(NamedTuple):
    """The position of a rank in its group and on its node."""

    rank: int = 0
    size: int = 1
    local_rank: int = 0
    local_size: int = 1  # 0: the local values are not known yet


def _bytes_of(data: Any) -> object:
    return byref(Buffer(ctypes.addressof(data), ctypes.sizeof(data), U8, HOST))


class Group:
    """Ranks that communicate with each other: a lockstep_context and its lockstep_comm. One thread
    at a time."""

    delay = 1  # see Deciders in auto_compression.py

    def __init__(self, place: Place, process: int) -> None:
        """Only `process` may communicate. It is 0 in a spawned worker."""
        self.place = place
        self.process = process
        self.context = c_void_p()
        self.comm = c_void_p()
        self.carrier: Any = None  # moves the messages if MPI does not; see _run/hosts/carrier.py
        self.pickle: Any = pickle  # or another module with dumps() and loads()
        self.exchanges: list[Any] = []
        self.requests = Requests(self)
        # These subgroups close with this group. An entry is None if this rank is not a member.
        self.groups: dict[int, Group | None] = {}
        self.helpers: list[Group] = []  # further subgroups, for synchronisation rules
        self.before_close: list[Callable[[], None]] = []  # these end the threads that use them
        self.before_barrier: list[Callable[[], None]] = []  # these let such a rule average
        self.parent_ranks: list[int] | None = None  # the parent's ranks, if this is a subgroup
        self.calls = 0  # collectives that this rank has begun, for hang reports
        self.optimizers = 0
        self.closed = False

    @classmethod
    def connect(
        cls: type[G], context: c_void_p, settings: Mapping[str, object], carrier: Any = None
    ) -> G:
        """Collective. Returns a new group, which takes ownership of `context`."""
        group = cls(
            Place(*(getattr(library(), "lockstep_" + name)(context) for name in Place._fields)),
            os.getpid(),
        )
        try:
            check(
                library().lockstep_comm_create(context, setting_list(settings), byref(group.comm))
            )
        except LockstepError:
            library().lockstep_finalize(context)
            raise
        group.context = context
        group.carrier = carrier
        return group

    def subgroup(self, ranks: Sequence[int], settings: Mapping[str, object]) -> Group:
        """Collective over `ranks` only. Returns their group. It may have all ranks, for another
        thread."""
        carrier = self.carrier and self.carrier.subgroup(ranks)
        context = carrier.context if carrier else c_void_p()
        if not carrier:
            members = (c_int * len(ranks))(*ranks), len(ranks)
            check(library().lockstep_init_group(self.context, *members, byref(context)))
        group = Group.connect(context, settings, carrier)
        group.pickle = self.pickle
        group.parent_ranks = list(ranks)
        return group

    def prepare_for_thread(self) -> None:
        """Collective. Creates the MPI communicators that the first collective on the CPU would
        create. Open MPI can deadlock if another thread does that while this one creates a group."""
        check(library().lockstep_private_connect_host(self.comm))

    def close(self) -> None:
        """Collective, with no timeout. Frees this group and its subgroups."""
        for end_thread in self.before_close:
            end_thread()
        for exchange in self.exchanges:
            exchange.wait_for_readers()
        self.call("comm_free")
        self.comm = c_void_p()
        self.closed = True
        for group in filter(None, [*self.groups.values(), *self.helpers]):
            # The subgroups close in the same order on all ranks, because they were created so.
            group.close()
        library().lockstep_finalize(self.context)
        self.context = c_void_p()
        self.carrier = None

    @property
    def active(self) -> bool:
        return not self.closed and self.process == os.getpid()

    @property
    def defers(self) -> bool:
        """Whether asynchronous collectives run later, matched by name, and not at once."""
        return self.place.size > 1

    @property
    def alone(self) -> bool:
        """Whether collectives bypass the library, and so take tensors on any device."""
        return False

    def require_active(self) -> None:
        if self.closed:
            raise LockstepError(
                "the process set has been removed, or lockstep.shutdown() has been called"
            )
        if self.process != os.getpid():
            kind = "forked" if self.process else "spawned"
            raise LockstepError(
                f"a {kind} process cannot communicate",
                "call collectives outside DataLoader workers",
            )

    def call(self, function: str, *arguments: object) -> None:
        """Calls a function of the library. It first serves any round that another rank has
        started."""
        while not self.attempt(function, *arguments):
            self.requests.join_round(blocked=True)

    def attempt(self, function: str, *arguments: object) -> bool:
        """Calls a function of the library once, and returns whether it has run.

        It returns False on all ranks if only some of them have started a round of asynchronous
        collectives.
        """
        self.require_active()
        if function not in LOCAL_CALLS:
            self.calls += 1
        try:
            check(getattr(library(), "lockstep_" + function)(self.comm, *arguments))
        except LockstepError as error:
            if error.message.startswith("mismatched collectives") and ROUND in error.message:
                return False
            raise
        return True

    def warn(self, text: str) -> None:
        """Issues a warning that all ranks have, on the first one only."""
        if self.place.rank == 0:
            warnings.warn(text, stacklevel=1)

    def index_of(self, root_rank: int) -> int:
        """Converts the root of a broadcast from a rank of the job, as in Horovod, to a rank of this
        group."""
        if self.parent_ranks is None:
            return root_rank
        if root_rank not in self.parent_ranks:
            hint = "root_rank is a value of rank(), not an index into the set"
            raise ArgumentError(
                f"root rank {root_rank} is not in the process set {self.parent_ranks}", hint
            )
        return self.parent_ranks.index(root_rank)

    def gather_integers(self, value: int, tag: str) -> list[int]:
        everyone = (c_int64 * self.visible_place().size)()
        mine = c_int64(value)
        self.call("allgather", _bytes_of(mine), everyone, tag.encode())
        return list(everyone)

    def allreduce_counts(self, counts: array[int], tag: str) -> None:
        """Sums an array of type "i" in place."""
        self.call("allreduce", byref(Buffer(*counts.buffer_info(), I32, HOST)), tag.encode())

    def sum_floats(self, values: Sequence[float], tag: str) -> Sequence[float]:
        """Returns the sums of the values over the ranks."""
        sums = array("d", values)
        self.call("allreduce", byref(Buffer(*sums.buffer_info(), F64, HOST)), tag.encode())
        return sums

    def start_sum(self, buffer: Buffer) -> Callable[[], None]:
        """Starts an all-reduce, without first waiting for the check that all ranks make the same
        call. Returns the function that waits for it."""
        self.require_active()
        started = c_void_p()
        call_private("start_allreduce", self.comm, byref(buffer), byref(started))
        return functools.partial(call_private, "finish", self.comm, started)

    def sum_integers(self, values: Sequence[int]) -> list[int]:
        """Returns the sums of the values over the ranks, in the time of one all-reduce."""
        sums = array("q", values)
        self.start_sum(Buffer(*sums.buffer_info(), I64, HOST))()
        return sums.tolist()

    def broadcast_into(self, data: ctypes.Array[c_char], root: int, tag: str) -> None:
        self.call("broadcast", _bytes_of(data), root, tag.encode())

    def broadcast_object(self, obj: T, root: int = 0) -> T:
        is_root = self.visible_place().rank == root
        pickled = self.pickle.dumps(obj) if is_root else b""
        data = (c_char * max(self.gather_integers(len(pickled), "broadcast_object")))()
        data.raw = pickled
        self.broadcast_into(data, root, "broadcast_object")
        return obj if is_root else cast(T, self.pickle.loads(memoryview(data)))

    def allgather_object(self, obj: T) -> list[T]:
        pickled = self.pickle.dumps(obj)
        block = c_char * max(self.gather_integers(len(pickled), "allgather_object"))
        everyone = (block * self.visible_place().size)()
        mine = block()
        mine.raw = pickled
        self.call("allgather", _bytes_of(mine), everyone, b"allgather_object")
        return [self.pickle.loads(each) for each in everyone]

    def visible_place(self) -> Place:
        """Returns the place that rank() and size() report."""
        return self.place


@dataclass(eq=False)
class Request:
    """One asynchronous call."""

    key: str
    work: Callable[[], Any] | None  # None once it is done
    result: Any = None
    error: LockstepError | None = None

    def run(self) -> None:
        work, self.work = self.work, None
        assert work is not None
        try:
            self.result = work()
        except LockstepError as error:
            self.error = error  # for synchronize(), because this rank may be in an unrelated call
            if error.status == COMMUNICATION:
                raise


class Requests:
    """Matches the asynchronous calls of a group by name, so that its ranks may make them in
    different orders.

    A request is only recorded until a rank waits for it. That rank then starts a round: the ranks
    exchange the names of their requests, and run those that all of them have. A rank that is in
    another collective sees the round as a mismatch, takes part in it, and repeats its call. So
    there is no thread, and no second communicator on a GPU.
    """

    def __init__(self, group: Group) -> None:
        self.group = group
        self.pending: dict[str, Request] = {}
        self.unnamed: collections.Counter[str] = collections.Counter()  # by kind

    def add(self, kind: str, name: str | None, work: Callable[[], Any]) -> Request:
        """Records an asynchronous call. Requests without a name are matched by their order."""
        self.group.require_active()
        if name is None:
            self.unnamed[kind] += 1
        request = Request(
            f"{kind} number {self.unnamed[kind]}" if name is None else f"{kind} '{name}'", work
        )
        if not self.group.defers:
            self.group.call("barrier", (kind if name is None else request.key).encode())
            request.result = work()
            request.work = None
        elif self.pending.setdefault(request.key, request) is not request:
            raise ArgumentError(
                f"{request.key} is still pending", "synchronize it first, or use another name"
            )
        return request

    def wait(self, request: Request) -> None:
        while request.work is not None:
            try:
                self.start_round(blocked=True)
            except LockstepError as error:
                self.pending.pop(request.key, None)
                request.work = None
                request.error = error

    def start_round(self, blocked: bool) -> None:
        """Starts a round. `blocked` means that this rank can add no request until one is
        complete."""
        self.group.attempt("barrier", ROUND.encode())
        self.join_round(blocked)

    def join_round(self, blocked: bool) -> None:
        """Collective. Runs the requests that all ranks have, and raises if all are blocked without
        one."""
        offers = self.group.allgather_object((blocked, list(self.pending)))
        common = set(self.pending).intersection(*(keys for _, keys in offers))
        if not common and all(stuck for stuck, _ in offers):
            rank, key = next((rank, keys[0]) for rank, (_, keys) in enumerate(offers) if keys)
            other = next(rank for rank, (_, keys) in enumerate(offers) if key not in keys)
            message = (
                f"mismatched collectives: rank {rank} has called the asynchronous {key}, but rank "
                f"{other} has not"
            )
            raise LockstepError(message, "all ranks must make the same calls with the same names")
        for key in offers[0][1]:
            if key in common:
                self.pending.pop(key).run()
