"""The last lines of a run with a setting that saves bytes: what it has sent, what the audit has
found, and where the results are."""

from __future__ import annotations

from pathlib import Path

from torch.optim import Optimizer

from ..._base.audit.levels import Findings
from ..._base.run_files import TOTALS_FILE
from ..calls.ledger import NEGLIGIBLE, OTHER
from ..distributed.context import Context
from ..observers import Observer
from ..output import LONGEST_BRIEF_TEXT, shortest_name

ROUNDS_PER_STORE = 12  # rounds of supervision; a launch that is killed loses the bytes since then


def _audit_text(findings: Findings) -> str:
    if findings.failure:
        return "the audit has failed and turned compression off; see the warning above"
    steps = "1 step" if findings.steps == 1 else f"{findings.steps} steps"
    if not findings.flagged:
        return f"the audit of {steps} has found no harm"
    tensors = "1 tensor" if len(findings.flagged) == 1 else f"{len(findings.flagged)} tensors"
    return f"the audit of {steps} has found that {tensors} needed more bits"


class Receipt(Observer):
    def __init__(self, context: Context) -> None:
        self.context, self.totals = context, context.totals
        self.is_due = context.directory.rank == 0 and (
            context.compresses
            or (bool(context.options.lossless) and len(context.groups.everyone) > 1)
        )
        self.rounds = 0
        self.level = context.label  # of the current step

    def install(self) -> None:
        """Begins to count. A rule reports its own share instead, which no call shows."""
        if self.is_due:
            self.totals.begin(Path(self.context.directory.path, TOTALS_FILE))

    def after_step(self, step: int, optimizer: Optimizer) -> None:
        if self.context.groups.own_loop:  # its exchange is not counted
            self.totals.is_counting = False
        self.totals.end_step(self.level)
        level = self.context.findings.level
        self.level = self.context.label if level in ("", "none") else level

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

    def _whole_run(self) -> str:
        if not (text := self.totals.text()):
            return ""
        totals = self.totals.fields()
        has_probed = totals["sent_bytes"] > (1 + NEGLIGIBLE) * totals["exact_bytes"]
        is_auto = self.context.options.compression.levels
        reason = "; the rest has measured the link" if has_probed and is_auto else ""
        place = "on the simulated link, " if self.context.options.simulated_link else ""
        return f"{place}this run has {text}{reason}"

    def _steady_steps(self) -> str:
        """Returns the share of the last steps, and what they send most of if they send several
        kinds. It names that kind's source if there is room."""
        text, ledger = self.totals.steady_text(), self.context.ledger
        if not text or (largest := ledger.largest()) is None:
            return text
        name, share, source = largest
        if name != OTHER and len(ledger.by_kind()) == 1:
            return text
        text += f"; {100 * share:.0f} % of them are {'other tensors' if name == OTHER else name}"
        with_source = f"{text} ({source})"
        return with_source if len(with_source) <= LONGEST_BRIEF_TEXT else text

    def _results(self) -> str:
        context, findings = self.context, self.context.findings
        text = f"the results are in {shortest_name(context.directory.path)}"
        if context.directory.disks.are_separate:
            text += f" on {context.groups.hosts[0]}"
        if findings.failure or (findings.steps and context.has_all_findings):
            return f"{_audit_text(findings)}; {text}"
        return text

    def print(self) -> None:
        if self.is_due:
            for line in filter(None, (self._whole_run(), self._steady_steps(), self._results())):
                self.context.directory.print(line)
