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

F = TypeVar("F", bound=Callable[..., Any])

# As Activity in trainer/bottleneck/activity.h. There, WAIT includes OWN_WAIT: for collectives
# outside passes and updates.
ACTIVITIES = range(10)
DATA, FORWARD, BACKWARD, OPTIMIZER, OTHER, GARBAGE, EVALUATION, CHECKPOINT, WAIT, OWN_WAIT = (
    ACTIVITIES
)
END_OF_STEP = -1
MOST_MARKS = 256  # before they are read without the end of a step


def failsafe(method: F) -> F:
    """For the methods of an object with a `timeline`. After an error it returns None, and only the
    diagnosis ends."""

    @functools.wraps(method)
    def guarded(self: Any, *arguments: Any) -> Any:
        try:
            return method(self, *arguments)
        except FAULTS as error:
            self.timeline.give_up(error)

    return cast(F, guarded)


class Timeline:
    """Only the training thread changes it, or a thread that it waits for. Any thread may take from
    `steps` and `samples`."""

    def __init__(self) -> None:
        self.thread = 0  # that trains; 0 until start(), and in a forked process
        self.failure = ""  # why it has stopped
        self.activity = OTHER
        self.seconds = [0.0 for _ in ACTIVITIES]  # of the first step that is not in `steps` yet
        self.steps: collections.deque[list[float]] = collections.deque()  # each as a StepTimes
        self.own_wait_lead_s = 0.0  # OWN_WAIT less WAIT, in all steps
        self.stream: Any = None  # of a GPU
        self.last: Any = None  # a host time or an event
        # that have been read; creating one costs more than recording it
        self.spare_events: list[Any] = []
        # What has ended, its event, the host's time then, and its samples.
        self.marks: collections.deque[tuple[int, Any, float, list[tuple[float, Sample]]]] = (
            collections.deque()
        )
        # of the current activity, with the host's time
        self.new_samples: list[tuple[float, Sample]] = []
        # with their activities, for the step of `seconds`
        self.step_samples: list[tuple[int, Sample]] = []
        # for `steps`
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

    def add_sample(self, sample: Sample, _: Stack) -> None:
        """On the sampler's thread."""
        if self.thread and len(self.new_samples) + len(self.step_samples) < MOST_SAMPLES:
            self.new_samples.append((0.0 if self.stream is None else perf_counter(), sample))

    def switch(self, activity: int) -> int:
        """Returns the activity that has ended."""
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
                    # which may interrupt a read
                    self._read_marks()
        except FAULTS as error:
            self.give_up(error)
        return ended

    def end_step(self, input_size: int) -> None:
        self.switch(OTHER)
        if self.stream is None:
            self._finish(input_size)
        else:
            self.marks.append((END_OF_STEP, input_size, 0.0, []))
            self._read_marks()

    def _event(self) -> Any:
        event = (
            self.spare_events.pop()
            if self.spare_events
            else vars(torch.cuda)["Event"](enable_timing=True)
        )
        event.record(self.stream)
        return event

    def _read_marks(self) -> None:
        """A stream passes its events in order, so one query is enough while the GPU waits for the
        host."""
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
        seconds, self.seconds = self.seconds, [0.0] * len(ACTIVITIES)
        if self.step_samples:
            self._finish_samples(saved=bool(seconds[CHECKPOINT]))
        if seconds[CHECKPOINT]:
            # scripts gather their state and create directories before they save
            seconds[CHECKPOINT] += seconds[OTHER]
            seconds[OTHER] = 0.0
        self.own_wait_lead_s += seconds[OWN_WAIT] - seconds[WAIT]
        seconds[WAIT] += seconds[OWN_WAIT]
        self.steps.append([*seconds[:OWN_WAIT], input_size, 1.0])

    def _finish_samples(self, saved: bool) -> None:
        """Of the waits, only the script's own collectives have lines that it could change."""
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
