"""fsdp.within_nodes: shards an FSDP2 model within each node, and replicates it across the nodes.

The all-gathers of the weights then stay within a node, and only gradient shards cross the network.
The result is the same up to rounding, but a node must hold the whole model and its optimizer state.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterable
from typing import Any

import torch
import torch.distributed as dist
from torch import nn

from ..._base.library import LockstepError
from ..._base.torch_private import own_modules, own_parameters
from ..._base.torch_private_fsdp import fsdp_parameters, is_fsdp_layer
from .context import Context
from .first_replica import Copies, differing
from .groups import own_subgroup, ranks_per_node
from .local_shards import LocalShards

SETTING = "fsdp.within_nodes"
COPIES_OF_TRAINED = 4  # the parameter, its gradient, and the two moments of Adam
OTHER_MESH = (
    f"{SETTING} gives the parameters a 2-D mesh. If code that expects a 1-D mesh fails, remove the "
    "setting, or use the parameters' device_mesh['dp_shard']"
)
UNEQUAL = f"{SETTING}: the nodes have initialised different weights"


def memory_text(parameters: Iterable[torch.Tensor], per_node: int, ranks: int) -> str:
    """Returns what a rank needs for the state of these parameters, and what it needs otherwise."""
    size = sum(
        each.numel() * each.itemsize * (COPIES_OF_TRAINED if each.requires_grad else 1)
        for each in parameters
    )
    unit, name = (2**30, "GiB") if size / per_node >= 2**30 else (2**20, "MiB")
    return (
        f"parameters, gradients and Adam's state take {size / per_node / unit:.1f} {name} per rank "
        f"instead of {size / ranks / unit:.1f}"
    )


def _default_device() -> str:
    """Returns the device type of FSDP2's default mesh: the accelerator if the node has one."""
    # current_accelerator() names the one that PyTorch was built for, even without such a device.
    accelerator = torch.accelerator.is_available() and torch.accelerator.current_accelerator()
    return accelerator.type if accelerator else "cpu"


