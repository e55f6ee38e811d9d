"""The arithmetic of an all-reduce or reduce-scatter before and after its communication."""

from __future__ import annotations

import enum
import warnings
from collections.abc import Callable
from dataclasses import dataclass

import torch

from .library import ArgumentError


class ReduceOp(enum.Enum):
    """Horovod's reductions. Pickles hold these values, so the order must not change."""

    Average = enum.auto()
    Sum = enum.auto()
    Min = enum.auto()
    Max = enum.auto()
    Product = enum.auto()
    Adasum = enum.auto()  # rejected when it is used, so that a script may still compare with it


Average, Sum, Min, Max, Product, Adasum = ReduceOp
"""The reduction operations, for the `op` argument.

`Min` and `Max` do not support complex or sparse tensors, and `Product` does not support sparse
ones. `Adasum` exists only so that Horovod scripts can refer to it: passing it as `op` raises
`ValueError`.
"""
# The library itself only adds.
FOLDS: dict[ReduceOp, Callable[..., torch.Tensor]] = {
    Min: torch.amin,
    Max: torch.amax,
    Product: torch.prod,
}


def is_integer(tensor: torch.Tensor) -> bool:
    return not (tensor.is_floating_point() or tensor.is_complex())


def chosen_op(average: bool | None, op: ReduceOp | None) -> ReduceOp:
    """Returns the op that Horovod's arguments `average` and `op` select."""
    if average is not None and (op is not None or not isinstance(average, int)):
        raise ArgumentError(
            "average must be a bool, and cannot be combined with op", "pass only op=..."
        )
    if op is not None:
        return op
    return Average if average is None or average else Sum


def _truncated(values: torch.Tensor, dtype: torch.dtype) -> torch.Tensor:
    """Converts a result to an integer type, and warns if that changes it."""
    result = values.to(torch.int64).to(dtype)
    if (result != values).any():
        warnings.warn(
            f"a reduction was truncated or has overflowed, because it keeps the type {dtype} as "
            "in Horovod; convert the tensor to a floating-point or wider type first",
            stacklevel=1,
        )
    return result


@dataclass(frozen=True)
class Reduction:
    """An op with the options of one call."""

    op: ReduceOp
    prescale: float = 1.0
    postscale: float = 1.0
    # If this is set, integers become int64 for a sum and float64 for an average.
    widens_integers: bool = False
    compressed: bool = False  # 16-bit floats are sent as they are, not as fp32

    def __post_init__(self) -> None:
        if self.op is Adasum:
            raise ArgumentError(
                "Lockstep has no Adasum", "use op=lockstep.Average, and scale the learning rate"
            )
        if not isinstance(self.op, ReduceOp):
            raise ArgumentError(
                f"op={self.op!r} is not supported", "use lockstep.Average, Sum, Min, Max or Product"
            )

    def __str__(self) -> str:
        scaled = (
            f" scaled by {float(self.prescale)} and {float(self.postscale)}" if self.scales else ""
        )
        return f"{self.op}{scaled}"

    @property
    def scales(self) -> bool:
        return self.prescale != 1 or self.postscale != 1

    def require_support(self, tensor: torch.Tensor) -> None:
        if (tensor.is_sparse and self.op in FOLDS) or (
            tensor.is_complex() and self.op in (Min, Max)
        ):
            kind = "sparse" if tensor.is_sparse else "complex"
            raise ArgumentError(f"{self.op.name} does not support {kind} tensors")

    def working_type(self, tensor: torch.Tensor) -> torch.dtype:
        if is_integer(tensor):
            return torch.int64
        if self.compressed and tensor.is_floating_point():
            return tensor.dtype
        return torch.promote_types(tensor.dtype, torch.float32)

    def before(self, data: torch.Tensor) -> None:
        """Applies the prescale factor in place. `data` is a copy in the working type."""
        if self.prescale != 1 and is_integer(data):
            data.copy_(_truncated(data.double() * self.prescale, data.dtype))
        elif self.prescale != 1:
            data.mul_(self.prescale)

    def after(self, total: torch.Tensor, ranks: int, dtype: torch.dtype) -> torch.Tensor:
        """Returns the result for an input of type `dtype`, from the reduced `total`, which it may
        overwrite."""
        integer = is_integer(total)
        if self.op is Average:
            total = (total.double() if integer else total).div_(ranks)
        if self.postscale != 1:
            total = (total.double() if integer else total).mul_(self.postscale)
        if not integer:
            return total.to(dtype)
        return total if self.widens_integers else _truncated(total, dtype)
