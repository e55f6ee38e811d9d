"""The way of a microbatch to the GPU: reused host buffers, and a stream that copies while the previous step runs."""

from __future__ import annotations

import collections
import ctypes
import weakref
from typing import Any

import torch

from ._abi import CPU
from ._nested import map_leaves

SMALLEST_BUFFER = 1 << 16  # bytes


class HostBuffers:
    """Mapping, pinning and unmapping new memory for each large microbatch would take as long as a training step.

    Thread-safe. The buffers are pinned if `device` is a GPU.
    """

    def __init__(self, device: torch.device = CPU) -> None:
        self.device = device
        self.free: dict[int, collections.deque[torch.Tensor]] = {}

    def lease(self, size: int) -> ctypes.Array[ctypes.c_char]:
        """At least `size` bytes, which are reused once nothing refers to the result."""
        capacity = max(SMALLEST_BUFFER, 1 << (size - 1).bit_length())
        free = self.free.setdefault(capacity, collections.deque())
        try:
            block = free.pop()
        except IndexError:
            pinned = self.device.type == "cuda"
            if pinned:
                torch.cuda.set_device(self.device)  # otherwise this thread would create a context on GPU 0
            block = torch.empty(capacity, dtype=torch.uint8, device=CPU, pin_memory=pinned)
        memory = (ctypes.c_char * capacity).from_address(block.data_ptr())
        weakref.finalize(memory, free.append, block)
        return memory


def is_plain(leaf: Any) -> bool:
    return type(leaf) is torch.Tensor and leaf.is_cpu and leaf.layout == torch.strided and not leaf.is_nested


class Uploader:
    """Moves batches to a GPU without waiting for the kernels that are already enqueued."""

    def __init__(self, device: torch.device) -> None:
        self.device, self.stream = device, torch.cuda.Stream(device)
        self.in_flight: collections.deque[tuple[torch.cuda.Event, Any]] = collections.deque()

    def upload(self, batch: Any) -> Any:
        """The result is for the current stream. `batch` is kept alive until it has been copied."""
        compute, others = torch.cuda.current_stream(self.device), []

        def copy(leaf: Any) -> Any:
            if not is_plain(leaf):
                others.append(leaf)
                return leaf
            moved = leaf.to(self.device, non_blocking=True)
            moved.record_stream(compute)
            return moved

        while self.in_flight and self.in_flight[0][0].query():
            self.in_flight.popleft()
        with torch.cuda.stream(self.stream):
            moved = map_leaves(copy, batch)
        copied = self.stream.record_event()
        compute.wait_event(copied)
        if any(hasattr(leaf, "to") for leaf in others):
            # The tensors inside such objects are out of reach of record_stream(), so they use the compute stream.
            moved, copied = map_leaves(self._move, moved), compute.record_event()
        self.in_flight.append((copied, batch))
        return moved

    def _move(self, leaf: Any) -> Any:
        if not hasattr(leaf, "to"):
            return leaf
        try:
            return leaf.to(self.device, non_blocking=True)
        except TypeError:
            return leaf.to(self.device)

    def finish(self) -> None:
        """Blocks until the host memory of all batches may be overwritten."""
        while self.in_flight:
            self.in_flight.popleft()[0].synchronize()
