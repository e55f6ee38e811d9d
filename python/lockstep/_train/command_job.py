"""The job that the user's file sees under the `lockstep` command, whose ranks belong to the
trainer.

The library matches every collective with those of the other ranks before it moves data. A rank that
has failed gets no more callbacks, so it first calls a barrier that matches nothing. That releases
the others, and they learn its error.
"""

from __future__ import annotations

import contextlib
import ctypes
import enum
import os
from collections.abc import Callable
from ctypes import byref, c_int, c_void_p
from typing import Any

from .._base.group import Place
from .._base.job import Job
from .._base.library import COMMUNICATION, UNFIT, LockstepError, call_private, library
from .._base.patching import replaced
from .._base.settings import setting_list

COLLECTIVES = ("barrier", "allreduce", "allgather", "broadcast", "reduce_scatter", "alltoall")


class Mode(enum.Enum):
    """Which ranks the user's code can communicate with at the moment."""

    # The ranks run independently, as in dataset(). rank() works, but collectives do not.
    APART = enum.auto()
    # Each rank is rank 0 of 1, because ranks evaluate different numbers of microbatches.
    ALONE = enum.auto()
    TOGETHER = enum.auto()  # all ranks run the same code, as in model()
    TRAINING = enum.auto()  # all ranks run the same training pass


class PeerError(LockstepError):
    """The error of another rank."""


def read_place() -> Place:
    """Returns the rank and size that the library reports, or the defaults for a single rank."""
    values = [c_int(0) for _ in Place._fields]
    library().lockstep_private_place(*map(byref, values))
    place = Place(*(each.value for each in values))
    return place if place.size > 1 else Place()


class CommandJob(Job):
    """Serves lockstep.rank() and the collectives. It connects to the other ranks at the first
    collective."""

    def __init__(self) -> None:
        super().__init__(read_place(), os.getpid())
        self.mode = Mode.APART
        self.before_collective: Callable[[bytes], None] = lambda tag: None  # in a training pass
        self.consulted = False  # the user's code has read the place
        self.in_step = False  # every training callback ends with barrier() or report()
        # After a failure, this rank no longer communicates.
        self.failure: LockstepError | None = None
        self.own_error: LockstepError | None = None

    def running(self, mode: Mode) -> contextlib.AbstractContextManager[None]:
        return replaced(self, "mode", mode)

    def visible_place(self) -> Place:
        if self.mode is Mode.APART:
            self.consulted = True
        return Place() if self.alone else self.place

    @property
    def alone(self) -> bool:
        return self.mode is Mode.ALONE or self.place.size == 1

    @property
    def synchronises_norm(self) -> bool:
        return self.mode is Mode.TRAINING and self.place.size > 1

    @property
    def defers(self) -> bool:
        # A pass must not leave work for a later pass, in which the ranks may not run together.
        return False

    def require_subgroups(self) -> None:
        hint = (
            "use collectives on all ranks, or keep your own training loop and start it with "
            "`lockstep run`"
        )
        raise LockstepError("process sets are not available under `lockstep train`", hint)

    def call(self, function: str, *arguments: Any) -> None:
        """Runs a collective of the library as the current mode permits."""
        if function not in (*COLLECTIVES, "comm_stream"):
            hint = "use the plain optimizer: the command averages the gradients itself"
            raise LockstepError("DistributedOptimizer is only for your own training loop", hint)
        if self.mode is Mode.TRAINING and function in COLLECTIVES:
            self.before_collective(arguments[-1] or b"")
        if self.alone:
            if function == "allgather":
                mine = arguments[0]._obj  # the target of ctypes.byref()
                everyone = ctypes.cast(arguments[1], c_void_p)
                if mine.data != everyone.value:  # only objects; tensors are gathered in place
                    ctypes.memmove(everyone, mine.data, mine.count)
        elif self.mode is Mode.APART:
            hint = "call it in model(), the forward pass or loss(); "
            hint += "dataset() needs no barrier, since rank 0 runs it first"
            raise LockstepError("a collective was called where the ranks do not run together", hint)
        else:
            self._communicate(function, *arguments)

    def _communicate(self, function: str, *arguments: object) -> None:
        """Connects if necessary and runs the collective. Remembers an error that ends
        communication."""
        self.require_active()
        if self.failure:
            raise self.failure
        try:
            if not self.comm:
                call_private("connect", setting_list(self.settings), byref(self.comm))
            super().call(function, *arguments)
        except LockstepError as error:
            if error.status == COMMUNICATION:
                self.failure = error
            elif error.message.startswith("mismatched collectives"):
                self.failure = self._cause_of(error)
            raise self.failure or error from None

    def _cause_of(self, mismatch: LockstepError) -> LockstepError:
        """Collective. Returns the error of the rank that has caused a mismatch, which all ranks
        see."""
        with self.running(Mode.TOGETHER):
            errors = self.allgather_object(self.own_error)
        for rank, error in enumerate(errors):
            if error is not None:
                # The other rank's node is faulty, so this node must not be reported as unfit.
                status = COMMUNICATION if error.status == UNFIT else error.status
                return PeerError(f"on rank {rank}: {error.message}", error.hint, status)
        hint = (
            "every rank must call the same collectives in each pass, whatever its microbatch "
            "contains"
        )
        return LockstepError(mismatch.message, hint)

    def barrier(self, where: str) -> None:
        """Collective. Raises if a rank is in another collective. The trainer itself reports a rank
        that has failed."""
        with contextlib.suppress(PeerError):
            self._communicate("barrier", where.encode())

    def report(self, error: LockstepError) -> None:
        """Passes this rank's error to the other ranks, in place of its next collective or
        barrier()."""
        self.own_error = LockstepError(error.message, error.hint, error.status)
        with contextlib.suppress(LockstepError):
            self._communicate("barrier", b"an error")
        self.failure = self.failure or error

    def disconnect(self) -> None:
        """Closes the connection without waiting for the other ranks.

        After a communication error it frees nothing, because the job is aborted.
        """
        broken = (
            self.failure
            and self.failure.status == COMMUNICATION
            and not isinstance(self.failure, PeerError)
        )
        if self.comm and not broken:
            library().lockstep_private_disconnect(self.comm)
        self.comm = c_void_p()
