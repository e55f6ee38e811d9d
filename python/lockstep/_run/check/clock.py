"""Waits for the launches of a check within its time limit, and shows their progress on standard
error."""

from __future__ import annotations

import subprocess
import sys
import time

from .descendants import program_names
from .journal import Journal

# A complete check has at least this many launches. Each may spend its share of the time limit
# without making a step.
FEWEST_LAUNCHES = 4
STOP_WITHIN_S = 120  # the time to exit after the stop signal, as in the first launch of a Slurm job
POLL_S = 0.05
SHOW_ON_TERMINAL_S = 1  # on a terminal, each progress line overwrites the previous one
SHOW_IN_FILE_S = 30
COMPILERS = {"ninja", "cc1plus", "nvcc"}
ERASE_LINE = "\r\x1b[K"


class OutOfTime(Exception):
    """The check as a whole has reached --time-limit."""


class Clock:
    """Enforces the time limits of one check, and shows its progress."""

    def __init__(self, limit_min: float) -> None:
        self.limit_min = limit_min
        self.began = time.monotonic()
        self.launches = 0
        self.on_terminal = sys.stderr.isatty()

    def wait(self, process: subprocess.Popen[bytes], journals: list[Journal], purpose: str) -> str:
        """Waits for a launch. Returns an empty string if it has exited, or else why it must be
        killed.

        Raises OutOfTime at the time limit of the whole check.
        """
        self.launches += 1
        try:
            return self._wait(process, journals, f"launch {self.launches}, {purpose}")
        finally:
            if self.on_terminal:
                print(ERASE_LINE, end="", file=sys.stderr, flush=True)

    def _wait(self, process: subprocess.Popen[bytes], journals: list[Journal], title: str) -> str:
        limit_s = 60 * self.limit_min
        idle_limit_s = limit_s / FEWEST_LAUNCHES
        steps = 0
        is_compiling = False
        progressed = unsignalled = next_look = next_line = time.monotonic()
        while process.poll() is None:
            now = time.monotonic()
            earlier_steps = steps
            steps = max(len(each.update().steps) for each in journals)
            if now >= next_look:
                next_look = now + SHOW_ON_TERMINAL_S
                is_compiling = not COMPILERS.isdisjoint(program_names())
            if now >= next_line:
                next_line = now + (SHOW_ON_TERMINAL_S if self.on_terminal else SHOW_IN_FILE_S)
                self._show(title, "compiling" if is_compiling else f"step {steps}")
            if steps > earlier_steps or is_compiling:
                progressed = now
            if not any("signal_at" in each.events for each in journals):
                unsignalled = now
            if now - unsignalled > STOP_WITHIN_S:
                return f"the script has not ended within {STOP_WITHIN_S} s of the stop signal"
            if now - progressed > idle_limit_s:
                return (
                    f"the script has made no step of a torch.optim optimizer for {idle_limit_s:g} s"
                )
            if now - self.began > limit_s:
                raise OutOfTime(f"the check has not finished within {self.limit_min:g} min")
            time.sleep(POLL_S)
        return ""

    def _show(self, title: str, activity: str) -> None:
        elapsed_s = time.monotonic() - self.began
        line = (
            f"running   {title}: {activity} ({elapsed_s:.0f} s of at most {self.limit_min:g} min)"
        )
        text = ERASE_LINE + line if self.on_terminal else line + "\n"
        print(text, end="", file=sys.stderr, flush=True)
