"""The connections that serve the script's process groups.

Closing one is collective, but each rank drops a process group at its own time, and must not wait
for the others while it handles an error. So a connection is never closed. Once all members have
dropped its group, it serves their next one.
"""

from __future__ import annotations

import collections
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import torch

from ..._base.group import Group
from .groups import Groups
from .worker import Worker

OFFERED = 16  # idle connections that the members compare


@dataclass
class Connection:
    """Serves one process group at a time.

    It outlives the group, so that a hang report still has this rank's count of its collectives.
    """

    group: Group
    worker: Worker
    starts_early: bool  # an all-reduce may begin before its check, and before earlier ones end
    name: str = ""  # the process group's name
    collectives: int = 0  # the number that this rank has begun in the group
    is_idle: bool = False

    def release(self) -> None:
        self.is_idle = True


def _gather(gloo: Any, values: list[int]) -> list[list[int]]:
    """Collective. Returns the values of each rank. Gloo's timeout applies to an absent rank."""
    everyone = torch.empty(gloo.size() * len(values), dtype=torch.int64, device="cpu")
    gloo.all_gather_single(everyone, torch.tensor(values, device="cpu")).wait()
    return everyone.view(gloo.size(), -1).tolist()


class Connections:
    """The pool of connections. All members create those of one kind in the same order, so that an
    index identifies a connection on all of them."""

    def __init__(self, groups: Groups, nodes: list[str], settings: Mapping[str, object]) -> None:
        self.groups = groups
        self.nodes = nodes  # of each rank
        self.settings = settings
        self.by_kind: dict[tuple[float, tuple[int, ...]], list[Connection]] = (
            collections.defaultdict(list)
        )

    def take(self, gloo: Any, name: str, timeout_s: float) -> Connection:
        """Collective. Returns an idle or new connection between the members of the Gloo backend."""
        # The script may number its ranks in another way than MPI does.
        members = [rank for (rank,) in _gather(gloo, [self.groups.world.place.rank])]
        alike = self.by_kind[timeout_s, tuple(members)]
        connection = self._idle_on_all(gloo, alike)
        if connection is None:
            group = self.groups.connect(members, {**self.settings, "run.deadline_s": timeout_s})
            group.prepare_for_thread()
            nodes = {self.nodes[each] for each in members}
            # MPI's own all-reduce has no tags that keep mismatched calls apart.
            is_early = len(nodes) > 1 and self.settings.get("allreduce.name") != "library"
            connection = Connection(group, Worker(self.groups), is_early)
            alike.append(connection)
        elif self.groups.served.get(former := connection.name, (None, None))[1] is connection:
            del self.groups.served[former]
        connection.name = name
        connection.collectives = 0
        connection.is_idle = False
        self.groups.served[name] = members, connection
        return connection

    def _idle_on_all(self, gloo: Any, alike: list[Connection]) -> Connection | None:
        """Collective. Returns a connection of `alike` that all members have released, or None."""
        if not alike:
            return None
        idle = [
            index
            for index, each in enumerate(alike)
            if each.is_idle and self.groups.failure is None
        ]
        offers = _gather(gloo, (idle + [-1] * OFFERED)[:OFFERED])
        common = set.intersection(*map(set, offers)) - {-1}
        return alike[min(common)] if common else None
