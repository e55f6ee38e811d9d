"""Gives a DistributedOptimizer a synchronisation rule, on the connections of the library."""

from __future__ import annotations

import functools
import math
from collections.abc import Mapping

import torch

from .._base.audit.audit import DIFFERENT
from .._base.collectives import broadcast_from, reduce_with_gradient
from .._base.compression_plan import CompressionPlan
from .._base.exchange import Exchange
from .._base.group import NO_DEADLINE, Group
from .._base.job import job
from .._base.library import library
from .._base.reduction import Average, Reduction
from .._base.relaxed.barrier import PARTIAL, OptionalBarrier
from .._base.relaxed.links import Links, Tensors, ring_share
from .._base.relaxed.local_steps import LocalSteps
from .._base.relaxed.registry import rules
from .._base.relaxed.rule import Rule
from .._base.settings import for_library, without
from .levels import LoopLevels


class LibraryLinks(Links):
    """The subgroups of one DistributedOptimizer. They close with `group`."""

    def __init__(
        self, group: Group, rule: Rule, settings: Mapping[str, object], plan: CompressionPlan
    ) -> None:
        """Collective over `group`."""
        super().__init__(group.place.rank, rule.partition(group.place.size))
        self.settings = dict(settings)
        if "compress.exact_steps" in settings:  # the library counts exchanges
            steps = int(str(settings["compress.exact_steps"]))
            self.settings["compress.exact_steps"] = max(-(-steps // rule.period), 0)
        exact = without("compress", job().settings)
        self.within = _subgroup(group, self.ranks_within, exact)
        self.across = _subgroup(group, self.ranks_across, job().settings)
        self.levels = LoopLevels(plan, self.across, rule.period, group)
        self.exchange: Exchange | None = None

    def plan(self, deltas: Tensors) -> None:
        if self.exchange is not None:
            self.exchange.free()
        settings = for_library(self.levels.start(self.settings, deltas))
        self.exchange = Exchange(self, deltas, settings, self.across)

    def send_deltas(self, deltas: Tensors) -> float:
        if self.exchange is None or not deltas:
            self.levels.end_step({})
            return 0
        before = self.exchange.bytes_sent()
        self.levels.audit.before(deltas)
        with self.levels.choice.clock.waiting(self.device):
            self.exchange.average(deltas)
        self.levels.audit.after(deltas, 1 / self.groups)
        self.levels.choice.clock.add(*deltas.values())
        sent = self.exchange.bytes_sent() - before
        if self.levels.end_step(deltas):
            self.violation = DIFFERENT if self.levels.audit.failure == DIFFERENT else ""
            self.plan(deltas)
        return sent / (ring_share(self.groups) * sum(each.nbytes for each in deltas.values()))

    def average_across(self, flat: torch.Tensor) -> None:
        flat.copy_(reduce_with_gradient(flat, Reduction(Average), self.across))

    def broadcast_within(self, flat: torch.Tensor, member: int) -> None:
        flat.copy_(broadcast_from(flat, member, self.within))

    def is_open(self) -> bool:
        return self.across.active


def _subgroup(group: Group, ranks: list[int], settings: Mapping[str, object]) -> Group:
    """Collective over `ranks`. Returns their group, which closes with `group`."""
    child = group.subgroup(ranks, settings)
    if group.place.rank > 0:  # the first rank of each subgroup would print the same notes
        library().lockstep_private_quiet(child.comm)
    group.helpers.append(child)
    return child


def _position(group: Group) -> dict[str, int]:
    """Returns the counts of collectives that show how far this rank is in the program."""
    groups = [job(), group, *group.helpers[1:]]  # the first helper is the barrier's connection
    return {
        f"{PARTIAL if index > 1 else ''}{index} {each.parent_ranks}": each.calls
        for index, each in enumerate(groups)
    }


@functools.cache
def _barrier_of(group: Group) -> OptionalBarrier:
    """Collective at the first call. Returns the barrier that the group's optimizers share."""
    connection = _subgroup(group, list(range(group.place.size)), NO_DEADLINE)
    barrier = OptionalBarrier(connection, functools.partial(_position, group))
    group.before_barrier.append(functools.partial(rules().join_averages, barrier, math.inf))
    group.before_close += [group.before_barrier[-1], barrier.close]
    return barrier


def apply_rule(
    rule: Rule, group: Group, settings: Mapping[str, object], plan: CompressionPlan
) -> tuple[LocalSteps, Group]:
    """Collective. Returns the rule for a new optimizer, and the subgroup for its gradients."""
    barrier = _barrier_of(group)
    links = LibraryLinks(group, rule, settings, plan)
    label = f"optimizer {len(group.helpers)}"
    steps = LocalSteps(rule, links, barrier, label, bool(plan.label), group.warn)
    return rules().add(steps), links.within
