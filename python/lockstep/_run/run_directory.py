"""The run directory of a script: its logs, its outcome, and the one report of a failure."""

from __future__ import annotations

import contextlib
import dataclasses
import faulthandler
import glob
import io
import json
import os
import socket
import sys
import tempfile
import threading
import time
import uuid
from collections.abc import Callable
from ctypes import byref, c_char_p
from pathlib import Path
from typing import NoReturn

import torch

from .._base import job
from .._base.kept.access import OWNER, own_user_ids, require_own_file
from .._base.kept.code import write_json
from .._base.library import (
    COMMUNICATION,
    CONFIG,
    DATA,
    DEVICE,
    DIVERGED,
    STOPPED,
    UNFIT,
    LockstepError,
    call_private,
    library,
)
from .._base.messages import training_step
from .._base.run_files import (
    ATTACHED_RUN_PREFIX,
    CONFIG_FILE,
    SCRIPT_FILE,
    SUMMARY_FILE,
    rank_log_name,
)
from .._base.settings import VARIABLE, without
from .disks import Disks
from .distributed.groups import Groups
from .exits import flush_streams
from .frozen.differences import differences
from .hosts.lifeline import Outcome, describe
from .observers import Observers
from .options import Options
from .output import Output, copy_streams
from .script import OWN_EXIT

FAULTS = {
    DATA: "data",
    COMMUNICATION: "communication",
    DEVICE: "device",
    UNFIT: "device",
    DIVERGED: "diverged",
}
CLEAN_UP_S = 5
LET_OTHERS_CLEAN_UP_S = 0.5
LET_REPORTER_ABORT_S = 10


def _failure_fields(error: LockstepError, reason: str) -> dict[str, object]:
    return dict(
        status="failed", exit_code=error.status, reason=reason, error=error.message, hint=error.hint
    )


def _write_error_file(error: LockstepError, reason: str) -> None:
    """Writes the error to the file that `lockstep scale` has asked for, as cli/dispatch.cpp
    does."""
    with (
        contextlib.suppress(KeyError, OSError),
        open(os.environ["LOCKSTEP_ERROR_FILE"], "x") as file,
    ):
        json.dump(_failure_fields(error, reason), file)


def _print_error(error: LockstepError, kind: str) -> None:
    print(f"lockstep: {kind}: {error}", file=sys.stderr, flush=True)
    _write_error_file(error, f"{kind}: {error.message}")


def _earlier_launches(path: Path) -> int:
    """Returns how often a script has been launched in this run directory before."""
    with contextlib.suppress(OSError, ValueError, TypeError, AttributeError):
        return int(json.loads((path / SCRIPT_FILE).read_text()).get("restarts", 0)) + 1
    return 0


def _other_settings(options: Options, groups: Groups) -> LockstepError | None:
    """Collective. Returns an error if mpirun has passed the variable to only some ranks."""
    own = without("run", options.settings)
    if all(each == own for each in groups.world.allgather_object(own)):
        return None
    hint = f"pass the same --set to all ranks, or pass on {VARIABLE} with `mpirun -x {VARIABLE}`"
    return LockstepError("the ranks have different settings", hint)


def _created(*paths: str) -> str:
    """Returns the first of these directories that exists or can be created, or a temporary one."""
    for path in paths:
        with contextlib.suppress(OSError):
            os.makedirs(path, exist_ok=True)
            return path
    return tempfile.mkdtemp(prefix="lockstep-")


