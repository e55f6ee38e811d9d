"""The compressor of each tensor: the setting, the level that `auto` has selected, and what the
audit allows."""

from __future__ import annotations

import gc
import json
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import cast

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
HEADROOM = 4  # the next level of `auto` has at least this many times the error share


@dataclass
class Findings:
    """The entry of summary.json on the audits of a job."""

    steps: int = 0  # those that were audited
    error_shares: dict[str, float] = field(default_factory=dict)  # the largest, by tensor
    lost_weights: dict[str, float] = field(default_factory=dict)  # likewise, as fractions
    flagged: dict[str, str] = field(default_factory=dict)  # with their compressors from then on
    failure: str = ""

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


class Levels:
    """Applies `auto` and the audit to the compressors of one exchange."""

    def __init__(
        self,
        setting: CompressionPlan,
        choice: Choice,
        audit: Audit,
        findings: Findings,
        say: Callable[[str], None],
        feeds_optimizer: bool = True,
    ) -> None:
        """`say` prints a line once for all ranks. The error share matters only to an optimizer
        that takes the results as gradients, so the deltas of a rule get only the first check."""
        self.setting, self.choice, self.audit = setting, choice, audit
        self.findings, self.say, self.feeds_optimizer = findings, say, feeds_optimizer
        self.limits: dict[str, str] = {}  # the coarsest level that `auto` may use, by tensor
        self.cure: list[tuple[str, str]] = []  # the rules that the log has proposed
        self.is_off = self.is_captured = False

    @property
    def plan(self) -> CompressionPlan:
        """Returns the compressors that are in use now."""
        if self.is_off:
            return self.setting.exact
        name, levels = self.choice.name, self.setting.levels
        finer = [
            (tensor.replace("=", "?"), level)
            for tensor, level in self.limits.items()
            if levels.index(level) < levels.index(name)
        ]
        return self.setting._replace(name=name, rules=[*self.setting.rules, *finer])

    def turn_off(self, reason: str) -> None:
        self.say(f"warning: {self.plan.label or 'compression'} is turned off, because {reason}")
        self.is_off = self.choice.is_final = True
        self.choice.name = "none"

    def end_step(self, counts: bool = True) -> bool:
        """Collective. Returns whether `plan` has changed. Only a pass that `counts` is a step for
        `auto`. Nothing changes after the capture of a CUDA graph, which uses the buffers."""
        if is_capturing() and not self.is_captured:
            self.is_captured = self.choice.is_final = True
            self.say(
                f"the CUDA graph keeps compress.name={self.audit.plan.name}, and is not audited"
            )
        if self.is_captured:
            self.audit.restart(self.setting.exact, {})
            return False
        before, evaluated = self.plan, self.audit.evaluated
        # A tensor must not reach a coarser level before the audit has seen it at this one.
        shares = self.audit.end_step(waits=counts and self.choice.end_step())
        self.findings.steps += self.audit.evaluated - evaluated
        if self.audit.failure and not self.is_off:
            self.findings.failure = self.audit.failure
            self.turn_off(
                f"{self.audit.failure}; training continues uncompressed, but the earlier steps "
                "stay in the weights"
            )
        elif shares and self.feeds_optimizer:
            self._limit(shares)
        self.findings.flagged.update(self.limits)
        if self.plan != before:  # a new exchange sends more bytes at first
            self.choice.untimed = max(self.choice.untimed, self.plan.fill_steps)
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
            elif compressor != levels[-1] and share.mean > SHARE_LIMIT / HEADROOM:
                self.limits[name] = compressor
        if moved and self.choice.name != "none":
            finer = " or ".join(sorted({self.limits[name] for name in moved}))
            self.say(f"compress.name=auto takes a finer level, {finer}, for {_harm(moved)}")
        self._propose_rules(named)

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


def _optimizers() -> list[torch.optim.Optimizer]:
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
    for optimizer in _optimizers():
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
