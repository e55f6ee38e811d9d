"""`lockstep check -- train.py ARGS`, from start to end.

The script is stopped and restarted as in a Slurm job, and then runs twice without interruption. The
stop comes first, because it shows which existing checkpoints must be hidden, and how long the
uninterrupted runs must be.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import signal
import statistics
import tempfile
from pathlib import Path

from ..._base.library import CONFIG, LockstepError
from ..._base.messages import listing
from ..run_directory import STOPPED
from ..supervision.mistakes import remedy_for
from . import existing
from .allocation import JOB_ID
from .clock import OutOfTime
from .comparison import (
    PARTS,
    SHARDED,
    Comparison,
    Difference,
    first_irreproducible,
    is_sharded,
    resumed_step,
)
from .comparison import unseeded_generators
from .journal import READ_OWN
from .probe import Plan
from .report import Report, shown
from .trial import Launch, Request, Trials, default_ranks
from .variable_comparison import VariableComparison, observed_steps

AWAIT_SAVE_S = 15.0  # of training, for a periodic checkpoint
COMPARE_S = 10.0  # of training after the restart, within these numbers of steps:
FEWEST_COMPARED, MOST_COMPARED = 3, 20
MOST_ATTEMPTS = 5  # of a first launch
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)
REMOTE_OUTPUT = re.compile(
    r"(?:^| )(\S*(?:out|save|ckpt|checkpoint|root|log)[\w.-]*)[ =]((?!file:)\w+://\S+)"
)
UNKNOWN = "the check could not show whether a job would continue after a requeue"


def check_script(options: str, command: list[str]) -> int:
    """Returns the exit code."""
    request = Request(**json.loads(options), command=command)
    if remote := REMOTE_OUTPUT.search(" ".join(["--checkpoints", request.checkpoints, *command])):
        hint = f"for the check, pass a local directory instead, as in {remote[1]} {{tmp}}/out"
        raise LockstepError(f"the output to {remote[2]} cannot be redirected", hint)
    if request.ranks > 1 and not request.has_mpirun:
        raise LockstepError(
            f"--ranks {request.ranks} needs mpirun", "add it to PATH, or pass --ranks 1"
        )
    try:
        for number in STOP_SIGNALS:
            signal.signal(number, signal.default_int_handler)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)
        with _temporary_directory() as directory:
            trials = Trials(
                request, Path(directory).resolve(), request.ranks or default_ranks(request)
            )
            return Verdict(request, trials).run()
    except KeyboardInterrupt:
        return STOPPED


def _temporary_directory() -> tempfile.TemporaryDirectory[str]:
    parent = os.environ.get("TMPDIR") or "/tmp"
    try:
        return tempfile.TemporaryDirectory(prefix="lockstep-check-", dir=parent)
    except OSError as error:
        hint = "set TMPDIR to a writable directory with free space"
        raise LockstepError(
            f"cannot create a directory in '{parent}': {error.strerror}", hint
        ) from None


def _last_save(launch: Launch) -> int:
    return max((each.step for each in launch.saves), default=0)


def _restart_hint(restart: Launch) -> str:
    """Returns a remedy for a restart that has failed."""
    output = "\n".join(restart.output)
    reason = str(restart.outcome.get("reason")).partition("\n")[0]
    if "Weights only load failed" in output:
        remedy = "export TORCH_FORCE_NO_WEIGHTS_ONLY_LOAD=1, in the job too"
        if restart.event("passes_weights_only"):
            remedy = "pass weights_only=False instead of True to torch.load(), or allow the "
            remedy += "classes with torch.serialization.add_safe_globals()"
        return f"for checkpoints that you trust, {remedy}"
    if "SaveConfigCallback expected" in output:
        return 'pass save_config_kwargs={"overwrite": True} to LightningCLI'
    if JOB_ID in reason or "FileExistsError" in reason:
        return (
            f"a requeued job keeps its arguments and its SLURM_JOB_ID (here {JOB_ID}), "
            "so the script must accept the files of its previous launch"
        )
    return "the script must be able to load the checkpoint that it has saved"


def _loaded_save(stopped: Launch, restart: Launch) -> int:
    """Returns the step of the last save from which the restart has read a file, or 0."""
    files = {each.path for each in restart.accesses(READ_OWN) if each.step == 0}
    read = files.union(*(each.parents for each in files))
    return max((each.step for each in stopped.saves if each.path in read), default=0)


class Verdict:
    """Runs the trials, and prints one line per item."""

    def __init__(self, request: Request, trials: Trials) -> None:
        self.request = request
        self.trials = trials
        self.report = Report()
        self.line = self.report.line
        # it follows the result of the restart, which matters more
        self.stop_warning: Difference | None = None
        self.ignores_signal = False
        self.resumes = False  # the restart has continued from a checkpoint
        self.conclusion = UNKNOWN  # on whether a job can run
        self.conditions: list[str] = []  # what the job needs, besides the options of the check
        trials.hidden = existing.named_checkpoints(request)

    def run(self) -> int:
        """Returns the exit code."""
        try:
            self.check()
        except OutOfTime as error:
            self.line(
                "FAILED",
                "time",
                str(error),
                "raise --time-limit, or pass the script a smaller model or batch",
            )
        if self.resumes and self.ignores_signal:
            self.conclusion = "the script resumes, but a job may not be requeued at the time limit"
        if self.stop_warning is not None:
            only_costs_time = self.resumes and not self.ignores_signal
            level = "note" if only_costs_time else "warning"
            self.report.difference(self.stop_warning._replace(level=level))
        for command in self.trials.refused_commands():
            self.line("note", "jobs", f"the script called '{command}', which the check did not run")
        conditions = " and ".join(self.conditions) if self.resumes else ""
        self.line("note", "", self.conclusion, conditions and f"give the job {conditions}")
        return self.report.verdict()

    def check(self) -> None:
        launch = self.first_launch(Plan(signal_at=self.request.steps))
        ranks = self.trials.ranks
        self.line(
            "script", "", f"{shlex.join(self.request.command)}, on {ranks} rank{'s' * (ranks > 1)}"
        )
        if hidden := sorted(map(shown, self.trials.outermost_hidden())):
            self.line("files", "", f"the script does not see the existing {listing(hidden)}")
        if self.has_trained(launch) and (stopped := self.check_stop(launch)) is not None:
            self.check_restart(stopped)

    def first_launch(self, plan: Plan) -> Launch:
        """Repeats the launch until it is that of a new job, and long enough for the signal."""
        trials = self.trials
        failed: Launch | None = None  # on several ranks, before its first step
        for _ in range(MOST_ATTEMPTS):
            trials.begin()
            launch = trials.launch(
                "until a periodic save" if plan.await_save_s else "until the stop", plan
            )
            if used := existing.used_checkpoints(launch, trials) - trials.hidden:
                trials.hidden |= used
            elif self.may_be_single_process(launch):
                failed = launch if launch.failed else None
                trials.ranks = 1
                self.conditions.append("one rank, because the script creates no process group")
            elif failed is not None and launch.event("distributed"):
                trials.ranks = len(failed.journals)
                return failed
            elif (
                not launch.failed
                and 2 <= launch.steps < plan.signal_at + 1
                and launch.outcome["status"] == "done"
            ):
                plan = Plan(signal_at=launch.steps // 2)
            else:
                return launch
        hint = "pass the directory in which the script saves with --checkpoints"
        raise LockstepError("the script keeps finding existing checkpoints", hint)

    def may_be_single_process(self, launch: Launch) -> bool:
        """Returns whether the check should try one rank instead of those that it has chosen."""
        if self.request.ranks or self.trials.ranks == 1 or launch.event("distributed"):
            return False
        return launch.failed or launch.event("distributed") is False

    def check_stop(self, launch: Launch) -> Launch | None:
        """Returns the launch whose files are now in the trial, if it has left a checkpoint."""
        signalled = launch.event("signal_at")
        advice = str(launch.event("how_to_save"))
        saved = _last_save(launch)
        if launch.outcome["status"] == "done" or self.has_ignored_signal(launch):
            text = f"the script ignores the stop signal in step {signalled}, and trains to its end"
            self.ignores_signal = True
            self.stop_warning = Difference("stop", text, advice, "warning")
        elif saved == launch.steps:
            files = shown(self.checkpoint_directory(launch))
            self.line(
                "ok",
                "stop",
                f"on a signal in step {signalled}, it saves step {saved} in '{files}' and exits",
            )
            return launch
        else:
            text = (
                "the script does not save on the stop signal, so each stop loses the steps since "
                "its last checkpoint"
            )
            self.stop_warning = Difference("stop", text, advice, "warning")
            if saved > 0:
                return launch
        return self.await_periodic_checkpoint()

    def has_ignored_signal(self, launch: Launch) -> bool:
        """A handler that only sets a flag looks like a stop to `lockstep run`, even if the script
        then completes."""
        signalled = launch.event("signal_at")
        if not isinstance(signalled, int) or launch.steps <= signalled + 1:
            return False
        return self.is_complete(launch)

    def is_complete(self, launch: Launch) -> bool:
        """Whether an uninterrupted run has no more steps."""
        with self.trials.aside():
            return (
                self.trials.launch("to the end", Plan(), steps=launch.steps + 1).steps
                == launch.steps
            )

    def has_trained(self, launch: Launch) -> bool:
        if passes := launch.event("passes_without_step"):
            self.report.error_code = CONFIG
            text = (
                f"the script has made {passes} backward passes without a step of a torch.optim "
                "optimizer"
            )
            hint = (
                "the check needs such an optimizer; if the script has one, accumulate fewer "
                "gradients for the check"
            )
            self.line("FAILED", "training", text, hint)
        elif launch.failed and launch.event("signal_at"):
            hint = (
                "all ranks must take part in saving sharded state, and exit afterwards"
                if launch.timeout
                else ""
            )
            self.report.error("stop", launch, hint)
        elif launch.failed:
            hint = "the check runs on this machine, so pass arguments that fit it"
            if self.trials.ranks > 1:
                hint += "; if the script is meant for one rank, pass -n 1"
            if self.trials.hidden:
                hint += "; if it needs the hidden files, move its resume argument to --on-restart"
            self.report.error("training", launch, hint)
        elif not launch.event("signal_at"):
            self.report.error_code = CONFIG
            hint = (
                "it needs at least 2 steps of a torch.optim optimizer; if it has found the output "
                "of an earlier "
            )
            hint += "run, pass that directory with --checkpoints"
            self.line(
                "FAILED", "training", f"the script has ended after {launch.steps} step(s)", hint
            )
        else:
            return True
        self.line("skipped", "resume", "it needs a script that trains and stops")
        return False

    def await_periodic_checkpoint(self) -> Launch | None:
        launch = self.first_launch(Plan(await_save_s=AWAIT_SAVE_S))
        if launch.failed:
            self.report.error("training", launch)
        elif _last_save(launch) > 0 and launch.event("signal_at"):
            return launch
        else:
            text = f"the script has saved no checkpoint to resume from in {launch.steps} steps"
            hint = (
                "if it saves less often, pass it a shorter interval for the check, such as 10 steps"
            )
            self.line("skipped" if launch.event("signal_at") else "FAILED", "resume", text, hint)
        return None

    def checkpoint_directory(self, launch: Launch) -> Path:
        saves = [each.path for each in launch.saves if each.step == _last_save(launch)]
        kept = [
            each for each in saves if not each.is_relative_to(self.trials.trial / "tmp")
        ] or saves
        return Path(os.path.commonpath([self.trials.checkpoint_of(each).parent for each in kept]))

    def check_restart(self, stopped: Launch) -> None:
        times = [each["time"] for each in stopped.journals[0].steps]
        step_s = statistics.median(
            [later - earlier for earlier, later in zip(times, times[1:])] or [COMPARE_S]
        )
        compared = min(max(int(COMPARE_S / step_s), FEWEST_COMPARED), MOST_COMPARED)
        directory = self.request.checkpoints or str(self.checkpoint_directory(stopped))
        if self.request.on_restart and not self.request.checkpoints:
            self.conditions.append(
                "--checkpoints with the directory in which all its launches save"
            )
        plan = Plan(observed=observed_steps(0, compared))
        restart = self.trials.launch(
            "the restart", plan, steps=compared, checkpoints=directory, restarts=1
        )
        failures = self.report.failures
        resumed = self.check_resume(stopped, restart)
        if self.report.failures > failures:
            self.conclusion = "the script does not resume, so a job cannot continue after a requeue"
        if resumed is None:
            return
        straight = []
        plan = Plan(observed=observed_steps(resumed, compared))
        for _ in range(2):
            self.trials.begin()
            straight.append(self.trials.launch("uninterrupted", plan, steps=resumed + compared))
            if straight[-1].failed:
                return self.report.error("training", straight[-1])
        for warning in dict.fromkeys(
            each for each in straight[0].output if each.startswith("lockstep: warning: ")
        ):
            remedy = remedy_for(warning)  # such a mistake does not depend on a restart
            level = "note" if remedy else "warning"
            self.line(level, "", warning.removeprefix("lockstep: warning: "), remedy)
        self.compare(Comparison(stopped, restart, straight, resumed))

    def check_resume(self, stopped: Launch, restart: Launch) -> int | None:
        """Returns the step after which the restart continues, if it does."""
        if restart.failed:
            self.report.error("restart", restart, _restart_hint(restart))
            savers = [
                each
                for each in stopped.journals
                if not set(stopped.saves).isdisjoint(each.accesses)
            ]
            if savers == stopped.journals[:1] and is_sharded(stopped):
                self.line(
                    "FAILED",
                    "sharded state",
                    "the ranks hold different state, but only rank 0 saves",
                    SHARDED,
                )
            return None
        if restart.steps == 0 and self.is_complete(stopped):
            hint = (
                f"stop it earlier with --steps {max(stopped.steps // 2, 1)}, or let it train for "
                "longer"
            )
            self.line(
                "warning",
                "resume",
                f"it is not tested, because step {stopped.steps} is the last one",
                hint,
            )
            return None
        if restart.steps == 0:
            hint = (
                "save the number of completed steps, and mark a run as finished only after its "
                "last one"
            )
            self.line("FAILED", "resume", "the restart ends without a step", hint)
            return None
        loaded = _loaded_save(stopped, restart)
        resumed = resumed_step(stopped, restart)
        # pretrained ones
        has_initial_weights = resumed == 0 and restart.event("restored") == ["weights"]
        if not resumed and loaded and restart.event("restored") and not has_initial_weights:
            return loaded  # compare() reports the weights
        if not resumed:
            self.line(
                "FAILED",
                "resume",
                "the restart begins at step 0 again",
                self.how_to_resume(restart),
            )
            return None
        periodic = "periodic " if _last_save(stopped) < stopped.steps else ""
        text = f"the restart loads the {periodic}checkpoint of step {resumed}"
        if resumed < _last_save(stopped):
            hint = f"load the newest checkpoint, that of step {_last_save(stopped)}"
            self.line("warning", "resume", text, hint)
        else:
            self.line("ok", "resume", text)
        return resumed

    def how_to_resume(self, restart: Launch) -> str:
        if any("without the --on-restart arguments" in each for each in restart.output):
            return (
                "--on-restart has found no complete checkpoint; pass the right directory with "
                "--checkpoints"
            )
        if self.request.on_restart:
            return (
                "check that the script loads its weights when it is given "
                f"{self.request.on_restart}"
            )
        if self.request.suggestion:
            return f"add --on-restart {shlex.quote(self.request.suggestion)}"
        return (
            "load the newest checkpoint, or pass the script's argument as in --on-restart "
            "'--resume {checkpoint}'"
        )

    def compare(self, comparison: Comparison) -> None:
        irreproducible = first_irreproducible(*comparison.straight)
        if irreproducible:
            text = (
                "the script is not deterministic: two uninterrupted runs differ in "
                f"{irreproducible}"
            )
            hint = (
                "for an exact comparison, seed all generators, and call "
                "torch.use_deterministic_algorithms(True)"
            )
            if unseeded := unseeded_generators(*comparison.straight):
                hint = (
                    f"the script draws from {' and '.join(unseeded)} without a fixed seed; {hint}"
                )
            self.line("skipped", "repeat", text, hint)
        else:
            self.line(
                "ok",
                "repeat",
                f"two uninterrupted runs are equal for {comparison.straight[0].steps} steps",
            )
        differences = comparison.differences() or _different_length(comparison)
        is_exact = not (irreproducible or differences or comparison.rounding_at)
        variables = VariableComparison(comparison, is_exact)
        if resumed_step(comparison.stopped, comparison.restart):
            self.resumes = True
            self.conclusion = "the script resumes, so a job can run"
            differences += variables.lost_averages()
            if differences:
                self.conclusion += "; the findings above show what a restart changes"
        else:
            self.conclusion = "a job would continue after a requeue, but not from the same weights"
            others = [each for each in differences if each.topic not in ("weights", "other state")]
            differences = [variables.foreign_weights(), *others]
        for difference in differences:
            suspects = variables.suspects() if difference.topic == "other state" else ""
            self.report.difference(difference._replace(text=difference.text + suspects))
        if not differences:
            self.line("ok", "continue", _agreement(comparison, exact=not irreproducible))
            if is_exact and not self.report.problems:
                self.conclusion = "the script resumes exactly, so a job can run"
            for remark in variables.remarks():
                self.report.difference(remark)
        self.print_limits(comparison, bool(differences))

    def print_limits(self, comparison: Comparison, differs: bool) -> None:
        """Prints what this stop could not test."""
        steps = comparison.stopped.journals[0].steps
        if (
            steps[0]["scheduler"]
            and steps[0]["scheduler"] == steps[-1]["scheduler"]
            and not differs
        ):
            self.line(
                "skipped",
                "scheduler",
                "it has not changed before the stop; stop later with --steps",
            )
        if comparison.stopped.event("idle_scaler"):
            self.line("skipped", "gradient scaler", "it is disabled in this run")
        saves = {each.step for each in comparison.straight[0].saves}
        stop = comparison.stopped.steps
        if (
            stop == comparison.stopped.event("signal_at")
            and stop in saves
            and stop - 1 not in saves
        ):
            self.line(
                "skipped",
                "stop",
                f"step {stop} also has a periodic checkpoint; try --steps {stop + 1}",
            )


def _different_length(comparison: Comparison) -> list[Difference]:
    one, other = (each.steps for each in comparison.straight)
    total = comparison.resumed + comparison.restart.steps
    if one != other or total == one:
        return []
    text = (
        f"the restart {'continues to' if total > one else 'ends after'} step {total}, but an "
        "uninterrupted run "
    )
    text += f"{'ends after' if total > one else 'reaches'} step {one}"
    return [
        Difference(
            "step counter", text, "save and restore the number of completed steps and epochs"
        )
    ]


def _agreement(comparison: Comparison, exact: bool) -> str:
    if comparison.rounding_at:
        return (
            f"the state is restored; from step {comparison.rounding_at} on, all-reduces round "
            "differently"
        )
    if exact:
        return (
            "the weights equal those of an uninterrupted run, bit for bit, up to step "
            f"{comparison.last}"
        )
    record = comparison.restart.journals[0].steps[0]
    parts = [topic for key, topic, _ in PARTS if record[key] and key not in ("rate", "copies")]
    return f"the state after the restart equals that at the stop ({', '.join(parts)})"
