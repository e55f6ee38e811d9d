"""The time that the training thread spends on each activity in each step.

On a GPU, the changes of activity are CUDA events. The time between two is then the GPU's: a slow
DataLoader counts only while the GPU has run out of work. The events are read once the GPU has
passed them, and never waited for.

A sample of the stack belongs to the activity during which it was taken. If a GPU has spent less
time on an activity than the host, it was still busy with earlier work at first. Those samples are
dropped: the host may just have waited for it.
"""

from __future__ import annotations

import collections
import functools
import os
import threading
from collections.abc import Callable
from time import perf_counter
from typing import Any, TypeVar, cast

import torch

from ..._base.lines import MOST_SAMPLES, Sample, Stack
from ..._base.swallowed import raise_if_own_bug
from ..isolation import FAULTS
from ..progress.steps import STEP_HOOKS

F = TypeVar("F", bound=Callable[..., Any])

# The activities match Activity in job/bottleneck/activity.h, whose WAIT includes OWN_WAIT.
# OWN_WAIT is the wait for the script's own collectives, outside passes and updates.
ACTIVITIES = range(10)
DATA, FORWARD, BACKWARD, OPTIMIZER, OTHER, GARBAGE, EVALUATION, CHECKPOINT, WAIT, OWN_WAIT = (
    ACTIVITIES
)
END_OF_STEP = -1
# The events of a GPU are read at the end of a step, or when this many have accumulated.
MOST_MARKS = 256


def failsafe(method: F) -> F:
    """Decorates a method of an object with a `timeline`, so that an error ends only the diagnosis.

    The method then returns None.
    """

    @functools.wraps(method)
    def guarded(self: Any, /, *arguments: Any, **keywords: Any) -> Any:
        try:
            return method(self, *arguments, **keywords)
        except FAULTS as error:
            self.timeline.give_up(error)

    return cast(F, guarded)


