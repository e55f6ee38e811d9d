"""What a rank writes to the terminal and to its log.

The log has every line. Under compress.name=auto the terminal is *brief*: a healthy run shows its
first line, at most two *remarks* and the receipt, and the *details* are only in the log.
"""

from __future__ import annotations

import contextlib
import io
import os
import sys
from typing import Any

from . import patches
from .exits import flush_streams

PREFIX = "lockstep: "
LONGEST_BRIEF_TEXT = 159 - len(PREFIX)
MOST_REMARKS = 2


def _write_all(file: io.FileIO, data: Any) -> None:
    rest = memoryview(data).cast("B")
    while rest:
        rest = rest[io.FileIO.write(file, rest) or 0 :]


class Tee(io.FileIO):
    """A standard stream that is also appended to a log. Unlike a pipe, it stays a terminal if it is
    one."""

    def __init__(self, descriptor: int, log: int) -> None:
        super().__init__(descriptor, "w", closefd=False)
        self.log = log
        self.name = "<stdout>" if descriptor == 1 else "<stderr>"

    def write(self, data: Any) -> int:
        with contextlib.suppress(OSError):  # a full disk must not end the training
            os.write(self.log, data)
        _write_all(self, data)
        return memoryview(data).nbytes


def copy_streams(log: int, ranks: int) -> tuple[io.TextIOWrapper, ...]:
    """Replaces sys.stdout and sys.stderr by streams that also write to `log`, and returns them.

    A single rank's streams are unbuffered, as under torchrun. Several ranks write whole lines, so
    that their output does not mix.
    """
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
    # Without a flush, a forked child would write an incomplete line again.
    os.register_at_fork(before=flush_streams)
    return streams


class Output:
    """Prints Lockstep's own lines. Standard output belongs to the script, so they go to standard
    error."""

    def __init__(self, log: int, is_brief: bool) -> None:
        self.log, self.is_brief = log, is_brief
        self.topics: set[str] = set()  # of the remarks on the terminal

    def print(self, text: str, brief: str = "") -> None:
        """Writes a line to the terminal and the log. A brief terminal gets `brief`, if given."""
        self._append(text)
        self._show(brief if self.is_brief and brief else text)

    def detail(self, text: str) -> None:
        """Like print(), but a brief terminal gets the line only if it is a warning."""
        if not self.is_brief or text.startswith("warning:"):
            self.print(text)
        else:
            self._append(text)

    def remark(self, topic: str, text: str, brief: str) -> None:
        """Like detail(), but a brief terminal gets the first line on each of its first topics."""
        if topic in self.topics or len(self.topics) >= MOST_REMARKS:
            self.detail(text)
        else:
            self.topics.add(topic)
            self.print(text, brief)

    def _append(self, text: str) -> None:
        with contextlib.suppress(OSError):  # a full disk must not end the training
            os.write(self.log, _line(text))

    @staticmethod
    def _show(text: str) -> None:
        # The script may have redirected sys.stderr.
        with contextlib.suppress(OSError):
            _write_all(io.FileIO(2, "w", closefd=False), _line(text))


def _line(text: str) -> bytes:
    return f"{PREFIX}{text}\n".encode(errors="replace")


def shortest_name(path: str) -> str:
    """Returns the absolute or the relative form of a path, whichever is shorter."""
    try:
        return min(path, os.path.relpath(path), key=len)
    except OSError:  # the script has removed its working directory
        return path
