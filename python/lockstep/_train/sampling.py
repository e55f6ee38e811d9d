"""Finds the slow lines and the costly settings of a model file, for the verdict.

The trainer calls Python from several threads, so all are sampled, and a stack itself shows its
activity.
"""

from __future__ import annotations

import collections

from .._base import abi, lines
from .._base.costly_settings import costly_settings
from .._base.swallowed import swallowed
from . import own_optimizer
from .data.loader import Loader
from .replica import Replica

# These are the values of Activity in job/bottleneck/activity.h.
DATA, FORWARD, BACKWARD, OPTIMIZER, EVALUATION = 0, 1, 2, 3, 6
CALLBACKS = {
    Loader.wait.__code__: DATA,
    Replica.forward.__code__: FORWARD,
    Replica.backward.__code__: BACKWARD,
}
WARM_UP_STEPS = 2  # as kWarmUpSteps in trainer/run/observers/diagnosis_observer.cpp


class Sampling:
    """Samples the stacks during training. The frontend calls before_pass() and stop(), and the
    trainer calls report()."""

    def __init__(self) -> None:
        self.sampler = lines.LineSampler(self._receive)
        self.samples: collections.deque[tuple[int, lines.Sample]] = collections.deque(
            maxlen=lines.MOST_SAMPLES
        )
        self.settings: list[str] = []
        # These are the last step with a backward pass, and the number of such steps in this launch.
        self.step, self.steps = -1, 0
        self.evaluating = False

    def before_pass(self, replica: Replica, method: str, call: abi.Pass) -> None:
        """Counts steps, starts the sampler after the warm-up, and reads the costly settings in
        steps 1, 2, 4, 8, ..."""
        self.evaluating = call.mode == abi.EVALUATE
        if method != "backward" or call.step == self.step:
            return
        self.step, self.steps = call.step, self.steps + 1
        if self.steps == WARM_UP_STEPS + 1:
            self.sampler.start(str(replica.script.path.parent))
        if self.steps & (self.steps - 1) == 0:
            with swallowed():
                self.settings = costly_settings(replica.mean)

    def report(self) -> dict[str, object]:
        """Returns the samples since the last call, and the costly settings."""
        return lines.report(
            [self.samples.popleft() for _ in range(len(self.samples))], self.settings
        )

    def stop(self) -> None:
        self.sampler.stop()

    def _receive(self, sample: lines.Sample, stack: lines.Stack) -> None:
        """Stores a sample with the activity of the outermost callback in its stack, if there is
        one."""
        for code, _ in reversed(stack):
            activity = (
                OPTIMIZER if code.co_filename == own_optimizer.__file__ else CALLBACKS.get(code)
            )
            if activity is not None:
                self.samples.append((EVALUATION if self.evaluating else activity, sample))
                return
