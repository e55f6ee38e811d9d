"""Finds out after which step the script has last saved, in order to report the steps that a stop
loses.

Nearly all scripts and frameworks call torch.save(). For the others, the age of their files gives
the step.
"""

from __future__ import annotations

import bisect
import contextlib
import functools
import math
import os
import threading
import time
from array import array
from collections.abc import Callable, Iterator
from typing import Any

import torch

from ..._base import exhaustion
from .. import patches
from ..frameworks import how_to_save
from ..observers import Observers
from ..options import Options
from .assessment import Grade, assess
from .async_saves import AsyncSaves, Call
from .layout import Candidate, Place
from .record import Record

# to search in a directory that the user has not named, which may hold a dataset
GUESSED_ENTRIES = 2000
MOST_STEP_ENDS = 1 << 16  # then every other one of the older half is dropped
CLOCK_ROUNDING_S = 1e-6  # a float has no room for the nanoseconds
# Linux's CLOCK_REALTIME_COARSE. A file can be older than a time.time() from before it was written.
FILE_CLOCK = 5


def now() -> float:
    """Comparable with the modification times of files."""
    return time.clock_gettime(FILE_CLOCK)


def _guesses(command: list[str]) -> list[str]:
    """Returns the working directory, and the directories that the script's arguments name."""
    paths = (os.path.abspath(argument.rpartition("=")[2]) for argument in command[1:])
    return list(filter(os.path.isdir, dict.fromkeys([os.getcwd(), *paths])))


class Saves:
    """The saves of this rank, and the checkpoints that this launch has written."""

    def __init__(
        self, place: Place, options: Options, observers: Observers, warn: Callable[[str], None]
    ) -> None:
        """Without --checkpoints, `place` is the run directory, and the script may well save
        elsewhere."""
        guesses = [(Place(each), GUESSED_ENTRIES) for each in _guesses(options.command)]
        # the guesses serve only warnings, never the choice of a checkpoint
        self.places = [(place, math.inf), *guesses]
        self.checkpoint_places = self.places[:1] if options.checkpoints else self.places
        self.command = options.command
        self.process = os.getpid()
        self.asynchronous = AsyncSaves(lambda: (now(), self.steps), self._after_async_save)
        self.steps = 0
        self.step_ends = array("d")  # of the first step, of all recent ones, and of some in between
        self.ended_steps = array("q")  # their numbers
        self.observers = observers
        self.after_save: Callable[[str], None] = lambda path: None
        self.warn = warn
        self.unreported_bytes = 0  # that torch.save() has written
        self.step = 0  # of the last call of torch.save()
        self.time_s = 0.0  # of that call
        self.path = ""  # of that call; empty for a stream
        self.advice = ""  # how to save on a stop; known after the first step

    def install(self) -> None:
        replacement = patches.install("torch.save", self._noticing)
        # pickle requires both to be the same
        patches.assign("torch.serialization.save", replacement)
        self.asynchronous.install()

    def _after_async_save(self, call: Call) -> None:
        if call.step >= self.step:
            self.step, self.time_s, self.path = call.step, time.time(), str(call.directory)
        self.after_save("")

    def _noticing(self, save: Callable[..., None]) -> Callable[..., None]:
        @functools.wraps(save)
        def save_and_record(obj: object, *arguments: Any, **keywords: Any) -> None:
            if torch.is_storage(obj):  # as in pickling a tensor
                return save(obj, *arguments, **keywords)
            self.observers.before_save()
            destination = arguments[0] if arguments else keywords.get("f")
            try:
                save(obj, *arguments, **keywords)
            except Exception as error:
                if disk := exhaustion.note_failed_save(error, destination):
                    # the script may catch the error
                    self.warn(f"warning: torch.save() has failed: {disk}")
                raise
            is_background = threading.current_thread() is not threading.main_thread()
            if is_background and self.asynchronous.unfinished:  # it writes a tensor of that save
                return
            self.step = self.steps
            self.time_s = time.time()
            self.path = (
                os.fsdecode(destination) if isinstance(destination, (str, os.PathLike)) else ""
            )
            with contextlib.suppress(OSError):
                self.unreported_bytes += os.path.getsize(self.path)
            self.after_save(self.path)

        return save_and_record

    def after_step(self) -> None:
        self.advice = self.advice or how_to_save()
        self.steps += 1
        self.step_ends.append(now())
        self.ended_steps.append(self.steps)
        if len(self.step_ends) > MOST_STEP_ENDS:
            del (
                self.step_ends[1 : MOST_STEP_ENDS // 2 : 2],
                self.ended_steps[1 : MOST_STEP_ENDS // 2 : 2],
            )

    def checkpoints(self, since: float) -> Iterator[Candidate]:
        """Yields what was written since that time, is complete, and may be a checkpoint."""
        for place, limit in self.checkpoint_places:
            for each in place.candidates(limit):
                if each.modified_ns / 1e9 >= since and not each.is_temporary:
                    assessed = assess(each, [], Record())
                    if assessed.grade > Grade.HARMLESS and not assessed.damage:
                        yield each

    def step_of(self, checkpoint: Candidate, is_last_save: bool = False) -> int:
        """Returns the step after which the script has saved this checkpoint, or 0.

        `is_last_save` means that it has appeared with the last call of torch.save().
        """
        is_rounded = checkpoint.modified_ns % 10**9 == 0  # Lustre stores whole seconds
        written_s = checkpoint.modified_ns / 1e9 + is_rounded + CLOCK_ROUNDING_S
        if (step := self.asynchronous.step_of(checkpoint.path, written_s)) is not None:
            return step
        if is_last_save:
            return self.step
        earlier = bisect.bisect(self.step_ends, written_s)
        return self.ended_steps[earlier - 1] if earlier else 0

    def lost_steps(self, saved_step: int) -> int:
        """`saved_step` is the last one after which any rank has called torch.save()."""
        steps = self.steps
        if saved_step < steps:
            next_end = self.step_ends[bisect.bisect(self.ended_steps, saved_step + 1) - 1]
            for checkpoint in self.checkpoints(since=next_end - 1):
                saved_step = max(saved_step, self.step_of(checkpoint))
        return max(steps - saved_step, 0)
