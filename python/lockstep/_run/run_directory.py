"""The run directory of a script: its logs, its outcome, and the one report of a failure."""

from __future__ import annotations

import contextlib
import faulthandler
import io
import json
import os
import socket
import sys
import threading
import time
import uuid
from collections.abc import Callable
from ctypes import byref, c_char_p
from pathlib import Path
from typing import Any, NoReturn

import torch

from .._base.kept.access import OWNER
from .._base.kept.code import write_json
from .._base.library import (
    COMMUNICATION,
    CONFIG,
    DATA,
    DEVICE,
    DIVERGED,
    UNFIT,
    LockstepError,
    check,
    library,
)
from . import patches
from .distributed.groups import Groups
from .exits import flush_streams
from .options import SCRIPT_FILE, Options
from .script import OWN_EXIT

STOPPED = 75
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


class Tee(io.FileIO):
    """A standard stream that is also appended to a log. Unlike a pipe, it stays a terminal if it is
    one."""

    def __init__(self, descriptor: int, log: int) -> None:
        super().__init__(descriptor, "w", closefd=False)
        self.log = log
        self.name = "<stdout>" if descriptor == 1 else "<stderr>"

    def write(self, data: Any) -> int:
        rest = memoryview(data).cast("B")
        size = len(rest)
        with contextlib.suppress(OSError):  # a full disk must not end the training
            os.write(self.log, rest)
        while rest:
            rest = rest[super().write(rest) or 0 :]
        return size


def _copy_streams(log: int, ranks: int) -> tuple[io.TextIOWrapper, ...]:
    """torchrun's streams are unbuffered. Several ranks write whole lines instead, which then do not
    mix."""
    streams = tuple(
        io.TextIOWrapper(
            Tee(number, log),
            old.encoding,
            old.errors,
            line_buffering=True,
            write_through=ranks == 1,
        )
        for number, old in ((1, sys.stdout), (2, sys.stderr))
    )
    for name, stream in zip(("stdout", "stderr"), streams):
        vars(stream)["mode"] = "w"
        patches.assign(f"sys.{name}", stream)
        patches.assign(f"sys.__{name}__", stream)
    os.register_at_fork(before=flush_streams)  # or the child would write an incomplete line again
    return streams


def _failure_fields(error: LockstepError, reason: str) -> dict[str, object]:
    return dict(
        status="failed", exit_code=error.status, reason=reason, error=error.message, hint=error.hint
    )


def _write_error_file(error: LockstepError, reason: str) -> None:
    """As cli/dispatch.cpp does, for `lockstep scale`."""
    with (
        contextlib.suppress(KeyError, OSError),
        open(os.environ["LOCKSTEP_ERROR_FILE"], "x") as file,
    ):
        json.dump(_failure_fields(error, reason), file)


def _print_error(error: LockstepError, kind: str) -> None:
    print(f"lockstep: {kind}: {error}", file=sys.stderr, flush=True)
    _write_error_file(error, f"{kind}: {error.message}")


def _earlier_launches(path: Path) -> int:
    with contextlib.suppress(OSError, ValueError, TypeError, AttributeError):
        return int(json.loads((path / SCRIPT_FILE).read_text()).get("restarts", 0)) + 1
    return 0


