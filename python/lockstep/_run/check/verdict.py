"""`lockstep check -- train.py ARGS`, from start to end.

The script is stopped (stop_check.py) and restarted as in a Slurm job, and then runs twice without
interruption (restart_check.py). The stop comes first, because it shows which existing checkpoints
must be hidden, and how long the uninterrupted runs must be.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import signal
import tempfile
from pathlib import Path

from ..._base.library import STOPPED, LockstepError
from . import existing
from .clock import OutOfTime
from .probe import Plan
from .report import Report
from .restart_check import WARNING_PREFIX, RestartCheck
from .stop_check import StopCheck
from .trial import Request, Trials, default_ranks

STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)
# This matches an output option whose value is a URL, such as `--out s3://bucket/run`.
REMOTE_OUTPUT = re.compile(
    r"(?:^| )(\S*(?:out|save|ckpt|checkpoint|root|log)[\w.-]*)[ =]((?!file:)\w+://\S+)"
)


def check_script(options: str, command: list[str]) -> int:
    """Checks the script in `command`, and returns the exit code. `options` is a Request as JSON."""
    request = Request(**json.loads(options), command=command)
    if remote := REMOTE_OUTPUT.search(" ".join(["--checkpoints", request.checkpoints, *command])):
        hint = f"for the check, pass a local directory instead, as in {remote[1]} {{tmp}}/out"
        raise LockstepError(f"the output to {remote[2]} cannot be redirected", hint)
    if request.ranks > 1 and not request.has_mpirun:
        hint = "add it to PATH, or pass --ranks 1"
        raise LockstepError(f"--ranks {request.ranks} needs mpirun", hint)
    try:
        for number in STOP_SIGNALS:
            signal.signal(number, signal.default_int_handler)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)
        # The report's process starts first, because Trials kills all later children after a launch.
        report = Report(request.program)
        with contextlib.closing(report), _temporary_directory() as directory:
            ranks = request.ranks or default_ranks(request)
            return _run_checks(Trials(request, Path(directory).resolve(), ranks), report)
    except KeyboardInterrupt:
        return STOPPED


def _temporary_directory() -> tempfile.TemporaryDirectory[str]:
    parent = os.environ.get("TMPDIR") or "/tmp"
    try:
        return tempfile.TemporaryDirectory(prefix="lockstep-check-", dir=parent)
    except OSError as error:
        problem = f"cannot create a directory in '{parent}': {error.strerror}"
        raise LockstepError(problem, "set TMPDIR to a writable directory with free space") from None


def _run_checks(trials: Trials, report: Report) -> int:
    """Tests the stop and the restart, prints the conclusion, and returns the exit code."""
    trials.hidden = existing.named_checkpoints(trials.request)
    stop = StopCheck(trials, report)
    restart = RestartCheck(trials, report)
    try:
        stopped = stop.run()
        if stopped is not None:
            restart.run(stopped)
        if trials.settings != trials.request.settings and stop.has_trained:
            _check_lossy_settings(trials, report)
    except OutOfTime as error:
        hint = "raise --time-limit, or pass the script a smaller model or batch"
        report.line("FAILED", "time", str(error), hint)
    # A fault of the stop is printed after the result of the restart, which decides how serious it
    # is.
    if stop.fault is not None:
        only_costs_time = restart.resumes and not stop.ignores_signal
        report.difference(stop.fault._replace(level="note" if only_costs_time else "warning"))
    for command in trials.refused_commands():
        report.line("note", "jobs", f"the script called '{command}', which the check did not run")
    _print_conclusion(stop, restart, report)
    return report.verdict()


def _check_lossy_settings(trials: Trials, report: Report) -> None:
    """Checks that the script also trains and stops with its compressor or its rule."""
    lossy = " ".join(each for each in trials.request.settings if each not in trials.settings)
    trials.settings = trials.request.settings
    trials.begin()
    launch = trials.launch("with all settings", Plan(signal_at=trials.request.steps))
    if launch.failed:
        report.error("settings", launch)
        return
    text = f"the script trains with {lossy}"
    hint = (
        "the results above are without that, because a restart drops the residuals of a "
        "compressor, and gives all groups of a rule the optimizer state that the script has saved"
    )
    report.line("ok", "settings", text)
    report.line("note", "", hint)
    for line in dict.fromkeys(launch.output):
        if line.startswith(WARNING_PREFIX) and " not applied" in line:
            report.line("warning", "settings", line.removeprefix(WARNING_PREFIX))


def _print_conclusion(stop: StopCheck, restart: RestartCheck, report: Report) -> None:
    """Prints whether a Slurm job can run the script, and which options that job needs."""
    conclusion = restart.conclusion
    if restart.resumes and stop.ignores_signal:
        conclusion = "the script resumes, but a job may not be requeued at the time limit"
    needs = " and ".join(stop.job_needs + restart.job_needs)
    hint = f"give the job {needs}" if restart.resumes and needs else ""
    report.line("note", "", conclusion, hint)
