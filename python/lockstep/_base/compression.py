"""The `compression` argument of the collectives and of DistributedOptimizer."""

from __future__ import annotations

from typing import Any

import torch

from .library import ArgumentError


class Compressor(str):
    """The name of a compressor, with the methods of Horovod's compressors."""

    def compress(self, tensor: torch.Tensor) -> tuple[torch.Tensor, torch.dtype | None]:
        if self == "fp16" and tensor.is_floating_point():
            return tensor.to(torch.float16), tensor.dtype
        return tensor, None

    def decompress(self, tensor: torch.Tensor, ctx: torch.dtype | None) -> torch.Tensor:
        return tensor if ctx is None else tensor.to(ctx)


class Compression:
    """Horovod's values for the `compression` argument.

    You can also pass your own class with Horovod's `compress()` and `decompress()` methods.
    `DistributedOptimizer` also accepts the names of Lockstep's other compressors.
    """

    none = Compressor("none")
    """Sends tensors without compression."""
    fp16 = Compressor("fp16")
    """Sends floating-point tensors as float16."""


def compressor(compression: Any) -> Any:
    """Returns the object with compress() and decompress() for a collective's `compression`
    argument."""
    if hasattr(compression, "compress"):
        return compression
    if compression not in (None, "none", "fp16"):
        hint = (
            "use Compression.fp16; the other compressors keep state, so only DistributedOptimizer "
            "has them"
        )
        raise ArgumentError(f"compression={compression!r} is not supported in a collective", hint)
    return Compressor(compression or "none")
