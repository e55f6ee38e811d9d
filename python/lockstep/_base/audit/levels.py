"""The compressor of each tensor: the setting, the level that `auto` has selected, and what the
audit allows. The *levels* are none, int8, int4 and int2; limits.py defines a tensor's *limit*."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

import torch

from ..auto_compression import Choice
from ..compression_plan import CompressionPlan
from ..messages import listing
from ..stepping import is_capturing
from .audit import Audit, Share
from .limits import Advice, Limits

NO_OPTIMIZERS: Mapping[str, bool] = {}


@dataclass
class Findings:
    """The entry of summary.json on the audits of a job."""

    steps: int = 0  # those that were audited
    error_shares: dict[str, float] = field(default_factory=dict)  # the largest, by tensor
    lost_weights: dict[str, float] = field(default_factory=dict)  # likewise, as fractions
    flagged: dict[str, str] = field(default_factory=dict)  # with their compressors from then on
    failure: str = ""
    level: str = ""  # the latest of `auto`

    def add(self, name: str, share: float, lost: float) -> None:
        self.error_shares[name] = max(round(share, 4), self.error_shares.get(name, 0))
        self.lost_weights[name] = max(round(lost, 4), self.lost_weights.get(name, 0))

    def merge(self, other: Findings) -> None:
        for name, share in other.error_shares.items():
            self.add(name, share, other.lost_weights[name])
        self.flagged.update(other.flagged)
        self.failure = self.failure or other.failure


class Levels:
    """Applies `auto` and the audit to the compressors of one exchange."""

    def __init__(
        self,
        setting: CompressionPlan,
        choice: Choice,
        audit: Audit,
        findings: Findings,
        say: Callable[[str], None],
        period: int = 0,
        optimizers: Mapping[str, bool] = NO_OPTIMIZERS,
        overlaps: bool = True,
    ) -> None:
        """`say` prints a line once for all ranks. With a `period`, the exchange has the deltas of a
        rule. They get only the first check, because the error share matters only to gradients."""
        self.setting, self.choice, self.audit = setting, choice, audit
        self.findings, self.say, self.feeds_optimizer = findings, say, not period
        self.exact_steps = -(-setting.exact_steps // max(period, 1))  # those that are left
        # For each class of optimizer that takes the gradients, whether it is elementwise.
        self.optimizers = optimizers
        self.limits = Limits(setting.levels, "int4" if setting.has_rms else "int8", say)
        self.advice = Advice(setting, say)
        self.known: set[str] = set()  # the tensors that have been seen
        self.plans: dict[str, CompressionPlan] = {}  # by level, with the current limits
        self.shares: dict[str, tuple[float, int]] = {}  # what their share() returns
        self.is_captured = self.has_explained = False
        self.overlaps = overlaps  # with a compressor too
        self.is_leading = True  # its level is the job's
        self.ordered: CompressionPlan | None = None  # the job's plan, if `choice` is only a wish

    def resume(self, name: str, limits: Mapping[str, str]) -> None:
        """Continues `auto` from an earlier level."""
        self.choice.follow(name)
        self.limits.resume(limits, self.audit.steps)
        self._forget_plans()

    def _forget_plans(self) -> None:
        self.plans, self.shares = {}, {}

    @property
    def plan(self) -> CompressionPlan:
        """Returns the compressors that are in use now."""
        if self.choice.is_off:
            return self.setting.exact
        if self.ordered is not None:
            return self.ordered
        plan = self._plan_at(self.choice.name)
        return plan._replace(parts=self.choice.parts) if plan.label else plan

    def _plan_at(self, name: str) -> CompressionPlan:
        if name not in self.plans:
            self.plans[name] = self.setting._replace(name=name, finer=self.limits.finer_than(name))
        return self.plans[name]

    def _costs(self, parameters: Mapping[str, torch.Tensor]) -> list[dict[str, Any]]:
        """Returns the fields of a LevelCost for each level that `auto` may select."""
        clock, levels, costs = self.choice.clock, self.setting.levels, []
        if not all(self.optimizers.values()):
            levels = levels[:2]  # none and int8
        elif not self.optimizers:  # the script's own update is unknown
            levels = levels[:3]  # all but int2
        for plan in map(self._plan_at, levels):
            if plan.name not in self.shares:
                self.shares[plan.name] = plan.share(parameters, clock.width)
            share, values = self.shares[plan.name]
            cpu_values = values if clock.device.type == "cpu" else 0
            overlaps = not plan.label or (self.overlaps and plan.overlap)
            costs.append({"share": share, "cpu_values": cpu_values, "overlaps": overlaps})
        return costs

    def _explain_optimizers(self) -> None:
        """Logs once which optimizers may not be elementwise, and so keep `auto` at 8 bits."""
        names = sorted(name for name, is_known in self.optimizers.items() if not is_known)
        if names and not self.has_explained:
            self.has_explained = True
            self.say(
                f"compress.name=auto sends at least 8 bits, because {listing(names)} may lose "
                "accuracy with fewer, as Muon does. If it updates each weight separately, like "
                "Adam, compress.name=int4 is safe"
            )

    def turn_off(self, reason: str) -> None:
        self.say(f"warning: {self.plan.label or 'compression'} is turned off, because {reason}")
        self.choice.is_off = True

    def end_step(self, parameters: Mapping[str, torch.Tensor], counts: bool = True) -> bool:
        """Collective. Returns whether `plan` has changed. Only a pass that `counts` is one of the
        exact steps. Nothing changes after the capture of a CUDA graph, which uses the buffers."""
        if is_capturing() and not self.is_captured:
            self.is_captured = True
            self.choice.stop()
            self.say(
                f"the CUDA graph keeps compress.name={self.audit.plan.name}, and is not audited"
            )
        if self.is_captured:
            self.audit.restart(self.setting.exact, {})
            return False
        before, evaluated = self.plan, self.audit.evaluated
        self._admit(parameters)
        is_typical = self.audit.is_typical and before.name == self.choice.name
        is_typical = is_typical and not self.exact_steps
        if counts:
            self.exact_steps = max(self.exact_steps - 1, 0)
        has_moved = self.choice.end_step(lambda: self._costs(parameters), is_typical)
        shares = self.audit.end_step(waits=has_moved)  # a new exchange drops unfinished audits
        self.findings.steps += self.audit.evaluated - evaluated
        if self.audit.failure and not self.choice.is_off:
            self.findings.failure = self.audit.failure
            self.turn_off(
                f"{self.audit.failure}; training continues uncompressed, but the earlier steps "
                "stay in the weights"
            )
        elif self.feeds_optimizer:
            self._apply(shares)
        if self.setting.levels and self.is_leading:
            self.findings.level = self.plan.name
        if has_moved:
            self._explain_optimizers()
        return self.plan != before

    def _admit(self, parameters: Mapping[str, torch.Tensor]) -> None:
        """Gives new tensors their first limit, if `auto` decides on them."""
        if not self.feeds_optimizer:
            return
        if new := parameters.keys() - self.known:
            self.known |= new
            compressors = {name: self.setting.compressor_of(name, parameters[name]) for name in new}
            self.limits.admit([name for name, each in compressors.items() if each == "auto"])
            self._forget_plans()

    def _apply(self, shares: Mapping[str, Share]) -> None:
        """Moves the tensors of `auto` between levels, and warns about the errors of others."""
        limits, compressors = self.limits, self.audit.compressors
        own, named = {}, {}
        for name, share in shares.items():
            self.findings.add(name, share.error, share.lost)
            # After a resume, a new rule may name the compressor of a tensor that has a limit.
            if name in limits.coarsest and compressors[name] in limits.levels:
                own[name] = share
            else:
                named[name] = share
        if limits.update(own, compressors, self.audit.steps):
            self._forget_plans()
        if limits.is_harmed:
            self.audit.hurry()
        self.findings.flagged.update(limits.moved)
        if named:
            for name in self.advice.update(named, compressors):
                self.findings.flagged[name] = compressors[name]
