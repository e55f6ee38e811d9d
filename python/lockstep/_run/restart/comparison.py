"""The rules that choose among several candidates for a checkpoint.

RANK_RULES leave the usable candidates of the highest grade, and PAIR_RULES compare those two at a
time. OBSTACLE_RULES then look for a candidate that the winner must not be preferred to.
"""

from __future__ import annotations

import enum
from dataclasses import dataclass
from pathlib import Path

from .assessment import Assessment, Grade
from .completeness import State
from .layout import CHECKPOINT_WORD, without_numbers
from .record import Record
from .rules import Action, Rule

MAY_BE_EXPORT = "it has no optimizer state, and may not be what the script resumes from"


class Order(enum.Enum):
    """How far one checkpoint has trained, compared with another."""

    AHEAD = enum.auto()
    EQUAL = enum.auto()
    BEHIND = enum.auto()
    UNKNOWN = enum.auto()


def order_of(first: dict[str, float], second: dict[str, float]) -> Order:
    """Compares the counters that both have. Returns UNKNOWN if there are none, or they disagree."""
    shared = first.keys() & second.keys()
    is_ahead = any(first[key] > second[key] for key in shared)
    is_behind = any(first[key] < second[key] for key in shared)
    if not shared or (is_ahead and is_behind):
        return Order.UNKNOWN
    if is_ahead:
        return Order.AHEAD
    return Order.BEHIND if is_behind else Order.EQUAL


@dataclass
class Standing:
    """What RANK_RULES know about a usable candidate."""

    assessed: Assessment
    top_grade: Grade  # the highest grade of all usable candidates
    has_alternative: bool  # a usable candidate of that grade is not named `best`


RANK_RULES: list[Rule[Standing, Action]] = [
    Rule(
        name="higher-grade",
        when="Another usable candidate has a higher grade",
        applies=lambda standing: standing.assessed.grade < standing.top_grade,
        result=Action.IGNORE,
        reason="Scripts export weights after their last checkpoint, but cannot resume from them.",
    ),
    Rule(
        name="not-the-best",
        when="It is named `best` and is not `full`, and one of its grade has another name",
        applies=lambda standing: (
            standing.assessed.is_best
            and standing.assessed.grade < Grade.FULL
            and standing.has_alternative
        ),
        result=Action.IGNORE,
        reason="The best weights are kept for evaluation, and are often not the latest.",
    ),
]


class Winner(enum.Enum):
    """The result of comparing two checkpoints. The values appear in the manual."""

    NEWER = "take the newer"
    OLDER = "take the older"
    NEITHER = Action.REFUSE.value


class Pair:
    """What PAIR_RULES know about two usable checkpoints, of which `new` was written later."""

    def __init__(
        self, new: Assessment, old: Assessment, record: Record, needs_path: bool, place: Path
    ) -> None:
        self.new, self.old = new, old
        self.record = record
        self.needs_path = needs_path  # the script gets the checkpoint's path as an argument
        self.place = place  # the directory that was searched
        self.order = order_of(new.counters, old.counters)

    @property
    def is_swapped_by_copying(self) -> bool:
        """Returns whether the older is a copy of a later save than the newer."""
        record, new, old = self.record, self.new.candidate, self.old.candidate
        first, second = record.origin_of(new, self.place), record.origin_of(old, self.place)
        # Without steps to compare, the newer may be a save that the record has missed.
        is_copy = any(first) and not (record.has_saved(old) or record.may_be_cut(new))
        is_plausible = self.order == Order.BEHIND or (self.order == Order.UNKNOWN and is_copy)
        return first < second and is_plausible

    @property
    def is_one_save(self) -> bool:
        """Returns whether the record has both for the same step of the same launch."""
        new, old = self.new.save, self.old.save
        if new is None or old is None:
            return False
        return (new.launch, new.step) == (old.launch, old.step)

    @property
    def is_simultaneous(self) -> bool:
        return self.is_one_save or self.new.time_ns == self.old.time_ns

    @property
    def is_tied(self) -> bool:
        """Returns whether both appear to hold the same step."""
        return self.order == Order.EQUAL or (self.is_simultaneous and self.order == Order.UNKNOWN)

    @property
    def has_two_models(self) -> bool:
        """Returns whether they are in different series, and their parameters have other names."""
        new, old = self.new, self.old
        differ = bool(new.model and old.model) and new.model != old.model
        return differ and new.candidate.series != old.candidate.series

    @property
    def is_new_foreign(self) -> bool:
        """Returns whether this run has saved the older one, but nothing in the newer's series."""
        is_familiar = any(each.series == self.new.candidate.series for each in self.record.saves)
        return self.old.save is not None and self.new.save is None and not is_familiar


def _preference(assessed: Assessment) -> tuple[bool, ...]:
    """Returns a key by which the greater of two checkpoints of the same step is preferred."""
    is_original = assessed.save is not None and "optimizer" in assessed.counters
    is_named = bool(CHECKPOINT_WORD.search(assessed.candidate.path.name))
    return not assessed.candidate.is_aside, not assessed.is_best, is_original, is_named


