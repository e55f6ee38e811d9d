"""One bucket of an exchange: consecutive gradients in fp32, with padding between them.

Operations cover a whole bucket, because a PyTorch call per gradient costs more host time than a small all-reduce.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import torch

from . import _abi

# Unlike no_grad(), this skips the tracking of views, which takes most of the time of flattening small tensors.
_without_autograd = getattr(torch._C, "_AutoDispatchBelowADInplaceOrView", torch.no_grad)


def _real(gradient: torch.Tensor) -> torch.Tensor:
    dense = gradient.to_dense()
    return torch.view_as_real(dense.resolve_conj()) if dense.is_complex() else dense


class Bucket:
    def __init__(self, parameters: Mapping[str, torch.Tensor], addresses: Sequence[int], device: torch.device) -> None:
        """`addresses` are those of the parameters' gradients on `device`."""
        self.names = list(parameters)
        starts = [(address - addresses[0]) // torch.float32.itemsize for address in addresses]
        ends = [start + each.numel() * (1 + each.is_complex()) for start, each in zip(starts, parameters.values())]
        self.ranges = {name: slice(start, end) for name, start, end in zip(self.names, starts, ends)}
        self.flat = _abi.tensor_at(addresses[0], (ends[-1],), device)
        self.views: dict[str, torch.Tensor] = {}
        for name, each in parameters.items():
            view = self.flat[self.ranges[name]]
            self.views[name] = (view.view(torch.complex64) if each.is_complex() else view).view(each.shape)
        # With the type and device of the gradients, so that concatenating them needs no conversion.
        gaps = [start - end for start, end in zip(starts[1:], ends)] + [0]
        self.zeros = parameters[self.names[0]].detach().real.new_zeros(max(gaps) + 1)
        self.padding = [self.zeros[:gap] if gap else None for gap in gaps]

    def pack(self, gradients: Sequence[torch.Tensor | None]) -> torch.Tensor:
        """A new tensor in the layout of `flat`, on the parameters' device. A missing gradient counts as zeros."""
        device = self.zeros.device
        with _without_autograd(), torch._C._DisableAutocast():
            kinds = {None if each is None else (each.layout, each.dtype, each.device) for each in gradients}
            if kinds != {(torch.strided, self.zeros.dtype, device)}:
                gradients = [
                    self.zeros[:1].expand(place.stop - place.start) if each is None else _real(each).to(device)
                    for each, place in zip(gradients, self.ranges.values())
                ]
            parts = [part for pair in zip(gradients, self.padding) for part in pair if part is not None]
            flat: torch.Tensor = torch._C._nn.flatten_dense_tensors(parts)
            return flat.clone() if len(parts) == 1 else flat  # a single tensor is not copied

    def unpack(self, gradients: Mapping[str, torch.Tensor], factor: float | torch.Tensor) -> None:
        """Writes the bucket times `factor` into those of its gradients that are given. It becomes undefined."""
        self.flat.mul_(factor)
        # Some versions of _foreach_copy_ convert all tensors as if they had the type of the first.
        pairs = [(gradients[name], view) for name, view in self.views.items() if name in gradients]
        for dtype in {gradient.dtype for gradient, _ in pairs}:
            torch._foreach_copy_(*zip(*[pair for pair in pairs if pair[0].dtype is dtype]))
