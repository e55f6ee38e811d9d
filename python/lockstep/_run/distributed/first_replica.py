"""Gives all nodes the first node's weights under fsdp.within_nodes, also in the script's copies.

A script that expects no replicas may initialise each rank's shard from another seed. It may then
have copied the shards, as for a moving average, before the first pass shows that they differ.
"""

from __future__ import annotations

import collections
import gc
import itertools
from collections.abc import Iterable
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor

from ..._base.drift import checksums
from ..._base.torch_private_fsdp import local_tensor
from ..calls.call import is_plain

HEAD = 8  # values that tell most tensors of one shape apart


def _has_values(tensor: Tensor) -> bool:
    return is_plain(tensor) and tensor.is_floating_point() and tensor.numel() > 0


def _address(tensor: Tensor) -> int:
    return tensor.untyped_storage().data_ptr()


def _head(tensor: Tensor, dtype: torch.dtype) -> tuple[float, ...]:
    return tuple(tensor.detach().flatten()[:HEAD].to(dtype).tolist())


def differing(shards: list[Tensor], mesh: Any) -> list[Tensor]:
    """Collective over the replicas of this rank. Returns the shards that differ between them."""
    if not shards:
        return []
    group = mesh.get_group(0)
    own = torch.tensor(checksums(shards), device=mesh.device_type)
    everyone = [torch.empty_like(own) for _ in range(group.size())]
    dist.all_gather(everyone, own, group=group)
    differs = (torch.stack(everyone) != everyone[0]).any(2).any(0).tolist()
    return list(itertools.compress(shards, differs))


class Copies:
    """The tensors of this process that are not the model's own shards."""

    def __init__(self, shards: list[Tensor], mesh: Any) -> None:
        from torch.distributed.tensor import DTensor

        self.mesh = mesh
        self.own = set(map(_address, shards))
        gc.collect()
        # isinstance() would run the code of lazy proxies.
        tensors = [each for each in gc.get_objects() if issubclass(type(each), Tensor)]
        on_mesh = [each for each in tensors if type(each) is DTensor and each.device_mesh == mesh]
        self.replicated = [local_tensor(e) for e in on_mesh if e.placements[0].is_replicate()]
        self.by_head: dict[Any, list[Tensor]] = collections.defaultdict(list)
        sizes = {each.numel() for each in shards}
        for each in self._others(tensors):
            if each.numel() in sizes:
                self.by_head[each.dtype, _head(each, each.dtype)].append(each)
        self.dtypes = {dtype for dtype, _ in self.by_head}

    def _others(self, tensors: Iterable[Tensor]) -> list[Tensor]:
        # FSDP frees the storage of an unsharded parameter, whose address is then 0.
        return [
            e for e in tensors if _has_values(e) and _address(e) and _address(e) not in self.own
        ]

    def _of(self, shard: Tensor) -> list[Tensor]:
        """Returns the copies of a shard, in any type and shape, and on any device."""
        similar = (e for kind in self.dtypes for e in self.by_head[kind, _head(shard, kind)])
        return [each for each in similar if torch.equal(each.flatten(), shard.flatten().to(each))]

    @torch.inference_mode()  # in which a copy may have been made
    def take_first_replica(self, shard: Tensor) -> None:
        """Collective over the replicas. Overwrites a shard and its copies with the first node's."""
        group, copies = self.mesh.get_group(0), self._of(shard)
        staged = shard.to(self.mesh.device_type).contiguous()  # it may be offloaded to the CPU
        dist.broadcast(staged, dist.get_global_rank(group, 0), group=group)
        for each in shard, *copies:
            each.data.copy_(staged.view(each.shape))

    def unequal_shape(self, derived: Iterable[Tensor]) -> tuple[int, ...] | None:
        """Collective over the replicas. Returns the shape of a tensor that still differs between
        them, if any. It compares the DTensors of the mesh, and what is `derived` from shards."""
        # A scalar, such as a norm for the log, is no copy.
        tensors = self._others([*self.replicated, *(e for e in derived if e.numel() > 1)])
        own: dict[tuple[int, ...], set[Any]] = collections.defaultdict(set)
        for each, sums in zip(tensors, checksums(tensors)):
            own[tuple(each.shape)].add(tuple(sums))
        group = self.mesh.get_group(0)
        everyone: list[Any] = [None] * group.size()
        dist.all_gather_object(everyone, own, group=group)
        for other, (shape, first) in itertools.product(everyone, everyone[0].items()):
            # A rank may have further tensors, as rank 0 does for its log.
            if not (first <= other[shape] or other[shape] <= first):
                return tuple(shape)
        return None
