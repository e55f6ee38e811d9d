"""The start and end of a job with its own training loop, and the collectives that need no PyTorch."""

from __future__ import annotations

import atexit
import contextlib
import importlib
import json
import os
import pickle
import sys
from array import array
from collections.abc import Iterable, Mapping, Sequence
from ctypes import (
    Array,
    Structure,
    addressof,
    byref,
    c_char,
    c_char_p,
    c_double,
    c_int,
    c_int32,
    c_int64,
    c_void_p,
    sizeof,
)
from typing import TYPE_CHECKING, Any, NamedTuple, NoReturn, TypeVar, cast

from .requests import ROUND, Requests
from .library import ArgumentError, LockstepError, check, library

if TYPE_CHECKING:
    from .process_sets import ProcessSet

T = TypeVar("T")
G = TypeVar("G", bound="Group")
I32, U8, HOST = 5, 7, -1  # include/lockstep/collectives.h
LOCAL_CALLS = ("comm_check", "comm_stream")  # all other functions of a lockstep_comm are collective
PARENT = "LOCKSTEP_PARENT_RANK"  # gives spawned workers the Place of their rank


class Buffer(Structure):
    _fields_ = [("data", c_void_p), ("count", c_int64), ("dtype", c_int32), ("gpu", c_int32)]


class Place(NamedTuple):
    rank: int = 0
    size: int = 1
    local_rank: int = 0
    local_size: int = 1  # 0: the local values are not known yet


class Group:
    """Ranks that communicate with each other: a lockstep_context and its lockstep_comm. One thread at a time."""

    def __init__(self, place: Place, process: int) -> None:
        """Only `process` may communicate. It is 0 in a spawned worker."""
        self.place, self.process = place, process
        self.context, self.comm = c_void_p(), c_void_p()
        self.exchanges: list[Any] = []
        self.requests = Requests(self)
        self.groups: dict[int, Group | None] = {}  # subgroups that close with this one; None if this rank is outside
        self.parent_ranks: list[int] | None = None  # of a subgroup
        self.calls = 0  # collectives that this rank has begun, for hang reports
        self.optimizers = 0
        self.closed = False

    @classmethod
    def connect(cls: type[G], context: c_void_p, settings: Mapping[str, object]) -> G:
        """Collective. Takes ownership of `context`."""
        group = cls(Place(*(getattr(library(), "lockstep_" + name)(context) for name in Place._fields)), os.getpid())
        try:
            check(library().lockstep_comm_create(context, setting_list(settings), byref(group.comm)))
        except LockstepError:
            library().lockstep_finalize(context)
            raise
        group.context = context
        return group

    def subgroup(self, ranks: Sequence[int], settings: Mapping[str, object]) -> Group:
        """Collective over `ranks` only. They may be all ranks, for use by another thread."""
        context = c_void_p()
        check(library().lockstep_init_group(self.context, (c_int * len(ranks))(*ranks), len(ranks), byref(context)))
        group = Group.connect(context, settings)
        group.parent_ranks = list(ranks)
        return group

    def close(self) -> None:
        """Collective, with no timeout."""
        for exchange in self.exchanges:
            exchange.wait_for_readers()
        self.call("comm_free")
        self.comm, self.closed = c_void_p(), True
        for group in filter(None, self.groups.values()):  # all ranks have created them in the same order
            group.close()
        library().lockstep_finalize(self.context)
        self.context = c_void_p()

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
            raise LockstepError("the process set has been removed, or lockstep.shutdown() has been called")
        if self.process != os.getpid():
            kind = "forked" if self.process else "spawned"
            raise LockstepError(f"a {kind} process cannot communicate", "call collectives outside DataLoader workers")

    def call(self, function: str, *arguments: object) -> None:
        while not self.attempt(function, *arguments):
            self.requests.join_round(blocked=True)

    def attempt(self, function: str, *arguments: object) -> bool:
        """Returns False on all ranks if only some of them have started a round of asynchronous collectives."""
        self.require_active()
        self.calls += function not in LOCAL_CALLS
        try:
            check(getattr(library(), "lockstep_" + function)(self.comm, *arguments))
        except LockstepError as error:
            if error.message.startswith("mismatched collectives") and ROUND in error.message:
                return False
            raise
        return True

    def index_of(self, root_rank: int) -> int:
        """As in Horovod, the root of a broadcast is a rank of the job, also in a process set."""
        if self.parent_ranks is None:
            return root_rank
        if root_rank not in self.parent_ranks:
            hint = "root_rank is a value of rank(), not an index into the set"
            raise ArgumentError(f"root rank {root_rank} is not in the process set {self.parent_ranks}", hint)
        return self.parent_ranks.index(root_rank)

    def gather_integers(self, value: int, tag: str) -> list[int]:
        mine, everyone = c_int64(value), (c_int64 * self.visible_place().size)()
        self.call("allgather", _bytes_of(mine), everyone, tag.encode())
        return list(everyone)

    def allreduce_counts(self, counts: array[int], tag: str) -> None:
        """Sums an array of type "i" in place."""
        self.call("allreduce", byref(Buffer(*counts.buffer_info(), I32, HOST)), tag.encode())

    def broadcast_object(self, obj: T, root: int = 0) -> T:
        is_root = self.visible_place().rank == root
        pickled = pickle.dumps(obj) if is_root else b""
        data = (c_char * max(self.gather_integers(len(pickled), "broadcast_object")))()
        data.raw = pickled
        self.call("broadcast", _bytes_of(data), root, b"broadcast_object")
        return obj if is_root else cast(T, pickle.loads(memoryview(data)))

    def allgather_object(self, obj: T) -> list[T]:
        pickled = pickle.dumps(obj)
        block = c_char * max(self.gather_integers(len(pickled), "allgather_object"))
        mine, everyone = block(), (block * self.visible_place().size)()
        mine.raw = pickled
        self.call("allgather", _bytes_of(mine), everyone, b"allgather_object")
        return [pickle.loads(each) for each in everyone]

    def visible_place(self) -> Place:
        """What rank() and size() report."""
        return self.place


