"""Assesses one candidate for a checkpoint: what it holds, whether it is complete, and whether a
script can resume from it.

grades.py and completeness.py answer the first two questions, and USABILITY_RULES the third.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from . import contents
from .completeness import COMPLETENESS_RULES, Evidence, State
from .contents import Contents
from .grades import Grade as Grade
from .grades import grading_rule
from .layout import STEP_WORD, Candidate, without_numbers
from .record import Record, Save
from .rules import Action, Rule, decide, first_rule

COMPARED_PREDECESSORS = 3


@dataclass
class Assessment:
    """What the rules have found out about one candidate."""

    candidate: Candidate
    save: Save | None  # its entry in the record, if its files have not changed since
    grading: Rule[Any, Grade]  # the rule that has given the grade
    state: State
    problem: str  # why the state is not COMPLETE, with the name of the rule
    is_nonfinite: bool  # it was saved while the weights were NaN or Inf
    counters: dict[str, float]  # the steps and epochs in its contents and in its name
    model: int  # a digest of the names of its parameters, or 0

    @property
    def grade(self) -> Grade:
        return self.grading.result

    @property
    def damage(self) -> str:
        """Returns the problem if the candidate's own files show it, and otherwise ""."""
        return self.problem if self.state == State.DAMAGED else ""

    @property
    def is_best(self) -> bool:
        return "best" in self.candidate.path.name.lower()

    @property
    def time_ns(self) -> int:
        """Returns when it was saved. Files added to a recorded checkpoint do not make it newer."""
        return (self.save or self.candidate).modified_ns

    @property
    def training_step(self) -> int:
        """Returns the step after which it was saved, counted over all launches, or else -1."""
        if self.save is not None and self.save.training_step > 0:
            return self.save.training_step
        steps = {int(value) for key, value in self.counters.items() if re.search("step|iter", key)}
        return steps.pop() if len(steps) == 1 else -1

    @property
    def may_be_sound(self) -> bool:
        """Returns whether it is complete or uncertain, and not known to hold NaN or Inf."""
        return self.state in (State.COMPLETE, State.UNCERTAIN) and not self.is_nonfinite

    @cached_property
    def exclusion(self) -> Rule[Assessment, Action] | None:
        """Returns the rule that keeps a script from resuming from it, or None if it is usable."""
        return first_rule(USABILITY_RULES, self)

    @property
    def is_ignored(self) -> bool:
        """Returns whether the finder acts as if the candidate did not exist."""
        return self.exclusion is not None and self.exclusion.result == Action.IGNORE

    @property
    def objection(self) -> str:
        """Returns why the candidate is rejected, for the log."""
        rule = self.exclusion
        return rule.explain(self) if rule is not None and rule.message else self.problem


USABILITY_RULES: list[Rule[Assessment, Action]] = [
    Rule(
        name="unfinished-temporary",
        when="It is damaged, and has a temporary name such as `last.pt.tmp`",
        applies=lambda assessed: assessed.damage and assessed.candidate.is_temporary,
        result=Action.IGNORE,
        reason="It has never been a checkpoint.",
    ),
    Rule(
        name="harmless",
        when="It has the grade `harmless`, and is not damaged",
        applies=lambda assessed: assessed.grade == Grade.HARMLESS and not assessed.damage,
        result=Action.IGNORE,
        reason="It is not a checkpoint.",
    ),
    Rule(
        name="non-finite",
        when="It was saved while the weights were NaN or Inf, and is not damaged",
        applies=lambda assessed: assessed.is_nonfinite and not assessed.damage,
        result=Action.REJECT,
        reason="Training cannot recover from such weights.",
        message="it was saved after the weights had become NaN or Inf",
    ),
    # This rule has no message, because the log cites the rule that has found the problem.
    Rule(
        name="not-complete",
        when="It is damaged, incomplete or uncertain",
        applies=lambda assessed: assessed.state != State.COMPLETE,
        result=Action.REJECT,
        reason="The script would fail, or load only a part of its state.",
    ),
    Rule(
        name="temporary-name",
        when="It has a temporary name",
        applies=lambda assessed: assessed.candidate.is_temporary,
        result=Action.REJECT,
        reason="The script renames a save once it is complete.",
        message="it has a temporary name",
    ),
    Rule(
        name="doubtful-link",
        when="It has the grade `doubtful`, and is behind a link",
        applies=lambda assessed: assessed.grade == Grade.DOUBTFUL and assessed.candidate.is_linked,
        result=Action.REJECT,
        reason="It may belong to another experiment.",
        message="it is behind a link to another directory",
    ),
    Rule(
        name="doubtful-weights",
        when="It has the grade `doubtful`, and holds a model",
        applies=lambda assessed: assessed.grade == Grade.DOUBTFUL and assessed.model,
        result=Action.REJECT,
        reason="The weights may be pretrained, or an export.",
        message="it holds weights, but no optimizer state and no step",
    ),
    Rule(
        name="doubtful-file",
        when="It has the grade `doubtful`",
        applies=lambda assessed: assessed.grade == Grade.DOUBTFUL,
        result=Action.REJECT,
        reason="It may be data or a result.",
        message="neither its contents nor its name show that it is a checkpoint",
    ),
]


def predecessors(series: list[Candidate], index: int) -> list[Candidate]:
    """Returns the members just before the one at `index`, in a series sorted newest first."""
    return series[index + 1 : index + 1 + COMPARED_PREDECESSORS]


def assess(
    candidate: Candidate, older: list[Candidate], record: Record, is_seen: bool = False
) -> Assessment:
    """Reads the candidate's files, and returns what the rules make of them.

    `older` are its predecessors(). `is_seen` means that the script has just saved it.
    """
    held = [contents.of(file) for file in candidate.files]
    has_siblings = any(each.path.parent == candidate.path.parent for each in older)
    grading = grading_rule(candidate, held, record, is_seen, has_siblings)
    evidence = Evidence(candidate, held, older, record, is_seen)
    completeness = decide(COMPLETENESS_RULES, evidence)
    return Assessment(
        candidate,
        record.save_of(candidate),
        grading,
        state=completeness.result,
        problem=completeness.explain(evidence) if completeness.message else "",
        is_nonfinite=grading.result > Grade.DOUBTFUL and record.is_nonfinite(candidate),
        counters=_counters(candidate, held),
        model=next((each.model for each in held if each.model), 0),
    )


def _counters(candidate: Candidate, held: list[Contents]) -> dict[str, float]:
    """Returns the numbers that grow during training, from the contents and from the name."""
    counters = {key: value for each in held for key, value in each.counters.items()}
    name = candidate.path.name
    numbers = re.findall(r"\d+", name)
    if steps := re.findall(rf"({STEP_WORD})[=_-]?(\d+)", name):
        counters.update({f"name {word}": int(number) for word, number in steps})
    elif len(numbers) == 1 and not counters:
        counters[f"name {without_numbers(name)}"] = int(numbers[0])
    return counters
