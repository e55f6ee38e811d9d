"""The collectives of an exchange on a process group, which count the bytes that they send.

An exchange cuts its values into one *chunk* per rank. If some of several nodes have several ranks,
data moves in two *stages*: each node sums all chunks, and sends each sum to the chunk's owner. Each
value then crosses the link of a node only once, also if the nodes are unequal.
"""

from __future__ import annotations

import functools
import os
import shutil
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

import torch
import torch.distributed as dist

from ..._base.torch_private_dispatch import run_batch
from ..calls.call import scatters_by_all_reduce

# Without peer access, NCCL gives each direction between two GPUs two channels of 9.2 MiB.
SHARED_MIB_PER_PAIR = 18.4


class Stage(NamedTuple):
    """One all-to-all, as a rank sees it."""

    targets: Mapping[int, int]  # the ranks that get this rank's chunks, in order, and how many
    sources: Sequence[int]  # the ranks whose parts of `chunks` it receives
    chunks: range


def plan_stages(hosts: Sequence[str], rank: int) -> tuple[list[int], list[Stage]]:
    """Returns the owner of each chunk, and the stages of `rank`."""
    size, everyone = len(hosts), range(len(hosts))
    nodes: dict[str, list[int]] = {}
    for each, host in enumerate(hosts):
        nodes.setdefault(host, []).append(each)
    if len(nodes) in (1, size):
        return [*everyone], [Stage(dict.fromkeys(everyone, 1), everyone, range(rank, rank + 1))]
    summed = {  # the chunks that each rank sums for its node
        each: range(index * size // len(ranks), (index + 1) * size // len(ranks))
        for ranks in nodes.values()
        for index, each in enumerate(ranks)
    }
    # In this order, the ranks of equal nodes own one of the chunks that they sum.
    owners = sorted(summed, key=lambda each: summed[each].start + summed[each].stop)
    own, neighbours = owners.index(rank), nodes[hosts[rank]]
    within = Stage({each: len(summed[each]) for each in neighbours}, neighbours, summed[rank])
    sources = [each for each in everyone if own in summed[each]]
    between = Stage({owners[each]: 1 for each in summed[rank]}, sources, range(own, own + 1))
    return owners, [within, between]


def send_and_receive(
    group: Any, shares: Mapping[int, torch.Tensor], places: Mapping[int, torch.Tensor]
) -> None:
    """Sends each peer its share and receives into its place, in one batch of transfers."""
    rank = dist.get_rank(group)
    transfers: list[Callable[[], Any]] = []
    for peer in sorted({*shares, *places}):
        if peer == rank:
            places[peer].copy_(shares[peer])
            continue
        address = dist.get_global_rank(group, peer), group
        ways = (dist.isend, shares), (dist.irecv, places)
        pair = [functools.partial(way, each[peer], *address) for way, each in ways if peer in each]
        # Under TORCH_DISTRIBUTED_DEBUG=DETAIL, PyTorch before 2.11 runs these one by one.
        transfers += pair if rank < peer else reversed(pair)
    if transfers:
        run_batch(group, next(iter({**shares, **places}.values())).device, transfers)


class Ranks:
    """A process group whose members run on `hosts`."""

    def __init__(self, group: Any, hosts: Sequence[str]) -> None:
        self.group, self.rank, self.size = group, dist.get_rank(group), len(hosts)
        self.hosts, self.nodes = hosts, len(set(hosts))
        self.neighbours = hosts.count(hosts[self.rank])  # the ranks on this node
        self.owners, self.stages = plan_stages(hosts, self.rank)
        self.sent = self.sent_off_node = 0.0  # bytes
        self.on_link: Callable[[float], None] = lambda _: None  # gets the bytes of the slowest link
        self.is_counted = True  # false if an own compressor runs collectives itself
        self.connected: set[tuple[int, ...]] = set()

    def scatter_bytes(self, size: int) -> tuple[float, float]:
        """Returns the fewest bytes that a rank sends in an exact reduce-scatter of `size` bytes,
        and the fewest that leave its node. An all-reduce sends twice as many."""
        return size * (1 - 1 / self.size), size * (1 - 1 / self.nodes) / self.neighbours

    def restart_count(self) -> None:
        self.sent = self.sent_off_node = 0.0

    def _count(self, sent: float, off_node: float, is_ring: bool = True) -> None:
        """In a ring, a rank sends as much as its node does. Otherwise its neighbours send too."""
        self.on_link(sent if is_ring or self.nodes == 1 else off_node * self.neighbours)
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
        copies = 2 if scatters_by_all_reduce(self.group, whole.device) else 1
        self._count(*self.scatter_bytes(copies * whole.nbytes))
        exact = getattr(dist, "reduce_scatter_single", None) or dist.reduce_scatter_tensor
        exact(part, whole, op, self.group)

    def all_to_all(self, rows: torch.Tensor, stage: Stage) -> torch.Tensor:
        """Sends each target its chunks of the rows, and returns the rows of all sources."""
        chunk = len(rows) // sum(stage.targets.values())
        shares = rows.split([count * chunk for count in stage.targets.values()])
        expected = dict.fromkeys(stage.sources, len(stage.chunks) * chunk)
        return self._exchange(dict(zip(stage.targets, shares)), expected, rows)

    def all_gather(self, rows: torch.Tensor) -> torch.Tensor:
        """Returns the rows of all ranks, in the order of `owners`."""
        if self.nodes > 1 and self.size > 2:  # each hop of a ring would add the link's latency
            for stage in reversed(self.stages):
                chunk = len(rows) // len(stage.chunks)
                expected = {peer: count * chunk for peer, count in stage.targets.items()}
                rows = self._exchange(dict.fromkeys(stage.sources, rows), expected)
            return rows
        self._count((self.size - 1) * rows.nbytes, 0)
        gathered = rows.new_empty(self.size * len(rows), rows.shape[1])
        all_gather = getattr(dist, "all_gather_single", None) or dist.all_gather_into_tensor
        self._run(all_gather, gathered, rows)
        return gathered

    def _exchange(
        self,
        shares: Mapping[int, torch.Tensor],
        expected: Mapping[int, int],
        joined: torch.Tensor | None = None,
    ) -> torch.Tensor:
        """Sends each share to its rank, and returns the `expected` numbers of rows of other ranks,
        in that order. `joined` is the concatenation of the shares, if the caller has it."""
        peers = tuple(sorted({*shares, *expected}))
        if peers not in self.connected:  # NCCL allocates its buffers outside PyTorch's cache
            self.connected.add(peers)
            torch.cuda.empty_cache()
        for peer, share in shares.items():
            is_remote = self.hosts[peer] != self.hosts[self.rank]
            size = share.nbytes if peer != self.rank else 0
            self._count(size, size if is_remote else 0, is_ring=False)
        first = next(iter(shares.values()))
        received = first.new_empty(sum(expected.values()), first.shape[1])
        if len(self.stages) == 1:
            sent = torch.cat([*shares.values()]) if joined is None else joined
            self._run(dist.all_to_all_single, received, sent)
            return received
        places = dict(zip(expected, received.split([*expected.values()])))
        if first.is_cuda:  # with splits of zero, NCCL would still connect to all ranks, and wait
            send_and_receive(self.group, shares, places)
            return received
        sent_parts = [shares.get(peer, first[:0]) for peer in range(self.size)]
        splits = [expected.get(peer, 0) for peer in range(self.size)]
        sizes = splits, list(map(len, sent_parts))
        self._run(dist.all_to_all_single, received, torch.cat(sent_parts), *sizes)
        parts = received.split(splits)
        return torch.cat([parts[peer] for peer in expected])

    def lack_of_shared_memory(self) -> str:
        """Returns why NCCL may be unable to connect all GPUs of this node, or an empty string."""
        variables = os.environ
        if "1" in (variables.get("NCCL_SHM_DISABLE"), variables.get("NCCL_CUMEM_HOST_ENABLE")):
            return ""
        own, gpus = torch.cuda.current_device(), min(self.neighbours, torch.cuda.device_count())
        needed_mib = SHARED_MIB_PER_PAIR * self.neighbours * (self.neighbours - 1)
        free_mib = shutil.disk_usage("/dev/shm").free >> 20 if os.path.isdir("/dev/shm") else 0
        if free_mib >= needed_mib:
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
