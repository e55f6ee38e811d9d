"""Samples the stacks of the threads that train, to find the user's slow lines
(job/bottleneck/lines.h).

A thread takes the samples, so the script keeps its signals and timers. It needs the GIL, and gets
it late if a call holds it. A sample therefore stands for all the time since the one before, and
api/sampler_turn.cpp keeps the main thread at that call until it is taken. What remains of the bias
is at most the interpreter's switch interval of 5 ms, which a line that holds the GIL loses to the
next one that releases it.
"""

from __future__ import annotations

import contextlib
import ctypes
import functools
import gc
import os
import random
import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from time import perf_counter
from types import CodeType, FrameType
from typing import NamedTuple

import torch

from .library import library
from .swallowed import swallowed
from .user_code import is_below, is_users_code

# A sample delays the training by about 0.2 ms. The interval grows once a short run would have
# enough samples.
SHORTEST_INTERVAL_S, LONGEST_INTERVAL_S, ENOUGH_SAMPLES = 0.05, 0.25, 100
MOST_SAMPLES = 4096  # at most this many samples wait for a report
DEEPEST_STACK = 256
LONGEST_FILE = 150  # a file name is shortened to this many bytes
TORCH_FILES = os.path.join(os.path.dirname(torch.__file__), "")
MODULE_FILE = torch.nn.modules.module.__file__
GIL_FUNCTIONS = (ctypes.c_void_p * 3)(
    *(
        ctypes.cast(ctypes.pythonapi[name], ctypes.c_void_p)
        for name in ("Py_AddPendingCall", "PyEval_SaveThread", "PyEval_RestoreThread")
    )
)

_FRAMES_LOCK = threading.RLock()

Stack = list[tuple[CodeType, int]]  # with line numbers, the innermost frame first


class Sample(NamedTuple):
    """The time that a sample stands for, and the user's line in it (LineSamples::Place in C++)."""

    seconds: float
    file: str = ""
    line: int = 0
    function: str = ""
    outside_model: bool = False


def report(samples: Iterable[tuple[int, Sample]], settings: list[str]) -> dict[str, object]:
    """Returns the JSON for read_observed_code() in C++. `samples` are (activity, sample) pairs."""
    return {"samples": [[activity, *sample] for activity, sample in samples], "settings": settings}


@functools.lru_cache(maxsize=4096)
def _shown_name(file: str, home: str) -> str:
    """Returns the short name of a file of the user, or an empty string for any other file.

    The code that torch.compile generates in a temporary directory is not the user's.
    """
    if "/torchinductor_" in file or not is_users_code(file, home):
        return ""
    name = os.path.relpath(file, home) if is_below(file, home) else file
    return name.encode(errors="replace")[-LONGEST_FILE:].decode(errors="ignore")


@contextlib.contextmanager
def other_frames() -> Iterator[dict[int, FrameType]]:
    """Yields sys._current_frames() without the calling thread. Use the frames only inside the
    block.

    Before Python 3.12, the block pauses the garbage collector. Creating a frame object can start a
    collection, which lets other threads run. Inside _current_frames(), that deadlocks (CPython's
    gh-106883). Inside f_back, the frame can end meanwhile, and the process crashes.
    """
    with _FRAMES_LOCK:  # otherwise one caller could enable the collector for another
        pauses = sys.version_info < (3, 12) and gc.isenabled()
        if pauses:
            gc.disable()
        try:
            frames = sys._current_frames()
            # This thread's frame refers to `frames`. That cycle would keep all frames alive until a
            # collection.
            del frames[threading.get_ident()]
            yield frames
        finally:
            if pauses:
                gc.enable()


def _stack_of(frame: FrameType | None) -> Stack:
    stack: Stack = []
    while frame is not None and len(stack) < DEEPEST_STACK:
        stack.append((frame.f_code, frame.f_lineno or 0))
        frame = frame.f_back
    return stack


class LineSampler:
    """Takes samples on its own thread, and passes each to `receive`. It keeps no frame, because
    that would keep the frame's tensors alive."""

    def __init__(self, receive: Callable[[Sample, Stack], None]) -> None:
        self.receive = receive
        self.stopped = False
        self.thread: threading.Thread | None = None

    def start(self, home: str, thread: int | None = None) -> None:
        """Starts sampling `thread`, or all other threads if it is None. `home` is the user's
        directory."""
        sampling = threading.Thread(
            target=self._run, args=(home, thread), name="lockstep lines", daemon=True
        )
        with contextlib.suppress(RuntimeError):  # the limit on threads has been reached
            sampling.start()
            self.thread = sampling

    def stop(self) -> None:
        self.stopped = True
        if self.thread is not None:
            self.thread.join()

    def _run(self, home: str, thread: int | None) -> None:
        """Takes samples at random intervals until stop() is called."""
        jitter = random.Random()  # otherwise samples could keep hitting the same part of a step
        await_sample = library().lockstep_private_await_sample
        began = last = perf_counter()
        while True:
            interval_s = min(
                max((last - began) / ENOUGH_SAMPLES, SHORTEST_INTERVAL_S), LONGEST_INTERVAL_S
            )
            await_sample(ctypes.c_double(interval_s * jitter.uniform(0.5, 1.5)), GIL_FUNCTIONS)
            if self.stopped:
                return
            now = perf_counter()
            with swallowed(OSError):  # the script may have removed its working directory
                for stack in self.stacks(thread):
                    self.receive(self._sample(stack, now - last, home), stack)
            last = now

    @staticmethod
    def stacks(thread: int | None) -> list[Stack]:
        with other_frames() as frames:
            return [_stack_of(frame) for each, frame in frames.items() if thread in (None, each)]

    @staticmethod
    def _sample(stack: Stack, seconds: float, home: str) -> Sample:
        """Returns the innermost line of the user's code in a stack, and whether it is outside the
        model."""
        for depth, (code, line) in enumerate(stack):
            if name := _shown_name(code.co_filename, home):
                files = [each.co_filename for each, _ in stack]
                in_model = MODULE_FILE in files or any(
                    each.startswith(TORCH_FILES) for each in files[:depth]
                )
                return Sample(
                    seconds,
                    name,
                    line,
                    code.co_name.encode(errors="replace").decode(),
                    not in_model,
                )
        return Sample(seconds)
