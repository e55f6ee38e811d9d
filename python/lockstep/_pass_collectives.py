"""lockstep.allgather() and the other collectives inside the passes of `lockstep train`."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from torch import nn

from ._library import LockstepError
from ._settings import Settings
from ._task import Plan


def take_over() -> None:
    """Called before the user's file is imported and before MPI starts: the command owns the job."""


class PassCollectives:
    def __init__(self, model: nn.Module, settings: Settings, plan: Plan | None) -> None:
        """Collective if there is a plan."""
        self.used = False  # whether a training pass has called a collective, other than for SyncBatchNorm
        if any(isinstance(each, nn.SyncBatchNorm) for each in model.modules()):
            raise LockstepError("SyncBatchNorm is not supported", "use BatchNorm or GroupNorm")

    @contextlib.contextmanager
    def active(self) -> Iterator[None]:
        """Around the forward or the backward half of a training pass, which all ranks run together."""
        yield

    def release(self) -> None:
        """Called once, after the last pass or after an error."""
