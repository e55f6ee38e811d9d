"""Writes metrics.jsonl and summary.json of a script's run, on rank 0.

The host runs ahead of a GPU, so steps on one are timed with CUDA events, and logged once the GPU
has passed them. A supervising thread writes the lines, so that the training thread never waits for
the file system.
"""

from __future__ import annotations

import collections
import contextlib
import json
import math
import random
import statistics
import threading
import time
from array import array
from collections.abc import Callable
from pathlib import Path
from typing import Any

import torch
from torch.optim import Optimizer

from ..._base import validation
from ..._base.group import Group
from ..._base.relaxed.registry import rules
from ..._base.run_files import METRICS_FILE, SUMMARY_FILE
from ..._base.torch_private import backend_of
from ..observers import Observer
from ..options import Options
from .input_sizes import InputSizes
from .loss import Scalar
from .mean_loss import MeanLoss
from .progress import Progress, for_json
from .tensorboard import TensorBoard

MOST_TIMES = 1 << 14  # a longer run keeps a uniform sample of its step times
DEVICE_POLL_S = 0.005


def device_of(optimizer: Optimizer) -> torch.device:
    """Returns the device of the optimizer's first parameter."""
    first = next((each for group in optimizer.param_groups for each in group["params"]), None)
    return first.device if first is not None else torch.device("cpu")


def learning_rate(optimizer: Optimizer) -> float | None:
    """Returns the learning rate of the first parameter group, or None if it cannot be read."""
    rate = optimizer.param_groups[0].get("lr", math.nan) if optimizer.param_groups else math.nan
    if type(rate) is not float:
        if isinstance(rate, torch.Tensor) and rate.device.type != "cpu":
            return None  # reading it would wait for the GPU
        try:
            rate = float(rate)
        except (TypeError, ValueError, RuntimeError):
            return None
    return rate if math.isfinite(rate) else None


