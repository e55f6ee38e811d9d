"""The thread that runs the collectives of one process group of backend.py."""

from __future__ import annotations

import queue
import threading
from collections.abc import Callable
from typing import Any, NamedTuple

import torch
from torch.futures import Future

from ..._base.library import COMMUNICATION, LockstepError
from .groups import Groups

Task = Callable[[], object]
NAME = "lockstep backend"


class Entry(NamedTuple):
    task: Task
    outputs: list[torch.Tensor]
    result: Future[Any]  # gets `outputs` after the task
    is_started: bool  # the task only waits for a collective in flight


class Worker:
    """Runs tasks in order. ctypes releases the GIL, so they overlap with the backward pass."""

    def __init__(self, groups: Groups) -> None:
        self.groups = groups
        self.tasks: queue.SimpleQueue[Entry | None] = queue.SimpleQueue()
        self.pending = 0
        self.unstarted = 0  # the pending tasks that `start` has not begun
        self.counting = threading.Lock()  # guards both counts
        self.running = threading.Lock()
        self.abandoned: list[torch.Tensor] = []  # MPI may still write to them
        self.thread = threading.Thread(target=self._serve, name=NAME, daemon=True)
        self.thread.start()
        groups.workers.append(self)

    def submit(self, entry: Entry, asynchronous: bool, start: Callable[[], Task] | None) -> None:
        """Runs or queues a task.

        `start` begins the same collective without blocking, and returns a task that finishes it.
        It replaces the entry's task if all earlier collectives are in flight.
        """
        with self.counting:
            if start is not None and not self.unstarted:
                entry = entry._replace(task=start(), is_started=True)
            else:
                self.unstarted += 1
            self.pending += 1
            # A callback of a future runs on the worker, and may wait for the collective that it
            # starts.
            is_callback = threading.current_thread() is self.thread
            at_once = is_callback or (self.pending == 1 and not asynchronous)
        if at_once:
            self._run(*entry)
        else:
            self.tasks.put(entry)

    def end(self, timeout_s: float) -> bool:
        """Ends the thread, and returns whether it has completed its tasks in time.

        If the thread were still inside PyTorch's C++ code when the interpreter exits, Python would
        unwind its stack, which aborts the process.
        """
        self.tasks.put(None)
        self.thread.join(timeout_s)
        return not self.thread.is_alive()

    def _serve(self) -> None:
        while (entry := self.tasks.get()) is not None:
            self._run(*entry)
            # The finished task would keep the process group's backend alive.
            del entry

    def _run(
        self, task: Task, outputs: list[torch.Tensor], result: Future[Any], is_started: bool
    ) -> None:
        failure = None
        try:
            with (
                self.running,
                torch.inference_mode(any(map(torch.is_inference, outputs))),
                torch.no_grad(),
            ):
                task()
        except Exception as error:
            failure = error
            if is_started:
                self.abandoned += outputs
            if isinstance(error, LockstepError) and (is_started or error.status == COMMUNICATION):
                self.groups.failure = self.groups.failure or error
        try:
            if failure is None:
                result.set_result(outputs)
            else:
                result.set_exception(failure)
        finally:  # a later collective must not overtake those that the callbacks start
            with self.counting:
                self.pending -= 1
                self.unstarted -= 0 if is_started else 1
