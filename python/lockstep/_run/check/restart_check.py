"""The second half of a script's check: does a restart continue like an uninterrupted run?

This file makes the launches and prints the results. comparison.py and variable_comparison.py find
the differences.
"""

from __future__ import annotations

import shlex
import statistics

from ..supervision.mistakes import remedy_for
from .allocation import JOB_ID
from .comparison import (
    PARTS,
    SHARDED,
    Comparison,
    Difference,
    first_irreproducible,
    is_sharded,
    resumed_step,
    unseeded_generators,
)
from .journal import READ_OWN
from .probe import Plan
from .report import Report
from .trial import Launch, Trials
from .variable_comparison import VariableComparison, observed_steps

# The restart trains for about COMPARE_S, but its number of steps is kept between these limits.
COMPARE_S = 10.0
FEWEST_COMPARED, MOST_COMPARED = 3, 20
WARNING_PREFIX = "lockstep: warning: "
UNKNOWN = "the check could not show whether a job would continue after a requeue"
DOES_NOT_RESUME = "the script does not resume, so a job cannot continue after a requeue"


class RestartCheck:
    """Restarts a stopped script, and compares it with two uninterrupted launches. Its attributes
    are the results of run()."""

    def __init__(self, trials: Trials, report: Report) -> None:
        self.request = trials.request
        self.trials = trials
        self.report = report
        self.resumes = False  # whether the restart has continued from weights that it had trained
        self.conclusion = UNKNOWN  # says whether a Slurm job can run the script
        self.job_needs: list[str] = []  # what a job needs besides the options of the check

    def run(self, stopped: Launch) -> None:
        """Prints all results of the restart. The current trial must hold the files of `stopped`."""
        compared = _steps_to_compare(stopped)
        directory = self.request.checkpoints or str(self.trials.checkpoint_directory(stopped))
        if self.request.on_restart and not self.request.checkpoints:
            self.job_needs.append("--checkpoints with the directory in which all its launches save")
        plan = Plan(observed=observed_steps(0, compared))
        restart = self.trials.launch(
            "the restart", plan, steps=compared, checkpoints=directory, restarts=1
        )
        if not self._has_trained(stopped, restart):
            return
        resumed = self._check_resume(stopped, restart)
        if resumed is None:
            return
        straight = []
        plan = Plan(observed=observed_steps(resumed, compared))
        for _ in range(2):
            self.trials.begin()
            straight.append(self.trials.launch("uninterrupted", plan, steps=resumed + compared))
            if straight[-1].failed:
                return self.report.error("training", straight[-1])
        self._print_warnings(straight[0])
        self._compare(Comparison(stopped, restart, straight, resumed))

    def _has_trained(self, stopped: Launch, restart: Launch) -> bool:
        """Returns whether the restart has made steps without an error. Otherwise prints why not."""
        if restart.failed:
            self.conclusion = DOES_NOT_RESUME
            self.report.error("restart", restart, _restart_hint(restart))
            if _only_rank_zero_saves(stopped) and is_sharded(stopped):
                text = "the ranks hold different state, but only rank 0 saves"
                self.report.line("FAILED", "sharded state", text, SHARDED)
        elif restart.steps > 0:
            return True
        elif self.trials.is_complete(stopped):
            text = f"it is not tested, because step {stopped.steps} is the last one"
            earlier = max(stopped.steps // 2, 1)
            hint = f"stop it earlier with --steps {earlier}, or let it train for longer"
            self.report.line("warning", "resume", text, hint)
        else:
            self.conclusion = DOES_NOT_RESUME
            hint = (
                "save the number of completed steps, and mark a run as finished only after its "
                "last one"
            )
            self.report.line("FAILED", "resume", "the restart ends without a step", hint)
        return False

    def _check_resume(self, stopped: Launch, restart: Launch) -> int | None:
        """Returns the step of the checkpoint that the restart has loaded, or None if it has begun
        training anew. Prints the result."""
        resumed = resumed_step(stopped, restart)
        if not resumed:
            restored = restart.event("restored")
            loads_pretrained_weights = resumed == 0 and restored == ["weights"]
            loaded = _loaded_save(stopped, restart)
            if loaded and restored and not loads_pretrained_weights:
                return loaded  # _compare() reports that the weights are not those of this step
            self.conclusion = DOES_NOT_RESUME
            text = "the restart begins at step 0 again"
            self.report.line("FAILED", "resume", text, self._how_to_resume(restart))
            return None
        newest = stopped.last_saved_step
        periodic = "periodic " if newest < stopped.steps else ""
        text = f"the restart loads the {periodic}checkpoint of step {resumed}"
        if resumed < newest:
            hint = f"load the newest checkpoint, that of step {newest}"
            self.report.line("warning", "resume", text, hint)
        else:
            self.report.line("ok", "resume", text)
        return resumed

    def _how_to_resume(self, restart: Launch) -> str:
        """Returns a remedy for a restart that has begun at step 0."""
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

    def _print_warnings(self, launch: Launch) -> None:
        """Prints each warning that `lockstep run` has given during the launch, once."""
        warnings = (each for each in launch.output if each.startswith(WARNING_PREFIX))
        for warning in dict.fromkeys(warnings):
            # A known mistake in the training loop is only a note, because no restart causes it.
            remedy = remedy_for(warning)
            level = "note" if remedy else "warning"
            self.report.line(level, "", warning.removeprefix(WARNING_PREFIX), remedy)

    def _check_repeat(self, straight: list[Launch]) -> bool:
        """Returns whether the two uninterrupted launches are equal, and prints the result."""
        irreproducible = first_irreproducible(*straight)
        if not irreproducible:
            text = f"two uninterrupted runs are equal for {straight[0].steps} steps"
            self.report.line("ok", "repeat", text)
            return True
        text = f"the script is not deterministic: two uninterrupted runs differ in {irreproducible}"
        hint = (
            "for an exact comparison, seed all generators, and call "
            "torch.use_deterministic_algorithms(True)"
        )
        if unseeded := unseeded_generators(*straight):
            hint = f"the script draws from {' and '.join(unseeded)} without a fixed seed; {hint}"
        self.report.line("skipped", "repeat", text, hint)
        return False

    def _compare(self, comparison: Comparison) -> None:
        """Prints how the restart differs from the uninterrupted launches, and sets the
        conclusion."""
        is_deterministic = self._check_repeat(comparison.straight)
        differences = comparison.differences() or _different_length(comparison)
        is_exact = is_deterministic and not differences and not comparison.rounding_at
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
            self.report.line("ok", "continue", _agreement(comparison, is_deterministic))
            if is_exact and not self.report.problems:
                self.conclusion = "the script resumes exactly, so a job can run"
            for remark in variables.remarks():
                self.report.difference(remark)
        self._print_limits(comparison, bool(differences))

    def _print_limits(self, comparison: Comparison, differs: bool) -> None:
        """Prints what a stop at this step could not test."""
        stopped = comparison.stopped
        steps = stopped.journals[0].steps
        has_idle_scheduler = (
            steps[0]["scheduler"] and steps[0]["scheduler"] == steps[-1]["scheduler"]
        )
        if has_idle_scheduler and not differs:
            text = "it has not changed before the stop; stop later with --steps"
            self.report.line("skipped", "scheduler", text)
        if stopped.event("idle_scaler"):
            self.report.line("skipped", "gradient scaler", "it is disabled in this run")
        saves = {each.step for each in comparison.straight[0].saves}
        stop = stopped.steps
        meets_periodic_save = stop in saves and stop - 1 not in saves
        if meets_periodic_save and stop == stopped.event("signal_at"):
            text = f"step {stop} also has a periodic checkpoint; try --steps {stop + 1}"
            self.report.line("skipped", "stop", text)


def _steps_to_compare(stopped: Launch) -> int:
    """Returns how many steps the restart should take, given the step time of the stopped launch."""
    times = [each["time"] for each in stopped.journals[0].steps]
    durations = [later - earlier for earlier, later in zip(times, times[1:])]
    step_s = statistics.median(durations or [COMPARE_S])
    return min(max(int(COMPARE_S / step_s), FEWEST_COMPARED), MOST_COMPARED)


def _only_rank_zero_saves(launch: Launch) -> bool:
    savers = [each for each in launch.journals if not set(launch.saves).isdisjoint(each.accesses)]
    return savers == launch.journals[:1]


def _restart_hint(restart: Launch) -> str:
    """Returns a remedy for a restart that has failed."""
    output = "\n".join(restart.output)
    reason = str(restart.outcome.get("reason")).partition("\n")[0]
    if "Weights only load failed" in output:
        remedy = "export TORCH_FORCE_NO_WEIGHTS_ONLY_LOAD=1, in the job too"
        if restart.event("passes_weights_only"):
            remedy = (
                "pass weights_only=False instead of True to torch.load(), or allow the classes "
                "with torch.serialization.add_safe_globals()"
            )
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


def _different_length(comparison: Comparison) -> list[Difference]:
    """Returns a Difference if the restart ends at another step than both uninterrupted launches."""
    expected, repeated = (each.steps for each in comparison.straight)
    total = comparison.resumed + comparison.restart.steps
    if expected != repeated or total == expected:
        return []
    if total > expected:
        text = f"the restart continues to step {total}, but an uninterrupted run ends after"
    else:
        text = f"the restart ends after step {total}, but an uninterrupted run reaches"
    hint = "save and restore the number of completed steps and epochs"
    return [Difference("step counter", f"{text} step {expected}", hint)]


def _agreement(comparison: Comparison, is_deterministic: bool) -> str:
    """Returns the text that says how closely a restart without differences agrees."""
    if comparison.rounding_at:
        return (
            f"the state is restored; from step {comparison.rounding_at} on, all-reduces round "
            "differently"
        )
    if is_deterministic:
        return (
            "the weights equal those of an uninterrupted run, bit for bit, up to step "
            f"{comparison.last}"
        )
    record = comparison.restart.journals[0].steps[0]
    parts = [topic for key, topic, _ in PARTS if record[key] and key not in ("rate", "copies")]
    return f"the state after the restart equals that at the stop ({', '.join(parts)})"
