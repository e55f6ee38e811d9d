"""The private names of FSDP that Lockstep uses. torch_private.py has all others of PyTorch."""

from __future__ import annotations

import copy
import operator
from collections.abc import Callable
from typing import Any, NamedTuple

import torch.distributed as dist
from torch import nn

from .search import modules_in
from .torch_private import original_module

FSDP1_SUMS_FILE = "_runtime_utils.py"  # from which FSDP1 sums its gradients


def is_fsdp_layer(module: nn.Module) -> bool:
    return hasattr(module, "_get_fsdp_state")


def _groups_of(layer: Any) -> list[Any]:
    """Returns FSDP2's own parameter groups of a layer. Older releases have at most one."""
    state = layer._get_fsdp_state()
    groups = getattr(state, "_fsdp_param_groups", None) or [state._fsdp_param_group]
    return list(filter(None, groups))


def fsdp_ranks(module: nn.Module) -> list[int]:
    """Returns the ranks over which FSDP or FSDP2 distributes this module's parameters, if any."""
    module = original_module(module)
    if type(module).__name__ == "FullyShardedDataParallel":
        return list(dist.get_process_group_ranks(vars(module)["process_group"]))
    for layer in filter(is_fsdp_layer, modules_in(module).values()):
        for group in _groups_of(layer):
            return list(group.mesh_info.mesh.mesh.flatten().tolist())
    return []


class FsdpGroup(NamedTuple):
    """The parameters of an FSDP2 layer that share a mesh."""

    replicas: Any  # the process group of several replicas, or None
    shards: Any  # the process group of several shards, or None
    records: list[Any]  # FSDP's records of the parameters
    collective: Any  # the all-reduce between the replicas, or else the reduce-scatter
    has_own_collectives: bool  # the script has replaced that collective, or added a hook to it


def fsdp_parameter_groups(layer: Any) -> list[FsdpGroup]:
    """Returns the parameter groups of an FSDP2 layer."""
    found = []
    for each in _groups_of(layer):
        groups = (
            getattr(each.mesh_info, f"{kind}_process_group", None)
            for kind in ("replicate", "shard")
        )
        replicas, shards = (
            group if group is not None and group.size() > 1 else None for group in groups
        )
        collective = getattr(each, "_all_reduce_comm" if replicas else "_reduce_scatter_comm", None)
        is_replaced = collective is not None and not type(collective).__module__.startswith(
            "torch."
        )
        has_hook = getattr(each, "_all_reduce_hook", None) is not None
        found.append(
            FsdpGroup(replicas, shards, each.fsdp_params, collective, is_replaced or has_hook)
        )
    return found


def replace_fsdp_replicas(layer: Any, stand_in: Any) -> None:
    """Gives the all-reduce of an HSDP layer another process group, of which it calls only size()
    and allreduce(). set_custom_all_reduce() would need PyTorch 2.16."""
    [group] = _groups_of(layer)
    group.mesh_info = copy.copy(group.mesh_info)  # other layers may share it
    group.mesh_info.replicate_process_group = stand_in


def fsdp_parameters(model: nn.Module) -> list[Any]:
    """Returns the DTensors of a model's FSDP2 layers, also of those that are unsharded now."""
    layers = filter(is_fsdp_layer, modules_in(model).values())
    groups = (each for layer in layers for each in fsdp_parameter_groups(layer))
    return list({id(each): each.sharded_param for g in groups for each in g.records}.values())


def uninitialised_fsdp_root(state: Any) -> nn.Module | None:
    """Returns the module of an FSDP2 state whose first forward pass will make it a root, or
    None."""
    return state._modules[0] if state._is_root is None else None


# This returns the name in the root module of one of FSDP's parameter records.
fsdp_parameter_name: Callable[[Any], str] = operator.attrgetter("_param_fqn")
# This returns the current DTensor of one of FSDP's parameter records.
fsdp_parameter: Callable[[Any], Any] = operator.attrgetter("sharded_param")
LOCAL_TENSOR = "_local_tensor"
# This returns the very tensor that holds a DTensor's shard, whereas to_local() may return a view.
local_tensor: Callable[[Any], Any] = operator.attrgetter(LOCAL_TENSOR)


def fsdp_sizes(record: Any) -> tuple[int, int]:
    """Returns the values of a parameter's unsharded gradient, and those of a padded shard."""
    return record._orig_size.numel(), record.padded_sharded_param_size.numel()


def after_fsdp_backward(layer: Any, callback: Callable[[], None]) -> None:
    """Runs `callback` once FSDP has waited for its streams, if this layer ends the backward
    pass."""
    state = layer._get_fsdp_state()
    names = "_end_backward_iteration", "_root_post_backward_final_callback"  # new and old
    name = next(each for each in names if hasattr(state, each))
    complete_gradients = getattr(state, name)

    def complete_and_call() -> None:
        complete_gradients()
        callback()

    setattr(state, name, complete_and_call)
