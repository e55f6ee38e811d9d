"""lockstep.should_stop() lets the ranks of a training loop agree on when to save, and
lockstep.saved() declares it."""

from __future__ import annotations

import os
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path

from .job import current
from .library import LockstepError

SIGNALS = (signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2)
STOP_FILE_VARIABLE = "LOCKSTEP_STOP_FILE"
POLL_EVERY_S = 0.5


class StopFile:
    """A stop request that needs no signal. job/files/stop_file.h describes it; only rank 0
    reads the file."""

    def __init__(self, rank: int) -> None:
        self.path = os.environ.get(STOP_FILE_VARIABLE, "") if rank == 0 else ""
        self.path = self.path and os.path.abspath(self.path)
        self.at_start = self._read()
        self.next_poll = 0.0
        self.requested = 0

    def _read(self) -> tuple[int, bytes] | None:
        """Returns the file's modification time and first line, or None. Opening it revalidates the
        NFS cache."""
        try:
            with open(self.path, "rb") as file:
                return os.fstat(file.fileno()).st_mtime_ns, file.readline(16).strip()
        except OSError:
            return None

    def poll(self) -> int:
        """Returns the signal that the request stands for, or 0 if the file has not changed."""
        if self.path and not self.requested and time.monotonic() >= self.next_poll:
            self.next_poll = time.monotonic() + POLL_EVERY_S
            now = self._read()
            if now is not None and now != self.at_start:
                named = {b"TERM": signal.SIGTERM, b"USR2": signal.SIGUSR2}
                self.requested = named.get(now[1], signal.SIGUSR1)
        return self.requested


supervisor: Callable[[], bool] | None = None  # `lockstep run` sets this to implement should_stop()
on_saved: Callable[[Path], None] | None = None  # `lockstep run` sets this on rank 0
_received: list[int] | None = None
_stop_file: StopFile | None = None


def _listen() -> list[int]:
    """Returns a list to which each stop signal is appended. The script's own handlers still run."""
    received: list[int] = []
    previous = {number: signal.getsignal(number) for number in SIGNALS}

    def on_signal(number: int, frame: object) -> None:
        received.append(number)
        if callable(handler := previous[signal.Signals(number)]):
            handler(number, frame)  # type: ignore[arg-type]

    for number in SIGNALS:
        signal.signal(number, on_signal)
    return received


def _is_requested(rank: int) -> bool:
    """Returns whether this rank has received a stop request. The first call starts listening."""
    global _received, _stop_file
    if _received is None or _stop_file is None:
        _received = _listen()
        _stop_file = StopFile(rank)
    return bool(_received) or (rank == 0 and _stop_file.poll() > 0)


def should_stop() -> bool:
    """Collective. Returns True on all ranks once any rank has received SIGTERM, SIGUSR1 or SIGUSR2.

    Call it after each step. If it returns True, save a checkpoint and exit. A change of the file
    `$LOCKSTEP_STOP_FILE` counts as such a signal.

    Under `lockstep run`, it needs no `init()`. Under another launcher, it watches for the signals
    and the file from its first call on, and communicates through the connection of `init()` or else
    through `torch.distributed`. Signal handlers that the script installed before that call still
    run. Raises `LockstepError` under `lockstep train`, which stops by itself.
    """
    stops = _agree_on_stop() if supervisor is None else supervisor()
    if stops and "torch" in sys.modules:
        from .relaxed.registry import rules

        rules().before_stop()
    return stops


def _agree_on_stop() -> bool:
    """Collective. Returns whether any rank has a stop request, without `lockstep run`."""
    job = current()
    if job is not None and not job.context:
        raise LockstepError(
            "should_stop() is only for your own training loop", "`lockstep train` stops by itself"
        )
    if job is not None:
        return any(job.gather_integers(_is_requested(job.place.rank), "should_stop()"))
    torch = sys.modules.get("torch")
    if torch is None or not torch.distributed.is_initialized():
        return _is_requested(0)
    from .torch_private import group_device_types

    requested = _is_requested(torch.distributed.get_rank())
    devices = group_device_types(torch.distributed.group.WORLD)
    flag = torch.tensor(int(requested), device="cpu" if "cpu" in devices else devices[0])
    torch.distributed.all_reduce(flag)
    return bool(flag)


def saved(path: str | os.PathLike[str]) -> None:
    """Declares that `path`, a file or a directory, is a complete checkpoint from which the script
    can resume.

    Call it on rank 0, or on all ranks, once all ranks have finished writing and the checkpoint has
    its final name. `--on-restart` then passes this path, whatever its name and format, and a Slurm
    job counts it as progress. It does not communicate, and does nothing outside `lockstep run`.
    """
    if on_saved is not None:
        on_saved(Path(os.path.abspath(path)))
