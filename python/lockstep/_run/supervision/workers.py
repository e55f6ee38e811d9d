"""Keeps the DataLoader workers alive when SIGTERM reaches every process of the job, as Slurm may
send it.

PyTorch raises an error in the rank when a worker dies, and the script could then not save. The rank
can still terminate its workers, and they end by themselves when it is gone.
"""

from __future__ import annotations

import contextlib
import multiprocessing
import os
import signal
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from multiprocessing.process import BaseProcess
from typing import Any

from ..._base.exhaustion import KILLED_WORKER
from ..._base.library import LockstepError, library
from ..._base.torch_private import worker_processes
from .. import patches

DEATH_POLLS, DEATH_POLL_S = 60, 0.05  # the kernel first has to free the memory of the worker
_loop: Callable[..., None] | None = None  # PyTorch's own, once install() has replaced it


def install(preloads_script: bool = True) -> None:
    """Protects the workers that the script will start.

    `preloads_script` must be False for frozen code, or a fork server would read the current file.
    """
    global _loop
    _loop = patches.attribute(patches.WORKER_LOOP)
    patches.wrap(patches.WORKER_HANDLERS, _shield)
    patches.assign(patches.WORKER_LOOP, _run_worker)
    # The workers of a fork server end when it does. "__main__" is the default.
    multiprocessing.set_forkserver_preload(
        ["__main__" if preloads_script else "torch", f"{__package__}.fork_server"]
    )


@contextlib.contextmanager
def noticing_deaths() -> Iterator[None]:
    """Replaces a connection error of the script by its cause, if a worker was killed.

    A worker that is killed while it hands over a batch breaks its connection first. PyTorch's
    handler of SIGCHLD usually raises the real cause a moment later, which must not interrupt the
    report. The handler can also miss the death, so the workers' exit codes are checked too.
    """
    try:
        yield
    except Exception as error:
        try:
            workers = _workers_of(error)
            if isinstance(error, (ConnectionError, EOFError)) and (
                workers or callable(signal.getsignal(signal.SIGCHLD))
            ):
                for _ in range(DEATH_POLLS):
                    # Another thread may receive SIGCHLD, which then interrupts no sleep here.
                    _raise_if_killed(workers, error)
                    time.sleep(DEATH_POLL_S)
            _raise_if_killed(workers, error)
        finally:
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        raise


def _workers_of(error: Exception) -> set[BaseProcess]:
    """Returns the workers of the DataLoader iterators that the error has passed through."""
    return {
        worker
        for frame, _ in traceback.walk_tb(error.__traceback__)
        for worker in worker_processes(frame)
    }


def _raise_if_killed(workers: set[BaseProcess], error: Exception) -> None:
    """Raises PyTorch's error for a killed worker, unless `error` already reports that."""
    for worker in workers:
        with contextlib.suppress(ValueError):  # its process object is closed
            if worker.exitcode == -signal.SIGKILL and not KILLED_WORKER.search(str(error)):
                raise RuntimeError(
                    f"DataLoader worker (pid {worker.pid}) is killed by signal: Killed."
                ) from error


def _shield(set_handlers: Callable[[], None]) -> None:
    """Runs a worker's signal setup, and then ignores SIGTERM from outside the rank."""
    set_handlers()
    owner = multiprocessing.parent_process()
    with contextlib.suppress(LockstepError):
        library().lockstep_private_shield_worker(owner.pid if owner else os.getppid())
    threading.Thread(
        target=_end_with, args=(os.getppid(),), name="lockstep orphan", daemon=True
    ).start()


def _end_with(parent: int) -> None:
    """Kills this worker once its parent is gone.

    PyTorch checks only between two batches, so a worker that is stuck would outlive the job.
    """
    while os.getppid() == parent:
        time.sleep(1)
    os.kill(os.getpid(), signal.SIGKILL)


def _run_worker(*arguments: Any, **keywords: Any) -> None:
    """Runs PyTorch's worker loop. A worker that was spawned first installs the patches again."""
    if _loop is None:
        install()
    assert _loop is not None
    _loop(*arguments, **keywords)
