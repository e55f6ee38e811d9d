"""Horovod's broadcasts of tensors, parameters and optimizer state."""

from __future__ import annotations

import io
from collections.abc import Iterable, Mapping
from typing import Any

import torch

from .._base.collectives import broadcast_from, describe, differentiable, reduce_with_gradient
from .._base.group import Group
from .._base.job import job, rank
from .._base.library import LockstepError
from .._base.process_sets import ProcessSet, group_of
from .._base.reduction import Reduction, Sum
from .._base.torch_private import uncompiled


def as_initialised(tensor: torch.Tensor, root_rank: int) -> torch.Tensor:
    """Returns the tensor to broadcast. On the root, that is its value from before
    DistributedOptimizer replaced it with rank 0's, because an explicit broadcast takes
    precedence."""
    describe(tensor)
    for each in job().overwritten:
        if not tensor.is_sparse and each.is_stored_in(tensor):
            job().overwritten.remove(each)
            return each.own_value(tensor).to(tensor.device) if rank() == root_rank else tensor
    return tensor


def _broadcast(tensor: torch.Tensor, root_rank: int, group: Group, label: str = "") -> torch.Tensor:
    return broadcast_from(
        as_initialised(tensor, root_rank), group.index_of(root_rank), group, label
    )


@uncompiled
def broadcast(
    tensor: torch.Tensor,
    root_rank: int = 0,
    name: str | None = None,
    process_set: ProcessSet | None = None,
) -> torch.Tensor:
    """Collective. Returns a copy of the `tensor` of `root_rank`. The call is differentiable.

    All ranks must pass a tensor of the same shape and type.
    """
    group = group_of(process_set)
    return differentiable(
        tensor,
        lambda x: _broadcast(x, root_rank, group),
        lambda x: reduce_with_gradient(x, Reduction(Sum), group) * (rank() == root_rank),
    )


def broadcast_(
    tensor: torch.Tensor,
    root_rank: int = 0,
    name: str | None = None,
    process_set: ProcessSet | None = None,
) -> torch.Tensor:
    """Collective. Overwrites `tensor` with that of `root_rank` and returns it. It is not
    differentiable."""
    with torch.no_grad():
        return tensor.copy_(_broadcast(tensor, root_rank, group_of(process_set)))


def broadcast_parameters(
    params: Mapping[str, Any] | Iterable[Any],
    root_rank: int = 0,
    process_set: ProcessSet | None = None,
) -> None:
    """Collective. Overwrites the tensors in `params` with those of `root_rank`.

    `params` is the result of a module's `state_dict()`, `named_parameters()` or `parameters()`.
    Raises `LockstepError` if an entry is not a dense tensor.
    """
    items: list[Any] = sorted(params.items()) if isinstance(params, Mapping) else list(params)
    group = group_of(process_set)
    group.call("barrier", f"broadcast_parameters with {len(items)} entries".encode())
    for index, item in enumerate(items):
        name, tensor = item if isinstance(item, tuple) else (index, item)
        if not isinstance(tensor, torch.Tensor) or tensor.layout != torch.strided:
            hint = "use model.load_state_dict(lockstep.broadcast_object(model.state_dict()))"
            raise LockstepError(
                f"'{name}' is not a dense tensor, so it cannot be overwritten in place", hint
            )
        # An expanded buffer can only be written through one of its repetitions.
        once = tuple(slice(None if stride else 1) for stride in tensor.stride())
        tensor.detach()[once] = _broadcast(tensor, root_rank, group, f"'{name}' ")[once]


def copy_optimizer_state(optimizer: torch.optim.Optimizer, root: int, group: Group) -> None:
    """Collective. Loads the optimizer state of `root`, a rank of the group, on all other ranks."""
    is_root = group.visible_place().rank == root
    file = io.BytesIO()
    if is_root:
        torch.save(optimizer.state_dict(), file)
    saved = group.broadcast_object(file.getvalue(), root)
    if not is_root:
        optimizer.load_state_dict(
            torch.load(io.BytesIO(saved), map_location="cpu", weights_only=False)
        )


def broadcast_optimizer_state(
    optimizer: torch.optim.Optimizer,
    root_rank: int = 0,
    model: object = None,
    process_set: ProcessSet | None = None,
) -> None:
    """Collective. Loads the optimizer's `state_dict()` from `root_rank` on all other ranks.

    That includes the hyperparameters. `model` is accepted for Horovod scripts and is ignored.
    """
    group = group_of(process_set)
    copy_optimizer_state(optimizer, group.index_of(root_rank), group)
