"""Connects a script with the monitor of its memory and disk space in liblockstep
(job/usage/usage_monitor.h)."""

from __future__ import annotations

import json
import os
import signal
import weakref
from collections.abc import Callable
from ctypes import byref, c_double, c_void_p
from typing import Any

import torch
from torch.optim import Optimizer

from ..._base import exhaustion
from ..._base.library import ask_private, call_private
from ..._base.messages import training_step
from ..distributed.groups import Groups
from ..frameworks import saves_on_sigterm
from ..observers import Observer
from ..options import Options
from ..progress.step_log import device_of
from ..restart.restart import Restart
from ..run_directory import RunDirectory
from .stop import Stop

MEMORY_STOP = "the memory limit"  # equals kMemoryStopReason in C++
NOTHING, EARLIER_STEP, CURRENT_STEP = range(3)  # what a stop would save
# The ranks exchange the names of their GPUs in this round, and in later powers of two.
FIRST_GPU_ROUND = 16


def _name_of(device: torch.device) -> str:
    """Returns a name that identifies an accelerator on its node, or "" for the CPU."""
    if device.type == "cpu":
        return ""
    properties = torch.cuda.get_device_properties(device) if device.type == "cuda" else None
    uuid = str(getattr(properties, "uuid", ""))
    return uuid or f"{device} of {os.environ.get('CUDA_VISIBLE_DEVICES')}"


class Usage(Observer):
    """Requests a stop before memory runs out, if the script would save at that stop.

    The training thread reports its steps, and a supervising thread calls exchange().
    """

    def __init__(
        self,
        options: Options,
        groups: Groups,
        directory: RunDirectory,
        stop: Stop,
        restart: Restart,
    ) -> None:
        """Collective. Opens the monitor in liblockstep."""
        self.directory = directory
        self.saves = NOTHING  # the most that any rank would save; often only rank 0 does
        self.optimizer: Callable[[], Optimizer | None] = lambda: None  # the last step's optimizer
        self.framework_saves = False  # the script's framework saves on a stop signal
        self.is_stop_wanted = options.sets_memory_stop  # even if the stop may lose steps
        self.stop = stop
        self.restart = restart
        self.rounds = 0
        self.gpu = ""
        self.is_stopping = False  # this rank has requested a memory stop
        exhaustion.is_script = True
        exhaustion.save_places[:] = [str(restart.place.directory), directory.path]
        self.handle = c_void_p()
        settings = os.fsencode(directory.path), c_double(options.memory_gib), options.memory_stop
        call_private("open_usage", groups.world.context, *settings, byref(self.handle))

    def after_step(self, step: int, optimizer: Optimizer) -> None:
        exhaustion.between_steps(step)
        if self.optimizer() is not optimizer:
            # A script may run several trainers in turn, each with its own options.
            self.optimizer = weakref.ref(optimizer)
            self.framework_saves = saves_on_sigterm()
        if step == 1:
            self.gpu = _name_of(device_of(optimizer))

    def flags(self) -> list[bool]:
        """Returns what a stop would save on this rank."""
        own = self._saves()
        return [own >= EARLIER_STEP, own >= CURRENT_STEP]

    def exchange(self, counts: list[int]) -> None:
        """Collective, in each round of supervision, with the sums of flags(). Samples the usage,
        and may request a stop."""
        self.rounds += 1
        self.saves = sum(map(bool, counts))
        request: dict[str, object] = {}
        if self.rounds >= FIRST_GPU_ROUND and self.rounds & (self.rounds - 1) == 0:
            request["gpu"] = self.gpu
        if self.restart.new_saves:
            path, size = self.restart.new_saves.pop()
            request.update(saved=os.fsencode(path).decode(errors="replace"), saved_bytes=size)
        is_near_limit = self._update(request)["stop"]
        is_requested = self.is_stopping or self.stop.requested or self.stop.file.requested
        if is_near_limit and not is_requested:
            self.is_stopping = True
            # Unlike a real signal, this request calls no handler of the script before the agreed
            # step.
            self.stop.file.requested = signal.SIGUSR1

    def cause(self, cause: str) -> str:
        """Returns the cause of a stop, with the memory limit in place of the signal that requested
        it."""
        return MEMORY_STOP if self.is_stopping and cause == signal.SIGUSR1.name else cause

    def finish(self, reason: str, has_failed: bool) -> None:
        """Collective, after the script. Reports the usage. `reason` is why the run is not done.

        After a failure, the supervisor prints the report instead.
        """
        lines = self._update(dict(gpu=self.gpu, end=reason))["lines"]
        for label, text in () if has_failed else lines:
            self.directory.detail(f"{label} {text}")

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
        """Passes a request to the monitor, prints its warnings, and returns its reply."""
        # Step 0 tells the monitor that the launch is still starting.
        step = training_step(self.directory.step) if self.directory.step else 0
        text = json.dumps(dict(request, step=step, saves=self.saves)).encode()
        fields = ask_private("update_usage", self.handle, text)
        for warning in fields["warnings"]:
            self.directory.print(f"warning: {warning}")
        return fields
