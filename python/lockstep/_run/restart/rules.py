"""The form of the rules by which the checkpoint finder decides.

A table is a list of rules for one question, such as how much training state a file holds. The first
rule that applies answers the question. docs/reference/checkpoint-rules.md is generated from the
tables, and the log and the errors cite the rules by name.
"""

from __future__ import annotations

import enum
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

Facts = TypeVar("Facts")
Result = TypeVar("Result")


class Action(enum.Enum):
    """What a rule does with a candidate or with the launch. The values appear in the manual."""

    IGNORE = "ignore it"
    REJECT = "reject it"
    REFUSE = "refuse to choose"


@dataclass(frozen=True)
class Rule(Generic[Facts, Result]):
    """One row of a table."""

    name: str
    when: str  # the condition in words, for the manual
    applies: Callable[[Facts], object]  # the condition itself; any true value means that it holds
    result: Result
    reason: str
    message: str = ""  # a format string for the log, in which {0} stands for the facts

    def explain(self, facts: Facts) -> str:
        """Returns the rule's message about these facts, followed by the name of the rule."""
        return cite(self.message.format(facts), self)


def cite(text: str, *rules: Rule[Any, Any]) -> str:
    """Returns the text, followed by the names of the rules that led to it."""
    label = "rule" if len(rules) == 1 else "rules"
    return f"{text} [{label}: {', '.join(rule.name for rule in rules)}]"


def first_rule(table: list[Rule[Facts, Result]], facts: Facts) -> Rule[Facts, Result] | None:
    """Returns the first rule of the table that applies to the facts, or None."""
    return next((rule for rule in table if rule.applies(facts)), None)


def decide(table: list[Rule[Facts, Result]], facts: Facts) -> Rule[Facts, Result]:
    """Returns the first rule that applies. The last rule of the table must always apply."""
    rule = first_rule(table, facts)
    assert rule is not None
    return rule
