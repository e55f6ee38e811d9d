"""Notes the step at each call of torch.distributed.checkpoint.async_save().

The checkpoint holds the state of that step, although its files are written during later steps.
"""

from __future__ import annotations

import collections
import functools
import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

from .. import patches
from .record import MOST_SAVES

PACKAGE = "torch.distributed.checkpoint"


class Call(NamedTuple):
    """One call of async_save()."""

    directory: Path
    time_s: float  # the time of the call, comparable with modification times
    step: int


class AsyncSaves:
    """Records this rank's calls of async_save()."""

    def __init__(self, moment: Callable[[], tuple[float, int]], on_saved: Callable[[Call], None]):
        """`moment` returns the time and the step. Any thread may call `on_saved`."""
        self.moment = moment
        self.on_saved = on_saved
        self.calls: collections.deque[Call] = collections.deque(maxlen=MOST_SAVES)
        self.unfinished: list[Call] = []

    def install(self) -> None:
        """Patches async_save() now if its package is imported, and otherwise at that import."""
        patches.after_import(PACKAGE, self._patch)

    def _patch(self) -> None:
        if hasattr(sys.modules[PACKAGE], "async_save"):  # from PyTorch 2.3 on
            patches.wrap(f"{PACKAGE}.async_save", self._save)

    def _save(self, async_save: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        """Calls async_save(), and records the call and its completion."""
        of_writer = getattr(options.get("storage_writer"), "path", "")
        directory = os.path.abspath(str(options.get("checkpoint_id") or of_writer or "?"))
        call = Call(Path(directory), *self.moment())
        self.calls.append(call)
        self.unfinished.append(call)
        try:
            result = async_save(*arguments, **options)
        except BaseException:
            self.unfinished.remove(call)
            raise
        future = getattr(result, "upload_completion", result)
        future.add_done_callback(functools.partial(self._finish, call))
        return result

    def _finish(self, call: Call, future: Any) -> None:
        self.unfinished.remove(call)
        if not future.cancelled() and future.exception() is None:
            self.on_saved(call)

    def step_of(self, checkpoint: Path, written_s: float) -> int | None:
        """Returns the step of the last call that may have written this checkpoint, if any has."""
        for call in reversed(list(self.calls)):
            if call.directory.is_relative_to(checkpoint) and call.time_s <= written_s:
                return call.step
        return None
