"""The first half of a script's check: does the script train, and does it save on a stop signal?

If it does not save then, the check waits for a periodic checkpoint instead.
"""

from __future__ import annotations

import shlex

from ..._base.library import CONFIG, LockstepError
from ..._base.messages import listing
from ..restart.layout import shown
from . import existing
from .comparison import Difference
from .probe import Plan
from .report import Report
from .trial import Launch, Trials

AWAIT_SAVE_S = 15.0  # how long the script may train before its first periodic checkpoint
MOST_ATTEMPTS = 5  # the first launch is tried at most this often


class StopCheck:
    """Launches the script as a new job and stops it. Its attributes are the results of run()."""

    def __init__(self, trials: Trials, report: Report) -> None:
        self.request = trials.request
        self.trials = trials
        self.report = report
        self.fault: Difference | None = None  # why a stop loses steps; the caller prints it
        self.has_trained = False
        self.ignores_signal = False
        self.job_needs: list[str] = []  # what a job needs besides the options of the check

    def run(self) -> Launch | None:
        """Returns the stopped launch, whose checkpoint is in the current trial, or None if the
        script has left no checkpoint."""
        launch = self._first_launch(Plan(signal_at=self.request.steps))
        ranks = "1 rank" if self.trials.ranks == 1 else f"{self.trials.ranks} ranks"
        self.report.line("script", "", f"{shlex.join(self.request.command)}, on {ranks}")
        if hidden := sorted(map(shown, self.trials.outermost_hidden())):
            self.report.line("files", "", f"the script does not see the existing {listing(hidden)}")
        self.has_trained = self._has_trained(launch)
        if self.has_trained:
            return self._check_save(launch)
        self.report.line("skipped", "resume", "it needs a script that trains and stops")
        return None

    def _first_launch(self, plan: Plan) -> Launch:
        """Launches the script in an empty trial, and returns the launch.

        The launch is repeated if the script has used existing checkpoints, which are then hidden,
        if it seems to need a single rank, or if it has finished before the stop signal.
        """
        trials = self.trials
        failed: Launch | None = None  # a launch on several ranks that had no process group yet
        for _ in range(MOST_ATTEMPTS):
            trials.begin()
            purpose = "until a periodic save" if plan.await_save_s else "until the stop"
            launch = trials.launch(purpose, plan)
            is_too_short = not launch.failed and 2 <= launch.steps <= plan.signal_at
            if used := existing.used_checkpoints(launch, trials) - trials.hidden:
                trials.hidden |= used
            elif self._may_be_single_process(launch):
                failed = launch if launch.failed else None
                trials.ranks = 1
                self.job_needs.append("one rank, because the script creates no process group")
            elif failed is not None and launch.event("distributed"):
                # The script is distributed after all, so its failure on several ranks counts.
                trials.ranks = len(failed.journals)
                return failed
            elif is_too_short and launch.outcome["status"] == "done":
                plan = Plan(signal_at=launch.steps // 2)
            else:
                return launch
        hint = "pass the directory in which the script saves with --checkpoints"
        raise LockstepError("the script keeps finding existing checkpoints", hint)

    def _may_be_single_process(self, launch: Launch) -> bool:
        """Returns whether the check should try one rank instead of its default number of ranks."""
        if self.request.ranks or self.trials.ranks == 1 or launch.event("distributed"):
            return False
        return launch.failed or launch.event("distributed") is False

    def _has_trained(self, launch: Launch) -> bool:
        """Returns whether the launch has trained until the stop signal, and has then ended without
        an error. Otherwise prints why it has not."""
        if passes := launch.event("passes_without_step"):
            text = (
                f"the script has made {passes} backward passes without a step of a torch.optim "
                "optimizer"
            )
            hint = (
                "the check needs such an optimizer; if the script has one, accumulate fewer "
                "gradients for the check"
            )
            self.report.line("FAILED", "training", text, hint, CONFIG)
        elif launch.failed and launch.event("signal_at"):
            hint = "all ranks must take part in saving sharded state, and exit afterwards"
            self.report.error("stop", launch, hint if launch.timeout else "")
        elif launch.failed:
            hint = "the check runs on this machine, so pass arguments that fit it"
            if self.trials.ranks > 1:
                hint += "; if the script is meant for one rank, pass -n 1"
            if self.trials.hidden:
                hint += "; if it needs the hidden files, move its resume argument to --on-restart"
            self.report.error("training", launch, hint)
        elif not launch.event("signal_at"):
            text = f"the script has ended after {launch.steps} step(s)"
            hint = (
                "it needs at least 2 steps of a torch.optim optimizer; if it has found the output "
                "of an earlier run, pass that directory with --checkpoints"
            )
            self.report.line("FAILED", "training", text, hint, CONFIG)
        else:
            return True
        return False

    def _check_save(self, launch: Launch) -> Launch | None:
        """Checks that the launch has saved its last step.

        Returns that launch if it has left a checkpoint, or else a new launch that has, or None.
        """
        signalled = launch.event("signal_at")
        advice = str(launch.event("how_to_save"))
        saved = launch.last_saved_step
        if launch.outcome["status"] == "done" or self._has_ignored_signal(launch):
            text = f"the script ignores the stop signal in step {signalled}, and trains to its end"
            self.ignores_signal = True
            self.fault = Difference("stop", text, advice)
        elif saved == launch.steps:
            files = shown(self.trials.checkpoint_directory(launch))
            text = f"on a signal in step {signalled}, it saves step {saved} in '{files}' and exits"
            self.report.line("ok", "stop", text)
            return launch
        else:
            text = (
                "the script does not save on the stop signal, so each stop loses the steps since "
                "its last checkpoint"
            )
            self.fault = Difference("stop", text, advice)
            if saved > 0:
                return launch
        return self._await_periodic_checkpoint()

    def _has_ignored_signal(self, launch: Launch) -> bool:
        """Returns whether the script has trained to its end despite the stop signal.

        `lockstep run` reports a stop if the script has a signal handler, even one without effect.
        """
        signalled = launch.event("signal_at")
        if not isinstance(signalled, int) or launch.steps <= signalled + 1:
            return False
        return self.trials.is_complete(launch)

    def _await_periodic_checkpoint(self) -> Launch | None:
        """Returns a new launch that was stopped after its first checkpoint.

        If the script fails or saves nothing, prints that and returns None.
        """
        launch = self._first_launch(Plan(await_save_s=AWAIT_SAVE_S))
        if launch.failed:
            self.report.error("training", launch)
            return None
        was_stopped = launch.event("signal_at")
        if was_stopped and launch.last_saved_step > 0:
            return launch
        text = f"the script has saved no checkpoint to resume from in {launch.steps} steps"
        hint = "if it saves less often, pass it a shorter interval for the check, such as 10 steps"
        self.report.line("skipped" if was_stopped else "FAILED", "resume", text, hint)
        return None
