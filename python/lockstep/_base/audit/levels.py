"""The compressor of each tensor: the setting, the level that `auto` has selected, and what the
audit allows."""

from __future__ import annotations

import gc
import json
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, cast

import torch

from ..auto_compression import Choice
from ..compression_plan import FAR_OFF, CompressionPlan
from ..group import Group
from ..messages import listing
from ..stepping import is_capturing
from .audit import IN_A_ROW, Audit, Share

# Simulated trainings with a smaller error share kept their loss.
SHARE_LIMIT = 0.35
LOST_LIMIT = 0.04  # of a tensor's weights; the error share hides so small a part
LAYER_NUMBER = r"(?<![^.])\d+(?=\.)"
# `auto` takes int2 only after so many audits of int4, whose error share it at least doubles.
PROBATION, HEADROOM = 4, 2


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


def _exceeds(share: Share, is_suspect: bool) -> bool:
    """Returns whether the error is too large. Few audits overestimate it, so they need a margin.
    A tensor that has already left a level may lose no weight at all."""
    loses_weights = share.audits >= IN_A_ROW and share.lost > (0 if is_suspect else LOST_LIMIT)
    return loses_weights or share.mean > SHARE_LIMIT + (1 - SHARE_LIMIT) / share.audits


def _may_amplify_noise(optimizer: type) -> bool:
    """Returns whether an optimizer class is Muon, or unknown. Muon scales up the weak directions of
    a matrix, which four bits drown, and the audit of single weights does not see that."""
    is_muon = optimizer is vars(torch.optim).get("Muon")
    return is_muon or not optimizer.__module__.startswith("torch.")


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
    ) -> None:
        """`say` prints a line once for all ranks. With a `period`, the exchange has the deltas of a
        rule. They get only the first check, because the error share matters only to gradients."""
        self.setting, self.choice, self.audit = setting, choice, audit
        self.findings, self.say, self.feeds_optimizer = findings, say, not period
        self.exact_steps = -(-setting.exact_steps // max(period, 1))  # those that are left
        choice.untimed = max(self.exact_steps - 1, 0)
        self.optimizers: set[type] = set()  # the classes of those that take the gradients
        self.limits: dict[str, str] = {}  # the coarsest level that `auto` may use, by tensor
        self.cure: list[tuple[str, str]] = []  # the rules that the log has proposed
        self.is_captured = self.has_audited_int4 = self.has_explained = False
        self.overlaps = True  # with a compressor too

    def resume(self, name: str, limits: Mapping[str, str]) -> None:
        """Continues `auto` from an earlier level. DDP's first three steps may still be exact."""
        self.choice.name, self.limits = name, dict(limits)
        self.has_audited_int4 = name == "int2"
        self.choice.untimed = self.exact_steps + 3 + self.plan.fill_steps

    @property
    def plan(self) -> CompressionPlan:
        """Returns the compressors that are in use now."""
        return self.setting.exact if self.choice.is_off else self._plan_at(self.choice.name)

    def _plan_at(self, name: str) -> CompressionPlan:
        levels = self.setting.levels
        finer = [
            (tensor.replace("=", "?"), level)
            for tensor, level in self.limits.items()
            if levels.index(level) < levels.index(name)
        ]
        return self.setting._replace(name=name, rules=[*self.setting.rules, *finer])

    def _costs(self, parameters: Mapping[str, torch.Tensor]) -> list[dict[str, Any]]:
        """Returns the fields of a LevelCost for each level that `auto` may select."""
        clock, levels, costs = self.choice.clock, self.setting.levels, []
        if any(map(_may_amplify_noise, self.optimizers)):
            levels = levels[:2]
        elif self.setting.rounds_per_hop or not (self.has_audited_int4 and self.optimizers):
            levels = levels[:3]
        for plan in map(self._plan_at, levels):
            share, values = plan.share(parameters, clock.width)
            cpu_values = values if clock.device.type == "cpu" else 0
            overlaps = not plan.label or (self.overlaps and plan.overlap)
            costs.append({"share": share, "cpu_values": cpu_values, "overlaps": overlaps})
        return costs

    def _explain_optimizers(self) -> None:
        names = sorted(each.__name__ for each in filter(_may_amplify_noise, self.optimizers))
        if names and self.setting.levels and not self.has_explained:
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
        if counts:
            self.exact_steps = max(self.exact_steps - 1, 0)
        # A new exchange drops the unfinished audits, so a change waits for them.
        shares = self.audit.end_step(waits=self.choice.end_step(lambda: self._costs(parameters)))
        self.findings.steps += self.audit.evaluated - evaluated
        if self.audit.failure and not self.choice.is_off:
            self.findings.failure = self.audit.failure
            self.turn_off(
                f"{self.audit.failure}; training continues uncompressed, but the earlier steps "
                "stay in the weights"
            )
        elif shares and self.feeds_optimizer:
            self._limit(shares)
        self.findings.flagged.update(self.limits)
        if self.plan != before:  # a new exchange allocates, and sends more bytes at first
            self._explain_optimizers()
            is_on_probation = self.plan.normalised and not self.has_audited_int4
            audits = PROBATION if is_on_probation else 0
            self.choice.untimed = self.exact_steps + max(self.plan.fill_steps + audits, 1)
        if self.setting.levels:
            self.findings.level = self.plan.name
        return self.plan != before

    def _limit(self, shares: Mapping[str, Share]) -> None:
        """Moves the tensors with too much error to a finer level, or else warns about them."""
        levels, findings = self.setting.levels, self.findings
        moved, named = {}, {}
        for name, share in shares.items():
            compressor = self.audit.compressors[name]
            is_bad = compressor not in FAR_OFF and _exceeds(share, name in self.limits)
            if is_bad or share.audits >= IN_A_ROW:
                findings.add(name, share.mean, share.lost)
            if compressor not in levels or self.setting.ruled(name):
                if is_bad and share.audits >= IN_A_ROW // 2:  # by then, most tensors show it
                    findings.flagged[name], named[name] = compressor, share
            elif is_bad:
                self.limits[name] = levels[levels.index(compressor) - 1]
                moved[name] = share
            elif compressor == self.choice.name == "int4":
                self._end_probation(name, share)
        if moved and self.choice.name != "none":
            finer = " or ".join(sorted({self.limits[name] for name in moved}))
            self.say(f"compress.name=auto takes a finer level, {finer}, for {_harm(moved)}")
        self._propose_rules(named)

    def _end_probation(self, name: str, share: Share) -> None:
        """Allows int2 once int4 has enough audits, except for a tensor without headroom."""
        if self.audit.is_full(share, PROBATION):
            self.has_audited_int4 = True
            if share.mean > SHARE_LIMIT / HEADROOM:
                self.limits[name] = "int4"

    def _propose_rules(self, shares: Mapping[str, Share]) -> None:
        """Warns once. If later tensors need more rules, a note has all of them."""
        # Among many tensors, a wildcard stands for the number of a layer.
        names = [re.sub(LAYER_NUMBER, "*", each) if len(shares) > 4 else each for each in shares]
        is_known = self.setting._replace(rules=self.cure).ruled
        if new := {name: "none" for name, tensor in zip(names, shares) if not is_known(tensor)}:
            level, self.cure = "note" if self.cure else "warning", [*self.cure, *new.items()]
            rules = json.dumps(
                [f"{each}={name}" for each, name in (*self.cure, *self.setting.rules)]
            )
            self.say(
                f"{level}: {self.setting.label} loses small gradients of {_harm(shares)}. To cure "
                f"that, use --set 'compress.rules={rules}', or compress.name=auto"
            )


def _harm(shares: Mapping[str, Share]) -> str:
    mean, lost, _ = map(max, zip(*shares.values()))
    harm = f"compression error is up to {100 * mean:.0f} % of Adam's second moment"
    if lost > LOST_LIMIT:
        harm += f", and drowns the gradients of up to {100 * lost:.0f} % of the weights"
    return f"{listing(shares)}: {harm}"


def optimizers() -> list[torch.optim.Optimizer]:
    """Returns all optimizers. That is rare, so it is not worth following them all along."""
    return [each for each in gc.get_objects() if issubclass(type(each), torch.optim.Optimizer)]


def make_replicas_equal(
    group: Group,
    parameters: Mapping[str, torch.Tensor],
    gradients: Mapping[str, torch.Tensor],
    steps: int = 0,
) -> None:
    """Collective. Gives all ranks the parameters, gradients and optimizer state of the first one
    with the most `steps`. Under join(), the others may be out of date."""
    found = {**parameters, **{f"{name} gradient": each for name, each in gradients.items()}}
    for optimizer in optimizers():
        for name, each in parameters.items():
            state = vars(optimizer).get("state", {}).get(each, {})
            found.update({f"{name} {key}": value for key, value in state.items()})
    tensors = {name: each.data for name, each in found.items() if isinstance(each, torch.Tensor)}
    local = {name: getattr(each, "to_local", each.detach)() for name, each in tensors.items()}
    # Under ZeRO, only one rank has the state of a parameter.
    counts, names = zip(*group.allgather_object((steps, list(local))))
    root = counts.index(max(counts))
    for name in sorted(set(local).intersection(*names)):
        own = local[name].to("cpu", copy=True) if group.place.rank == root else None
        local[name].copy_(cast(torch.Tensor, group.broadcast_object(own, root)))
