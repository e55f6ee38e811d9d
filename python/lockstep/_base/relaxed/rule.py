"""The synchronisation rule that the settings select. It does not import PyTorch."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import NamedTuple

from ..compression_plan import CompressionPlan
from ..library import ask_private
from ..settings import setting_list


class Rule(NamedTuple):
    """A synchronisation rule, as launch/script/loop_rule.cpp has checked it."""

    name: str
    period: int
    groups: int
    rate: float  # the learning rate of the outer optimizer
    momentum: float  # its Nesterov momentum
    optimizer_state: str  # "average", "keep" or "reset" at an outer step

    def describe(self, ranks: int) -> str:
        """Returns a sentence for the log of a job with this number of ranks."""
        members = ranks // self.groups
        who = "each rank updates its own replica"
        if members > 1:
            who = f"{self.groups} group(s) of {members} ranks average their gradients"
        what = "the replicas are averaged"
        if (self.rate, self.momentum) != (1, 0):
            what = (
                f"an outer optimizer with learning rate {self.rate:g} and momentum "
                f"{self.momentum:g} applies the mean of their deltas"
            )
        if self.optimizer_state == "average":
            what += (
                " with the optimizer's state, which for Adam is twice the model's size and which "
                f"sync.{self.name}.momentum=keep omits"
            )
        return f"{who} in every step; every {self.period} step(s), {what}"


class Resolved(NamedTuple):
    """The result of resolve()."""

    settings: dict[str, str]  # with the values of a preset in its place
    rule: Rule | None
    unused: dict[str, str]  # a note for each setting of a rule that has no effect
    compression: CompressionPlan


def resolve(settings: Mapping[str, object], ranks: int) -> Resolved:
    """Checks the settings for this number of ranks, and raises LockstepError if one is invalid."""
    is_requeued = os.environ.get("SLURM_RESTART_COUNT", "0") != "0"
    answer = ask_private("loop_rule", setting_list(settings), ranks, is_requeued)
    return Resolved(
        settings=dict(each.split("=", 1) for each in answer["settings"]),
        rule=Rule(**answer["rule"]) if answer["rule"] else None,
        unused=answer["unused"],
        compression=CompressionPlan(**answer["compression"]),
    )
