"""The thread that runs the collectives of one process group of backend.py."""

from __future__ import annotations

import queue
import threading
from collections.abc import Callable
from typing import Any

import torch
from torch.futures import Future

from ..._base.library import COMMUNICATION, LockstepError
from .groups import Groups

Task = Callable[[], object]


class Worker:
    """Runs tasks in order. ctypes releases the GIL, so they overlap with the backward pass."""

    def __init__(self, groups: Groups) -> None:
        self.groups = groups
        self.tasks: queue.SimpleQueue[tuple[Task, list[torch.Tensor], Future[Any]] | None] = (
            queue.SimpleQueue()
        )
        self.pending = 0
        self.counting = threading.Lock()  # guards `pending`
        self.running = threading.Lock()
        self.thread = threading.Thread(target=self._serve, name="lockstep backend", daemon=True)
        self.thread.start()
        groups.workers.append(self)

    def submit(
        self, task: Task, outputs: list[torch.Tensor], result: Future[Any], asynchronous: bool
    ) -> None:
        """Runs or queues a task, which then completes `result` with `outputs`."""
        with self.counting:
            self.pending += 1
            # A callback of a future runs on the worker, and may wait for the collective that it
            # starts.
            at_once = (
                self.pending == 1 and not asynchronous
            ) or threading.current_thread() is self.thread
        if at_once:
            self._run(task, outputs, result)
        else:
            self.tasks.put((task, outputs, result))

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

    def _run(self, task: Task, outputs: list[torch.Tensor], result: Future[Any]) -> None:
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
            if isinstance(error, LockstepError) and error.status == COMMUNICATION:
                self.groups.failure = self.groups.failure or error
        with self.counting:
            self.pending -= 1
        if failure is None:
            result.set_result(outputs)
        else:
            result.set_exception(failure)
