"""The members of one of the script's process groups, for what a lane has to agree on.

Everything travels in that group, in the order of its channel. So the script's timeout applies, and
nothing remains when the script destroys the group. The methods are those of _base/group.py.
"""

from __future__ import annotations

import ctypes
import pickle
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

import torch
import torch.distributed as dist
from torch import Tensor

from ..._base.group import Buffer, Place
from ..._base.torch_private import group_device_types
from ..._base.torch_private_dispatch import unprofiled

T = TypeVar("T")
GPU_DELAY = 3  # rounds after which a GPU has almost always completed a sum


class Members:
    """Each method is collective, and only the channel's executor may call it."""

    def __init__(self, group: Any, device: torch.device) -> None:
        """The values travel on `device` only if the group cannot send from the host."""
        self.group, self.place = group, Place(group.rank(), group.size())
        self.device = torch.device("cpu") if "cpu" in group_device_types(group) else device
        self.delay = GPU_DELAY if self.device.type == "cuda" else 1
        self.before_close: list[Callable[[], None]] = []

    def prepare_for_thread(self) -> None:
        """Does nothing, because any thread may use a process group."""

    def _sum(self, values: Tensor) -> Tensor:
        sums = values.to(self.device)
        with unprofiled():  # a profile would count it as a call of the script
            dist.all_reduce(sums, group=self.group)
        return sums.cpu()

    def sum_integers(self, values: Sequence[int]) -> list[int]:
        return self._sum(torch.tensor(values, dtype=torch.int64, device="cpu")).tolist()

    def sum_floats(self, values: Sequence[float], tag: str) -> Sequence[float]:
        return self._sum(torch.tensor(values, dtype=torch.float64, device="cpu")).tolist()

    def start_sum(self, buffer: Buffer) -> Callable[[], None]:
        """Starts to sum float32 values in place, and returns the function that waits for them."""
        memory = (ctypes.c_float * buffer.count).from_address(buffer.data or 0)
        values = torch.frombuffer(memory, dtype=torch.float32)
        sums = values.to(self.device, copy=True, non_blocking=True)
        work = dist.all_reduce(sums, group=self.group, async_op=True)
        if not sums.is_cuda:
            return lambda: self._finish(work.wait, sums, values)
        work.wait()
        sums = sums.to("cpu", non_blocking=True)
        arrival = torch.cuda.current_stream(self.device).record_event()
        return lambda: self._finish(lambda: arrival.query() or arrival.synchronize(), sums, values)

    @staticmethod
    def _finish(wait: Callable[[], object], sums: Tensor, values: Tensor) -> None:
        wait()
        with torch.inference_mode():  # either may stem from an evaluation
            values.copy_(sums)

    def gather_rows(self, own: Tensor) -> Tensor:
        """Returns a small tensor of each member, in rows. Unlike Gloo's ring, it takes one hop."""
        rows = own.new_empty(self.place.size, *own.shape)
        with unprofiled():
            dist.all_to_all_single(rows, own.expand_as(rows).contiguous(), group=self.group)
        return rows

    def gather_integers(self, value: int, tag: str) -> list[int]:
        rank, size = self.place[:2]
        return self.sum_integers([value if each == rank else 0 for each in range(size)])

    def allgather_object(self, obj: T) -> list[T]:
        data = torch.frombuffer(bytearray(pickle.dumps(obj)), dtype=torch.uint8)
        sizes = self.gather_integers(len(data), "")
        own = torch.nn.functional.pad(data, (0, max(sizes) - len(data))).to(self.device)
        rows = [torch.empty_like(own) for _ in sizes]
        dist.all_gather(rows, own, group=self.group)
        received = torch.stack(rows).cpu()
        everyone = ctypes.string_at(received.data_ptr(), received.numel())
        starts = range(0, len(everyone), len(own))
        return [pickle.loads(everyone[each : each + len(own)]) for each in starts]

    def broadcast_object(self, obj: T) -> T:
        """Returns the object of the first member."""
        first: Any = self.allgather_object(obj if self.place.rank == 0 else None)[0]
        return first  # type: ignore[no-any-return]
