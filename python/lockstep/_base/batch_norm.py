"""nn.SyncBatchNorm over Lockstep's collectives, on CPUs and GPUs, with one collective in each
direction.

Ranks all-gather their counts, means and variances, and combine them as in Chan et al. (1979), which
avoids the cancellation of a sum of squares. The rest is PyTorch's batch norm with fixed statistics,
and a gradient term for them.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import torch
import torch.nn.functional as F
from torch import nn
from torch.autograd.function import once_differentiable

from . import torch_private
from .collectives import Channel, gather_blocks
from .job import current, job

TAG = "SyncBatchNorm"
_pytorch_forward = nn.SyncBatchNorm.forward


def _global_statistics(x: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor, torch.Tensor]:
    """Collective. Returns the count, mean and biased variance of each channel, in at least fp32. A
    rank may have no samples."""
    channels = x.shape[1]
    mine = x.new_zeros((3, channels), dtype=torch.promote_types(x.dtype, torch.float32))
    if x.numel():
        mine[0] = x.numel() // channels
        # On the CPU, the running statistics determine the type of the results.
        mine[1], mine[2] = torch.batch_norm_update_stats(x, mine[1], mine[2], 0.0)
    counts, means, variances = gather_blocks(mine, len(mine), job(), TAG).to(x.device).unbind(1)
    count = counts.sum(0).clamp_(min=1)
    shares = counts / count
    mean = (shares * means).sum(0)
    return count, mean, (shares * (variances + (means - mean).square())).sum(0)


class _Normalise(torch.autograd.Function):
    """Batch norm with the statistics of all ranks. Its backward pass is collective."""

    @staticmethod
    def forward(
        context: Any,
        x: torch.Tensor,
        weight: torch.Tensor,
        bias: torch.Tensor,
        statistics: tuple[torch.Tensor, torch.Tensor, torch.Tensor],
        eps: float,
    ) -> torch.Tensor:
        context.save_for_backward(x, weight)
        context.statistics = statistics
        context.eps = eps
        return F.batch_norm(x, *statistics[1:], weight, bias, eps=eps)

    @staticmethod
    @once_differentiable
    def backward(context: Any, dy: torch.Tensor) -> Any:
        """Collective. For y = w z + b with the normalised input z, the gradient is `dx = w / std *
        (dy - mean(dy) - z mean(dy z))`."""
        x, weight = context.saved_tensors
        count, mean, variance = context.statistics
        eps = context.eps
        inverse_std = (variance + eps).rsqrt()
        if x.numel():
            dx, dw, db = torch.ops.aten.native_batch_norm_backward(
                dy,
                x,
                weight,
                mean,
                variance,
                mean,
                inverse_std,
                train=False,
                eps=eps,
                output_mask=[True] * 3,
            )
        else:
            dx, dw, db = dy, torch.zeros_like(weight), torch.zeros_like(weight)
        if not context.needs_input_grad[0]:
            return None, dw, db, None, None
        channel = Channel(x.device)
        sums = torch.stack([dw, db]).to(channel.device)
        channel.call("allreduce", sums, tag=TAG)
        slope, offset = sums.to(x.device) * (weight * inverse_std / count)
        return dx.sub_(F.batch_norm(x, mean, variance, slope, offset, eps=eps)), dw, db, None, None


_normalise: Callable[..., torch.Tensor] = _Normalise.apply


@torch_private.uncompiled
def _synchronised(layer: nn.SyncBatchNorm, x: torch.Tensor) -> torch.Tensor:
    """Collective. Normalises with the statistics of all ranks, and updates the running
    statistics."""
    torch_private.break_graph_if_fake(x)
    torch_private.check_input_dim(layer, x)
    with torch.no_grad():
        statistics = count, mean, variance = _global_statistics(x.detach())
        if layer.track_running_stats:
            assert layer.running_mean is not None and layer.running_var is not None
            assert layer.num_batches_tracked is not None
            layer.num_batches_tracked.add_(1)
            momentum = (
                1 / int(layer.num_batches_tracked) if layer.momentum is None else layer.momentum
            )
            unbiased = variance * (count / (count - 1).clamp_(min=1))
            for running, new in (layer.running_mean, mean), (layer.running_var, unbiased):
                running.copy_(running.to(new.dtype).lerp(new, momentum))
    weight = torch.ones_like(mean) if layer.weight is None else layer.weight.to(mean.dtype)
    bias = torch.zeros_like(mean) if layer.bias is None else layer.bias.to(mean.dtype)
    return _normalise(x, weight, bias, statistics, layer.eps)


class SyncBatchNorm(nn.SyncBatchNorm):
    """Batch normalisation with the statistics of all ranks, on CPUs and GPUs.

    It takes the arguments of `torch.nn.SyncBatchNorm`. Unlike that class, it communicates through
    Lockstep even if `torch.distributed` is initialised.
    """

    def forward(self, input: torch.Tensor) -> torch.Tensor:
        """Returns the normalised input. In training mode, it is collective, and so is its backward
        pass.

        In evaluation mode, on one rank and before `init()`, it is ordinary batch normalisation.
        """
        running = current()
        if self.training and running is not None and running.synchronises_norm:
            return _synchronised(self, input)
        return torch_private.BatchNorm.forward(self, input)


def _forward(self: Any, input: torch.Tensor) -> torch.Tensor:
    # Before PyTorch 2.12, `group.WORLD` is never None in compiled code. The split check watches
    # torch.distributed.is_initialized(), so the function is taken from its own module.
    distributed = torch.distributed
    has_group = distributed.is_available() and distributed.distributed_c10d.is_initialized()
    return _pytorch_forward(self, input) if has_group else SyncBatchNorm.forward(self, input)


def install() -> None:
    """Makes nn.SyncBatchNorm communicate through Lockstep, unless torch.distributed is initialised.

    It patches the class, because a user's own loop never shows Lockstep its modules.
    """
    nn.SyncBatchNorm.forward = _forward  # type: ignore[method-assign]