class RunDirectory:
    """Copies this rank's output to its log, and records how the job has ended."""

    def __init__(self, options: Options, groups: Groups) -> None:
        """Collective. Raises on all ranks if rank 0 cannot create or lock it."""
        self.groups = groups
        self.rank = groups.world.place.rank
        self.step = 0
        self.report_loss: Callable[[], None] = lambda: None  # of steps, after a stop
        self.announce_end: Callable[[], None] = lambda: None  # to the other ranks, before an abort
        self.flush_metrics: Callable[[], None] = lambda: None  # before an abort
        self.blamed_host: str | None = None  # in place of the host of a lost rank
        self.aborting = threading.RLock()
        opened = groups.world.allgather_object(self._open(options) if self.rank == 0 else None)[0]
        if isinstance(opened, LockstepError):
            if self.rank == 0:
                _print_error(opened, "config error" if opened.status == CONFIG else "busy error")
            self._end_before_start(opened)
        assert opened is not None
        self.path, self.launch = opened
        os.makedirs(self.path, exist_ok=True)  # if the nodes share no file system
        try:
            self.log = os.open(
                f"{self.path}/rank-{self.rank}.log", os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o666
            )
        except OSError:  # a full disk must not end the training
            self.log = os.open(os.devnull, os.O_WRONLY)
        # If the script wraps them again, collecting these would close the streams.
        self.streams = _copy_streams(self.log, groups.world.place.size)
        faulthandler.enable(2)

    @staticmethod
    def _open(options: Options) -> tuple[str, str] | LockstepError:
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
            check(library().lockstep_private_open_run(*texts, byref(created)))
            path = Path(os.fsdecode(created.value or b"")).absolute()
            (path / "config.yaml").write_text(config)
            restarts = _earlier_launches(path)
            # An argument may be a password or a token.
            write_json(path / SCRIPT_FILE, {**facts, "restarts": restarts}, indent=2, readers=OWNER)
            for stale in (*path.glob(".reporter-*"), *path.glob("summary.json")):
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

    def refuse(self, error: LockstepError) -> NoReturn:
        """Collective. Ends the job with a checkpoint error, before the script has started."""
        self.report_common(error, "checkpoint error")
        self._end_before_start(error)

    def report_common(self, error: LockstepError, kind: str) -> None:
        """For an error that all ranks have."""
        if self.rank == 0:
            self.record(**_failure_fields(error, f"{kind}: {error.message}"))
            _print_error(error, kind)

    def _end_before_start(self, error: LockstepError) -> NoReturn:
        self.groups.close(error.status)
        sys.exit(error.status)

    def note(self, text: str) -> None:
        """Only rank 0 prints. Standard output belongs to the script."""
        if self.rank == 0:
            self.print(text)

    def print(self, text: str) -> None:
        data = f"lockstep: {text}\n".encode(errors="replace")
        with contextlib.suppress(OSError):
            Tee(2, self.log).write(data)  # the script may have redirected sys.stderr

    def flush(self) -> None:
        """Writes incomplete lines, such as those of a progress indicator."""
        for stream in self.streams:
            with contextlib.suppress(OSError, ValueError):  # closed by the script
                stream.flush()

    def record(self, **fields: object) -> None:
        """Writes outcome.json, unless this launch already has a result."""
        text = json.dumps({**fields, "launch": self.launch, "step": self.step}, ensure_ascii=False)
        library().lockstep_private_end_run(os.fsencode(self.path), text.encode(errors="replace"))

    def abort(self, error: LockstepError, clean_up: Callable[[], None] = lambda: None) -> NoReturn:
        """Ends the job. Of the ranks that fail, the first one reports."""
        if reports := self._becomes_reporter():
            where = (
                f" [rank {self.rank} on {socket.gethostname()}]"
                if self.groups.world.place.size > 1
                else ""
            )
            kind = (
                "script"
                if error.message.startswith(OWN_EXIT)
                else FAULTS.get(error.status, "script")
            )
            reason = f"{kind} error{where}: "
            self.record(
                **_failure_fields(error, reason + error.message),
                failed_host=socket.gethostname()
                if error.status == UNFIT
                else self._suspected_host(),
                script_exit=error.message.startswith(OWN_EXIT),
            )
            self.print(f"{reason}{error}")
            self.announce_end()
            _write_error_file(error, reason + error.message)
        else:
            with contextlib.suppress(OSError):
                os.write(self.log, f"{error}\n".encode(errors="replace"))
        limit = threading.Timer(
            CLEAN_UP_S if reports else LET_REPORTER_ABORT_S, self.groups.abort, [error.status]
        )
        limit.daemon = True
        limit.start()
        clean_up()  # it may wait for other ranks
        if self.groups.world.place.size > 1:
            time.sleep(LET_OTHERS_CLEAN_UP_S if reports else LET_REPORTER_ABORT_S)
        self.groups.abort(error.status)

    def _suspected_host(self) -> str:
        return self.groups.lost_host() if self.blamed_host is None else self.blamed_host

    def abort_stopped(self, reason: str) -> NoReturn:
        """Ends the job at once, as one that can be started again."""
        if self._becomes_reporter():
            self.record(status="stopped", exit_code=STOPPED, reason=reason)
            self.print(f"stopped by {reason} after {self.step} steps")
            self.report_loss()
            self.announce_end()
            time.sleep(LET_OTHERS_CLEAN_UP_S)
        else:
            self.report_loss()
            time.sleep(LET_REPORTER_ABORT_S)
        self.groups.abort(STOPPED)

    def _becomes_reporter(self) -> bool:
        self.aborting.acquire()  # any other thread that fails waits for the end of the process
        flush_streams()
        self.flush_metrics()
        try:
            Path(self.path, f".reporter-{self.launch}").touch(exist_ok=False)
        except OSError as error:
            return not isinstance(error, FileExistsError)
        return True
