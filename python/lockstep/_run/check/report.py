"""The lines and the exit code of `lockstep check`, in the format of tools/check/verdict.cpp."""

from __future__ import annotations

import re
from pathlib import Path

from ..script import OWN_EXIT
from .comparison import Difference
from .journal import REFUSED
from .trial import Launch

WRONG = 1  # the exit code for a result that would be wrong although nothing fails
INDENT = " " * 10
TRACEBACK_LINES = 6
DENIED = re.compile(r"Permission denied|Read-only file system|Invalid cross-device link")
# its report follows the script's output
LAUNCHER = re.compile(r"MPI_ABORT|Primary job|mpirun |prterun |Abort\(|=+$")
COLOUR = re.compile(r"\x1b\[[\d;]*m")
OWN_FRAME = re.compile(r' *File "(?!.*-packages/)')
PASS_TMP = (
    "if the check could not redirect this output, pass its path to the script below {tmp}, as in "
    "--out {tmp}/out"
)


def shown(path: Path) -> str:
    return str(path.relative_to(Path.cwd()) if path.is_relative_to(Path.cwd()) else path)


def _last_lines(details: list[str], summary: str) -> list[str]:
    """Without the line of a traceback that repeats the summary. A long message does not displace
    the script's frame."""
    lines = [
        each
        for each in details
        if each.strip() and not summary.endswith(": " + each.partition(": ")[2])
    ]
    earlier, last = lines[:-TRACEBACK_LINES], lines[-TRACEBACK_LINES:]
    if any(map(OWN_FRAME.match, last)):
        return last
    return [*list(filter(OWN_FRAME.match, earlier))[-1:], *last]


class Report:
    """Prints each line at once, and counts the problems."""

    def __init__(self) -> None:
        self.problems = 0
        self.failures = 0  # among the problems
        self.error_code = 0

    def line(self, level: str, topic: str, text: str, hint: str = "") -> None:
        self.problems += level in ("warning", "FAILED")
        if level == "FAILED":
            self.failures += 1
        text = (f"{topic}: " if topic else "") + text + (f"\nhint: {hint}" if hint else "")
        print(f"{level:9} {text}".replace("\n", "\n" + INDENT), flush=True)

    def difference(self, difference: Difference) -> None:
        self.line(difference.level, difference.topic, difference.text, difference.hint)

    def error(self, topic: str, launch: Launch, hint: str = "") -> None:
        """For a launch that has failed. `hint` applies unless the error suggests a better one."""
        self.error_code = self.error_code or (
            WRONG if launch.timeout else launch.outcome.get("exit_code", launch.code)
        )
        summary, *details = str(
            launch.timeout or launch.outcome.get("reason") or ""
        ).splitlines() or [""]
        if launch.timeout or not summary or OWN_EXIT in summary:
            details = [
                each
                for each in launch.output
                if each.strip(" -") and not each.startswith("lockstep: ")
            ]
            details = details[
                : next((i for i, each in enumerate(details) if LAUNCHER.match(each)), None)
            ]
        summary = summary or f"the process ended with exit code {launch.code}"
        text = COLOUR.sub("", "\n".join([summary, *_last_lines(details, summary)]))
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
        self.line("FAILED", topic, text, launch.outcome.get("hint") or hint)

    def verdict(self) -> int:
        """Returns the exit code."""
        self.line(
            "verdict", "", f"{self.problems} problem(s)" if self.problems else "no problem found"
        )
        return self.error_code or (WRONG if self.problems else 0)
