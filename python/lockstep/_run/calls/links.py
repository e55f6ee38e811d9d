"""A connection of the library to the members of a group that can send only from GPUs.

A lane of gathers decides over it, because reading a sum of NCCL would wait for the GPU.
"""

from __future__ import annotations

import torch.distributed as dist

from ..._base.settings import without
from ..distributed.context import Context
from .members import Members


class HostLink:
    """Closing a connection is collective, but each rank destroys a group at its own time. So a
    released link stays open, and serves the next group with the same members and timeout."""

    def __init__(self, context: Context, members: Members) -> None:
        """Collective."""
        ranks = dist.get_process_group_ranks(members.group)
        settings = without("compress", context.settings_for(members.group))
        self.group = context.groups.connect(ranks, settings, name="changes")
        self.group.prepare_for_thread()
        self.is_idle = False

    @classmethod
    def take(cls, context: Context, members: Members) -> HostLink:
        """Collective. Returns a link that all members have released, or a new one."""
        ranks = tuple(dist.get_process_group_ranks(members.group))
        kind = ranks, context.settings_for(members.group)["run.deadline_s"]
        alike: list[HostLink] = context.host_links.setdefault(kind, [])
        idle = members.allgather_object({i for i, each in enumerate(alike) if each.is_idle})
        if common := set.intersection(*idle):
            link = alike[min(common)]
            link.is_idle = False
            return link
        alike.append(cls(context, members))
        return alike[-1]

    def release(self) -> None:
        self.is_idle = True
