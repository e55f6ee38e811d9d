"""Chooses the checkpoint from which a script resumes, by the tables of rules in this package.

What the user declares comes first, then what Lockstep saw being saved, and then the files
themselves. The result is the newest complete checkpoint, or nothing if no file can be one. In any
other case the finder refuses to choose. docs/reference/checkpoint-rules.md lists all rules.
"""

from __future__ import annotations

import collections
from collections.abc import Callable, Container, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from .assessment import Assessment, Grade, assess, predecessors
from .comparison import MAY_BE_EXPORT, OBSTACLE_RULES, PAIR_RULES, RANK_RULES
from .comparison import Challenge, Pair, Standing, Winner
from .layout import Candidate, Place, candidate_at, without_numbers
from .listing import Listing
from .record import Record
from .rules import Action, Rule, cite, decide, first_rule
from .script_path import PATH_RULES, Location, Target

Reasons = dict[Path, str]  # why the script does not resume from each path


@dataclass
class Entry:
    """What LISTING_RULES know about a candidate, whose files have not been opened."""

    candidate: Candidate
    record: Record
    # the series of each declared save by its path, if the script declares its saves
    declared: dict[Path, str]

    @property
    def is_undeclared(self) -> bool:
        """Returns whether the script declares its saves, but has not declared this candidate."""
        return bool(self.declared) and self.candidate.path not in self.declared


LISTING_RULES: list[Rule[Entry, Action]] = [
    Rule(
        name="set-aside",
        when="The script wrote it before its first step, or it existed when `--start-from` was "
        "applied",
        applies=lambda entry: entry.record.ignores(entry.candidate),
        result=Action.IGNORE,
        reason="It holds no work of this run.",
    ),
    Rule(
        name="side-directory",
        when="It is in a side directory, and this run cannot have saved it or its series",
        applies=lambda entry: (
            entry.candidate.is_aside and not entry.record.is_familiar(entry.candidate)
        ),
        result=Action.IGNORE,
        reason="Such directories usually hold copies and downloads.",
    ),
    Rule(
        name="undeclared-series",
        when="The script calls `lockstep.saved()`, but for nothing in its series",
        applies=lambda entry: (
            entry.is_undeclared and entry.candidate.series not in entry.declared.values()
        ),
        result=Action.IGNORE,
        reason="The script has said which files are its checkpoints.",
    ),
    Rule(
        name="undeclared-after-kill",
        when="The script calls `lockstep.saved()`, but not for it, and a kill is suspected",
        applies=lambda entry: entry.is_undeclared and entry.record.may_be_cut(entry.candidate),
        result=Action.IGNORE,
        reason="The script had not finished this save.",
    ),
]


@dataclass
class Remainder:
    """What LOSS_RULES know about the winning checkpoint and the other series that exist."""

    chosen: Assessment
    latest: str | None  # the path from which the previous launch would have resumed
    series: Container[str]

    @property
    def is_latest_gone(self) -> bool:
        """Returns whether the latest checkpoint and its whole series have been removed."""
        if not self.latest or Path(self.latest).exists():
            return False
        return without_numbers(self.latest) not in self.series


LOSS_RULES: list[Rule[Remainder, Action]] = [
    Rule(
        name="latest-removed",
        when="The winner is not `full`, and the run's latest checkpoint is gone with its series",
        applies=lambda facts: facts.chosen.grade < Grade.FULL and facts.is_latest_gone,
        result=Action.REFUSE,
        reason="What remains is probably an export.",
        message="it was the latest checkpoint, but no longer exists",
    ),
]

MISSED_RULES: list[Rule[Assessment, Action]] = [
    Rule(
        name="only-in-side-directory",
        when="It is in a side directory and not in the record, and is `paired` or `full`",
        applies=lambda assessed: (
            assessed.candidate.is_aside and not assessed.save and assessed.grade >= Grade.PAIRED
        ),
        result=Action.REJECT,
        reason="Lightning saves below `mlruns`, so this may be the only checkpoint.",
        message="it is in a tracker's or a hidden directory, and this run was not seen to save it",
    ),
    Rule(
        name="not-covered",
        when="It is in the record, or is `paired` or `full`, or has `weights` that are neither "
        "named `best` nor in a side directory",
        applies=lambda assessed: (
            assessed.save
            or assessed.grade >= Grade.PAIRED
            or (
                assessed.grade == Grade.WEIGHTS
                and not (assessed.is_best or assessed.candidate.is_aside)
            )
        ),
        result=Action.REJECT,
        reason="`--checkpoints` may have a mistake, and a fresh start could overwrite the file.",
        message="it looks like a checkpoint, but --checkpoints does not cover it",
    ),
]


