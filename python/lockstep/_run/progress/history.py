"""Logs the saves and the compression levels of a script in metrics.jsonl, which all its launches
share. Their steps count from the start of the run, as those of its report do."""

from __future__ import annotations

import contextlib
import json
from pathlib import Path
from typing import Any

from ..._base.run_files import METRICS_FILE


def logged_steps(directory: Path) -> int:
    """Returns the number of steps that the launches have logged so far."""
    with contextlib.suppress(OSError), open(directory / METRICS_FILE, "rb") as log:
        return sum(line.startswith(b'{"event": "step"') for line in log)
    return 0


class History:
    """Create it before the first step of a launch."""

    def __init__(self, directory: Path) -> None:
        self.file = directory / METRICS_FILE
        self.earlier_steps = logged_steps(directory)
        self.written: set[str] = set()

    def add(self, levels: list[tuple[int, str]], save: dict[str, Any]) -> None:
        """Appends those of this launch's levels and latest save that are new."""
        first = self.earlier_steps
        events = [dict(event="level", step=first + step, text=level) for step, level in levels]
        if save:
            events.append(dict(event="save", step=first + save["step"], path=save["path"]))
        lines = [json.dumps(event) + "\n" for event in events]
        if new := "".join(line for line in lines if line not in self.written):
            with contextlib.suppress(OSError), open(self.file, "ab", buffering=0) as log:
                log.write(new.encode())  # a full disk must not end the training
        self.written = set(lines)
