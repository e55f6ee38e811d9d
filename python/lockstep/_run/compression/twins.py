"""Gives the exchanges of `auto` on different ranks one plan. comm/compress/auto/job_choice.h
defines *twins*, *wishes* and *orders*.

The supervising threads hold the meetings, so a rank takes part whatever its script is doing. A
meeting delays only an exchange that would end a round during it.
"""

from __future__ import annotations

import collections
import json
import threading
from typing import Any

from ..._base.audit.levels import Levels
from ..._base.auto_compression import LEVELS
from ..._base.group import Group
from ..._base.library import ask_private


class Twins:
    """The exchanges of this rank that have twins."""

    def __init__(self) -> None:
        self.lock = threading.Lock()  # guards everything here and in each Twin
        self.members: dict[str, Twin] = {}
        # By exchange. Another member may have begun one before this rank has.
        self.orders: dict[str, collections.deque[Any]] = collections.defaultdict(collections.deque)
        self.has_news = False

    def meet(self, everyone: Group) -> None:
        """Collective, if any rank has news. Turns the wishes of all ranks into orders."""
        with self.lock:
            self.has_news = False
            own = [each.report() for each in self.members.values()]
            wishes = [each for reports in everyone.allgather_object(own) for each in reports]
            for order in ask_private("choose_for_job", json.dumps(wishes).encode())["orders"]:
                ranks = json.loads(order["exchange"].partition(";")[0])
                if everyone.place.rank in ranks:
                    self.orders[order["exchange"]].append(order)


class Twin:
    """One member of an exchange. It stays exact until its first order."""

    def __init__(
        self, twins: Twins, levels: Levels, kind: str, ranks: list[int], key: str, is_first: bool
    ) -> None:
        """`key` is equal on all `ranks`, and tells their exchanges apart."""
        self.twins, self.levels, self.is_first = twins, levels, is_first
        self.kind, self.name = f"{kind} of {len(ranks)} ranks", f"{json.dumps(ranks)};{key}"
        self.rounds = 0  # those that have ended
        self.wish: dict[str, Any] = {"level": 0, "parts": 0, "limits": {}}
        self.is_off = False
        levels.ordered = levels.setting._replace(name="none")
        with twins.lock:
            twins.members[self.name] = self
            twins.has_news = True

    def report(self) -> dict[str, Any]:
        """Returns a PlanWish. A follower has no wish of its own while an order is pending."""
        plan, pending = self.wish, self.twins.orders[self.name]
        if pending and pending[-1]["follows"]:
            plan = {**plan, "level": pending[-1]["plan"]["level"]}
        return {
            "twins": self.kind,
            "exchange": self.name,
            "round": self.rounds + 1,
            "is_first": self.is_first,
            "plan": plan if self.is_first else {**plan, "limits": {}},
            "is_off": self.is_off,
        }

    def end_round(self) -> None:
        """Applies the orders that are due, and publishes what the exchange wishes now."""
        levels, twins = self.levels, self.twins
        with twins.lock:
            self.rounds += 1
            pending = twins.orders[self.name]
            while pending and pending[0]["round"] <= self.rounds:
                self._apply(pending.popleft())
            limits = {name: LEVELS.index(each) for name, each in levels.limits.coarsest.items()}
            choice = levels.choice
            wish = {"level": LEVELS.index(choice.name), "parts": choice.parts, "limits": limits}
            twins.has_news |= self.is_first and (wish, choice.is_off) != (self.wish, self.is_off)
            self.wish, self.is_off = wish, choice.is_off

    def _apply(self, order: dict[str, Any]) -> None:
        levels, plan = self.levels, order["plan"]
        name = LEVELS[plan["level"]]
        if order["follows"] and name != levels.plan.name:
            levels.choice.follow(name)
        finer = {key: LEVELS[each] for key, each in plan["limits"].items() if each < plan["level"]}
        levels.ordered = levels.setting._replace(name=name, finer=finer, parts=plan["parts"])

    def release(self) -> None:
        with self.twins.lock:
            del self.twins.members[self.name]
            self.twins.orders.pop(self.name, None)
            self.twins.has_news = True
