"""Brings single numbers from a GPU to the host without a wait or an event, so that any thread can
read them."""

from __future__ import annotations

import ctypes
from collections.abc import Callable
from typing import Any

import torch

SLOTS = 2048  # more than the launch queue of a GPU holds
IN_FLIGHT = -(2.0**100)  # is in a slot until the copy overwrites it

Number = Callable[[], "float | None"]  # None until it has arrived


def zero() -> float:
    return 0.0


def local_part(tensor: Any) -> torch.Tensor | None:
    """What this rank holds of a tensor, as real numbers. None if that cannot be read."""
    value = tensor.detach()
    value = value.to_local() if hasattr(value, "placements") else value  # a DTensor
    if (
        type(value) is not torch.Tensor
        or value.layout != torch.strided
        or not (value.is_cpu or value.is_cuda)
    ):
        return None
    if value.is_nested or value.numel() == 0 or value.untyped_storage().nbytes() == 0:
        # a wrapper may release it
        return None
    return torch.view_as_real(value.resolve_conj()) if value.is_complex() else value


class Readback:
    """A ring of slots in pinned memory."""

    def __init__(self) -> None:
        self.slots: tuple[torch.Tensor, ...] = ()
        self.values: Any = None
        self.next = 0

    def send(self, scalar: torch.Tensor) -> Number:
        if scalar.is_cpu:
            number = float(scalar)
            return lambda: number
        if not self.slots:
            with torch.cuda.device(scalar.device), torch.inference_mode(False):
                # not a context on GPU 0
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
