"""Keeps the asynchronous calls of a group in order when a lane executes only some of them.

NCCL completes them in order, so scripts wait only for the last one, or for a barrier or the device.
A lane has its own stream or thread. So whenever another *executor* takes over, be it a lane or the
backend, it first waits for the last call of the previous one.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable
from typing import Any

from ..distributed.worker import NAME as WORKER_NAME
from .lane import Lane

BACKEND = "backend"  # the executor of the calls that no lane serves


class Order:
    def __init__(self) -> None:
        # For each group with a lane that is on: the last asynchronous call's executor and Work.
        self.latest: dict[Any, tuple[object, Any]] = {}

    def note(self, group: Any, executor: object, work: Any) -> None:
        self.latest[group] = executor, work

    def enter(self, lane: Lane) -> None:
        """Precedes each call of a lane that is on. From the first one, its group is ordered."""
        self.latest.setdefault(lane.group, (lane, None))
        self.follow(lane.group, lane)

    def keep(self, lanes: Iterable[Lane | None]) -> None:
        """Forgets the groups of which no lane is on, because a Work holds its tensors."""
        served = {each.group for each in lanes if each is not None and each.is_on}
        self.latest = {group: each for group, each in self.latest.items() if group in served}

    def follow(self, group: Any, executor: object = BACKEND) -> None:
        """Lets the caller, or its stream, wait for the group's last call of another executor. The
        callback of a future does not wait, because that call may be queued on its own thread."""
        previous, work = self.latest.get(group, (executor, None))
        if previous is not executor and threading.current_thread().name != WORKER_NAME:
            self.note(group, executor, None)
            if work is not None:
                work.wait()