PAIR_RULES: list[Rule[Pair, Winner]] = [
    Rule(
        name="recorded-later",
        when="The newer is in the record, and the older was not saved after the same step",
        applies=lambda pair: pair.new.save and not pair.is_one_save,
        result=Winner.NEWER,
        reason="The script saved it last, even if it has reset its counters.",
    ),
    Rule(
        name="more-steps",
        when="The newer has fewer steps, and the older is in the record or has the same age",
        applies=lambda pair: pair.order == Order.BEHIND and (pair.old.save or pair.is_simultaneous),
        result=Winner.OLDER,
        reason="The newer is a copy of an earlier checkpoint.",
    ),
    Rule(
        name="copied-run",
        when="By its name and size, the older is a later recorded save, and any steps agree",
        applies=lambda pair: pair.is_swapped_by_copying,
        result=Winner.OLDER,
        reason="The run was copied without its modification times, as by `cp -r` or `scp`.",
    ),
    Rule(
        name="newer-but-behind",
        when="The newer has fewer steps",
        applies=lambda pair: pair.order == Order.BEHIND,
        result=Winner.NEITHER,
        reason="It may be a copy of an earlier checkpoint, or belong to a new run.",
        message="it is the newest, but has fewer steps than {0.old.candidate.path.name}",
    ),
    Rule(
        name="two-models",
        when="The script needs a path, they hold different models, the newer does not have more "
        "steps, and neither is named `best`",
        applies=lambda pair: (
            pair.needs_path
            and pair.has_two_models
            and pair.order != Order.AHEAD
            and not (pair.new.is_best or pair.old.is_best)
        ),
        result=Winner.NEITHER,
        reason="Nothing shows whether the script takes the generator or the critic, for example.",
        message="it holds another model than {0.old.candidate.path.name}",
    ),
    Rule(
        name="original",
        when="They hold the same step, and the older is preferable. In this order: it is outside "
        "side directories, is not named `best`, is recorded with the optimizer's step, or has a "
        "checkpoint word",
        applies=lambda pair: pair.is_tied and _preference(pair.old) > _preference(pair.new),
        result=Winner.OLDER,
        reason="Scripts and trackers copy a checkpoint after they have saved it.",
    ),
    Rule(
        name="same-step",
        when="They hold the same step",
        applies=lambda pair: pair.is_tied,
        result=Winner.NEWER,
        reason="Neither choice loses work.",
    ),
    Rule(
        name="newer-but-foreign",
        when="The record has the older but not the series of the newer, and their models differ or "
        "their steps cannot be compared",
        applies=lambda pair: (
            pair.is_new_foreign and (pair.has_two_models or pair.order == Order.UNKNOWN)
        ),
        result=Winner.NEITHER,
        reason="Another job may have written the newer.",
        message=(
            "it is newer than {0.old.candidate.path.name}, but this run was not seen to save it"
        ),
    ),
    Rule(
        name="newer",
        when="Otherwise",
        applies=lambda pair: True,
        result=Winner.NEWER,
        reason="Nothing contradicts the modification times.",
    ),
]


@dataclass
class Challenge:
    """What OBSTACLE_RULES know about the winning checkpoint and another candidate, usable or
    not."""

    chosen: Assessment
    other: Assessment
    record: Record

    @property
    def may_be_later(self) -> bool:
        """Returns whether the other is not older, and may have more steps."""
        order = order_of(self.other.counters, self.chosen.counters)
        return self.other.time_ns >= self.chosen.time_ns and order in (Order.AHEAD, Order.UNKNOWN)

    @property
    def is_competitor(self) -> bool:
        """Returns whether the script may resume from the other's series, and not the winner's."""
        chosen, other = self.chosen, self.other
        series = other.candidate.series
        if chosen.grade == Grade.FULL or series == chosen.candidate.series or other.is_best:
            return False
        is_superseded = chosen.save is not None and other.time_ns < chosen.time_ns
        return not is_superseded or series == without_numbers(self.record.latest or "")


OBSTACLE_RULES: list[Rule[Challenge, Action]] = [
    Rule(
        name="uncertain-successor",
        when="An uncertain candidate of at least its grade is not older, and may have more steps",
        applies=lambda facts: (
            facts.other.state == State.UNCERTAIN
            and facts.other.grade >= facts.chosen.grade
            and facts.may_be_later
        ),
        result=Action.REFUSE,
        reason="If that candidate is complete, resuming from the winner would lose work.",
        message="it is older than {0.other.candidate.path.name}",
    ),
    Rule(
        name="competing-weights",
        when="The winner is only `named`, and a `doubtful` competitor holds a model",
        applies=lambda facts: (
            facts.is_competitor
            and facts.chosen.grade == Grade.NAMED
            and facts.other.grade == Grade.DOUBTFUL
            and facts.other.model
        ),
        result=Action.REFUSE,
        reason="A file such as `state.json` may only accompany the weights.",
        message=MAY_BE_EXPORT,
    ),
    Rule(
        name="damaged-competitor",
        when="A competitor is damaged",
        applies=lambda facts: facts.is_competitor and facts.other.damage,
        result=Action.REFUSE,
        reason="The damaged file may be the real checkpoint, and the winner an export.",
        message=MAY_BE_EXPORT,
    ),
    Rule(
        name="better-competitor",
        when="A rejected competitor has a higher grade, and no temporary name",
        applies=lambda facts: (
            facts.is_competitor
            and facts.other.grade > facts.chosen.grade
            and not facts.other.candidate.is_temporary
        ),
        result=Action.REFUSE,
        reason="The script probably resumes from the series that holds more of its state.",
        message=MAY_BE_EXPORT,
    ),
]
