"""Reports the values of --set that have no effect on a script.

The library records which settings its connections and exchanges read. This module adds those
that Python reads itself.
"""

from __future__ import annotations

from collections.abc import Sequence

import torch
from torch.optim import Optimizer

from ..._base.library import ask_private
from ..._base.messages import listing
from ..._base.relaxed.registry import rules
from ..._base.settings import for_library, setting_list, without
from ..calls.lane import Lane
from ..distributed import nccl_algorithm, nccl_sockets
from ..distributed.context import Context
from ..observers import Observer

FIRST_UNTESTED = "2.17.0.dev0"  # release of PyTorch
EXPECTED_BY_STEP = 3  # a model to compress exists by then
LANES_BY_STEP = 12  # the script's own sums have been observed by then


class Settings(Observer):
    """Notes the unused settings once the script's first steps have set up all communication."""

    def __init__(self, context: Context, lanes: Sequence[Lane]) -> None:
        """`lanes` is the list in which those of the script's own sums appear."""
        self.context, self.lanes = context, lanes
        self.directory = context.directory
        options, ranks = context.options, len(context.groups.everyone)
        self.is_reported = False
        self.unused_by_rule: list[str] = []
        self.reaches_nccl = False  # allreduce.name has selected an algorithm of NCCL
        # The supervisor reads the settings of the section `run` on every route.
        self.settings = without("run", for_library(options.settings))
        self.link = options.simulated_link if ranks > options.ranks_per_link else ""

    def install(self, unused_by_rule: dict[str, str]) -> None:
        """Sets NCCL's variables, and prints the notes that are known before the script starts."""
        nccl_algorithm.select(self.settings.get("allreduce.name", ""))
        if self.context.compresses:
            nccl_sockets.set_defaults(self.context.groups.hosts)
        self.unused_by_rule = list(unused_by_rule)
        for note in unused_by_rule.values():
            self.context.note_once(note)
        if torch.__version__ >= FIRST_UNTESTED:
            self.directory.note(
                f"Lockstep has not been tested with PyTorch {torch.__version__}; a feature that "
                "lacks something there says so, and stays off"
            )
        if self.link:
            self.directory.detail(
                f"a simulated link of {self.link} delays the collectives that Lockstep executes, "
                "but not those of NCCL or Gloo"
            )

    def after_step(self, step: int, optimizer: Optimizer | None = None) -> None:
        awaits_lanes = self.lanes or "collectives.lossless" in self.context.options.settings
        if self.is_reported or step < (LANES_BY_STEP if awaits_lanes else EXPECTED_BY_STEP):
            return
        # A synchronisation rule reads the settings of its exchange at its first outer step.
        has_exchanged = all(each.outer.last_share for each in rules())
        if has_exchanged and all(each.is_settled for each in self.context.averages):
            self.is_reported = True
            self.report()

    def report(self) -> list[str]:
        """Prints each note once, and returns the keys that have had no effect so far."""
        if self.directory.has_attached_ranks():  # those report on their settings themselves
            return self._report_withheld()
        self.context.warn_if_unused()
        if not self.settings:
            return []
        if note := nccl_algorithm.effect():
            self.reaches_nccl = True
            self.context.note_once(note)
        notes = ask_private("unused_settings", setting_list(self.settings))
        is_read = {"allreduce.name": self.reaches_nccl, "debug.ranks_per_node": self.context.shards}
        unused = [key for key in notes if not (is_read.get(key) or self.context.has_read(key))]
        for key in unused:
            if notes[key] and not self.context.has_warned_about(key):
                self.directory.note(notes[key])
        return unused

    def _report_withheld(self) -> list[str]:
        options = self.context.options
        withheld = [e for e in without("run", options.settings) if f"{e}=" not in options.inherited]
        if withheld:
            self.context.warn_once(
                f"the ranks that the script has started do not get {listing(withheld)}, for which "
                "`lockstep run` must start each rank"
            )
        return withheld

    def finish(self) -> dict[str, object]:
        """Returns fields of summary.json."""
        unused = self.report() + self.unused_by_rule
        self.context.warn_about_lines()
        fields: dict[str, object] = {"unused_settings": unused} if unused else {}
        if self.link and "debug.link" not in unused:
            fields["simulated_link"] = self.link
        return fields