@dataclass
class Choice:
    """The finder's result. If it has chosen nothing and rejected nothing, no checkpoint exists."""

    chosen: Assessment | None = None
    path: Path | None = None  # what the script gets for the chosen checkpoint
    # If a checkpoint is chosen, this has only the newer candidates that were skipped.
    rejected: Reasons = field(default_factory=dict)
    # complete candidates that the user could name
    examples: list[Assessment] = field(default_factory=list)
    # whether the finder would have refused to choose, had the script needed a path
    has_rivals: bool = False
    rules: list[Rule[Any, Any]] = field(default_factory=list)  # the rules that the log cites

    @property
    def is_settled(self) -> bool:
        """Returns whether the script may start, either from the checkpoint or afresh."""
        return self.chosen is not None or not self.rejected


def by_series(candidates: list[Candidate]) -> dict[str, list[Candidate]]:
    """Groups candidates by series, newest first. Numbers decide between files of the same age."""
    series = collections.defaultdict(list)
    for each in sorted(candidates, key=lambda each: (each.modified_ns, each.numbers), reverse=True):
        series[each.series].append(each)
    return series


class Finder:
    """Applies the rules to the place where a script saves, and to the record of its saves."""

    def __init__(self, place: Place, record: Record, is_named: bool = True) -> None:
        """`is_named` means that --checkpoints gave the place. If not, saves outside it count
        too."""
        self.place = place
        self.record = record
        self.is_named = is_named
        # This adds what the disks of other hosts show about a candidate, or hides it.
        self.adjust: Callable[[Candidate], Candidate | None] = lambda candidate: candidate

    def candidates(self) -> list[Candidate]:
        """Returns the candidates in the place and in the record, before any rule is applied."""
        found = {each.path: each for each in self.place.candidates()}
        recorded = self.record.elsewhere
        if self.is_named:
            recorded = [each for each in recorded if self.place.skips(Path(each))]
        found.update((each.path, each) for each in _candidates_at(recorded))
        for save in self.record.saves:
            declared = candidate_at(Path(save.path), is_declared=True) if save.declared else None
            if declared is not None:
                found = {
                    path: each for path, each in found.items() if not path.is_relative_to(save.path)
                }
                found[declared.path] = declared
        return list(filter(None, map(self.adjust, found.values())))

    def unmatched(self) -> list[Candidate]:
        """Returns the candidates that a mistake in --checkpoints could have hidden."""
        if not self.is_named:
            return []
        if self.place.has_wildcards:
            beside = Place(str(self.place.directory)).candidates()
        else:
            beside = [each for each in self.place.candidates() if each.is_aside]
        known = _candidates_at([*self.record.elsewhere, *(each.path for each in self.record.saves)])
        return list({each.path: each for each in beside + known}.values())

    def choose(self, needs_path: bool = True, candidates: list[Candidate] | None = None) -> Choice:
        """Returns the checkpoint to resume from, or the reasons why none can be chosen.

        Without `needs_path`, the script only has to know whether a checkpoint exists, so conflicts
        do not prevent a choice. If `candidates` are given, the finder looks at nothing else.
        """
        series = by_series(self._listed(self.candidates() if candidates is None else candidates))
        assessed = [each for members in series.values() for each in self._contenders(members)]
        assessed = [each for each in assessed if not each.is_ignored]
        assessed.sort(key=lambda each: (each.time_ns, each.candidate.numbers), reverse=True)
        if any(each.exclusion is None for each in assessed):
            return self._choose_among(assessed, series, needs_path)
        if assessed or candidates is not None:
            return Choice(rejected=_objections(assessed), examples=_examples(assessed))
        return self._missed()

    def _listed(self, candidates: list[Candidate]) -> list[Candidate]:
        """Returns the candidates that LISTING_RULES do not ignore, with the declared ones first."""
        record = self.record
        saves = [each for each in record.saves if each.step > 0 or each.declared]
        declared = {}
        if saves and saves[-1].declared:
            declared = {
                each.path: each.series
                for each in candidates
                if each.is_declared and record.save_at(each.path) and not record.ignores(each)
            }
        entries = (Entry(each, record, declared) for each in candidates)
        listed = [each.candidate for each in entries if first_rule(LISTING_RULES, each) is None]
        return sorted(listed, key=lambda each: each.path not in declared)

    def _contenders(self, members: list[Candidate]) -> Iterator[Assessment]:
        """Assesses a series down to its newest usable checkpoint with optimizer state.

        It does so once in the order of time and once in that of the numbers, because a copy has a
        new time. The remaining members are not opened.
        """
        done: dict[Path, Assessment] = {}
        for ordered in members, sorted(members, key=lambda each: each.numbers, reverse=True):
            for index, candidate in enumerate(ordered):
                assessed = done.get(candidate.path)
                if assessed is None:
                    assessed = assess(candidate, predecessors(ordered, index), self.record)
                    done[candidate.path] = assessed
                    yield assessed
                if assessed.grade >= Grade.PAIRED and assessed.exclusion is None:
                    break

    def _choose_among(
        self, assessed: list[Assessment], series: Container[str], needs_path: bool
    ) -> Choice:
        """Chooses among candidates that are sorted newest first. At least one must be usable."""
        usable = [each for each in assessed if each.exclusion is None]
        chosen, rules, conflicts = self._winner(usable, needs_path)
        conflicts = conflicts or self._obstacles(chosen, assessed, series)
        if conflicts and needs_path:
            return _refusal(conflicts, assessed, _examples(assessed))
        location = Location(chosen, self.record, self.place.directory)
        rule = decide(PATH_RULES, location)
        if rule.result == Target.UNKNOWN and needs_path:
            return _refusal({chosen.candidate.path: rule.explain(location)}, assessed, [chosen])
        if rule.result in (Target.INNER_FILE, Target.PARENT):
            rules.append(rule)
        newer = [each for each in assessed if each.time_ns >= chosen.time_ns]
        return Choice(
            chosen,
            location.path(rule.result),
            rejected=_objections([each for each in newer if not each.may_be_sound]),
            has_rivals=bool(conflicts),
            rules=[chosen.grading, *rules],
        )

    def _winner(
        self, usable: list[Assessment], needs_path: bool
    ) -> tuple[Assessment, list[Rule[Any, Any]], Reasons]:
        """Compares the usable candidates, which are sorted newest first.

        Returns the winner, the rule by which it has won if it had a rival, and any conflict.
        """
        rivals, rules = _top_rank(usable)
        winner = rivals[0]
        for older in rivals[1:]:
            pair = Pair(winner, older, self.record, needs_path, self.place.directory)
            rule = decide(PAIR_RULES, pair)
            if rule.result == Winner.NEITHER:
                path = winner.candidate.path
                is_older = cite(f"it is older than {path.name}", rule)
                return winner, [], {path: rule.explain(pair), older.candidate.path: is_older}
            if rule.result == Winner.OLDER:
                winner, rules = older, [rule]
            elif not rules:
                rules = [rule]
        return winner, rules, {}

    def _obstacles(
        self, chosen: Assessment, assessed: list[Assessment], series: Container[str]
    ) -> Reasons:
        """Returns why resuming from the winner could lose work, or an empty dictionary."""
        path = chosen.candidate.path
        for other in assessed:
            challenge = Challenge(chosen, other, self.record)
            if obstacle := first_rule(OBSTACLE_RULES, challenge):
                return {path: obstacle.explain(challenge)}
        remainder = Remainder(chosen, self.record.latest, series)
        if loss := first_rule(LOSS_RULES, remainder):
            latest = Path(remainder.latest or "")
            return {latest: loss.explain(remainder), path: cite(MAY_BE_EXPORT, loss)}
        return {}

    def _missed(self) -> Choice:
        """Returns a choice that rejects the checkpoints which the search may have overlooked."""
        choice = Choice()
        unmatched = [each for each in self.unmatched() if not self.record.ignores(each)]
        for members in by_series(unmatched).values():
            newest = self._newest_sound(members)
            if newest is None:
                continue
            if rule := first_rule(MISSED_RULES, newest):
                choice.rejected[newest.candidate.path] = rule.explain(newest)
                choice.examples.append(newest)
        # A directory that cannot be listed may hold a checkpoint too.
        place = self.place
        choice.rejected |= Listing(place.directory).errors if place.is_pattern else place.errors
        return choice

    def _newest_sound(self, members: list[Candidate]) -> Assessment | None:
        """Returns the newest member of a series that may be complete and finite, if any."""
        for index, member in enumerate(members):
            assessed = assess(member, predecessors(members, index), self.record)
            if assessed.may_be_sound:
                return assessed
        return None


