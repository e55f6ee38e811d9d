"""One rank's copies of gathered weights. comm/copies/copies.h has the logic and the terms."""

from __future__ import annotations

import ctypes
import enum
import json
from collections.abc import Callable, Sequence
from ctypes import byref, c_char_p, c_int, c_int64, c_void_p
from typing import Any, NamedTuple

import torch
from torch import Tensor

from ..._base.library import LockstepError, ask_private, call_private, library

# These mirror kBlockBytes, kCodeSlack and sizeof(Header).
BLOCK_BYTES, CODE_SLACK, HEADER_BYTES = 256, 1024, 32
TILE_BYTES = 32768  # kTileBytes; a tile has 4 bytes in the directory
_AbortJob = ctypes.CFUNCTYPE(None, c_char_p, c_char_p, c_int)


class Layout(enum.IntEnum):
    """How the codec reads the words."""

    BF16 = 0
    F16 = 1
    F32 = 2

    @classmethod
    def of(cls, dtype: torch.dtype) -> Layout:
        if dtype.itemsize >= 4:
            return cls.F32
        return cls.F16 if dtype == torch.float16 else cls.BF16


class Part(NamedTuple):
    """A source's values, and its message. All are bytes on the device of the copies."""

    values: Tensor
    header: Tensor
    code: Tensor  # has the message's capacity

    def fields(self) -> list[int]:
        values, header, code = self
        return [values.data_ptr(), len(values), header.data_ptr(), code.data_ptr(), len(code)]


class Usage(NamedTuple):
    slots: list[
        tuple[int, bool, int]
    ]  # the bytes of each, whether it is on the GPU, and its address
    buffer_bytes: int
    spilled_bytes: int
    lacks_room: bool

    def slot_bytes(self, on_gpu: bool) -> int:
        return sum(size for size, is_on_gpu, _ in self.slots if is_on_gpu == on_gpu)


class OnGpu(NamedTuple):
    """What the copies of a GPU need. They take over the sockets."""

    kernels: list[int | None]
    stream: int
    to_keepers: list[int]
    from_sources: list[int]


def _integers(values: Sequence[int]) -> Any:
    return (c_int64 * len(values))(*values)


class Copies:
    """One thread at a time may use it, with the GPU as its current device."""

    def __init__(
        self,
        kept: int,
        room: int,
        gpu: OnGpu | None = None,
        abort: Callable[[LockstepError], object] = print,
    ) -> None:
        """This rank keeps `kept` other sources. `abort` ends the job, on a thread of CUDA."""

        def abort_job(message: bytes, hint: bytes, status: int) -> None:
            abort(LockstepError(message.decode(), hint.decode(), status))

        self.is_on_gpu, self.abort_job, self.handle = (
            gpu is not None,
            _AbortJob(abort_job),
            c_void_p(),
        )
        request = dict(gpu._asdict() if gpu else {}, kept=kept, room=room)
        call_private(
            "open_copies", json.dumps(request).encode(), self.abort_job, byref(self.handle)
        )

    def close(self) -> None:
        """Waits for the GPU, and frees the memory."""
        call_private("close_copies", self.handle)

    def end(self) -> None:
        library().lockstep_private_end_copies(self.handle)

    def capacities(self, sizes: Sequence[int]) -> list[int]:
        """Takes the sizes of this rank's part and of the kept ones. A size of 0 has no message."""
        call_private("copies_capacities", self.handle, result := _integers(sizes), len(sizes))
        return list(result)

    def send(self, part: Part, layout: Layout, step: int, event: int) -> None:
        size = len(part.values)
        scratch = part.values.new_empty(
            size + 4 * (size // TILE_BYTES + 2) if self.is_on_gpu else 0
        )
        offer = _integers([*part.fields(), step, event, scratch.data_ptr(), layout])
        call_private("copies_send", self.handle, offer)

    def resend(self) -> None:
        call_private("copies_send", self.handle, None)

    def receive(self, parts: Sequence[Part]) -> None:
        fields = _integers([field for each in parts for field in each.fields()])
        call_private("copies_receive", self.handle, fields, len(parts))

    def is_damaged(self, source: int) -> bool:
        return bool(library().lockstep_private_copies_is_damaged(self.handle, source))

    def end_round(self, open_rounds: int, room: int, gpu_bytes: int) -> None:
        call_private("copies_end_round", self.handle, open_rounds, _integers([room, gpu_bytes]))

    def usage(self) -> Usage:
        return Usage(**ask_private("copies_usage", self.handle))
