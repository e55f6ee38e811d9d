"""Finds out after which step the script has last saved, in order to report the steps that a stop
loses.

Nearly all scripts and frameworks call torch.save(). For the others, the age of their files gives
the step.
"""

from __future__ import annotations

import bisect
import contextlib
import math
import os
import time
from array import array
from collections.abc import Callable, Iterator
from typing import Any

import torch

from ..._base import exhaustion
from ..._base.user_code import is_script_thread
from .. import patches
from ..frameworks import how_to_save
from ..observers import Observers
from ..options import Options
from .assessment import Grade, assess
from .async_saves import AsyncSaves, Call
from .layout import Candidate, Place
from .record import Record

# The most entries to list in a directory that the user has not named, which may hold a dataset.
GUESSED_ENTRIES = 2000
MOST_STEP_ENDS = 1 << 16  # beyond this, every other time in the older half is dropped
CLOCK_ROUNDING_S = 1e-6  # seconds since 1970 in a float lose their nanoseconds
# Linux's CLOCK_REALTIME_COARSE. A file can be older than a time.time() from before it was written.
FILE_CLOCK = 5


def now() -> float:
    """Returns the time by the clock that sets the modification times of files."""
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
        """`place` is --checkpoints, or else the run directory, in which case the script may save
        elsewhere."""
        guesses = [(Place(each), GUESSED_ENTRIES) for each in _guesses(options.command)]
        # The guessed directories are used only for warnings, never to choose a checkpoint.
        self.places = [(place, math.inf), *guesses]
        self.checkpoint_places = self.places[:1] if options.checkpoints else self.places
        self.command = options.command
        self.process = os.getpid()
        self.asynchronous = AsyncSaves(lambda: (now(), self.steps), self._after_async_save)
        self.steps = 0
        self.first_step = 0  # the steps of the training before this launch
        # The end times and the numbers of the first step, all recent ones, and some in between.
        self.step_ends = array("d")
        self.ended_steps = array("q")
        self.observers = observers
        self.warn = warn
        self.unreported_bytes = 0  # written by torch.save() since the previous step
        # The step, the time and the path of the last torch.save(). A stream has an empty path.
        self.step = 0
        self.time_s = 0.0
        self.path = ""
        self.advice = ""  # how to save on a stop; known after the first step

    def install(self) -> None:
        """Patches torch.save() and async_save(), so that their calls are noted."""
        patches.wrap("torch.save", self._save)
        self.asynchronous.install()

    def _after_async_save(self, call: Call) -> None:
        """Notes a completed async_save() as the last save, unless a later step was saved."""
        if call.step >= self.step:
            self.step, self.time_s, self.path = call.step, time.time(), str(call.directory)
        self.observers.after_save("")

    def _save(self, save: Callable[..., None], obj: Any, *arguments: Any, **keywords: Any) -> None:
        """Calls torch.save(), and notes the step, the time and the path."""
        if torch.is_storage(obj):  # pickling a tensor calls torch.save() on its storage
            return save(obj, *arguments, **keywords)
        self.observers.before_save(obj)
        destination: Any = arguments[0] if arguments else keywords.get("f")
        try:
            save(obj, *arguments, **keywords)
        except Exception as error:
            if disk := exhaustion.note_failed_save(error, destination):
                # The script may catch the error, and the user would then not learn of it.
                self.warn(f"warning: torch.save() has failed: {disk}")
            raise
        if not is_script_thread() and self.asynchronous.unfinished:
            # async_save() calls torch.save() for each tensor, and is recorded on its own.
            return
        self.step = self.steps
        self.time_s = time.time()
        is_path = isinstance(destination, (str, os.PathLike))
        self.path = os.fsdecode(destination) if is_path else ""
        with contextlib.suppress(OSError):
            self.unreported_bytes += os.path.getsize(self.path)
        self.observers.after_save(self.path)

    def after_step(self) -> None:
        """Counts a step, and stores the time at which it ended."""
        self.advice = self.advice or how_to_save()
        self.steps += 1
        self.step_ends.append(now())
        self.ended_steps.append(self.steps)
        if len(self.step_ends) > MOST_STEP_ENDS:
            thinned = slice(1, MOST_STEP_ENDS // 2, 2)
            del self.step_ends[thinned], self.ended_steps[thinned]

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
        """Returns the number of steps since the last save, whatever function has written it.

        `saved_step` is the last step after which any rank has called torch.save().
        """
        steps = self.steps
        if saved_step < steps:
            next_end = self.step_ends[bisect.bisect(self.ended_steps, saved_step + 1) - 1]
            for checkpoint in self.checkpoints(since=next_end - 1):
                saved_step = max(saved_step, self.step_of(checkpoint))
        return max(steps - saved_step, 0)