def _top_rank(usable: list[Assessment]) -> tuple[list[Assessment], list[Rule[Any, Any]]]:
    """Returns the candidates that RANK_RULES leave, and any rule that has removed the newest."""
    grade = max(each.grade for each in usable)
    has_alternative = any(each.grade == grade and not each.is_best for each in usable)
    rules = [first_rule(RANK_RULES, Standing(each, grade, has_alternative)) for each in usable]
    rivals = [each for each, rule in zip(usable, rules) if rule is None]
    return rivals, [] if rules[0] is None else [rules[0]]


def _refusal(conflicts: Reasons, assessed: list[Assessment], examples: list[Assessment]) -> Choice:
    """Returns a choice of nothing. It does not list intact files that are probably unrelated."""
    likely = [each for each in assessed if not (each.may_be_sound and each.grade == Grade.DOUBTFUL)]
    return Choice(rejected=conflicts | _objections(likely), examples=examples)


def _objections(assessed: list[Assessment]) -> Reasons:
    return {each.candidate.path: each.objection for each in assessed if each.exclusion is not None}


def _examples(assessed: list[Assessment]) -> list[Assessment]:
    return [each for each in assessed if each.may_be_sound]


def _candidates_at(paths: list[str]) -> list[Candidate]:
    found = (candidate_at(Path(path)) for path in paths)
    return [each for each in found if each is not None]
