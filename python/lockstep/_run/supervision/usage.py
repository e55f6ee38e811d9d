"""Connects a script with the monitor of its memory and disk space in liblockstep
(trainer/usage/usage_monitor.h)."""

from __future__ import annotations

import json
import os
import signal
import weakref
from array import array
from collections.abc import Callable
from ctypes import byref, c_char_p, c_double, c_void_p
from typing import Any

import torch
from torch.optim import Optimizer

from ..._base import exhaustion
from ..._base.library import check, library
from ..distributed.groups import Groups
from ..frameworks import saves_on_sigterm
from ..options import Options
from ..progress.step_log import device_of
from ..restart.restart import Restart
from ..run_directory import RunDirectory
from .stop import Stop

MEMORY_STOP = "the memory limit"  # kMemoryStopReason
NOTHING, EARLIER_STEP, CURRENT_STEP = range(3)  # what a stop would save
# the ranks exchange the names of their GPUs in this round, in the 32nd, and so on
FIRST_GPU_ROUND = 16


class Usage:
    """The training thread reports its steps, and the thread that exchanges stop requests calls
    exchange()."""

    def __init__(
        self,
        options: Options,
        groups: Groups,
        directory: RunDirectory,
        stop: Stop,
        restart: Restart,
    ) -> None:
        """Collective."""
        self.directory = directory
        self.control = groups.control
        self.saves = NOTHING  # the most that any rank would save; often only rank 0 does
        self.optimizer: Callable[[], Optimizer | None] = lambda: None  # of the last step
        self.framework_saves = False  # on a stop signal
        self.is_stop_wanted = options.sets_memory_stop  # even if it may lose steps
        self.stop = stop
        self.restart = restart
        self.rounds = 0
        self.gpu = ""
        self.is_stopping = False  # this rank has requested it
        exhaustion.is_script = True
        exhaustion.save_places[:] = [str(restart.place.directory), directory.path]
        self.handle = c_void_p()
        settings = os.fsencode(directory.path), c_double(options.memory_gib), options.memory_stop
        check(
            library().lockstep_private_open_usage(
                groups.world.context, *settings, byref(self.handle)
            )
        )

    def after_step(self, step: int, optimizer: Optimizer) -> None:
        exhaustion.between_steps(step)
        if self.optimizer() is not optimizer:  # a script may run several trainers
            self.optimizer = weakref.ref(optimizer)
            self.framework_saves = saves_on_sigterm()
        if step == 1 and (device := device_of(optimizer)).type != "cpu":
            uuid = (
                getattr(torch.cuda.get_device_properties(device), "uuid", "")
                if device.type == "cuda"
                else ""
            )
            self.gpu = str(uuid) or f"{device} of {os.environ.get('CUDA_VISIBLE_DEVICES')}"

    def exchange(self) -> None:
        """Collective, in each round of supervision."""
        self.rounds += 1
        own = self._saves()
        counts = array("i", [own >= EARLIER_STEP, own >= CURRENT_STEP])
        self.control.allreduce_counts(counts, "what a stop would save")
        self.saves = sum(map(bool, counts))
        request: dict[str, object] = {}
        if self.rounds >= FIRST_GPU_ROUND and self.rounds & (self.rounds - 1) == 0:
            request["gpu"] = self.gpu
        if self.restart.new_saves:
            path, size = self.restart.new_saves.pop()
            request.update(saved=os.fsencode(path).decode(errors="replace"), saved_bytes=size)
        if self._update(request)["stop"] and not (
            self.is_stopping or self.stop.requested or self.stop.file.requested
        ):
            self.is_stopping = True
            # unlike a signal, this calls no handler before the agreed step
            self.stop.file.requested = signal.SIGUSR1

    def cause(self, cause: str) -> str:
        """Replaces the signal that has stood for this rank's request."""
        return MEMORY_STOP if self.is_stopping and cause == signal.SIGUSR1.name else cause

    def finish(self, reason: str, has_failed: bool) -> None:
        """Collective, after the script. `reason` is why it is not done. After a failure, the
        supervisor prints."""
        lines = self._update(dict(gpu=self.gpu, end=reason))["lines"]
        for label, text in () if has_failed else lines:
            self.directory.note(f"{label} {text}")

    def _saves(self) -> int:
        """Returns what a stop would save. A signal handler alone is no promise to save."""
        if self.stop.polled or self.framework_saves:
            return CURRENT_STEP
        if not self.is_stop_wanted:
            return NOTHING
        if any(map(self.stop.handlers.exists, (signal.SIGTERM, signal.SIGUSR1))):
            return CURRENT_STEP
        return (
            EARLIER_STEP if self.restart.saves.step > 0 or self.restart.latest_save() else NOTHING
        )

    def _update(self, request: dict[str, object]) -> dict[str, Any]:
        text = json.dumps(dict(request, step=self.directory.step, saves=self.saves)).encode()
        reply = c_char_p()
        check(library().lockstep_private_update_usage(self.handle, text, byref(reply)))
        fields: dict[str, Any] = json.loads(reply.value or b"{}")
        for warning in fields["warnings"]:
            self.directory.print(f"warning: {warning}")
        return fields
