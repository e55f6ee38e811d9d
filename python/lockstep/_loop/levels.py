"""`auto` and the audit for the exchanges of a DistributedOptimizer."""

from __future__ import annotations

import functools
import sys
from collections.abc import Mapping

import torch

from .._base import job
from .._base.audit.audit import Audit
from .._base.audit.levels import NO_OPTIMIZERS, Findings, Levels
from .._base.audit.sampling import sum_with
from .._base.auto_compression import Choice
from .._base.compression_plan import BUCKET_MIB, CompressionPlan
from .._base.group import Group


@functools.lru_cache(maxsize=None)
def _deciders(group: Group) -> Group:
    """Collective at the first call. Returns a connection for `auto`, whose all-reduces are in
    flight while the loop makes its own calls."""
    connection = group.subgroup(range(group.place.size), settings={})  # the job's own suffice
    group.before_close.append(connection.close)
    return connection


class LoopLevels(Levels):
    """The levels of an exchange of the library, which counts the exact steps itself."""

    def __init__(
        self,
        setting: CompressionPlan,
        group: Group,
        period: int = 0,
        model: Group | None = None,
        optimizers: Mapping[str, bool] = NO_OPTIMIZERS,
    ) -> None:
        """With a `period`, the exchange has the deltas of a rule, for the ranks of `model`."""

        def say(text: str) -> None:
            if group.place.rank == 0:
                print(f"lockstep: {text}", file=sys.stderr, flush=True)

        self.given = setting
        if period:
            if "int2" in setting.normalised:
                say("a rule's deltas use int4 instead of int2")
            setting = setting.not_normalised()
        deciders = _deciders(model or group) if setting.levels else group
        choice = Choice(setting.name, deciders, sum_with(group), say)
        audit = Audit(sum_with(group), group.place.size)
        findings = job.audit_findings or Findings()
        super().__init__(setting, choice, audit, findings, say, period, optimizers)

    def start(
        self, settings: Mapping[str, object], tensors: Mapping[str, torch.Tensor]
    ) -> dict[str, object]:
        """Restarts the audit, and returns the settings for a new exchange of these tensors."""
        plan = self.plan
        is_alone = self.audit.ranks == 1  # then nothing is sent that an audit could check
        self.audit.restart(plan.exact if is_alone else plan, tensors)
        chosen = {**settings, **plan.settings_after(self.given)}
        given = {*job.job().settings, *settings}
        if "exchange.bucket_mib" not in given:
            sizes = plan.bucket_settings(tensors.values(), BUCKET_MIB)
            chosen.update({key: sizes[key] for key in sizes.keys() - given})
        # Under `auto`, each level has a new exchange, which would count from its own first step.
        # So it gets the exact steps that are left, unless it has no use for any.
        is_auto = bool(self.setting.levels)
        has_use_for_them = plan.name != "none" or self.setting.exact_steps > 0
        if is_auto and has_use_for_them:
            chosen["compress.exact_steps"] = self.exact_steps
        return chosen
