"""Keeps the asynchronous calls of a group in order when a lane executes only some of them.

NCCL completes them in order, so scripts wait only for the last one, or for a barrier or the device.
A lane has its own stream or thread. So whenever another *executor* takes over, be it a lane or the
backend, it first waits for the last call of the previous one.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

BACKEND = "backend"  # the executor of the calls that no lane serves


class Order:
    def __init__(self) -> None:
        # For each group with a lane: the executor of the last asynchronous call, and its Work.
        self.latest: dict[Any, tuple[object, Any]] = {}

    def note(self, group: Any, executor: object = BACKEND, work: Any = None) -> None:
        self.latest[group] = executor, work

    def follow(self, group: Any, executor: object = BACKEND) -> None:
        """Lets the caller, or its stream, wait for the group's last call of another executor."""
        previous, work = self.latest.get(group, (executor, None))
        if previous is not executor and work is not None:
            self.note(group, executor)
            work.wait()

    def run_backend(self, group: Any, backend: Callable[[], Any], is_queued: bool) -> Any:
        """Returns the backend's Work. `is_queued` means that it joins the stream of the group."""
        self.follow(group)
        work = backend()
        if is_queued:
            self.note(group, BACKEND, work)
        return work