class Job(Group):
    """The ranks of lockstep.init()."""

    def __init__(self, place: Place, process: int) -> None:
        super().__init__(place, process)
        self.settings: dict[str, object] = {}  # of the connection
        self.places: list[Place] = []  # of all ranks, if they are on several nodes
        self.overwritten: list[Any] = []  # initial weights, until the first step; see _replicas.py

    @property
    def synchronises_norm(self) -> bool:
        return self.place.size > 1 and self.active

    @property
    def active(self) -> bool:
        return self is _current and self.process == os.getpid()

    def require_active(self) -> None:
        if self is not _current:
            raise LockstepError("lockstep.shutdown() has been called")
        super().require_active()

    def require_subgroups(self) -> None:
        """Raises if this kind of job cannot have process sets."""


_current: Job | None = None
default_settings: dict[str, str] = {}  # of init(): those of `lockstep run --set`


def current() -> Job | None:
    """A worker that multiprocessing has spawned belongs to the job of its parent."""
    global _current
    if _current is None and PARENT in os.environ and (workers := sys.modules.get("multiprocessing")):
        # A worker has no parent_process() yet while it imports the main module.
        if workers.parent_process() or getattr(workers.current_process(), "_inheriting", False):
            _current = Job(Place(*json.loads(os.environ[PARENT])), 0)
    return _current


def job() -> Job:
    if (found := _current or current()) is None:
        raise LockstepError("Lockstep is not initialised", "call lockstep.init() first")
    return found


def group_of(process_set: ProcessSet | None) -> Group:
    if process_set is not None and not hasattr(process_set, "process_set_id"):
        raise ArgumentError(f"{process_set!r} is not a ProcessSet", "pass the result of add_process_set()")
    return job() if process_set is None else process_set._group()


def begin(new: Job) -> None:
    global _current
    _current, os.environ[PARENT] = new, json.dumps(new.place)
    if sys.modules.get("torch"):
        importlib.import_module(".batch_norm", __package__).install()


def setting_list(settings: Mapping[str, object]) -> Array[c_char_p]:
    texts = [f"{key}={value if isinstance(value, str) else json.dumps(value)}" for key, value in settings.items()]
    return (c_char_p * (len(texts) + 1))(*(text.encode() for text in texts))


def init(
    comm: Any = None,
    process_sets: Iterable[ProcessSet] | str | None = None,
    *,
    settings: Mapping[str, object] | None = None,
) -> None:
    """Connects all ranks, or those of an mpi4py communicator. Further calls without arguments do nothing.

    It connects nothing under `lockstep train` and in DataLoader workers, which already belong to a job.
    Horovod's process_sets="dynamic" has no effect, because add_process_set() always works.
    """
    _connect(comm, settings)
    if process_sets is not None and str(process_sets).lower() != "dynamic":
        for each in process_sets:
            importlib.import_module(".process_sets", __package__).add_process_set(each)


