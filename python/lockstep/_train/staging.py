"""Copies microbatches to the GPU: from reused host buffers, on a stream that overlaps with the
previous step."""

from __future__ import annotations

import collections
import ctypes
import weakref
from typing import Any

import torch

from .._base.abi import CPU
from .._base.nested import map_leaves

SMALLEST_BUFFER = 1 << 16  # bytes


class HostBuffers:
    """A pool of host memory, which is pinned if `device` is a GPU. Any thread may lease a buffer.

    Mapping, pinning and unmapping new memory for each large microbatch would take as long as a
    training step.
    """

    def __init__(self, device: torch.device = CPU) -> None:
        self.device, self.pinned = device, device.type == "cuda"
        self.free: dict[int, collections.deque[torch.Tensor]] = {}
        self.released: collections.deque[torch.Tensor] = collections.deque()
        self.cooling: collections.deque[tuple[torch.cuda.Event, torch.Tensor]] = collections.deque()

    def lease(self, size: int) -> ctypes.Array[ctypes.c_char]:
        """Returns at least `size` bytes, which are reused once nothing refers to the result."""
        capacity = max(SMALLEST_BUFFER, 1 << (size - 1).bit_length())
        free = self.free.setdefault(capacity, collections.deque())
        try:
            block = free.pop()
        except IndexError:
            if self.pinned:
                # Otherwise this thread would create a CUDA context on GPU 0.
                torch.cuda.set_device(self.device)
            block = torch.empty(capacity, dtype=torch.uint8, device=CPU, pin_memory=self.pinned)
        memory = (ctypes.c_char * capacity).from_address(block.data_ptr())
        weakref.finalize(memory, (self.released if self.pinned else free).append, block)
        return memory

    def recycle(self, stream: torch.cuda.Stream) -> None:
        """Makes released pinned buffers available once `stream` has run all that was enqueued
        before.

        A copy from a buffer, Lockstep's or the user's, may still be queued when its last tensor is
        gone.
        """
        while self.cooling and self.cooling[0][0].query():
            block = self.cooling.popleft()[1]
            self.free[len(block)].append(block)
        while self.released:
            self.cooling.append((stream.record_event(), self.released.popleft()))


def is_plain(leaf: Any) -> bool:
    return (
        type(leaf) is torch.Tensor
        and leaf.is_cpu
        and leaf.layout == torch.strided
        and not leaf.is_nested
    )


class Uploader:
    """Moves batches to a GPU without waiting for the kernels that are already enqueued."""

    def __init__(self, device: torch.device) -> None:
        self.device = device
        self.stream = torch.cuda.Stream(device)
        self.buffers = HostBuffers(device)
        self.copied: torch.cuda.Event | None = None

    def upload(self, batch: Any) -> Any:
        """Returns the batch on the GPU, ready for kernels on the current stream."""
        compute = torch.cuda.current_stream(self.device)
        others = []

        def copy(leaf: Any) -> Any:
            if not is_plain(leaf):
                others.append(leaf)
                return leaf
            moved = leaf.to(self.device, non_blocking=True)
            moved.record_stream(compute)
            return moved

        self.buffers.recycle(compute)
        with torch.cuda.stream(self.stream):
            moved = map_leaves(copy, batch)
        self.copied = self.stream.record_event()
        compute.wait_event(self.copied)
        # The tensors inside other objects are out of reach of record_stream(), so they use the
        # compute stream.
        return (
            map_leaves(self._move, moved) if any(hasattr(leaf, "to") for leaf in others) else moved
        )

    def _move(self, leaf: Any) -> Any:
        if not hasattr(leaf, "to"):
            return leaf
        try:
            return leaf.to(self.device, non_blocking=True)
        except TypeError:
            return leaf.to(self.device)

    def finish(self) -> None:
        """Blocks until the tensors of the last batch have been copied."""
        if self.copied is not None:
            self.copied.synchronize()
            self.copied = None
