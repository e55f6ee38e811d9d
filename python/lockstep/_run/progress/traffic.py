"""Counts the bytes that this rank sends in each step of a script (comm/traffic_log.h)."""

from __future__ import annotations

import os
from ctypes import c_int64

from torch.optim import Optimizer

from ..._base.library import library
from ..._base.torch_private import backend_of
from ..distributed import backend
from ..distributed.context import Context
from ..observers import Observer
from .step_log import device_of

UNCOUNTED = -1
FIRST_STEPS = 2  # these broadcast the model, and are not compressed


def is_studied() -> bool:
    """Returns whether `lockstep scale` has launched this rank."""
    return "LOCKSTEP_TRAFFIC" in os.environ


class Traffic(Observer):
    """A step has no count if NCCL, Gloo or MPI's own all-reduce may have sent some of its bytes."""

    def __init__(self, context: Context) -> None:
        self.context = context
        self.is_countable = context.options.settings.get("allreduce.name") != "library"
        library().lockstep_private_host_bytes.restype = c_int64
        self.is_studied = is_studied() or bool(context.options.simulated_link)
        self.total = 0
        self.steps = self.bytes = 0  # after the first steps

    def after_step(self, step: int, optimizer: Optimizer) -> None:
        if step == 1:
            device = device_of(optimizer)
            self.is_countable &= device.type == "cpu" and backend_of(device) in ("lockstep", "")
        if step > FIRST_STEPS + 1 and not (self.is_countable or self.is_studied):
            return
        # The calls before the first step set the script up.
        missed = sorted(backend.left_to_gloo) if step > 1 else []
        backend.left_to_gloo.clear()
        if missed and self.context.options.simulated_link:
            self.context.warn_once(
                f"the simulated link does not delay {', '.join(missed)}, which Gloo executes"
            )
        before, self.total = self.total, library().lockstep_private_host_bytes()
        sent = self.total - before if self.is_countable and not missed else UNCOUNTED
        library().lockstep_private_log_traffic(self.context.directory.rank, c_int64(sent))
        if step > FIRST_STEPS and self.bytes != UNCOUNTED:
            self.steps += 1
            self.bytes = UNCOUNTED if sent == UNCOUNTED else self.bytes + sent

    def summary(self) -> dict[str, int]:
        """Returns fields of summary.json."""
        return {"wire_bytes_per_step": self.bytes // self.steps} if self.bytes > 0 else {}