class Timeline:
    """The times of the steps of one rank.

    Only the training thread, or a thread that it waits for, changes the timeline. Any thread may
    take items from `steps` and `samples`.
    """

    def __init__(self) -> None:
        # The ID of the training thread. It is 0 until start(), and in a forked process.
        self.thread = 0
        self.failure = ""  # why the timeline has stopped
        self.activity = OTHER
        # The time of each activity in the oldest step that is not in `steps` yet.
        self.seconds = [0.0 for _ in ACTIVITIES]
        self.steps: collections.deque[list[float]] = collections.deque()  # rows of StepTimes in C++
        self.own_wait_lead_s = 0.0  # OWN_WAIT less WAIT, in all steps
        self.stream: Any = None  # the GPU's stream; None on a CPU
        self.last: Any = None  # the host time or the event of the last switch
        # Events that have been read are reused, because creating one costs more than recording it.
        self.spare_events: list[Any] = []
        # For each change of activity on a GPU: the activity that has ended, the event, the host's
        # time, and the stack samples.
        self.marks: collections.deque[tuple[int, Any, float, list[tuple[float, Sample]]]] = (
            collections.deque()
        )
        # The stack samples of the current activity, each with the host's time.
        self.new_samples: list[tuple[float, Sample]] = []
        # The stack samples of the step in `seconds`, each with its activity.
        self.step_samples: list[tuple[int, Sample]] = []
        # The stack samples of the steps in `steps`, each with its activity.
        self.samples: collections.deque[tuple[int, Sample]] = collections.deque(maxlen=MOST_SAMPLES)
        os.register_at_fork(after_in_child=lambda: setattr(self, "thread", 0))

    def start(self, device: torch.device) -> None:
        self.thread = threading.get_ident()
        self.stream = torch.cuda.current_stream(device) if device.type == "cuda" else None
        self.last = perf_counter() if self.stream is None else self._event()

    def give_up(self, error: Exception) -> None:
        self.thread, self.stream, self.last = 0, None, 0.0
        self.failure = self.failure or repr(error)
        raise_if_own_bug(error)

    def add_sample(self, sample: Sample, stack: Stack) -> None:
        """Keeps a stack sample of the current activity. The sampler's thread calls it."""
        if self.activity == OTHER and any(code in STEP_HOOKS for code, _ in stack):
            sample = Sample(sample.seconds)  # Lockstep's own work is not that of the script's line
        if self.thread and len(self.new_samples) + len(self.step_samples) < MOST_SAMPLES:
            self.new_samples.append((0.0 if self.stream is None else perf_counter(), sample))

    def switch(self, activity: int) -> int:
        """Begins an activity, and returns the activity that has ended."""
        ended, self.activity = self.activity, activity
        if self.stream is None:
            now = perf_counter()
            self.seconds[ended] += now - self.last
            self.last = now
            if self.new_samples:
                taken, self.new_samples = self.new_samples, []
                self.step_samples += [(ended, sample) for _, sample in taken]
            return ended
        try:
            if not torch.cuda.is_current_stream_capturing():
                taken, self.new_samples = self.new_samples, []
                self.marks.append((ended, self._event(), perf_counter(), taken))
                if len(self.marks) > MOST_MARKS and GARBAGE not in (ended, activity):
                    # A garbage collection may interrupt a read, so it must not start another one.
                    self._read_marks()
        except FAULTS as error:
            self.give_up(error)
        return ended

    def end_step(self, input_size: int) -> None:
        """Ends a step whose model has received `input_size` elements."""
        self.switch(OTHER)
        if self.stream is None:
            self._finish(input_size)
        else:
            self.marks.append((END_OF_STEP, input_size, 0.0, []))
            self._read_marks()

    def _event(self) -> Any:
        """Records and returns an event on the GPU's stream."""
        event = (
            self.spare_events.pop()
            if self.spare_events
            else vars(torch.cuda)["Event"](enable_timing=True)
        )
        event.record(self.stream)
        return event

    def _read_marks(self) -> None:
        """Adds the times of the events that the GPU has passed, without waiting for the others.

        A stream passes its events in order, so one query suffices if it has passed the newest.
        """
        newest = next(
            (mark for ended, mark, _, _ in reversed(self.marks) if ended != END_OF_STEP), None
        )
        all_passed = newest is not None and newest.query()
        while self.marks:
            ended, mark, host_s, samples = self.marks[0]
            if ended == END_OF_STEP:
                self._finish(mark)
            elif all_passed or mark.query():
                gpu_s = self.last.elapsed_time(mark) / 1e3
                self.seconds[ended] += gpu_s
                self.spare_events.append(self.last)
                self.last = mark
                if samples:
                    self.step_samples += [
                        (ended, sample) for time_s, sample in samples if time_s >= host_s - gpu_s
                    ]
            else:
                return
            self.marks.popleft()

    def _finish(self, input_size: int) -> None:
        """Moves the times of a completed step to `steps`."""
        seconds, self.seconds = self.seconds, [0.0] * len(ACTIVITIES)
        if self.step_samples:
            self._finish_samples(saved=bool(seconds[CHECKPOINT]))
        if seconds[CHECKPOINT]:
            # Scripts gather their state and create directories before they save, outside any phase.
            seconds[CHECKPOINT] += seconds[OTHER]
            seconds[OTHER] = 0.0
        self.own_wait_lead_s += seconds[OWN_WAIT] - seconds[WAIT]
        seconds[WAIT] += seconds[OWN_WAIT]
        self.steps.append([*seconds[:OWN_WAIT], input_size, 1.0])

    def _finish_samples(self, saved: bool) -> None:
        """Moves the stack samples of a completed step to `samples`.

        A wait keeps its source line only for the script's own collectives, which the user can
        change.
        """
        samples, self.step_samples = self.step_samples, []
        for activity, sample in samples:
            if activity in (WAIT, OWN_WAIT):
                self.samples.append(
                    (WAIT, sample if activity == OWN_WAIT else Sample(sample.seconds))
                )
            else:
                self.samples.append(
                    (CHECKPOINT if saved and activity == OTHER else activity, sample)
                )
