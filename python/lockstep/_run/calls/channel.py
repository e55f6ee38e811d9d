"""Executes the calls of one process group in their order, without blocking an asynchronous one.

A lane turns one call into several collectives, with work in between. If that would block an
asynchronous call, it is *deferred* to the channel's thread. Later calls of the group queue up
behind it, so all members issue the same collectives in the same order, whichever thread does so.

NCCL also completes calls in order, so scripts wait only for the last one, for a barrier or for the
device. Lanes use the channel's stream, which therefore waits for the backend's calls, and they
for it.
"""

from __future__ import annotations

import collections
import contextlib
import functools
import threading
from collections.abc import Callable, Iterator
from typing import Any

import torch

from ..._base.stepping import is_capturing
from ..._base.torch_private_dispatch import begin_profiler_event, group_timeout, is_profiling
from ..distributed.groups import Groups
from ..distributed.work import GpuWork, Work
from ..distributed.worker import NAME as WORKER_NAME
from .call import Call

Serve = Callable[[], bool]  # executes a call, or returns False to leave it to the backend
Timer = Callable[[], contextlib.AbstractContextManager[Any]]
THREAD_NAME = "lockstep channel"


class Channel:
    """Any thread may use it."""

    def __init__(self, group: Any, groups: Groups) -> None:
        self.group, self.groups = group, groups
        self.changed = threading.Condition()  # guards the next three
        self.deferred: collections.deque[Callable[[], None]] = collections.deque()
        self.executor = 0  # the thread that is executing a call, if any
        self.is_closed = False
        self.thread: threading.Thread | None = None
        self.is_batching = False  # the backend defers all calls until the batch ends
        self.stream: Any = None  # on a GPU
        self.is_ahead = False  # the stream has work for which no later call of the backend waits
        self.orders_streams = False  # a lane is on, so `backend_work` is kept
        self.backend_work: Any = None  # of the backend's last asynchronous call on a GPU

    @property
    def is_busy(self) -> bool:
        """Returns whether a call of this thread has to wait for an earlier one."""
        is_executing = self.executor == threading.get_ident()
        return bool(self.deferred or self.executor) and not is_executing

    @property
    def is_transparent(self) -> bool:
        """Returns whether a call without a lane can go straight to the backend."""
        return not (self.deferred or self.executor or self.orders_streams)

    @property
    def is_deferring(self) -> bool:
        return threading.current_thread() is self.thread

    def execute(
        self,
        call: Call,
        serve: Serve | None,
        blocks: bool,
        patience_s: float,
        waiting: Timer = contextlib.nullcontext,
    ) -> Any:
        """Collective. Returns the operator's result. `blocks` says whether `serve` may wait for
        other ranks. The caller waits for at most `patience_s` until a deferred call is issued.
        `waiting` times the backend, if that executes the call on the caller's thread."""
        # A future's callback may wait for its own call, which only this same thread could execute.
        is_callback = self.is_deferring or threading.current_thread().name == WORKER_NAME
        can_defer = call.is_async and not is_callback
        if can_defer and (blocks or self.is_busy) and not self.is_batching:
            return self._defer(call, serve, 0 if self.is_busy else patience_s)
        with self._turn():
            if serve is None or not serve():
                with waiting(), self.groups.own_traffic():
                    return self._run_backend(call)
            work = self._new_work(call)
            if isinstance(work, GpuWork):
                work.record_end()
        work.source.set_result(call.outputs)
        return call.result_with(work.lend())

    def drain(self) -> None:
        """Waits until all earlier calls are complete, or on a GPU until they are enqueued."""
        if self.is_busy:
            with self._turn():
                pass

    def follow(self) -> None:
        """Lets the current stream wait for the calls that lanes have enqueued."""
        if self.is_ahead:
            self.is_ahead = False
            torch.cuda.current_stream(self.stream.device).wait_stream(self.stream)

    def stop_ordering(self) -> None:
        """Lets calls go straight to the backend again, now that no lane is on."""
        if self.orders_streams and not self.is_busy:
            self.follow()
            self.orders_streams, self.backend_work = False, None

    @contextlib.contextmanager
    def streaming(self, call: Call) -> Iterator[None]:
        """Runs a lane's kernels on one stream, because they share buffers. An asynchronous call
        overlaps with the caller's kernels, and the priority keeps the link busy meanwhile."""
        if call.device.type != "cuda":
            yield
            return
        caller = torch.cuda.current_stream(call.device)
        self._stream_for(call).wait_stream(caller)
        with torch.cuda.stream(self.stream):
            if self.backend_work is not None:
                # The Work's own wait() would free its input, which the caller's stream could then
                # overwrite before NCCL has read it.
                self.backend_work.get_future().wait()
            self.backend_work, self.is_ahead = None, True
            yield
        if not call.is_async:
            caller.wait_stream(self.stream)

    def end(self, timeout_s: float) -> bool:
        """Ends the thread after the deferred calls, and returns whether it has done so in time."""
        with self.changed:
            self.is_closed = True
            self.changed.notify_all()
        if self.thread is not None and not self.is_deferring:
            self.thread.join(timeout_s)
        return self.thread is None or not self.thread.is_alive()

    def stream_on(self, device: torch.device) -> Any:
        self.stream = self.stream or torch.cuda.Stream(device, priority=-1)
        return self.stream

    def _stream_for(self, call: Call) -> Any:
        """Returns the channel's stream, and keeps an asynchronous call's memory for it."""
        self.stream_on(call.device)
        for each in (*call.tensors, *call.parts) if call.is_async else ():
            each.record_stream(self.stream)
        return self.stream

    def _new_work(self, call: Call) -> Work:
        timeout = functools.partial(group_timeout, self.group, call.device)
        if call.device.type == "cuda":
            return GpuWork(self.stream, timeout)
        return Work(call.timeout_s, timeout)

    def _run_backend(self, call: Call) -> Any:
        self.follow()
        result = call.backend()
        is_on_stream = self.orders_streams and call.is_async and call.device.type == "cuda"
        if is_on_stream and not (self.is_batching or is_capturing()):
            self.backend_work = call.work_in(result)
        return result

    @contextlib.contextmanager
    def _turn(self) -> Iterator[None]:
        """Makes this thread the executor, after all deferred calls."""
        while self.is_deferring and self.deferred:
            self._run_next()
        with self.changed:
            self.changed.wait_for(lambda: not (self.deferred or self.executor))
            self.executor = threading.get_ident()
        try:
            yield
        finally:
            self._end_turn()

    def _end_turn(self) -> None:
        with self.changed:
            self.executor = 0
            self.changed.notify_all()

    def _defer(self, call: Call, serve: Serve | None, patience_s: float) -> Any:
        ready = None
        if call.device.type == "cuda":
            self._stream_for(call)
            ready = torch.cuda.current_stream(call.device).record_event()
        work = self._new_work(call)
        run = functools.partial(self._run, call, serve, work, ready, self._begin_event(call))
        with self.changed:
            self.deferred.append(run)
            self.changed.notify_all()
            if self.thread is None:
                self.thread = threading.Thread(target=self._serve, name=THREAD_NAME, daemon=True)
                self.thread.start()
                self.groups.workers.append(self)
            if patience_s:
                self.changed.wait_for(lambda: not (self.deferred or self.executor), patience_s)
        return call.result_with(work.lend())

    @staticmethod
    def _begin_event(call: Call) -> Callable[[], None]:
        """Shows a deferred call in a running profile, which does not see the channel's thread.
        Returns what ends that event."""
        if not is_profiling():
            return lambda: None
        backend = "nccl" if call.device.type == "cuda" else "gloo"
        return begin_profiler_event(f"{backend}:{call.collective.replace('-', '_')}", call.tensors)

    def _serve(self) -> None:
        while self._run_next():
            pass
        self.groups.workers.remove(self)

    def _run_next(self) -> bool:
        """Runs the next deferred call, and returns False if the channel has closed without one."""
        with self.changed:
            self.changed.wait_for(lambda: (self.deferred or self.is_closed) and not self.executor)
            if not self.deferred:
                return False
            self.executor = threading.get_ident()
            run = self.deferred.popleft()
        run()
        return True

    def _run(
        self, call: Call, serve: Serve | None, work: Work, ready: Any, end_event: Callable[[], None]
    ) -> None:
        """Executes a deferred call. Its turn ends before the callbacks of its future run."""
        failure = None
        try:
            with contextlib.ExitStack() as modes:
                modes.enter_context(
                    torch.inference_mode(any(map(torch.is_inference, call.outputs)))
                )
                modes.enter_context(torch.no_grad())
                modes.enter_context(self.groups.own_traffic())
                if ready is not None:
                    torch.cuda.set_device(call.device)  # GPU 0 would get a context otherwise
                    modes.enter_context(torch.cuda.stream(self.stream))
                    self.stream.wait_event(ready)
                self._complete(call, serve, work)
        except Exception as error:
            failure = error
        end_event()
        self._end_turn()
        if failure is None:
            work.source.set_result(call.outputs)
        else:
            work.source.set_exception(failure)

    def _complete(self, call: Call, serve: Serve | None, work: Work) -> None:
        if serve is None or not serve():
            if (inner := call.work_in(call.backend())) is not None:
                inner.wait()
        if isinstance(work, GpuWork):
            work.record_end()
            self.is_ahead = self.orders_streams = True
