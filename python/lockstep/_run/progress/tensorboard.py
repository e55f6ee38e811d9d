"""Copies the lines of a script's metrics.jsonl to the TensorBoard sink of `lockstep train`."""

from __future__ import annotations

import collections
import json
import os
from ctypes import c_int64
from pathlib import Path

from ..._base.library import call_private
from .history import logged_steps


class TensorBoard:
    """Buffers lines for the sink. Any thread adds lines, and one thread at a time writes them."""

    def __init__(self, directory: Path) -> None:
        """Counts the steps of earlier launches, so that the curves continue them."""
        self.directory = directory
        self.lines: collections.deque[dict[str, object]] = collections.deque()
        self.earlier_steps = logged_steps(directory)

    def write(self) -> None:
        if lines := [self.lines.popleft() for _ in range(len(self.lines))]:
            path, text = os.fsencode(self.directory), json.dumps(lines).encode()
            call_private("tensorboard", path, c_int64(self.earlier_steps), text)
