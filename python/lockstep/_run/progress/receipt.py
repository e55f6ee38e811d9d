"""The last lines of a run with a setting that saves bytes: what it has sent, what the audit has
found, and where the results are."""

from __future__ import annotations

import os
from pathlib import Path

from torch.optim import Optimizer

from ..._base.audit.levels import Findings
from ..._base.run_files import TOTALS_FILE
from ..distributed.context import Context
from ..observers import Observer

ROUNDS_PER_STORE = 12  # rounds of supervision; a launch that is killed loses the bytes since then


def _audit_text(findings: Findings) -> str:
    if findings.failure:
        return "the audit has failed, so compression was turned off; see the warning above"
    steps = "1 step" if findings.steps == 1 else f"{findings.steps} steps"
    text = f"the audit has compared {steps} with exact sums"
    if not findings.flagged:
        return f"{text}, and found no harm"
    tensors = "1 tensor" if len(findings.flagged) == 1 else f"{len(findings.flagged)} tensors"
    return f"{text}, and found that {tensors} needed more bits"


def _shortest_name(path: str) -> str:
    try:
        return min(path, os.path.relpath(path), key=len)
    except OSError:  # the script has removed its working directory
        return path


class Receipt(Observer):
    def __init__(self, context: Context) -> None:
        self.context, self.totals = context, context.totals
        self.is_due = context.directory.rank == 0 and (
            context.compresses
            or (bool(context.options.lossless) and len(context.groups.everyone) > 1)
        )
        self.rounds = 0

    def install(self) -> None:
        """Begins to count. A rule reports its own share instead, which no call shows."""
        if self.is_due:
            self.totals.begin(Path(self.context.directory.path, TOTALS_FILE))

    def after_step(self, step: int, optimizer: Optimizer) -> None:
        if self.context.groups.own_loop:  # its exchange is not counted
            self.totals.is_counting = False
        self.totals.end_step()

    def before_abort(self) -> None:
        self.totals.store()

    def after_round(self) -> None:
        self.rounds += 1
        if self.rounds % ROUNDS_PER_STORE == 0:
            self.totals.store()

    def finish(self) -> dict[str, object]:
        """Returns fields of summary.json."""
        self.totals.store()
        return {"totals": fields} if (fields := self.totals.fields()) else {}

    def print(self) -> None:
        context = self.context
        if not self.is_due:
            return
        if text := self.totals.text():
            context.directory.print(f"this run has {text}")
        if context.findings.failure or (context.findings.steps and context.has_all_findings):
            context.directory.print(_audit_text(context.findings))
        context.directory.print(f"the results are in {_shortest_name(context.directory.path)}")
