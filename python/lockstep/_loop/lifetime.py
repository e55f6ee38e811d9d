"""lockstep.init(), and the exit handlers that end the whole job when one rank fails."""

from __future__ import annotations

import atexit
import contextlib
import importlib
import sys
from collections.abc import Iterable, Mapping
from ctypes import byref, c_double, c_void_p
from typing import Any, NoReturn

from .._base import job
from .._base.job import Job, begin, current, default_settings, shutdown
from .._base.library import LockstepError, call_private, check, library
from .._base.process_sets import ProcessSet, add_process_set
from .._base.relaxed.rule import resolve
from .._base.settings import for_library, merged


def init(
    comm: Any = None,
    process_sets: Iterable[ProcessSet] | str | None = None,
    *,
    settings: Mapping[str, object] | None = None,
) -> None:
    """Collective. Connects all ranks, or only those of the mpi4py communicator `comm`.

    - `process_sets` lists process sets to register. Horovod's value `"dynamic"` is accepted and has
      no effect, because `add_process_set()` works at any time.
    - `settings` maps setting keys to values, as in `{"run.deadline_s": 600}`. It overrides the
      settings of `lockstep run --set`.

    Afterwards, an uncaught exception or a nonzero `sys.exit()` on one rank aborts all ranks.
    `torch.nn.SyncBatchNorm` communicates through Lockstep unless `torch.distributed` is
    initialised.

    A second call without arguments does nothing, and one with `comm` or `settings` raises
    `LockstepError`. Under `lockstep train` and in `DataLoader` workers, the process already belongs
    to a job, so nothing is connected.
    """
    _connect(comm, settings)
    if process_sets is not None and str(process_sets).lower() != "dynamic":
        for each in process_sets:
            add_process_set(each)  # type: ignore[arg-type]


def _given_deadline_s(settings: Mapping[str, object]) -> float:
    try:
        return float(str(settings.get("run.deadline_s", 0)))
    except ValueError:  # the check of the settings reports an invalid value
        return 0


def _connect(comm: Any, settings: Mapping[str, object] | None) -> None:
    """Creates the job of this process, unless it has one."""
    if (running := current()) is not None:
        if (comm is not None or settings) and running.context and running.active:
            raise LockstepError(
                "Lockstep is already initialised", "pass the arguments to the first init()"
            )
        return
    if comm is not None and not hasattr(comm, "py2f"):
        raise LockstepError(
            "comm is not an mpi4py communicator",
            "for a subset of ranks, use MPI.COMM_WORLD.Split()",
        )
    # PyTorch is loaded before the library, so that it gets its own NCCL, cuDNN and OpenMP.
    with contextlib.suppress(ModuleNotFoundError):
        importlib.import_module("torch")
    chosen = merged(default_settings, settings or {})
    expanded: dict[str, object] = dict(resolve(chosen, ranks=1).settings)
    context = c_void_p()
    carrier = None
    if job.hosts is not None:
        if comm is not None:
            hint = "omit `comm`, or start the ranks with -n on one host, with mpirun or with srun"
            raise LockstepError("init(comm) needs MPI, but these ranks run without it", hint)
        carrier = job.hosts.carrier.subgroup(range(job.hosts.arrival.size))
        context = carrier.context
    elif comm is not None:
        check(library().lockstep_init_fortran(comm.py2f(), byref(context)))
    elif (deadline_s := _given_deadline_s(chosen)) > 0:
        call_private("init_world", c_double(deadline_s), b"", byref(context))
    else:  # a script may do any amount of work before init(), so the default timeout does not apply
        check(library().lockstep_init_world(byref(context)))
    started = Job.connect(context, for_library(expanded), carrier)
    started.settings = for_library(expanded)
    started.all_settings = expanded
    begin(started)
    if sys.modules.get("torch"):
        from .._base import batch_norm

        batch_norm.install()
    _install_exit_handlers(started)
    # The places are gathered here, because cross_rank() needs them and is not collective.
    if started.place.local_size < started.place.size:
        started.places = started.allgather_object(started.place)


class _FailureExit(SystemExit):
    """Gives atexit the status of sys.exit(): only if nothing catches it is `code` read outside any
    Python frame."""

    status = 0

    def __getattribute__(self, name: str) -> Any:
        value = super().__getattribute__(name)
        if name == "code" and sys._getframe().f_back is None:
            _FailureExit.status = value if isinstance(value, int) else 1
        return value


def _exit(status: object = None, /) -> NoReturn:
    raise (_FailureExit if status else SystemExit)(status)


def _install_exit_handlers(owner: Job) -> None:
    """Aborts all ranks if this one ends with an exception or a nonzero status, and otherwise shuts
    down."""
    previous = sys.excepthook

    def abort(reason: object, status: int) -> None:
        try:
            sys.stdout.flush()
            sys.stderr.write(f"lockstep: rank {owner.place.rank} is aborting the job: {reason}\n")
            sys.stderr.flush()
        finally:
            job.abort(status)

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
        sys.excepthook = on_exception
        sys.exit = _exit
    atexit.register(on_exit)