class WithinNodes:
    """Replaces the mesh that the script gives to fully_shard()."""

    def __init__(self, context: Context) -> None:
        self.context = context
        self.meshes: dict[tuple[Any, str], Any] = {}  # by default process group and device type
        self.new_layers: list[nn.Module] = []  # those sharded since the last first pass of a model
        self.local_shards = LocalShards(context, SETTING)

    def shard(self, fully_shard: Callable[..., Any], module: Any, **options: Any) -> Any:
        """Calls fully_shard() with the mesh of the nodes in place of one of all ranks."""
        if not dist.is_initialized():
            dist.init_process_group()  # as fully_shard() does
        per_node = ranks_per_node(self._nodes())
        self.context.shards = True
        if obstacle := self._obstacle(module, options, per_node):
            self.context.warn_once(f"{SETTING} is not applied, because {obstacle}")
            return fully_shard(module, **options)
        options["mesh"] = self._mesh(options.get("mesh"), per_node)
        reshards = options.get("reshard_after_forward")
        if type(reshards) is int and per_node % reshards != 0:
            options["reshard_after_forward"] = True  # a number must divide the shards
        self.new_layers += module if isinstance(module, list) else [module]
        return fully_shard(module, **options)

    def _nodes(self) -> list[str]:
        """Returns the node of each rank of torch.distributed."""
        groups = self.context.groups
        if groups.has_torch_ranks():
            return self.context.nodes()
        hosts = [""] * dist.get_world_size()
        dist.all_gather_object(hosts, socket.gethostname())
        return hosts

    @staticmethod
    def _obstacle(module: Any, options: dict[str, Any], per_node: int) -> str:
        """Returns why the script's mesh must stay as it is, or an empty string."""
        mesh, ranks = options.get("mesh"), dist.get_world_size()
        if per_node == ranks:
            return "the job has one node"
        if per_node == 0:
            return "the nodes do not have equally many consecutive ranks"
        if options.get("dp_mesh_dims") is not None:
            return "the script passes dp_mesh_dims; set its own degree of replication instead"
        if mesh is not None and mesh.mesh.reshape(-1, mesh.shape[-1]).tolist() != [[*range(ranks)]]:
            return f"the script's mesh {tuple(mesh.shape)} does not simply shard over all ranks"
        modules = module if isinstance(module, list) else [module]
        parameters = (each for module in modules for each in _unsharded_parameters(module))
        if any(hasattr(each, "device_mesh") for each in parameters):
            return "the model uses tensor parallelism"
        return ""

    def _mesh(self, given: Any, per_node: int) -> Any:
        """Collective at the first call. Returns the mesh of nodes by ranks."""
        from torch.distributed.device_mesh import DeviceMesh, init_device_mesh

        device = _default_device() if given is None else given.device_type
        key = dist.group.WORLD, device
        if key not in self.meshes:
            # init_device_mesh() selects the GPU, but its subgroups would lack the script's timeout.
            ranks = init_device_mesh(device, (dist.get_world_size(),)).mesh.view(-1, per_node)
            groups: Any = [own_subgroup(each.tolist()) for each in (ranks.T, ranks)]
            names = "dp_replicate", "dp_shard"
            self.meshes[key] = DeviceMesh.from_group(groups, device, ranks, mesh_dim_names=names)
            self.local_shards.add_mesh(self.meshes[key])
            self.context.note_once(OTHER_MESH)
        return self.meshes[key]

    def before_pass(self, new_model: nn.Module | None) -> None:
        """Precedes each layer's forward pass. Collective if it is the first one of a model."""
        derived = [] if new_model is None else list(self.local_shards.local.keys())
        self.local_shards.end()
        if new_model is not None:
            self._before_first_pass(new_model, derived)

    def _before_first_pass(self, model: nn.Module, derived: list[torch.Tensor]) -> None:
        """Collective. Makes the replicas equal, and prints the memory that the model needs."""
        # A moving average may never run a forward pass, so all new layers are included.
        layers, self.new_layers = nn.ModuleList([model, *self.new_layers]), []
        for mesh in self.meshes.values():
            self._equalise(layers, mesh, derived)
            if own := [each for each in fsdp_parameters(model) if each.device_mesh == mesh]:
                self.local_shards.add_model(model)
                nodes, per_node = mesh.shape
                self.context.note_once(
                    f"{SETTING}: each of {nodes} nodes shards its own replica over {per_node} "
                    f"rank(s); {memory_text(own, per_node, nodes * per_node)}"
                )

    def _equalise(self, layers: nn.Module, mesh: Any, derived: list[torch.Tensor]) -> None:
        """Collective. Gives all nodes the first one's shards, also in the script's copies. Ends the
        job if other tensors, such as those `derived` from the shards, stay unequal."""
        own = (each for each in fsdp_parameters(layers) if each.device_mesh == mesh)
        local = (each.data.to_local() for each in own)
        shards = [each for each in local if each.numel() and not each.is_meta]
        if not (unequal := differing(shards, mesh)):
            return
        copies = Copies(shards, mesh)
        for shard in unequal:
            copies.take_first_replica(shard)
        if (shape := copies.unequal_shape(derived)) is not None:
            problem = (
                f"{UNEQUAL}, and the script has a shard of shape {list(shape)} that differs "
                "between the replicas too, but is no plain copy of a parameter's"
            )
            hint = "call torch.manual_seed() with one seed on all ranks before creating the model"
            self.context.directory.abort(LockstepError(problem, f"{hint}, or remove the setting"))
        self.context.note_once(f"{UNEQUAL}, so the model and its copies get the first node's")


def _unsharded_parameters(module: nn.Module) -> Iterable[torch.Tensor]:
    """Yields the module's parameters that no earlier call of fully_shard() has taken."""
    yield from (each for each in own_parameters(module).values() if each is not None)
    for child in own_modules(module).values():
        if child is not None and not is_fsdp_layer(child):
            yield from _unsharded_parameters(child)
