"""Captures and replays CUDA graphs. They share one memory pool, so their replays must not interleave."""

from __future__ import annotations

import contextlib
import warnings
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

import torch


@dataclass
class Graph:
    native: torch.cuda.CUDAGraph
    marks: list[tuple[torch.cuda.Event, int]] = field(default_factory=list)


class Capture:
    def __init__(self, device: torch.device) -> None:
        self.device, self.pool = device, torch.cuda.graph_pool_handle()
        self.side_stream = torch.cuda.Stream(device)
        self.marks: list[tuple[torch.cuda.Event, int]] = []

    @staticmethod
    def supports(device: torch.device) -> bool:
        return bool(device.type == "cuda")

    @contextlib.contextmanager
    def rehearsal(self) -> Iterator[None]:
        """Runs eagerly, but as if capturing. Libraries such as transformers then avoid reading masks on the host."""
        query = torch.cuda.is_current_stream_capturing
        torch.cuda.is_current_stream_capturing = lambda: True
        try:
            with forbid_synchronisation():
                yield
        finally:
            torch.cuda.is_current_stream_capturing = query
        torch.cuda.empty_cache()  # the graphs' pool cannot reuse these blocks

    def record(self, work: Callable[[], None]) -> Graph:
        """Captures what `work` enqueues on the current stream, without running it."""
        graph = Graph(torch.cuda.CUDAGraph())
        self.marks, self.captured_stream = graph.marks, torch.cuda.current_stream(self.device)
        # Other threads, which read data or save checkpoints, may call CUDA meanwhile.
        graph.native.capture_begin(self.pool, capture_error_mode="thread_local")
        try:
            with forbid_synchronisation():
                work()
        except BaseException:
            with contextlib.suppress(RuntimeError):
                self._end(graph)
            raise
        self._end(graph)
        return graph

    def _end(self, graph: Graph) -> None:
        try:
            with warnings.catch_warnings():
                warnings.filterwarnings("ignore", "The CUDA Graph is empty")
                graph.native.capture_end()
        except RuntimeError:
            self._recover()
            raise

    def _recover(self) -> None:
        """After an invalid capture, PyTorch's allocator and generator still behave as if it went on."""
        for name in "_cuda_endAllocateToPool", "_cuda_endAllocateCurrentStreamToPool":
            with contextlib.suppress(AttributeError, RuntimeError):
                getattr(torch._C, name)(self.device.index, self.pool)
        graph = torch.cuda.CUDAGraph()
        graph.capture_begin(capture_error_mode="thread_local")
        torch.zeros(1, device=self.device)
        graph.capture_end()

    def mark(self, label: int) -> None:
        """While recording: replay() will report `label` when the work captured so far is complete."""
        options: dict[str, Any] = {"external": True}
        with contextlib.suppress(TypeError):  # older releases of PyTorch cannot capture such events
            event = torch.cuda.Event(**options)
            event.record(self.captured_stream)
            self.marks.append((event, label))

    def replay(self, graph: Graph, report: Callable[[int], None] | None = None) -> None:
        """Calls `report` for each mark, with the current stream waiting only for the work before that mark."""
        if report is None or not graph.marks:
            graph.native.replay()
            return
        compute = torch.cuda.current_stream(self.device)
        self.side_stream.wait_stream(compute)
        with torch.cuda.stream(self.side_stream):
            graph.native.replay()
        for event, label in graph.marks:
            compute.wait_event(event)
            report(label)
        compute.wait_stream(self.side_stream)


@contextlib.contextmanager
def forbid_synchronisation() -> Iterator[None]:
    """PyTorch then raises before it calls CUDA, which leaves a capture valid and shows the line at fault."""
    before = torch.cuda.get_sync_debug_mode()
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # that the mode is a prototype
        torch.cuda.set_sync_debug_mode("error")
    try:
        yield
    finally:
        torch.cuda.set_sync_debug_mode(before)
