"""Times the steps of an exchange for `auto`, as comm/compress/auto/auto_choice.h defines.

A *mark* is the host's time, or on a GPU an event of the compute stream, which is read later.
"""

from __future__ import annotations

import contextlib
import statistics
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

import torch

from .audit.sampling import AllReduce
from .stepping import is_capturing

LARGEST_PROBE_BYTES = 32 << 20


def _seconds(began: Any, ended: Any) -> float:
    return float(ended - began if isinstance(ended, float) else began.elapsed_time(ended) / 1e3)


@dataclass
class Step:
    """The marks of one step."""

    began: Any = None
    first_bucket: Any = None
    ended: Any = None
    waits: list[tuple[Any, Any]] = field(default_factory=list)
    sizes: list[int] = field(default_factory=list)  # the bytes of the buckets, as all-reduces
    is_whole: bool = True  # a first step lacks the computation before its exchange
    probe: dict[str, Any] = field(default_factory=dict)  # the size of that which precedes it
    probe_marks: list[Any] = field(default_factory=list)

    def read(self) -> dict[str, float]:
        """Returns the times of a StepTime and of a LinkProbe, as far as the step has them."""
        times = {}
        if self.probe:
            seconds = list(map(_seconds, self.probe_marks, self.probe_marks[1:]))
            # In the order of StepClock.probe(), a single value follows each larger all-reduce.
            times["latency_s"] = statistics.median(seconds[1::2])
            times["bulk_s"], times["half_s"] = min(seconds[::4]), min(seconds[2::4])
        if self.sizes:
            wait_s = sum(_seconds(*each) for each in self.waits)
            arrived = self.waits[-1][1] if self.waits else self.ended
            overlap_s = max(_seconds(self.first_bucket, arrived), 0) if self.first_bucket else 0
            times["wait_s"], times["step_s"] = wait_s, _seconds(self.began, self.ended)
            times["hidden_s"] = max(overlap_s - wait_s, 0)  # computed during the transfers
            times["last_share"] = self.sizes[-1] / max(sum(self.sizes), 1) if overlap_s else 1
        return times


class StepClock:
    """Does nothing unless `is_on`. All marks are on the compute stream, so a block that waits on
    another stream counts only as far as it delays the computation."""

    def __init__(self, is_on: bool) -> None:
        self.is_on = is_on
        self.device = torch.device("cpu")
        self.stream: Any = None  # the compute stream, unless it is always the current one
        self.step = Step()
        self.ended: list[Step] = []
        self.width = 4  # the bytes of a gradient value
        self.bytes = 0  # of the last step

    def _mark(self) -> Any:
        if self.device.type != "cuda":
            return time.monotonic()
        return self._compute_stream().record_event(torch.cuda.Event(enable_timing=True))

    def _compute_stream(self) -> Any:
        is_known = self.stream is not None and self.stream.device == self.device
        return self.stream if is_known else torch.cuda.current_stream(self.device)

    def _start(self, device: torch.device) -> bool:
        """Returns whether the step is timed. A first step begins with its exchange."""
        if not self.is_on or is_capturing():
            return False
        if self.step.began is None or device != self.device:
            self.device, self.ended = device, [Step() for _ in self.ended]
            self.step = Step(began=self._mark(), sizes=self.step.sizes, is_whole=False)
        return True

    def overlap(self, device: torch.device) -> None:
        """Notes that a bucket is ready, and that the computation continues during its transfer."""
        if self._start(device) and self.step.first_bucket is None:
            self.step.first_bucket = self._mark()

    def add(self, *bucket: torch.Tensor, share: float = 1) -> None:
        """Notes a transfer that costs this share of an all-reduce of these tensors."""
        if self.is_on and bucket:
            self.step.sizes.append(int(share * sum(each.nbytes for each in bucket)))
            self.width = bucket[0].itemsize

    @contextlib.contextmanager
    def waiting(self, device: torch.device) -> Iterator[None]:
        """Times a block in which the host, or a GPU's current stream, waits for the exchange."""
        began = self._mark() if self._start(device) else None
        step_began = self.step.began
        yield
        if began is not None:
            # Another thread may have begun the next step meanwhile.
            began = began if self.step.began is step_began else self.step.began
            self.step.waits.append((began, self._mark()))

    def blocking(self, device: torch.device) -> contextlib.AbstractContextManager[None]:
        """Times a transfer that blocks a CPU, but that a GPU runs on another stream."""
        return contextlib.nullcontext() if device.type == "cuda" else self.waiting(device)

    def resume(self) -> None:
        """Begins the current step anew, after steps that were not timed."""
        self.step.began, self.step.waits = self._mark(), []

    def end_step(self) -> Step:
        """Stores and returns the step, and begins the next."""
        self._start(self.device)
        step = self.step
        step.ended, self.bytes = self._mark(), sum(step.sizes)
        self.ended.append(step)
        self.step = Step(began=step.ended)
        return step

    def probe(self, share: float, all_reduce: AllReduce) -> None:
        """Collective. Times an exact all-reduce of about this share of a step's bytes."""
        if not self.bytes:
            return
        is_gpu = self.device.type == "cuda"
        with torch.cuda.stream(self._compute_stream()) if is_gpu else contextlib.nullcontext():
            self._probe(share, all_reduce)

    def _probe(self, share: float, all_reduce: AllReduce) -> None:
        size = min(max(int(share * self.bytes) // 4, 1), LARGEST_PROBE_BYTES // 4)  # in fp32
        values, step = torch.zeros(size, dtype=torch.float32, device=self.device), self.step
        # The first one aligns the ranks, and uses up the burst of a token bucket. Each size
        # is timed repeatedly, because a busy machine delays some all-reduces.
        one, half = values[:1], values[size // 2 :]
        for each in values, *(values, one, half, one) * 2:
            if (work := all_reduce(each)) is not None:
                work.wait()
            step.probe_marks.append(self._mark())
        is_largest = share >= 1 or values.nbytes == LARGEST_PROBE_BYTES
        step.probe = {"share": values.nbytes / self.bytes, "is_largest": is_largest}
        step.began = step.probe_marks[-1]

    def read(self, waits: bool) -> list[dict[str, float]]:
        """Returns the times of the ended steps that the GPU has completed, or all if it `waits`."""
        times: list[dict[str, float]] = []
        for step in self.ended:
            marks = step.began, *(each for pair in step.waits for each in pair), step.ended
            for mark in marks:
                if isinstance(mark, torch.cuda.Event) and not mark.query():
                    if not waits:
                        return times
                    mark.synchronize()
            times.append(step.read())
        return times
