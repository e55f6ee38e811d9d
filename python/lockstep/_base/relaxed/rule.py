"""The synchronisation rule that the settings select. It does not import PyTorch."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from typing import NamedTuple

from ..compression_plan import CompressionPlan
from ..library import ask_private
from ..settings import setting_list

GROUPS = "sync.hybrid.groups"


class Rule(NamedTuple):
    """A synchronisation rule, as cli/loop_rule.cpp has checked it."""

    name: str
    period: int
    groups: int
    rate: float  # the learning rate of the outer optimizer
    momentum: float  # its Nesterov momentum
    optimizer_state: str  # "average", "keep" or "reset" at an outer step
    sites: tuple[int, ...] = ()  # the group of each rank, if the hosts have decided it

    def partition(self, ranks: int) -> list[list[int]]:
        """Returns the ranks of each group."""
        sites = self.sites or [rank * self.groups // ranks for rank in range(ranks)]
        return [[rank for rank in range(ranks) if sites[rank] == e] for e in range(self.groups)]

    def describe(self, ranks: int) -> str:
        """Returns a sentence for the log of a job with this number of ranks."""
        sizes = [len(each) for each in self.partition(ranks)]
        members = " + ".join(map(str, sizes)) if len(set(sizes)) > 1 else sizes[0]
        who = "each rank updates its own replica"
        if members != 1:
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


def resolve(
    settings: Mapping[str, object], ranks: int, hosts: Callable[[], list[str]] = list
) -> Resolved:
    """Checks the settings for this number of ranks, and raises LockstepError if one is invalid.

    `hosts` returns the host of each rank. The groups of `hybrid` then consist of whole hosts, by
    default one each, unless more groups than hosts are requested.
    """
    answer = ask_private("loop_rule", setting_list(settings), 1, False)
    expanded = dict(each.split("=", 1) for each in answer["settings"])
    is_hybrid = expanded.get("sync.name") == "hybrid" and "sync.hybrid" not in expanded
    names = hosts() if is_hybrid else []
    numbers = {name: number for number, name in enumerate(dict.fromkeys(names))}
    groups = int(expanded.get(GROUPS) or len(numbers))
    sites: tuple[int, ...] = ()
    # On one host, the default is two groups if they can be equal.
    if 0 < groups <= len(numbers) and (len(numbers) > 1 or ranks % 2 == 1 < ranks):
        sites = tuple(numbers[name] * groups // len(numbers) for name in names)
        settings, ranks = {**settings, GROUPS: groups}, 2 * groups  # any multiple would do
    is_requeued = os.environ.get("SLURM_RESTART_COUNT", "0") != "0"
    answer = ask_private("loop_rule", setting_list(settings), ranks, is_requeued)
    return Resolved(
        settings=expanded,
        rule=Rule(**answer["rule"], sites=sites) if answer["rule"] else None,
        unused=answer["unused"],
        compression=CompressionPlan(**answer["compression"]),
    )
