"""Divides the time before the end of step 1, on rank 0.

Until the script starts, the parts are timed directly. Then samples of the main thread's stack show
what it is doing. Hooks would be more exact, but they would appear in tracebacks and in the guards
of torch.compile.
"""

from __future__ import annotations

import contextlib
import os
import threading
import time

import torch

from ..._base import lines
from ..._base.messages import training_step
from .disks import lookup_latency_s, mount_of
from .early import Early

LAUNCH, IMPORTS, DATA, FIRST_STEP = "launch", "imports", "data", "first_step"
LAUNCH_TIME = "LOCKSTEP_LAUNCH_TIME"  # set by launch/ranks/supervisor.cpp and slurm/script/job.sh
LOADER_FILES = lines.TORCH_FILES + "utils/data/"
PASS_FUNCTIONS = {
    (lines.MODULE_FILE, torch.nn.Module.__call__.__code__.co_name),
    (torch.autograd.__file__, "backward"),
    (lines.TORCH_FILES + "optim/optimizer.py", "wrapper"),
    (lines.TORCH_FILES + "_dynamo/eval_frame.py", "compile_wrapper"),
}
INTERVAL_S = 0.04
SLOW_IMPORTS_S = 3
SLOW_LOOKUP_S = 2e-4  # a local disk answers from memory, in microseconds


def _launch_time(otherwise: float) -> float:
    """Returns when the launcher was started, or else this process, or else `otherwise`."""
    with contextlib.suppress(KeyError, ValueError):
        return float(os.environ[LAUNCH_TIME].replace(",", "."))
    with (
        contextlib.suppress(OSError, ValueError, IndexError),
        open("/proc/self/stat", "rb") as file,
    ):
        since_boot_s = int(file.read().rpartition(b")")[2].split()[19]) / os.sysconf("SC_CLK_TCK")
        return time.time() - time.clock_gettime(time.CLOCK_BOOTTIME) + since_boot_s
    return otherwise


def _part_of(stack: lines.Stack) -> str:
    """Returns the part of the start that a sample of the stack belongs to.

    The innermost frame decides, because a script may train while one of its modules is imported.
    """
    for code, _ in stack:
        if code.co_filename.startswith("<frozen importlib._bootstrap"):
            return IMPORTS
        if code.co_filename.startswith(LOADER_FILES):
            return DATA
        if (code.co_filename, code.co_name) in PASS_FUNCTIONS:
            return FIRST_STEP
    return DATA


class Clock:
    """Measures the parts of the start. Create it when Lockstep's own imports are complete."""

    def __init__(self, early: Early) -> None:
        self.began = min(_launch_time(early.began), early.began)
        self.last = time.time()
        imports_s = self.last - early.began - early.connecting_s
        self.seconds = {
            LAUNCH: self.last - self.began - imports_s,
            IMPORTS: imports_s,
            DATA: 0.0,
            FIRST_STEP: 0.0,
        }
        self.stopped = threading.Event()
        self.thread = threading.get_ident()
        self.sampler = threading.Thread(target=self._sample, name="lockstep start", daemon=True)

    def add(self, part: str) -> None:
        """Adds the time since the previous call to this part."""
        now = time.time()
        self.seconds[part] += now - self.last
        self.last = now

    def start_script(self) -> None:
        """Ends the part `launch`, and begins to sample the main thread's stack."""
        self.add(LAUNCH)
        with contextlib.suppress(RuntimeError):  # the limit on threads has been reached
            self.sampler.start()

    def _sample(self) -> None:
        while not self.stopped.wait(INTERVAL_S):
            for stack in lines.LineSampler.stacks(self.thread):
                self.add(_part_of(stack))

    def stop(self) -> None:
        self.stopped.set()
        if self.sampler.is_alive():
            self.sampler.join()

    def text(self) -> str:
        """Returns the log line with the time until the end of step 1, and its parts."""
        launch, imports, data, step = self.seconds.values()
        parts = (
            f"launch {launch:.1f} s, imports {imports:.1f} s, data and setup {data:.1f} s, first "
            f"step {step:.1f} s"
        )
        return f"step {training_step(1)} ended after {self.last - self.began:.1f} s: {parts}"

    def slow_file_system(self) -> str:
        """Returns a log line if both the imports and PyTorch's file system are slow, or ""."""
        if self.seconds[IMPORTS] < SLOW_IMPORTS_S:
            return ""
        latency_s = lookup_latency_s(lines.TORCH_FILES)
        if latency_s < SLOW_LOOKUP_S:
            return ""
        point, kind = mount_of(lines.TORCH_FILES)
        return (
            f"the Python environment is on a slow file system: {point} ({kind}) takes "
            f"{1e3 * latency_s:.1f} ms per lookup"
        )
