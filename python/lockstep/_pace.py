"""Finds out whether the GPU waits for the host to launch kernels, without synchronising with it."""

from __future__ import annotations

import time

import torch

WATCHED = range(10, 30)  # training passes; the first ones compile and tune
ADVICE = (
    "the GPU waits for the host to launch kernels: set model.torch.graph=true to replay the passes as CUDA graphs, "
    "or use larger microbatches"
)


class LaunchWatch:
    """A step is launch-bound if the host spends it in the model, and the GPU keeps up with the host."""

    def __init__(self) -> None:
        self.passes = self.idle = 0
        self.first_s = self.began_s = self.busy_s = 0.0
        self.end: torch.cuda.Event | None = None

    def begin_forward(self) -> str:
        """Call it when the batch is there. Returns advice for the log once, or nothing."""
        self.passes += 1
        if self.passes in WATCHED:
            self.began_s = time.perf_counter()
            self.first_s = self.first_s or self.began_s
            self.idle += self.end is not None and self.end.query()
        elif self.passes == WATCHED.stop:
            if self.idle >= 0.75 * len(WATCHED) and self.busy_s > 0.6 * (time.perf_counter() - self.first_s):
                return ADVICE
        return ""

    def end_backward(self) -> None:
        if self.passes in WATCHED:
            self.busy_s += time.perf_counter() - self.began_s
            self.end = torch.cuda.current_stream().record_event()
