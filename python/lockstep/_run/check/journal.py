"""The journal of one rank in one launch: its steps and its file accesses, in the order in which
they happened.

Each entry is a letter and a text, and ends with a zero byte. The probe writes the steps, and
analysis/check/redirect writes the paths.
"""

from __future__ import annotations

import json
import os
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

STEP = "S"  # a JSON object with the state in one optimizer step; see probe.py
EVENT = "E"  # a JSON object, which updates Journal.events
WRITE = "W"
READ_USERS = "R"  # a read of a file that existed before the check
READ_OWN = "r"  # a read of a file that the trial has written
REFUSED = "X"  # a change that was refused, because the user's file is too large to copy

Record = dict[str, Any]


class Access(NamedTuple):
    """One use of a file, after `step` steps of the launch."""

    kind: str
    path: Path
    step: int


def append(path: Path, kind: str, record: Record) -> None:
    """Appends an entry to a journal with a single write, because child processes append to it
    too."""
    with open(path, "ab", buffering=0) as file:
        file.write(f"{kind}{json.dumps(record)}\0".encode())


@dataclass
class Journal:
    """The entries that have been read from a journal file so far."""

    path: Path
    steps: list[Record] = field(default_factory=list)
    events: Record = field(default_factory=dict)
    accesses: list[Access] = field(default_factory=list)
    position: int = 0

    def update(self) -> Journal:
        """Reads the complete entries that were appended since the last call, and returns self."""
        with open(self.path, "a+b") as file:
            file.seek(self.position)
            *entries, _ = file.read().split(b"\0")
        for entry in entries:
            self.position += len(entry) + 1
            self._add(chr(entry[0]), os.fsdecode(entry[1:]))
        return self

    def _add(self, kind: str, text: str) -> None:
        if kind == STEP:
            self.steps.append(json.loads(text))
        elif kind == EVENT:
            self.events.update(json.loads(text))
        else:
            self.accesses.append(Access(kind, Path(text), len(self.steps)))
