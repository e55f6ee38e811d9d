"""Finds out after which step the script has last saved, in order to report the steps that a stop loses.

Nearly all scripts and frameworks call torch.save(). For the others, the age of their files gives the step.
"""

from __future__ import annotations

import bisect
import functools
import os
import time
from array import array
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import torch

from ..frameworks import how_to_save
from ..options import Options
from .checkpoints import Checkpoint, complete_checkpoints

GUESSED_ENTRIES = 2000  # to search in a directory that the user has not named, which may hold a dataset
MOST_STEP_ENDS = 1 << 16  # then every other one of the older half is dropped
FILE_CLOCK = 5  # Linux's CLOCK_REALTIME_COARSE. A file can be older than a time.time() from before it was written.


def now() -> float:
    """Comparable with the modification times of files."""
    return time.clock_gettime(FILE_CLOCK)


def _guesses(command: list[str]) -> list[Path]:
    """The working directory, and whatever the script's arguments may name."""
    paths = (os.path.abspath(argument.rpartition("=")[2]) for argument in command[1:])
    return list(map(Path, dict.fromkeys([os.getcwd(), *paths])))


class Saves:
    """The saves of this rank, and the checkpoints that this start has written."""

    def __init__(self, root: Path, options: Options) -> None:
        """Without --checkpoints, `root` is the run directory, and the script may well save elsewhere."""
        self.places = [(root, float("inf")), *((each, GUESSED_ENTRIES) for each in _guesses(options.command))]
        self.checkpoint_places = self.places[:1] if options.checkpoints else self.places
        self.steps = 0
        self.step_ends = array("d")  # of the first step, of all recent ones, and of some in between
        self.ended_steps = array("q")  # their numbers
        self.before_save: Callable[[object], None] = lambda destination: None
        self.step = 0  # of the last call of torch.save()
        self.advice = ""  # how to save on a stop; known after the first step

    def install(self) -> None:
        save = torch.save

        @functools.wraps(save)
        def save_and_record(obj: object, *arguments: Any, **keywords: Any) -> None:
            if torch.is_storage(obj):  # as in pickling a tensor
                return save(obj, *arguments, **keywords)
            self.before_save(arguments[0] if arguments else keywords.get("f"))
            save(obj, *arguments, **keywords)
            self.step = self.steps

        vars(torch)["save"] = vars(torch.serialization)["save"] = save_and_record  # pickle requires both

    def after_step(self) -> None:
        self.advice = self.advice or how_to_save()
        self.steps += 1
        self.step_ends.append(now())
        self.ended_steps.append(self.steps)
        if len(self.step_ends) > MOST_STEP_ENDS:
            del self.step_ends[1 : MOST_STEP_ENDS // 2 : 2], self.ended_steps[1 : MOST_STEP_ENDS // 2 : 2]

    def checkpoints(self, since: float) -> Iterator[Checkpoint]:
        for directory, limit in self.checkpoint_places:
            yield from complete_checkpoints(directory, since, limit)

    def lost_steps(self, saved_step: int) -> int:
        """`saved_step` is the last one after which any rank has called torch.save()."""
        steps = self.steps
        if saved_step < steps:
            next_end = self.step_ends[bisect.bisect(self.ended_steps, saved_step + 1) - 1]
            for checkpoint in self.checkpoints(since=next_end - 1):
                rounded = checkpoint.modified.is_integer()  # Lustre stores whole seconds
                if earlier := bisect.bisect(self.step_ends, checkpoint.modified + rounded):
                    saved_step = max(saved_step, self.ended_steps[earlier - 1])
        return max(steps - saved_step, 0)
