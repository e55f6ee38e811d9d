"""Reports weights that have become NaN or Inf, and ends the job if they stay so. run.on_nonfinite
selects when."""

from __future__ import annotations

import dataclasses
import time

import torch
from torch.optim import Optimizer

from ..._base.group import Group
from ..._base.library import DIVERGED, LockstepError
from ..._base.messages import training_step
from ..._base.user_code import is_script_thread
from ..distributed.groups import Groups, sum_counts
from ..observers import Observer, Observers
from ..options import Options
from ..progress.samples import Samples
from ..progress.steps import Steps
from ..run_directory import RunDirectory
from . import origin
from .observations import Observations

PATIENCE_S = {"stop": 0, "wait": 600, "warn": float("inf"), "off": float("inf")}
REPORT_WITHIN_S = 2
ENDED_WITHIN_S = 30
PLANS = {
    "wait": (
        "the job will end with code 7 unless they recover within 10 minutes; run.on_nonfinite "
        "changes that"
    ),
    "warn": "training continues, because run.on_nonfinite is warn",
}


class Watch(Observer):
    """Decides what happens when weights become NaN or Inf.

    The training thread reports its steps, and a supervising thread calls exchange().
    """

    def __init__(
        self,
        options: Options,
        groups: Groups,
        directory: RunDirectory,
        samples: Samples,
        steps: Steps,
        observers: Observers,
    ) -> None:
        self.steps = steps
        self.mode = options.on_nonfinite
        self.patience_s = PATIENCE_S[self.mode]
        self.groups = groups
        self.directory = directory
        self.observations = Observations(samples, directory.print)
        if self.mode == "off":
            # Observations makes no checks once it has a failure.
            self.observations.failure = "run.on_nonfinite is off"
        self.observers = observers
        # Whether this rank's weights are bad. It changes only when all ranks have observed the
        # cause.
        self.is_bad = False
        # The origin is set while the weights of any rank are bad.
        self.origin: origin.Origin | None = None
        self.has_reported = False
        self.reported_at = 0.0
        self.unsafe_step = 0
        self.saved_at: object = None

    def before_step(self, completed: int, optimizer: Optimizer) -> None:
        if completed == 0:
            self.observations.before_first_step(optimizer)

    def after_step(self, step: int, optimizer: Optimizer) -> None:
        self.observations.after_step(step, optimizer)
        self._publish()

    def before_batch(self) -> None:
        """Checks the weights if that is overdue, because a script may skip all further steps."""
        observations = self.observations
        if time.monotonic() > observations.next_check + 1 and is_script_thread():
            observations.check_weights()
            self._publish()

    def before_save(self, saved: object) -> None:
        """Checks the weights, so that bad ones do not overwrite a good checkpoint.

        The check waits for the GPU, but the save would do that anyway.
        """
        # A sharded save calls torch.save() for each tensor, but one check is enough.
        state = self.observations.step, self.observations.passes
        if self.mode == "stop" and state != self.saved_at and is_script_thread():
            self.saved_at = state
            self._check_now()
            self._publish()

    def _check_now(self) -> None:
        """Checks the weights, and waits for the result."""
        observations = self.observations
        if observations.failure:
            return
        for _ in range(2):
            # The first round completes a check that is in flight, and the second makes a new one.
            observations.check_weights()
            if observations.check is not None:
                torch.cuda.synchronize(observations.device)
            observations.update()

    def _publish(self) -> None:
        """Shows the state of the weights to the supervising thread.

        After a change, the script is held until that thread has acted, because it may save next.
        """
        was_bad, self.is_bad = self.is_bad, self.observations.findings.bad_step is not None
        if self.is_bad != was_bad and not self.observations.failure:
            limit = time.monotonic() + (ENDED_WITHIN_S if self.mode == "stop" else REPORT_WITHIN_S)
            while self.has_reported != self.is_bad and time.monotonic() < limit:
                time.sleep(0.01)

    def exchange(self, group: Group, bad_ranks: int) -> None:
        """Collective. Reports bad or recovered weights, and ends the job once its patience is
        over."""
        if self.mode == "off":
            return
        if bad_ranks and self.origin is None:
            everyone = group.allgather_object(self._contribution())
            if any(each.findings.bad_step is not None for each in everyone):
                # The weights may have recovered since the counts were exchanged.
                self._report(origin.find(everyone, self.groups.hosts))
        elif not bad_ranks and self.origin is not None:
            self.origin = None
            self.observers.on_nonfinite_weights(0)
            step = training_step(self.directory.step)
            self.directory.note(f"the weights are finite again after step {step}")
            self.has_reported = False
        if (
            self.origin
            and self.directory.rank == 0
            and time.monotonic() - self.reported_at >= self.patience_s
        ):
            # This marks the saves since the report as well.
            self.observers.on_nonfinite_weights(self.unsafe_step)
            self.directory.abort(self._error(self.origin))

    def _contribution(self) -> origin.Contribution:
        """Returns this rank's findings in a form that can be sent to other ranks."""
        self.observations.update()
        with self.observations.lock:
            findings = self.observations.findings
            suspects = [
                origin.Suspect(each.step, each.kind, each.is_cleared, *each.delivery.indices())
                for each in findings.suspects
            ]
            return origin.Contribution(dataclasses.replace(findings, suspects=[]), suspects)

    def _report(self, found: origin.Origin) -> None:
        self.origin, self.reported_at = found, time.monotonic()
        # Another optimizer may have spoilt its weights after the previous step, and before a save.
        self.unsafe_step = max(found.unsafe_step - (1 if self.steps.cycle.has_several else 0), 1)
        self.observers.on_nonfinite_weights(self.unsafe_step)
        if self.mode != "stop":
            self.directory.note(
                f"warning: {found.text}\n  hint: {found.hint}\n  {PLANS[self.mode]}"
            )
            self.has_reported = True

    @staticmethod
    def _error(found: origin.Origin) -> LockstepError:
        return LockstepError(found.text, found.hint, DIVERGED)

    def finish(self) -> tuple[dict[str, object], LockstepError | None]:
        """Collective, after the script. Returns fields of summary.json, and the error with which
        the job ends."""
        self._check_now()
        self.is_bad = self.observations.findings.bad_step is not None
        self.patience_s = float("inf")
        (bad_ranks,) = sum_counts(self.groups.world, [self.is_bad], "the check for NaN")
        self.exchange(self.groups.world, bad_ranks)
        if self.origin is None:
            return {}, None
        fields = {
            "step": self.origin.step,
            "ranks": self.origin.ranks,
            "indices": self.origin.indices,
        }
        return {"nonfinite": fields}, None if self.mode == "warn" else self._error(self.origin)
