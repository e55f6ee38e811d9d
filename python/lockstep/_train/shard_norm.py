"""Synchronises the batch norm layers of a model, by default if the hosts' shards differ in kind.

Each host would otherwise normalise its own classes or values away, unlike the evaluation.
"""

from __future__ import annotations

from collections.abc import Iterable

from torch import nn

from .._base.batch_norm import SyncBatchNorm
from .._base.library import LockstepError
from .._base.messages import note, warn
from .pass_collectives import obstacle_to_collectives
from .settings import Settings
from .task import Plan

KEY = "model.torch.synchronised_norm"


# A layer changes its class in place, and remains an instance of the former one. Hooks, references
# and the user's isinstance() then keep working, unlike after convert_sync_batchnorm().
class SyncBatchNorm1d(SyncBatchNorm, nn.BatchNorm1d):
    pass


class SyncBatchNorm2d(SyncBatchNorm, nn.BatchNorm2d):
    pass


class SyncBatchNorm3d(SyncBatchNorm, nn.BatchNorm3d):
    pass


SYNCHRONISED: dict[type, type[nn.Module]] = {
    nn.BatchNorm1d: SyncBatchNorm1d,
    nn.BatchNorm2d: SyncBatchNorm2d,
    nn.BatchNorm3d: SyncBatchNorm3d,
}


def synchronise_norm(layers: Iterable[nn.Module], settings: Settings, plan: Plan) -> bool:
    """Synchronises these batch norm layers if the config or the shards ask for it, and returns
    whether it has. Raises if they should be synchronised, but cannot."""
    differ = plan.shards_differ
    if settings.synchronised_norm is False and differ:
        problem = "batch norm normalises each shard by itself, which can ruin the model"
        warn(f"{differ}, but {KEY} is false: {problem}")
    if settings.synchronised_norm is False or not (settings.synchronised_norm or differ):
        return False
    need = f"{differ or KEY + ' is true'}, so batch norm needs the statistics of all ranks"
    last_resort = f"{KEY}=false trains anyway"
    if plan.ranks > 1 and (obstacle := obstacle_to_collectives(settings, plan)):
        raise LockstepError(f"{need}, but {obstacle[0]}", f"{obstacle[1]}; {last_resort}")
    for layer in layers:
        if type(layer) not in SYNCHRONISED:
            message = f"{need}, but Lockstep cannot convert {type(layer).__name__}"
            raise LockstepError(message, f"use nn.SyncBatchNorm in the model; {last_resort}")
        layer.__class__ = SYNCHRONISED[type(layer)]
    if differ:
        note(f"{differ}, so batch norm uses the statistics of all ranks ({KEY})")
    return True
