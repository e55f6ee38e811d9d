"""Finds the collective that a rank's GPU has reached, for the report of a hang.

NCCL counts a collective when the host enqueues it, and the host runs ahead. So an event is recorded
before each one. While the GPU has not passed that event, it has not begun the collective. The
events are read only during an inquiry.
"""

from __future__ import annotations

import collections
import contextlib
import ctypes
import threading
from collections.abc import Callable
from ctypes import byref, c_int, c_void_p
from typing import Any, NamedTuple

import torch

from ..._base import torch_private
from ..isolation import Isolated, isolated

MOST_MARKS = 512  # the host cannot be further ahead, because the launch queue of a GPU is limited
REPORTED_CALLS = 8
ANSWER_WITHIN_S = 2
NOT_READY = 600  # CUDA_ERROR_NOT_READY
RELAXED = 2  # CU_STREAM_CAPTURE_MODE_RELAXED


class Mark(NamedTuple):
    """An event before a collective. Until the GPU passes it, the GPU has begun at most
    `collectives` collectives of the group."""

    group: str
    collectives: int
    event: Any
    call: str  # the name of the collective that follows


class Reading(NamedTuple):
    """The state of a GPU."""

    busy: bool = False  # it has unfinished work
    # By group name: the collectives that the GPU has begun, if it lags the host. None if unknown.
    counts: dict[str, int] | None = None
    calls: tuple[tuple[str, int, str], ...] = ()  # the last marks that it has passed


class GpuPosition(Isolated):
    """Tracks a GPU's progress. The script's threads call mark(), and a supervising thread
    read()."""

    subject = "the position of the GPU"

    def __init__(self, warn: Callable[[str], None]) -> None:
        super().__init__(warn)
        self.stream: Any = None  # the training stream; None without an NVIDIA GPU
        self.context = c_void_p()
        self.marks: collections.deque[Mark] = collections.deque()

    @isolated
    def follow(self, device: torch.device) -> None:
        """Chooses the calling thread's current stream as the one to observe."""
        if device.type == "cuda" and torch.version.hip is None:
            with contextlib.suppress(OSError), torch.cuda.device(device):
                ctypes.CDLL("libcuda.so.1").cuCtxGetCurrent(byref(self.context))
                self.stream = torch.cuda.current_stream(device)

    @isolated
    def count(self, group: Any) -> int | None:
        """Returns the number of collectives that the host has enqueued in a group, for mark()."""
        try:
            return None if self.stream is None else torch_private.collective_count(group)
        except RuntimeError:  # the backend does not count
            return None

    @isolated
    def mark(self, group: Any, count: int | None, call: str) -> None:
        """Records an event before the collective `call`, which follows `count` others in the
        group."""
        if count is None or torch.cuda.is_current_stream_capturing():
            return
        event = (
            self.marks.popleft().event
            if len(self.marks) >= MOST_MARKS
            else vars(torch.cuda)["Event"]()
        )
        event.record(torch.cuda.current_stream(self.stream.device_index))
        self.marks.append(Mark(group.group_name, count, event, call))

    def read(self) -> Reading:
        """Returns the state of the GPU.

        The driver of a stuck GPU may block, so a separate thread queries it, without the GIL.
        """
        if self.stream is None:
            return Reading()
        readings = [Reading(busy=True)]
        thread = threading.Thread(target=lambda: readings.append(self._query()), daemon=True)
        thread.start()
        thread.join(ANSWER_WITHIN_S)
        return readings[-1]

    def _query(self) -> Reading:
        driver = ctypes.CDLL("libcuda.so.1")
        driver.cuCtxSetCurrent(self.context)
        # In the default mode, a query would break a graph capture on another thread.
        driver.cuThreadExchangeStreamCaptureMode(byref(c_int(RELAXED)))
        marks = self.marks.copy()
        counts: dict[str, int] = {}
        calls = []
        for mark in marks:
            if mark.group in counts:
                continue
            if driver.cuEventQuery(c_void_p(mark.event.cuda_event)) == NOT_READY:
                counts[mark.group] = mark.collectives
            else:
                calls.append((mark.group, mark.collectives, mark.call))
        busy = bool(counts) or driver.cuStreamQuery(c_void_p(self.stream.cuda_stream)) == NOT_READY
        return Reading(busy, counts if marks else None, tuple(calls[-REPORTED_CALLS:]))