class RunDirectory:
    """Copies this rank's output to its log, and records how the job has ended."""

    def __init__(self, options: Options, groups: Groups, observers: Observers) -> None:
        """Collective. Creates and locks the directory, or ends the job if rank 0 cannot."""
        self.groups = groups
        self.rank = groups.world.place.rank
        # Without MPI, each host has a command of its own, which must say how the job has ended.
        self.has_terminal = (groups.world.place.local_rank if job.hosts else self.rank) == 0
        self.step = 0
        self.observers = observers
        # The host that outcome.json reports as failed. If None, it is the host of a lost rank.
        self.blamed_host: str | None = None
        self.aborting = threading.RLock()
        opened = groups.world.allgather_object(
            self._open_somewhere(options) if self.rank == 0 else None
        )[0]
        if isinstance(opened, LockstepError):
            if self.has_terminal:
                kind = "config error" if opened.status == CONFIG else "busy error"
                _print_error(opened, kind + self._first_host())
            self._end_before_start(opened)
        assert opened is not None
        self.path, self.launch = opened
        self.is_numbered = not options.run_directory
        # Without MPI, each host has its own command, and writes only where that says.
        beside = os.path.abspath(Path("runs", Path(self.path).name))
        if job.hosts is not None and self.rank > 0:
            self.path = str(Path(options.run_directory or beside).absolute())
        # This host may not be able to create rank 0's path.
        self.path = _created(self.path, beside)
        self.earlier_runs = self._attached_runs()
        self.disks = Disks(groups.world, Path(self.path))
        try:
            self.log = os.open(
                f"{self.path}/{rank_log_name(self.rank)}",
                os.O_WRONLY | os.O_CREAT | os.O_APPEND,
                0o666,
            )
        except OSError:  # a full disk must not end the training
            self.log = os.open(os.devnull, os.O_WRONLY)
        is_brief = bool(options.compression.levels) and groups.world.place.size > 1
        self.output = Output(self.log, is_brief)
        # These references keep the streams open if the script replaces sys.stdout by a wrapper.
        self.streams: tuple[io.TextIOWrapper, ...] = ()
        if not options.is_attached:
            self._supervise(options)

    def _supervise(self, options: Options) -> None:
        """Collective. Takes over the output and the failures, and compares the hosts' scripts."""
        groups = self.groups
        self.streams = copy_streams(self.log, groups.world.place.size)
        faulthandler.enable(2)
        if job.hosts is not None:
            job.hosts.lifeline.report = self._follow
            job.hosts.tell_agent(run=self.path)
        if self.disks.are_separate:
            self.detail(f"the run directory is not shared: the results are on {groups.hosts[0]}")
        if error := _other_settings(options, groups) or differences(options.command, self.disks):
            self.report_common(error, "config error")
            self._end_before_start(error)

    def _open_somewhere(self, options: Options) -> tuple[str, str] | LockstepError:
        """Like _open(). A job of another launcher does not need the directory, so a full disk must
        not end it."""
        opened = self._open(options)
        if options.is_attached and isinstance(opened, LockstepError):
            return self._open(dataclasses.replace(options, run_directory=_created()))
        return opened

    @staticmethod
    def _open(options: Options) -> tuple[str, str] | LockstepError:
        """Creates the run directory on rank 0. Returns its path and a new launch ID, or the
        error."""
        launch = uuid.uuid4().hex
        created = c_char_p()
        config = "".join(f"{key}: {value}\n" for key, value in options.settings.items())
        texts = map(os.fsencode, (options.run_directory, options.name, config, launch))
        facts = dict(
            command=options.command,
            directory=os.getcwd(),
            python=sys.executable,
            torch=torch.__version__,
        )
        try:
            call_private("open_run", *texts, byref(created))
            path = Path(os.fsdecode(created.value or b"")).absolute()
            (path / CONFIG_FILE).write_text(config)
            restarts = _earlier_launches(path)
            # An argument may be a password or a token.
            write_json(path / SCRIPT_FILE, {**facts, "restarts": restarts}, indent=2, readers=OWNER)
            for stale in (*path.glob(".reporter-*"), *path.glob(SUMMARY_FILE)):
                stale.unlink()
        except LockstepError as error:
            return error
        except OSError as error:
            hint = "free some space, or choose another with --run-dir"
            failure = LockstepError(f"cannot write to the run directory: {error}", hint)
            fields = _failure_fields(failure, f"config error: {failure.message}")
            library().lockstep_private_end_run(
                created.value, json.dumps({**fields, "launch": launch}).encode()
            )
            return failure
        return str(path), launch

    def has_attached_ranks(self) -> bool:
        """Returns whether the script has started ranks itself, which have got the settings."""
        return not self._attached_runs() <= self.earlier_runs

    def _attached_runs(self) -> set[Path]:
        return set(Path(self.path).glob(f"{ATTACHED_RUN_PREFIX}*/{SCRIPT_FILE}"))

    def left_at_stop(self, name: str) -> Path | None:
        """Returns the newest file of this name that a stop of the script has left, or None. A
        command that is repeated without --run-dir has left it in an earlier run directory."""
        own, found = Path(self.path), []
        series = glob.escape(own.name.rpartition("-")[0])
        for each in (
            own.parent.glob(f"{series}-[0-9]*/{name}") if self.is_numbered else [own / name]
        ):
            with contextlib.suppress(OSError):
                if self.is_numbered:
                    require_own_file(each, own_user_ids(own / rank_log_name(self.rank)))
                found.append((each.stat().st_mtime, each))
        return max(found)[1] if found else None

    def collect_study_files(self) -> None:
        """Collective. Sends rank 0 what the ranks on other disks have recorded for a study."""
        if self.disks.are_separate and (placement := os.environ.get("LOCKSTEP_PLACEMENT")):
            self.disks.collect(Path(placement), f"{self.path}/ranks/")
            traffic = os.environ["LOCKSTEP_TRAFFIC"]
            self.disks.collect(Path(f"{traffic}{self.rank}"), traffic)

    def refuse(self, error: LockstepError) -> NoReturn:
        """Collective. Ends the job with a checkpoint error, before the script has started."""
        self.report_common(error, "checkpoint error")
        self._end_before_start(error)

    def report_common(self, error: LockstepError, kind: str) -> None:
        """Records an error that all ranks have, and prints it once per terminal."""
        if self.rank == 0:
            self.record(**_failure_fields(error, f"{kind}: {error.message}"))
        if self.has_terminal:
            _print_error(error, kind + self._first_host())

    def _first_host(self) -> str:
        """Returns the origin of an error that rank 0 reports, if the job has several hosts."""
        return f" [rank 0 on {self.groups.hosts[0]}]" if len(set(self.groups.hosts)) > 1 else ""

    def _end_before_start(self, error: LockstepError) -> NoReturn:
        self.groups.close(error.status)
        sys.exit(error.status)

    def note(self, text: str) -> None:
        """Prints a message on rank 0 only."""
        if self.rank == 0:
            self.print(text)

    def detail(self, text: str) -> None:
        """Like note(), but under compress.name=auto only the log gets it, unless it warns."""
        if self.rank == 0:
            self.output.detail(text)

    def print(self, text: str) -> None:
        """Prints a message to standard error and the log."""
        self.output.print(text)

    def flush(self) -> None:
        """Writes incomplete lines, such as those of a progress indicator."""
        for stream in self.streams:
            with contextlib.suppress(OSError, ValueError):  # closed by the script
                stream.flush()

    def record(self, **fields: object) -> None:
        """Writes outcome.json, unless this launch already has a result."""
        if job.hosts is not None and job.hosts.lifeline is not None:
            job.hosts.lifeline.outcome = fields
        text = json.dumps({**fields, "launch": self.launch, "step": self.step}, ensure_ascii=False)
        library().lockstep_private_end_run(os.fsencode(self.path), text.encode(errors="replace"))

    def abort(self, error: LockstepError, clean_up: Callable[[], None] | None = None) -> NoReturn:
        """Ends the job after calling `clean_up`. Of the ranks that fail, the first one reports."""
        reports = self._becomes_reporter()
        if reports:
            self._report(error)
        else:
            with contextlib.suppress(OSError):
                os.write(self.log, f"{error}\n".encode(errors="replace"))
        # The clean-up may wait for other ranks, so a timer limits it.
        limit_s = CLEAN_UP_S if reports else LET_REPORTER_ABORT_S
        limit = threading.Timer(limit_s, self.groups.abort, [error.status])
        limit.daemon = True
        limit.start()
        if clean_up is not None:
            clean_up()
        if self.groups.world.place.size > 1:
            time.sleep(LET_OTHERS_CLEAN_UP_S if reports else LET_REPORTER_ABORT_S)
        self.groups.abort(error.status)

    def _report(self, error: LockstepError) -> None:
        """Records and prints the error that ends the job."""
        host = socket.gethostname()
        where = f" [rank {self.rank} on {host}]" if self.groups.world.place.size > 1 else ""
        script_exit = error.message.startswith(OWN_EXIT)
        kind = "script" if script_exit else FAULTS.get(error.status, "script")
        prefix = f"{kind} error{where}: "
        self.record(
            **_failure_fields(error, prefix + error.message),
            failed_host=host if error.status == UNFIT else self._suspected_host(),
            script_exit=script_exit,
        )
        self.print(f"{prefix}{error}")
        self.observers.after_final_report()
        _write_error_file(error, prefix + error.message)

    def _follow(self, outcome: Outcome) -> None:
        """Reports on this host why another rank has ended a job without MPI."""
        flush_streams()
        self.observers.before_abort()
        self.tell_reason(outcome["reason"] if outcome["status"] == "stopped" else "")
        if self.rank == 0:
            self.record(**outcome)
        if self._is_first():
            self.print(describe(outcome))

    @staticmethod
    def tell_reason(reason: str) -> None:
        """Tells the agent that the job is ending, and which request, if any, stops it."""
        if job.hosts is not None:
            job.hosts.tell_agent(reason=reason)

    def _suspected_host(self) -> str:
        return self.groups.lost_host() if self.blamed_host is None else self.blamed_host

    def print_stop(self, reason: str, steps: int) -> None:
        """Prints that the job has stopped after this number of steps of the launch."""
        step = training_step(steps)
        position = f", at step {step} of the training" if step != steps else ""
        self.print(f"stopped by {reason} after {steps} steps{position}")

    def abort_stopped(self, reason: str) -> NoReturn:
        """Ends the job at once with the exit code of a stop, so that it can be started again."""
        self.tell_reason(reason)
        if self._becomes_reporter():
            self.record(status="stopped", exit_code=STOPPED, reason=reason)
            self.print_stop(reason, self.step)
            self.observers.on_abrupt_stop()
            self.observers.after_final_report()
            time.sleep(LET_OTHERS_CLEAN_UP_S)
        else:
            self.observers.on_abrupt_stop()
            time.sleep(LET_REPORTER_ABORT_S)
        self.groups.abort(STOPPED)

    def _becomes_reporter(self) -> bool:
        """Returns whether this rank is the first to abort the job, and so has to report why."""
        # The lock is never released, so any other thread that fails waits for the process to end.
        self.aborting.acquire()
        flush_streams()
        self.observers.before_abort()
        return self._is_first()

    def _is_first(self) -> bool:
        """Claims the report of the job's end, and returns whether this rank has won it. One rank of
        the job wins, or without MPI one per host; all do if the marker cannot be written."""
        node = f"-{job.hosts.arrival.nodes[self.rank]}" if job.hosts else ""
        try:
            Path(self.path, f".reporter-{self.launch}{node}").touch(exist_ok=False)
        except OSError as error:
            return not isinstance(error, FileExistsError)
        return True
