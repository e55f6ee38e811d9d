"""Brings single numbers from a GPU to the host without a wait or an event, so that any thread can
read them."""

from __future__ import annotations

import ctypes
from collections.abc import Callable
from typing import Any

import torch

SLOTS = 2048  # more than the launch queue of a GPU holds
IN_FLIGHT = -(2.0**100)  # marks a slot until the copy overwrites it

Number = Callable[[], "float | None"]  # returns None until the value has arrived


def zero() -> float:
    return 0.0


def local_part(tensor: Any) -> torch.Tensor | None:
    """Returns this rank's part of a tensor as real numbers, or None if that cannot be read."""
    value = tensor.detach()
    if hasattr(value, "placements"):  # a DTensor
        value = value.to_local()
    is_dense = type(value) is torch.Tensor and value.layout == torch.strided
    if not is_dense or not (value.is_cpu or value.is_cuda) or value.is_nested:
        return None
    # A wrapper such as FSDP may have released the storage.
    if value.numel() == 0 or value.untyped_storage().nbytes() == 0:
        return None
    return torch.view_as_real(value.resolve_conj()) if value.is_complex() else value


class Readback:
    """A ring of slots in pinned memory."""

    def __init__(self) -> None:
        self.slots: tuple[torch.Tensor, ...] = ()
        self.values: Any = None
        self.next = 0

    def send(self, scalar: torch.Tensor) -> Number:
        """Starts copying a scalar to the host, and returns a function that reads it."""
        if scalar.is_cpu:
            number = float(scalar)
            return lambda: number
        if not self.slots:
            # Pinning memory without choosing the device would create a CUDA context on GPU 0.
            with torch.cuda.device(scalar.device), torch.inference_mode(False):
                self.slots = torch.empty(
                    SLOTS, dtype=torch.float32, device="cpu", pin_memory=True
                ).unbind()
            self.values = (ctypes.c_float * SLOTS).from_address(self.slots[0].data_ptr())
        index, self.next = self.next, (self.next + 1) % SLOTS
        values = self.values
        values[index] = IN_FLIGHT
        self.slots[index].copy_(
            scalar if scalar.ndim == 0 else scalar.reshape(()), non_blocking=True
        )
        return lambda: None if (value := values[index]) == IN_FLIGHT else value
