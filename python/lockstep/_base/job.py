"""The job that this process belongs to, in a user's own loop or under `lockstep train`."""

from __future__ import annotations

import json
import os
import sys
from typing import Any, NoReturn

from .group import Group, Place
from .library import LockstepError, library

PARENT = "LOCKSTEP_PARENT_RANK"  # gives spawned workers the Place of their rank


class Job(Group):
    """The ranks of lockstep.init()."""

    def __init__(self, place: Place, process: int) -> None:
        super().__init__(place, process)
        self.settings: dict[str, object] = {}  # the settings of the connection
        # These also have the settings that Python implements, as defaults for optimizers.
        self.all_settings: dict[str, object] = {}
        self.places: list[Place] = []  # the places of all ranks, if they are on several nodes
        # The initial weights that rank 0's have replaced are kept until the first step; see
        # _loop/replicas.py.
        self.overwritten: list[Any] = []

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
default_settings: dict[str, str] = {}  # the defaults of init(), from `lockstep run --set`
hosts: Any = None  # connects the ranks in place of MPI; see _run/hosts/connection.py
audit_findings: Any = None  # where the audits of own loops report, under `lockstep run`


def has_optimizers() -> bool:
    """Returns whether this process has a job with a DistributedOptimizer."""
    return _current is not None and bool(_current.optimizers)


def current() -> Job | None:
    """Returns this process's job, or None. A spawned worker belongs to the job of its parent."""
    global _current
    workers = sys.modules.get("multiprocessing") if _current is None else None
    if workers and PARENT in os.environ:
        # A worker has no parent_process() yet while it imports the main module.
        if workers.parent_process() or getattr(workers.current_process(), "_inheriting", False):
            _current = Job(Place(*json.loads(os.environ[PARENT])), 0)
    return _current


def job() -> Job:
    """Returns this process's job, and raises if there is none."""
    if (found := current()) is None:
        raise LockstepError("Lockstep is not initialised", "call lockstep.init() first")
    return found


def begin(new: Job) -> None:
    """Makes `new` the job of this process and of the workers that it spawns."""
    global _current
    _current = new
    os.environ[PARENT] = json.dumps(new.place)


def shutdown() -> None:
    """Collective. Waits for all ranks, without a timeout, and disconnects them.

    It runs automatically when the process exits. It does nothing before `init()`, in a `DataLoader`
    worker and under `lockstep train`.
    """
    global _current
    if _current is not None and _current.context and _current.active:
        _current.close()
        _current = None
        os.environ.pop(PARENT, None)


def host_name() -> str:
    """Returns a name that the ranks of this node share, and no others."""
    return hosts.arrival.hosts[hosts.arrival.rank] if hosts else os.uname().nodename


def abort(exit_code: int) -> NoReturn:
    """Ends all ranks at once."""
    if hosts is not None and hosts.lifeline is not None:
        hosts.lifeline.announce(exit_code)
    library().lockstep_comm_abort(exit_code)
    raise AssertionError("lockstep_comm_abort() has returned")


def is_initialized() -> bool:
    """Returns whether this process belongs to a job.

    That is the case between `init()` and `shutdown()`, also in `DataLoader` workers, and always
    under `lockstep train`.
    """
    return current() is not None


def rank() -> int:
    """Returns the rank of this process, from 0 to `size() - 1`.

    Under `lockstep train`, each rank evaluates as if it were alone, so the result is 0 during an
    evaluation.
    """
    return job().visible_place().rank


def size() -> int:
    """Returns the number of ranks. Under `lockstep train`, the result is 1 during an evaluation."""
    return job().visible_place().size


def _local_place() -> Place:
    if not (place := job().visible_place()).local_size:
        hint = "use rank() here; the command selects the GPU of each rank itself"
        raise LockstepError(
            "local_rank() and local_size() are not known before the ranks have connected", hint
        )
    return place


def local_rank() -> int:
    """Returns the index of this rank among the ranks of its node. Use it to select a GPU.

    Under `lockstep train`, it raises `LockstepError` if several ranks have been launched but have
    not connected yet.
    """
    return _local_place().local_rank


def local_size() -> int:
    """Returns the number of ranks on this node. It raises `LockstepError` in the same case as
    `local_rank()`."""
    return _local_place().local_size
