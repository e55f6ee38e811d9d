"""lockstep.should_stop(): lets the ranks of any training loop agree on the step at which to save and exit."""

from __future__ import annotations

import signal
import sys
from collections.abc import Callable

from .job import current
from .library import LockstepError

SIGNALS = (signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2)

supervisor: Callable[[], bool] | None = None  # under `lockstep run`
_received: list[int] | None = None


def _listen() -> list[int]:
    """The script's own handlers still run."""
    received: list[int] = []
    previous = {number: signal.getsignal(number) for number in SIGNALS}

    def on_signal(number: int, frame: object) -> None:
        received.append(number)
        if callable(handler := previous[signal.Signals(number)]):
            handler(number, frame)  # type: ignore[arg-type]

    for number in SIGNALS:
        signal.signal(number, on_signal)
    return received


def should_stop() -> bool:
    """Collective. Whether any rank has received SIGTERM, SIGUSR1 or SIGUSR2; the same on all ranks.

    Without `lockstep run`, it handles these signals from its first call on, and communicates through lockstep.init()
    or torch.distributed.
    """
    global _received
    if supervisor is not None:
        return supervisor()
    job = current()
    if job is not None and not job.context:
        raise LockstepError("should_stop() is only for your own training loop", "`lockstep train` stops by itself")
    if _received is None:
        _received = _listen()
    if job is not None:
        return any(job.gather_integers(bool(_received), "should_stop()"))
    if (torch := sys.modules.get("torch")) is None or not torch.distributed.is_initialized():
        return bool(_received)
    from .torch_private import group_device_types

    devices = group_device_types(torch.distributed.group.WORLD)
    flag = torch.tensor(len(_received), device="cpu" if "cpu" in devices else devices[0])
    torch.distributed.all_reduce(flag)
    return bool(flag)
