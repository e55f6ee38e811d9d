"""One bucket of an exchange: consecutive gradients in fp32, with padding between them.

Operations cover a whole bucket, because a PyTorch call per gradient costs more host time than a
small all-reduce.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from typing import Any

import torch

from . import abi, torch_private

VALUES_PER_CALL = 1 << 15  # on the CPU, a pass over this many takes about as long as a PyTorch call


def _is_like(gradient: torch.Tensor, flat: torch.Tensor) -> bool:
    is_dense = gradient.layout == torch.strided
    return is_dense and gradient.dtype == flat.dtype and gradient.device == flat.device


def _real(gradient: torch.Tensor) -> torch.Tensor:
    dense = gradient.to_dense()
    return torch.view_as_real(dense.resolve_conj()) if dense.is_complex() else dense


class Bucket:
    """Copies gradients into and out of `flat`, which is memory of the library."""

    def __init__(
        self, parameters: Mapping[str, torch.Tensor], addresses: Sequence[int], device: torch.device
    ) -> None:
        """`addresses` are those of the parameters' gradients on `device`."""
        self.names = list(parameters)
        starts = [(address - addresses[0]) // torch.float32.itemsize for address in addresses]
        sizes = [
            2 * each.numel() if each.is_complex() else each.numel() for each in parameters.values()
        ]
        ends = [start + size for start, size in zip(starts, sizes)]
        self.ranges = {
            name: slice(start, end) for name, start, end in zip(self.names, starts, ends)
        }
        self.flat = abi.tensor_at(addresses[0], (ends[-1],), device)
        self.views: dict[str, torch.Tensor] = {}
        for name, each in parameters.items():
            view = self.flat[self.ranges[name]]
            self.views[name] = (view.view(torch.complex64) if each.is_complex() else view).view(
                each.shape
            )
        # The padding has the type and device of the gradients, so that concatenating needs no
        # conversion.
        gaps = [start - end for start, end in zip(starts[1:], ends)] + [0]
        self.zeros = parameters[self.names[0]].detach().real.new_zeros(max(gaps) + 1)
        self.padding = [self.zeros[:gap] for gap in gaps]
        # The parts of the bucket, as indices into the gradients followed by the padding.
        self.parts: list[int] = []
        for index, gap in enumerate(gaps):
            self.parts += [index, len(gaps) + index] if gap else [index]

    def pack(self, gradients: Sequence[torch.Tensor | None]) -> torch.Tensor:
        """Returns the gradients as a new tensor in the layout of `flat`, on the parameters' device.
        A missing gradient counts as zeros."""
        device = self.zeros.device
        with torch_private.without_autograd(), torch_private.without_autocast():
            # Inspecting the gradients takes longer than copying them, so first try them as they
            # are.
            # That fails if a gradient is missing, sparse or on another device.
            with contextlib.suppress(TypeError, RuntimeError):
                flat = self.concatenate(gradients)
                if flat.device == device and flat.layout is torch.strided and not flat.is_complex():
                    return flat
            return self.concatenate(
                [
                    self.zeros[:1].expand(place.stop - place.start)
                    if each is None
                    else _real(each).to(device)
                    for each, place in zip(gradients, self.ranges.values())
                ]
            )

    def concatenate(self, gradients: Sequence[torch.Tensor | None]) -> torch.Tensor:
        sources: list[Any] = [*gradients, *self.padding]
        flat = torch_private.flatten_dense_tensors([sources[at] for at in self.parts])
        return flat.clone() if len(self.parts) == 1 else flat  # a single tensor is not copied

    def unpack(self, gradients: Mapping[str, torch.Tensor], factor: float | torch.Tensor) -> None:
        """Writes the bucket times `factor` into the given gradients. The bucket is undefined
        afterwards."""
        names = [name for name in self.names if name in gradients]
        if self.flat.is_cpu and self.flat.numel() > len(names) * VALUES_PER_CALL:
            if all(_is_like(gradients[name], self.flat) for name in names):
                with torch_private.without_autograd():
                    for name in names:
                        torch.mul(self.views[name], factor, out=gradients[name])
                return
        self.flat.mul_(factor)
        # Some versions of PyTorch convert all tensors as if they had the type of the first.
        types = {gradients[name].dtype for name in names}
        for dtype in types:
            group = (
                names
                if len(types) == 1
                else [name for name in names if gradients[name].dtype == dtype]
            )
            torch_private.foreach_copy_(
                [gradients[name] for name in group], [self.views[name] for name in group]
            )
