"""The collectives of an exchange on a process group, which count the bytes that they send.

With several ranks on each of several nodes, data moves in two *stages*: within a node, and between
the ranks with the same local rank. Each value then crosses the link of a node only once.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Sequence
from typing import Any

import torch
import torch.distributed as dist

from ..distributed.groups import ranks_per_node

# Without peer access, NCCL gives each direction between two GPUs two channels of 9.2 MiB.
SHARED_MIB_PER_PAIR = 18.4


class Ranks:
    """A process group whose members run on `hosts`."""

    def __init__(self, group: Any, hosts: Sequence[str]) -> None:
        self.group, self.rank, self.size = group, dist.get_rank(group), len(hosts)
        self.neighbours = hosts.count(hosts[self.rank])  # the ranks on this node
        per_node = ranks_per_node(hosts)
        # This is `size`, unless the ranks fill several nodes equally and in order.
        self.per_node = per_node if per_node > 1 else self.size
        self.sent = self.sent_off_node = 0.0  # bytes; the latter only with two stages
        self.is_counted = True  # false if an own compressor runs collectives itself
        self.connected: set[range] = set()

    def stages(self) -> list[range]:
        """Returns the peers of each stage: those on this node, then those of this local rank."""
        local_rank = self.rank % self.per_node
        first = self.rank - local_rank
        stages = range(first, first + self.per_node), range(local_rank, self.size, self.per_node)
        return [peers for peers in stages if len(peers) > 1]

    def scatter_bytes(self, size: int) -> tuple[float, float]:
        """Returns the fewest bytes that a rank sends in an exact reduce-scatter of `size` bytes,
        and the fewest that leave its node. An all-reduce sends twice as many."""
        return size * (self.size - 1) / self.size, size * (1 / self.per_node - 1 / self.size)

    def _count(self, sent: float, off_node: float) -> None:
        self.sent += sent
        self.sent_off_node += off_node

    def _run(self, collective: Callable[..., Any], *arguments: object) -> None:
        """Runs a collective on NCCL's own stream, in order with DDP's. The host does not wait."""
        collective(*arguments, group=self.group, async_op=True).wait()

    def all_reduce(self, tensor: torch.Tensor) -> torch.Tensor:
        self._count(*self.scatter_bytes(2 * tensor.nbytes))
        self._run(dist.all_reduce, tensor)
        return tensor

    def reduce_scatter(self, part: torch.Tensor, whole: torch.Tensor, op: Any) -> None:
        self._count(*self.scatter_bytes(whole.nbytes))
        exact = getattr(dist, "reduce_scatter_single", None) or dist.reduce_scatter_tensor
        exact(part, whole, op, self.group)

    def all_to_all(self, rows: torch.Tensor, peers: range) -> torch.Tensor:
        """Sends an equal share of the rows to each peer, and returns the received rows."""
        return self._exchange(rows.unflatten(0, (len(peers), -1)), peers)

    def all_gather(self, rows: torch.Tensor) -> torch.Tensor:
        """Returns the rows of all ranks in the order of stages(): by local rank, then by node."""
        if self.per_node < self.size:
            for peers in reversed(self.stages()):
                rows = self._exchange(rows.expand(len(peers), *rows.shape), peers)
            return rows
        self._count((self.size - 1) * rows.nbytes, 0)
        gathered = rows.new_empty(self.size * len(rows), rows.shape[1])
        self._run(
            getattr(dist, "all_gather_single", None) or dist.all_gather_into_tensor, gathered, rows
        )
        return gathered

    def _exchange(self, shares: torch.Tensor, peers: range) -> torch.Tensor:
        """Sends shares[i] to peers[i], and returns the concatenated rows that the peers send."""
        if peers not in self.connected:  # NCCL allocates its buffers outside PyTorch's cache
            self.connected.add(peers)
            torch.cuda.empty_cache()
        sent = (len(peers) - 1) * shares[0].nbytes
        self._count(sent, sent if peers.step > 1 else 0)
        received = shares.new_empty(shares.shape)
        is_everyone = len(peers) == self.size
        if is_everyone or not shares.is_cuda:
            splits = None if is_everyone else [int(rank in peers) for rank in range(self.size)]
            self._run(dist.all_to_all_single, received, shares.contiguous(), splits, splits)
            return received.flatten(0, 1)
        # With splits of zero, NCCL would still connect to all other ranks, and wait for them.
        transfers: list[dist.P2POp] = []
        for peer, share, place in zip(peers, shares, received):
            if peer == self.rank:
                place.copy_(share)
                continue
            address = dist.get_global_rank(self.group, peer), self.group
            pair = [
                dist.P2POp(dist.isend, share, *address),
                dist.P2POp(dist.irecv, place, *address),
            ]
            # Under TORCH_DISTRIBUTED_DEBUG=DETAIL, PyTorch before 2.11 runs these one by one.
            transfers += pair if self.rank < peer else reversed(pair)
        for work in dist.batch_isend_irecv(transfers):
            work.wait()
        return received.flatten(0, 1)

    def lack_of_shared_memory(self) -> str:
        """Returns why NCCL may be unable to connect all GPUs of this node, or an empty string."""
        variables = os.environ
        if "1" in (variables.get("NCCL_SHM_DISABLE"), variables.get("NCCL_CUMEM_HOST_ENABLE")):
            return ""
        own, gpus = torch.cuda.current_device(), min(self.neighbours, torch.cuda.device_count())
        needed_mib = SHARED_MIB_PER_PAIR * self.neighbours * (self.neighbours - 1)
        free_mib = shutil.disk_usage("/dev/shm").free >> 20 if os.path.isdir("/dev/shm") else 0
        # A ring of up to three GPUs already connects all pairs.
        if self.neighbours <= 3 or free_mib >= needed_mib:
            return ""
        has_peers = all(
            torch.cuda.can_device_access_peer(own, each) for each in range(gpus) if each != own
        )
        if has_peers and variables.get("NCCL_P2P_DISABLE") != "1":
            return ""
        return (
            f"NCCL can need {needed_mib:.0f} MiB of /dev/shm to connect {self.neighbours} GPUs "
            f"without peer access, and {free_mib} MiB are free. Raise Docker's --shm-size, or set "
            "NCCL_CUMEM_HOST_ENABLE=1 with a driver for CUDA 12.6 or later"
        )
