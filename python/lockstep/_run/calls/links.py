"""The ways by which the differences of copies.py reach other ranks.

A group that can send from the host carries them itself. NCCL cannot, and a second thread must not
call it in an order of its own, so its groups get connections of the library.
"""

from __future__ import annotations

from collections.abc import Sequence
from ctypes import byref, c_int64
from typing import Any, Protocol

import torch
import torch.distributed as dist
from torch import Tensor

from ..._base.group import HOST, U8, Buffer, Group
from ..._base.settings import without
from ..distributed.context import Context
from .members import Members


class Link(Protocol):
    """Each method but release() is collective. Tensors have bytes in host memory."""

    @property
    def deciders(self) -> Group | Members: ...
    def sum_integers(self, values: Sequence[int]) -> list[int]: ...
    def all_to_all(
        self, sent: Tensor, to: list[int], received: Tensor, back: list[int]
    ) -> None: ...
    def share_within_node(self, data: Tensor, holder: int) -> None: ...
    def release(self) -> None: ...


def _neighbours(hosts: Sequence[str], rank: int) -> list[int]:
    return [each for each, host in enumerate(hosts) if host == hosts[rank]]


class ScriptLink:
    def __init__(self, context: Context, members: Members, hosts: Sequence[str]) -> None:
        self.deciders, self.group, self.sum_integers = members, members.group, members.sum_integers
        self.rank, self.size = members.place[:2]
        self.neighbours = _neighbours(hosts, self.rank)
        self.has_full_nodes = len(set(hosts)) < len(hosts)

    def all_to_all(self, sent: Tensor, to: list[int], received: Tensor, back: list[int]) -> None:
        dist.all_to_all_single(received, sent, back, to, group=self.group)

    def share_within_node(self, data: Tensor, holder: int) -> None:
        if not self.has_full_nodes:
            return
        if self.rank == holder:
            others = [each for each in self.neighbours if each != holder]
            to = [len(data) if each in others else 0 for each in range(self.size)]
            self.all_to_all(data.repeat(len(others)), to, data[:0], [0] * self.size)
        else:
            back = [len(data) if each == holder else 0 for each in range(self.size)]
            self.all_to_all(torch.empty_like(data[:0]), [0] * self.size, data, back)

    def release(self) -> None:
        pass


def _buffer(data: Tensor) -> Any:
    return byref(Buffer(data.data_ptr(), len(data), U8, HOST))


class HostLink:
    """Closing a connection is collective, but each rank destroys a group at its own time. So a
    released link stays open, and serves the next group with the same members and timeout."""

    def __init__(self, context: Context, members: Members, hosts: Sequence[str]) -> None:
        """Collective."""
        groups, ranks = context.groups, dist.get_process_group_ranks(members.group)
        settings = without("compress", context.settings_for(members.group))
        self.neighbours = _neighbours(hosts, members.place.rank)
        self.deciders = groups.connect(ranks, settings, name="changes")
        self.between, self.within = groups.connect(ranks, settings), None
        if len(self.neighbours) > 1:
            node = [ranks[each] for each in self.neighbours]
            self.within = groups.connect(node, without("debug", settings))
        for each in filter(None, (self.between, self.within)):
            each.prepare_for_thread()
        self.sum_integers, self.is_idle = self.between.sum_integers, False

    @classmethod
    def take(cls, context: Context, members: Members, hosts: Sequence[str]) -> HostLink:
        """Collective. Returns a link that all members have released, or a new one."""
        ranks = tuple(dist.get_process_group_ranks(members.group))
        kind = ranks, context.settings_for(members.group)["run.deadline_s"]
        alike: list[HostLink] = context.host_links.setdefault(kind, [])
        idle = members.allgather_object({i for i, each in enumerate(alike) if each.is_idle})
        if common := set.intersection(*idle):
            link = alike[min(common)]
            link.is_idle = False
            return link
        alike.append(cls(context, members, hosts))
        return alike[-1]

    def all_to_all(self, sent: Tensor, to: list[int], received: Tensor, back: list[int]) -> None:
        to_each, from_each = ((c_int64 * len(each))(*each) for each in (to, back))
        arguments = _buffer(sent), to_each, _buffer(received), from_each
        self.between.call("alltoall", *arguments, b"changes")

    def share_within_node(self, data: Tensor, holder: int) -> None:
        if self.within is not None:
            self.within.call("broadcast", _buffer(data), self.neighbours.index(holder), b"changes")

    def release(self) -> None:
        self.is_idle = True
