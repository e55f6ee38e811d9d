"""Averages tensors over the groups, so that each value crosses the links between them once.

The ranks of a group, its *members*, hold equal tensors. Each member averages a share of them with
its counterparts in the other groups, and broadcasts the result within its group. If the groups
differ in size, only as many members as the smallest has take a share, and each group counts by its
ranks, as under DDP.
"""

from __future__ import annotations

import abc
import functools
import os
from collections.abc import Callable, Mapping, Sequence

import torch

Tensors = Mapping[str, torch.Tensor]


def ring_share(ranks: int) -> float:
    """Returns the bytes that a rank sends in a ring all-reduce, per byte of the tensor."""
    return 2 * (ranks - 1) / ranks


def nan_unless_finite(gradients: Sequence[torch.Tensor]) -> torch.Tensor:
    """Returns a scalar that is 0 if all values are finite, and else NaN. The host does not wait."""
    values = (each.coalesce().values() if each.is_sparse else each for each in gradients)
    sums = [each.sum(dtype=torch.promote_types(each.dtype, torch.float32)).real for each in values]
    return torch.stack([each.to(sums[0].device) for each in sums]).mul(0).sum(dtype=torch.float32)


def _as_flat(
    tensors: Tensors, device: torch.device, change: Callable[[torch.Tensor], object]
) -> None:
    """Lets `change` modify one flat copy of the tensors, in at least fp32, and copies it back."""
    parts = list(tensors.values())
    flat = torch.cat([each.reshape(-1).to(device) for each in parts])
    flat = flat.to(torch.promote_types(flat.dtype, torch.float32))
    change(flat)
    for each, result in zip(parts, flat.split([each.numel() for each in parts])):
        each.copy_(result.view(each.shape))


class Links(abc.ABC):
    """The connections within a group and between groups. Each route provides the collectives."""

    def __init__(self, rank: int, partition: list[list[int]]) -> None:
        self.partition, self.groups = partition, len(partition)
        self.ranks, self.lanes = sum(map(len, partition)), min(map(len, partition))
        self.ranks_within = next(each for each in partition if rank in each)
        self.members, self.member = len(self.ranks_within), self.ranks_within.index(rank)
        self.counterparts = [list(each) for each in zip(*partition)]
        self.counterparts += [[each] for group in partition for each in group[self.lanes :]]
        self.ranks_across = next(each for each in self.counterparts if rank in each)
        self.bytes_sent = 0.0  # by this rank; uncompressed all-reduces count as rings
        # Tensors are sent from here. A script may move its model to the CPU, which NCCL cannot use.
        self.device = torch.device("cpu")
        self.process = os.getpid()
        self.timeout_s = 1800.0  # for a group that is late in its steps; Gloo's default
        self.crossing_bytes = 0.0  # this rank's part of all that its group has contributed
        self.gradient_bytes = 0  # what the group would have contributed under DDP
        self.planned: list[str] = []  # the deltas of the current exchange; clearing it drops that
        self.violation = ""  # why the groups may have applied different deltas

    @abc.abstractmethod
    def plan(self, deltas: Tensors) -> None:
        """Collective across groups. Creates or replaces the exchange, without residuals."""

    @abc.abstractmethod
    def send_deltas(self, deltas: Tensors) -> float:
        """Collective over all ranks. Averages fp32 tensors in place with the job's compressor, and
        returns the share of the uncompressed bytes that it has sent."""

    @abc.abstractmethod
    def average_across(self, flat: torch.Tensor) -> None:
        """Collective across groups. Averages a tensor in place, without compression."""

    @abc.abstractmethod
    def broadcast_within(self, flat: torch.Tensor, member: int) -> None:
        """Collective in the group. Overwrites the tensor with that of `member`."""

    def is_open(self) -> bool:
        """Returns whether the collectives can still be called."""
        return True

    def share_buffers(self) -> None:  # noqa: B027 (only DDP shares buffers)
        """Collective. Makes the models' buffers equal, such as the statistics of batch norm."""

    def count_gradients(self, size: int, is_local: bool) -> None:
        self.gradient_bytes += size
        self.crossing_bytes += 0 if is_local else size / self.members

    def average(self, tensors: Tensors, compresses: bool = False) -> float:
        """Collective. Replaces the tensors by their means over the groups.

        Returns the share of the uncompressed bytes that this rank has sent between the groups.
        """
        sent, device = 0.0, self.device
        if self.groups == 1:
            return sent
        shares = self._shares(tensors)
        own_bytes = sum(
            each.numel() * max(each.itemsize, 4) for each in shares[self.member].values()
        )
        if compresses:  # also without a share, because all ranks take part in `auto`
            if shares[self.member] and self.planned != list(shares[self.member]):
                self.planned = list(shares[self.member])
                self.plan(shares[self.member])
            for each in shares[self.member].values() if self.is_unequal else ():
                each.mul_(self.members * self.groups / self.ranks)
            sent = self.send_deltas(shares[self.member])
        elif shares[self.member]:
            sent = 1.0
            _as_flat(shares[self.member], device, self._average_by_ranks)
        self.bytes_sent += own_bytes * (sent * ring_share(self.groups) + self.members - 1)
        self.crossing_bytes += own_bytes * sent
        for member, share in enumerate(shares):
            if share and self.members > 1:
                _as_flat(share, device, functools.partial(self.broadcast_within, member=member))
        return sent

    @property
    def is_unequal(self) -> bool:
        return self.lanes * self.groups != self.ranks  # `lanes` is the size of the smallest group

    def _average_by_ranks(self, flat: torch.Tensor) -> None:
        """Averages over the groups in place, and weights each group by its number of ranks."""
        if not self.is_unequal:
            return self.average_across(flat)
        # Dividing last keeps an integer that is equal in all groups, such as a step count, exact.
        self.average_across(flat.mul_(self.members * self.groups))
        flat.div_(self.ranks)

    def _shares(self, tensors: Tensors) -> list[dict[str, torch.Tensor]]:
        """Returns the tensors of each member. The largest remaining one goes to the smallest
        share."""
        shares: list[dict[str, torch.Tensor]] = [{} for _ in range(self.members)]
        sizes = [0] * self.lanes
        for name, each in sorted(tensors.items(), key=lambda item: -item[1].numel()):
            member = sizes.index(min(sizes))
            shares[member][name] = each
            sizes[member] += each.numel()
        return shares
