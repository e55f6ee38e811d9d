"""Sends a script's check results to analysis/check/report.cpp, and describes failed launches.

That C++ code is the only writer of results: it formats the lines, and decides the verdict and the
exit code, for scripts as for model files. It runs as a child process.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import re
import socket
import subprocess

from ..._base.library import LockstepError
from ..restart.layout import shown
from ..script import OWN_EXIT
from .comparison import Difference
from .journal import REFUSED
from .trial import Launch

WRONG = 1  # kWrongExitCode in analysis/check/report.h
TRACEBACK_LINES = 6
DENIED = re.compile(r"Permission denied|Read-only file system|Invalid cross-device link")
# This matches the first line of the report that an MPI launcher appends to the script's output.
LAUNCHER = re.compile(r"MPI_ABORT|Primary job|mpirun |prterun |Abort\(|=+$")
COLOUR = re.compile(r"\x1b\[[\d;]*m")
OWN_FRAME = re.compile(r' *File "(?!.*-packages/)')  # a traceback's frame in the user's code
PASS_TMP = (
    "if the check could not redirect this output, pass its path to the script below {tmp}, as in "
    "--out {tmp}/out"
)


def _last_lines(details: list[str], summary: str) -> list[str]:
    """Returns the last lines of a traceback, except the line that repeats `summary`.

    If a long message has displaced all frames of the user's code, the last such frame is added.
    """
    lines = [
        each
        for each in details
        if each.strip() and not summary.endswith(": " + each.partition(": ")[2])
    ]
    earlier, last = lines[:-TRACEBACK_LINES], lines[-TRACEBACK_LINES:]
    if any(map(OWN_FRAME.match, last)):
        return last
    return [*list(filter(OWN_FRAME.match, earlier))[-1:], *last]


def _script_output(launch: Launch) -> list[str]:
    """Returns the lines that the script has printed, without those of Lockstep and the launcher."""
    lines = (
        each for each in launch.output if each.strip(" -") and not each.startswith("lockstep: ")
    )
    return list(itertools.takewhile(lambda each: not LAUNCHER.match(each), lines))


def _error_text(launch: Launch) -> str:
    """Returns why a launch has failed, followed by the end of its traceback or of its output."""
    reason = str(launch.timeout or launch.outcome.get("reason") or "")
    summary, *details = reason.splitlines() or [""]
    lacks_traceback = launch.timeout or not summary or OWN_EXIT in summary
    if lacks_traceback:
        details = _script_output(launch)
    summary = summary or f"the process ended with exit code {launch.code}"
    return COLOUR.sub("", "\n".join([summary, *_last_lines(details, summary)]))


class Report:
    """The connection to the process that prints the results. Call close() at the end."""

    def __init__(self, program: str) -> None:
        """Starts the printing process. `program` is the `lockstep` executable."""
        self.connection, other_end = socket.socketpair()
        with other_end:
            command = [program, "check", "--print-items"]
            self.writer = subprocess.Popen(command, stdin=other_end.fileno())
        self.problems = 0  # the warnings and failures that the writer has counted so far

    def close(self) -> None:
        """Ends the printing process. It prints no verdict unless verdict() was called."""
        self.connection.close()
        self.writer.wait()

    def _send(self, **item: object) -> bytes:
        """Returns the writer's reply to the item, which is empty if the writer has exited."""
        line = json.dumps(item, ensure_ascii=False) + "\n"
        with contextlib.suppress(ConnectionError), self.connection.makefile("rb") as replies:
            self.connection.sendall(line.encode(errors="replace"))
            return replies.readline()
        return b""

    def line(self, level: str, topic: str, text: str, hint: str = "", exit_code: int = 0) -> None:
        """Prints one result, and waits until it is written, so that no progress line overtakes it.

        The first `exit_code` other than 0 becomes the exit code of the check.
        """
        reply = self._send(level=level, topic=topic, text=text, hint=hint, exit_code=exit_code)
        if not reply:
            raise LockstepError("cannot print the results", "keep standard output open")
        self.problems = int(reply)

    def difference(self, difference: Difference) -> None:
        self.line(difference.level, difference.topic, difference.text, difference.hint)

    def error(self, topic: str, launch: Launch, hint: str = "") -> None:
        """Prints the error of a failed launch, with `hint` unless the error suggests a better
        one."""
        text = _error_text(launch)
        if launch.timeout and not launch.event("signal_at"):
            hint = (
                "the check needs an optimizer of torch.optim; if the script is only slow, raise "
                "--time-limit"
            )
        elif refused := launch.accesses(REFUSED):
            text = (
                f"the script opens '{shown(refused[0].path)}' for writing, which is too large to "
                f"copy\n{text}"
            )
            hint = (
                "open it read-only, or pass the script another path below {tmp}, as in --out "
                "{tmp}/out"
            )
        elif DENIED.search(text):
            hint = PASS_TMP
        elif "No space left" in text or "quota exceeded" in text:
            hint = "set TMPDIR to a directory with room for the script's checkpoints"
        exit_code = WRONG if launch.timeout else launch.outcome.get("exit_code", launch.code)
        self.line("FAILED", topic, text, launch.outcome.get("hint") or hint, exit_code or WRONG)

    def verdict(self) -> int:
        """Prints the verdict, and returns the exit code of the check."""
        self._send(level="verdict")
        code = self.writer.wait()
        return code if code >= 0 else 128 - code  # as a shell reports the end by a signal
