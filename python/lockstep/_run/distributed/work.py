"""The handles of the collectives that Lockstep executes for a script.

Each method behaves as that of the backend that the script has asked for: Gloo on CPUs, and NCCL on
GPUs. Where the base class would answer, it would do so for a collective that never ends.
"""

from __future__ import annotations

import collections
import os
import threading
import time
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import torch
import torch.distributed as dist
from torch.futures import Future

SUCCESS, COMMUNICATION_ERROR = 0, 2  # the values of PyTorch's WorkResult
POLL_S = 0.001  # as in PyTorch's NCCL backend
BLOCKING_WAIT = "TORCH_NCCL_BLOCKING_WAIT", "NCCL_BLOCKING_WAIT"
TIMED_OUT = "Operation timed out!"
_lent = threading.local()  # has the last `work` that a thread has returned from an operator
# The lent handles that Python has dropped without a wait. Each takes about a kilobyte.
_unclaimed: collections.deque[Work] = collections.deque(maxlen=1 << 14)


class Work(dist.Work):
    """The handle of a collective on CPUs. Its executor completes `source` with the outputs."""

    def __init__(self, timeout_s: float, group_timeout: Callable[[], timedelta]) -> None:
        super().__init__()
        self.source: Future[Any] = Future()
        self.timeout_s = timeout_s  # 0 means that only the group's timeout applies
        self.group_timeout = group_timeout
        self.is_unclaimed = False

    def lend(self) -> Any:
        """Returns this handle as the result of an operator. That does not keep the Python object
        alive, which a caller in C++ needs until it has waited or asked for the future."""
        _lent.work, self.is_unclaimed = self, True
        return self.boxed()

    def _claim(self) -> None:
        self.is_unclaimed = False
        if getattr(_lent, "work", None) is self:
            _lent.work = None

    def __del__(self) -> None:
        """Outlives Python's references if C++ may still wait for it, but frees its tensors."""
        if self.is_unclaimed and _unclaimed is not None:
            self.is_unclaimed = False
            if self.source.done() and self.is_success():
                self.source = Future()
                self.source.set_result([])
            _unclaimed.append(self)

    @property
    def timeout(self) -> timedelta:
        return timedelta(seconds=self.timeout_s) or self.group_timeout()

    def wait(self, timeout: timedelta | None = None) -> bool:
        """Blocks until the collective ends. As with Gloo, it continues after a timeout; 0 means
        none."""
        self._claim()
        if timeout_s := timeout.total_seconds() if timeout else self.timeout_s:
            done = threading.Event()
            self.source.add_done_callback(lambda _: done.set())
            if not done.wait(min(timeout_s, threading.TIMEOUT_MAX)):
                raise RuntimeError(TIMED_OUT)
        self.source.wait()
        return True

    def block_current_stream(self) -> None:
        self.source.wait()

    def get_future(self) -> Future[Any]:
        """Returns a future of the result.

        C++ callers, such as DDP, see an error only if a callback of the future has raised it.
        """
        self._claim()
        return self.source.then(lambda done: done.wait())

    def is_completed(self) -> bool:
        return self.source.done()

    def get_future_result(self) -> Future[Any]:
        """Returns a future that gets a WorkResult once the collective has ended."""
        return self.source.then(lambda _: self._work_result())

    def _work_result(self) -> int:
        return SUCCESS if self.is_success() else COMMUNICATION_ERROR

    def is_success(self) -> bool:
        return self.exception() is None

    def exception(self) -> Exception | None:
        """Returns what the executor has raised, if it has ended."""
        try:
            if self.source.done():
                self.source.value()
        except Exception as error:
            return error
        return None

    def result(self) -> Any:
        return self.source.wait()


class GpuWork(Work):
    """The handle of a collective on a GPU. Its executor enqueues it on `stream`, calls
    record_end(), and then completes `source`. Unless a thread does that, no method blocks the
    host."""

    def __init__(self, stream: Any, group_timeout: Callable[[], timedelta]) -> None:
        super().__init__(0, group_timeout)
        self.stream = stream
        self.end: Any = None  # an event

    def record_end(self) -> None:
        self.end = self.stream.record_event()

    def is_completed(self) -> bool:
        return self.source.done() and (self.end is None or bool(self.end.query()))

    def synchronize(self) -> None:
        """Lets the current stream wait for the collective."""
        self._claim()
        self.source.wait()
        torch.cuda.current_stream(self.stream.device).wait_event(self.end)

    def block_current_stream(self) -> None:
        self.synchronize()

    def wait(self, timeout: timedelta | None = None) -> bool:
        """Lets the current stream wait. As with NCCL, the host waits too if there is a timeout, or
        if the script has asked for blocking waits."""
        deadline = time.monotonic() + timeout.total_seconds() if timeout else float("inf")
        blocks_host = bool(timeout) or any(os.environ.get(each) == "1" for each in BLOCKING_WAIT)
        while blocks_host and not self.is_completed():
            if time.monotonic() > deadline:
                raise dist.DistBackendError(TIMED_OUT)
            time.sleep(POLL_S)
        self.synchronize()
        return True

    def get_future(self) -> Future[Any]:
        """Returns a future that is already done, as NCCL's is. Its callbacks thus run on the
        caller's thread and in its order, and the streams of its users wait for the collective."""
        self._claim()
        outputs = self.source.wait()
        future: Future[Any] = Future(devices=[self.stream.device])
        with torch.cuda.stream(self.stream):
            future.set_result(outputs)
        return future

    def get_future_result(self) -> Future[Any]:
        """Returns a future that gets a WorkResult once the GPU has completed the collective."""
        future: Future[Any] = Future()

        def watch() -> None:
            torch.cuda.set_device(self.stream.device)
            while not self.is_completed():
                time.sleep(POLL_S)
            future.set_result(self._work_result())

        threading.Thread(target=watch, name="lockstep result", daemon=True).start()
        return future
