"""Reports the values of --set that have no effect on a script.

The library records which settings its connections and exchanges read. This module adds those
that Python reads itself.
"""

from __future__ import annotations

import json
from ctypes import byref, c_char_p

from torch.optim import Optimizer

from ..._base.group import setting_list
from ..._base.library import check, library
from ..distributed import compression
from ..observers import Observer
from ..options import Options
from ..run_directory import RunDirectory


class Settings(Observer):
    """Notes the unused settings once the script's first steps have set up all communication."""

    def __init__(self, options: Options, ranks: int, directory: RunDirectory) -> None:
        self.directory = directory
        # The supervisor reads the settings of the section `run` on every route.
        self.settings = {
            key: value for key, value in options.settings.items() if not key.startswith("run.")
        }
        self.link = options.simulated_link if ranks > options.ranks_per_link else ""

    def install(self) -> None:
        if self.link:
            self.directory.note(
                f"a simulated link of {self.link} delays the collectives that Lockstep executes, "
                "but not those of NCCL or Gloo"
            )

    def after_step(self, step: int, optimizer: Optimizer) -> None:
        if step == compression.EXPECTED_BY_STEP:
            self.report()

    def report(self) -> list[str]:
        """Prints each note once, and returns the keys that have had no effect so far."""
        if not self.settings:
            return []
        answer = c_char_p()
        check(
            library().lockstep_private_unused_settings(setting_list(self.settings), byref(answer))
        )
        notes = json.loads(answer.value or b"{}")
        unused = [key for key in notes if not compression.has_read(key)]
        for key in unused:
            if notes[key] and not compression.has_warned_about(key):
                self.directory.note(notes[key])
        return unused

    def finish(self) -> dict[str, object]:
        """Returns fields of summary.json."""
        unused = self.report()
        fields: dict[str, object] = {"unused_settings": unused} if unused else {}
        if self.link and "debug.link" not in unused:
            fields["simulated_link"] = self.link
        return fields