def _given_deadline_s(settings: Mapping[str, object]) -> float:
    try:
        return float(str(settings.get("run.deadline_s", 0)))
    except ValueError:  # reported when the settings are checked
        return 0


def _connect(comm: Any, settings: Mapping[str, object] | None) -> None:
    if (running := current()) is not None:
        if (comm is not None or settings) and running.context and running.active:
            raise LockstepError("Lockstep is already initialised", "pass the arguments to the first init()")
        return
    if comm is not None and not hasattr(comm, "py2f"):
        raise LockstepError("comm is not an mpi4py communicator", "for a subset of ranks, use MPI.COMM_WORLD.Split()")
    with contextlib.suppress(ModuleNotFoundError):
        importlib.import_module("torch")  # first, so that PyTorch gets its own NCCL, cuDNN and OpenMP
    context, chosen = c_void_p(), {**default_settings, **(settings or {})}
    if comm is not None:
        check(library().lockstep_init_fortran(comm.py2f(), byref(context)))
    elif (deadline_s := _given_deadline_s(chosen)) > 0:
        check(library().lockstep_private_init_world(c_double(deadline_s), b"", byref(context)))
    else:  # a script may do any amount of work before init(), so the default timeout does not apply
        check(library().lockstep_init_world(byref(context)))
    started = Job.connect(context, chosen)
    started.settings = chosen
    begin(started)
    _install_exit_handlers(started)
    if started.place.local_size < started.place.size:  # now, because cross_rank() is not collective
        started.places = started.allgather_object(started.place)


def shutdown() -> None:
    """Waits for all ranks and disconnects them. It runs automatically at exit."""
    global _current
    if _current is not None and _current.context and _current.active:
        _current.close()
        _current = None
        os.environ.pop(PARENT, None)


class _FailureExit(SystemExit):
    """Gives atexit the status of sys.exit(): only if nothing catches it is `code` read outside any Python frame."""

    status = 0

    def __getattribute__(self, name: str) -> Any:
        value = super().__getattribute__(name)
        if name == "code" and sys._getframe().f_back is None:
            _FailureExit.status = value if isinstance(value, int) else 1
        return value


def _exit(status: object = None, /) -> NoReturn:
    raise (_FailureExit if status else SystemExit)(status)


def _install_exit_handlers(owner: Job) -> None:
    previous = sys.excepthook

    def abort(reason: object, status: int) -> None:
        try:
            sys.stdout.flush()
            sys.stderr.write(f"lockstep: rank {owner.place.rank} is aborting the job: {reason}\n")
            sys.stderr.flush()
        finally:
            library().lockstep_comm_abort(status)

    def on_exception(kind: type[BaseException], error: BaseException, frames: Any) -> None:
        previous(kind, error, frames)
        if owner.active:
            abort(f"uncaught {kind.__name__}", 1)

    def on_exit() -> None:
        if owner.active and _FailureExit.status:
            abort(f"exit status {_FailureExit.status}", _FailureExit.status)
        try:
            shutdown()
        except LockstepError as error:
            abort(error, 1)

    if owner.place.size > 1:
        sys.excepthook, sys.exit = on_exception, _exit
    atexit.register(on_exit)


def is_initialized() -> bool:
    return current() is not None


def rank() -> int:
    return job().visible_place().rank


def size() -> int:
    return job().visible_place().size


def _local_place() -> Place:
    if not (place := job().visible_place()).local_size:
        hint = "use rank() here; the command selects the GPU of each rank itself"
        raise LockstepError("local_rank() and local_size() are not known before the ranks have connected", hint)
    return place


def local_rank() -> int:
    """The index of this rank among those of its node."""
    return _local_place().local_rank


def local_size() -> int:
    return _local_place().local_size


def barrier(process_set: ProcessSet | None = None) -> None:
    """Also completes the asynchronous collectives that all of its ranks have called."""
    group = group_of(process_set)
    if group.requests.pending:
        group.requests.start_round(blocked=False)
    group.call("barrier", None)


def _bytes_of(data: Any) -> object:
    return byref(Buffer(addressof(data), sizeof(data), U8, HOST))


def broadcast_object(obj: T, root_rank: int = 0, name: str | None = None, process_set: ProcessSet | None = None) -> T:
    """Returns the root's object, which must be picklable."""
    group = group_of(process_set)
    return group.broadcast_object(obj, group.index_of(root_rank))


def allgather_object(obj: T, name: str | None = None, process_set: ProcessSet | None = None) -> list[T]:
    """Returns the objects of all ranks, in rank order."""
    return group_of(process_set).allgather_object(obj)