class StepLog(Observer):
    """Times and logs the steps of the script on rank 0. Other ranks only count their samples."""

    def __init__(self, directory: str, world: Group, options: Options, progress: Progress) -> None:
        """Collective, before the script starts."""
        self.directory = Path(directory)
        self.world = world
        self.options = options
        self.progress = progress
        self.began = time.perf_counter()
        self.steps = 0
        self.times_ms = array("d")
        # The global generator belongs to the script.
        self.sampler = random.Random(0)
        self.facts: dict[str, object] = {}
        self.inputs = InputSizes()
        # The end of a step is a host time in seconds, or a CUDA event.
        self.pending: collections.deque[tuple[dict[str, object], Any, Scalar]] = collections.deque()
        self.last_end: tuple[object, Any] = (None, None)
        self.unwritten: collections.deque[dict[str, object]] = collections.deque()
        self.writing = threading.Lock()
        self.board = (
            TensorBoard(self.directory) if options.tensorboard and world.place.rank == 0 else None
        )
        self.file = (
            open(self.directory / METRICS_FILE, "ab", buffering=0)
            if world.place.rank == 0
            else None
        )
        self.on_duration: Callable[[int, float], None] = lambda step, seconds: None
        self.mean_loss = MeanLoss() if options.is_trial else None
        if self.file is not None:
            validation.on_validation = self._log_validation

    def _log_validation(self, metrics: dict[str, float]) -> None:
        values = {name: for_json(value) for name, value in metrics.items()}
        elapsed_s = time.perf_counter() - self.began
        self.unwritten.append(
            dict(event="evaluation", step=self.steps, eval=values, elapsed_s=elapsed_s)
        )

    def after_step(self, step: int, optimizer: Optimizer) -> None:
        """Takes the time, the loss and the learning rate of a step, without waiting for a GPU."""
        loss = self.progress.after_step(step, optimizer)
        if self.mean_loss is not None:
            self.mean_loss.add(time.perf_counter() - self.began, loss)
        if self.file is None:
            return
        end: Any = time.perf_counter()
        rate = learning_rate(optimizer)
        line: dict[str, object] = dict(
            event="step", step=step, rate=rate, elapsed_s=end - self.began
        )
        if any(each.steps_in_period for each in rules()):
            line["agreed"] = False  # a study times whole periods of a synchronisation rule
        self.steps = step
        device = device_of(optimizer)
        if device.type == "cuda":
            end = vars(torch.cuda)["Event"](enable_timing=True)
            end.record(torch.cuda.current_stream(device))
        self.pending.append((line, (device, end), loss))
        self._queue_finished()
        if step == 1:
            self.facts = dict(
                device=device.type, backend=backend_of(device), threads=torch.get_num_threads()
            )
        if self.options.steps and self.options.measures:
            # A limit on the steps means a scaling study, which compares the sizes of the inputs.
            self.inputs.after_step(step)

    def _queue_finished(self) -> None:
        """Moves the steps that their device has completed to `unwritten`."""
        while self.pending and self.file is not None:
            line, (device, end), loss = self.pending[0]
            if device.type == "cuda" and not end.query():
                return
            last_device, start = self.last_end
            if device == last_device:  # the first step includes the start-up, so it has no time
                line["step_ms"] = step_ms = (
                    start.elapsed_time(end) if device.type == "cuda" else 1e3 * (end - start)
                )
                self._keep(step_ms)
                self.on_duration(self.steps - len(self.pending) + 1, step_ms / 1e3)
            self.last_end = self.pending.popleft()[1]
            line.update(self.progress.loss_field(line["step"], loss))
            self.unwritten.append(line)

    def before_abort(self) -> None:
        self.flush()

    def flush(self) -> None:
        """Writes the queued lines. Any thread may call it."""
        with self.writing:
            lines = [self.unwritten.popleft() for _ in range(len(self.unwritten))]
            if self.board is not None:
                self.board.lines.extend(lines)
            if lines and self.file is not None and not self.file.closed:
                with contextlib.suppress(OSError):  # a full disk must not end the training
                    self.file.write("".join(json.dumps(line) + "\n" for line in lines).encode())

    def exchange(self, group: Group, last: bool = False) -> None:
        """Collective, in each round of supervision. Adds the throughput, and writes the lines."""
        if line := self.progress.exchange(group, last):
            self.unwritten.append(line)
        if self.mean_loss is not None:
            self.unwritten.extend(self.mean_loss.exchange(group, last))
        self.flush()
        if self.board is not None:
            self.board.write()

    def _keep(self, step_ms: float) -> None:
        """Keeps a step's time for the summary, by reservoir sampling once there are many."""
        if len(self.times_ms) < MOST_TIMES:
            self.times_ms.append(step_ms)
        elif (index := self.sampler.randrange(self.steps)) < MOST_TIMES:
            self.times_ms[index] = step_ms

    def wait_for_device(self) -> None:
        """Logs the remaining steps once the device has completed them. Call it after the script."""
        for _, (device, end), _ in self.pending:
            if device.type == "cuda":
                end.synchronize()
        self._queue_finished()

    def poll_device(self, limit_s: float) -> None:
        """Like wait_for_device(), for a device that may never complete its steps."""
        deadline = time.monotonic() + limit_s
        self._queue_finished()
        while self.pending and time.monotonic() < deadline:
            time.sleep(DEVICE_POLL_S)
            self._queue_finished()

    def conclude(self, group: Group) -> dict[str, object]:
        """Collective, once. Returns the fields of summary.json that depend on all ranks."""
        if self.mean_loss is not None:
            self.mean_loss.settle()
        self.exchange(group, last=True)
        times_ms = self.times_ms[:]  # the script may still be running on this rank
        return self.progress.summary(group, statistics.median(times_ms) if times_ms else None)

    def close(self, status: str, fields: dict[str, object]) -> None:
        """Writes summary.json with this status and these fields."""
        self.flush()
        if self.file is None:
            return
        summary: dict[str, object] = {
            "status": status,
            "steps": self.steps,
            "ranks": self.world.place.size,
        }
        summary.update(
            self.facts, **fields, model=self.options.name, seconds=time.perf_counter() - self.began
        )
        if self.times_ms:
            p95 = sorted(self.times_ms)[math.ceil(0.95 * len(self.times_ms)) - 1]
            summary["step_ms"] = {"median": statistics.median(self.times_ms), "p95": p95}
        if self.inputs.per_step:
            summary["input_elements"] = self.inputs.per_step
        with contextlib.suppress(OSError):
            self.file.close()
            (self.directory / SUMMARY_FILE).write_text(json.dumps(summary, indent=2) + "\n")
