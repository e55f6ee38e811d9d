"""Chooses the checkpoint from which a script resumes. docs/guides/resuming-scripts.md states the
rule.

What the user declares comes first, then what Lockstep saw being saved, and then the files
themselves. The result is the newest complete checkpoint, or nothing if no file can be one. In any
other case the finder does not choose.
"""

from __future__ import annotations

import collections
import enum
from collections.abc import Container, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from .assessment import Assessment, Grade, assess, path_for_script, predecessors
from .layout import CHECKPOINT_WORD, Candidate, Place, candidate_at, without_numbers
from .listing import Listing
from .record import Record

NOT_COVERED = "it looks like a checkpoint, but --checkpoints does not cover it"
NOT_SEEN = "it is in a tracker's or a hidden directory, and this run was not seen to save it"


class Order(enum.Enum):
    """How far one checkpoint has trained, compared with another."""

    AHEAD = enum.auto()
    EQUAL = enum.auto()
    BEHIND = enum.auto()
    UNKNOWN = enum.auto()


def order_of(first: dict[str, float], second: dict[str, float]) -> Order:
    """Compares the counters that both have."""
    signs = {
        (first[key] > second[key]) - (first[key] < second[key])
        for key in first.keys() & second.keys()
    }
    if signs == {0}:
        return Order.EQUAL
    signs.discard(0)
    return Order.AHEAD if signs == {1} else Order.BEHIND if signs == {-1} else Order.UNKNOWN


@dataclass
class Choice:
    """Without `chosen`, the script may start afresh only if nothing has been rejected."""

    chosen: Assessment | None = None
    path: Path | None = None  # for the script
    # with the reasons; if one is chosen, only newer ones
    rejected: dict[Path, str] = field(default_factory=dict)
    # complete candidates that the user could name
    examples: list[Assessment] = field(default_factory=list)
    has_rivals: bool = False  # which does not matter to a script that needs no path

    @property
    def is_settled(self) -> bool:
        return self.chosen is not None or not self.rejected


def by_series(candidates: list[Candidate]) -> dict[str, list[Candidate]]:
    """Each series is sorted newest first. Numbers decide between files of the same age."""
    series = collections.defaultdict(list)
    for each in sorted(candidates, key=lambda each: (each.modified_ns, each.numbers), reverse=True):
        series[each.series].append(each)
    return series


class Finder:
    """Applies the rule to one place and one record."""

    def __init__(self, place: Place, record: Record, is_named: bool = True) -> None:
        """`is_named` says whether the user has named the place. If not, saves outside it count
        too."""
        self.place = place
        self.record = record
        self.is_named = is_named

    def candidates(self) -> list[Candidate]:
        """Includes those that the record ignores."""
        found = {each.path: each for each in self.place.candidates()}
        recorded = self.record.elsewhere
        if self.is_named:
            recorded = [each for each in recorded if self.place.skips(Path(each))]
        found.update((each.path, each) for each in _candidates_at(recorded))
        for save in self.record.saves:
            if save.declared and (declared := candidate_at(Path(save.path), is_declared=True)):
                found = {
                    path: each for path, each in found.items() if not path.is_relative_to(save.path)
                }
                found[declared.path] = declared
        return list(found.values())

    def unmatched(self) -> list[Candidate]:
        """Returns what --checkpoints would miss if it had a mistake."""
        if not self.is_named:
            return []
        if self.place.has_wildcards:
            beside = Place(str(self.place.directory)).candidates()
        else:
            beside = [each for each in self.place.candidates() if each.is_aside]
        known = _candidates_at([*self.record.elsewhere, *(each.path for each in self.record.saves)])
        return list({each.path: each for each in beside + known}.values())

    def choose(self, needs_path: bool = True, candidates: list[Candidate] | None = None) -> Choice:
        """Without `needs_path`, the script only has to know whether a checkpoint exists."""
        listed = self.candidates() if candidates is None else candidates
        series = by_series(self._declared_first(list(filter(self._counts, listed))))
        assessed = [each for members in series.values() for each in self._contenders(members)]
        assessed = [each for each in assessed if self._matters(each)]
        assessed.sort(key=lambda each: (each.time_ns, each.candidate.numbers), reverse=True)
        usable = [each for each in assessed if not _objection(each)]
        reasons = {each.candidate.path: _objection(each) for each in assessed if _objection(each)}
        examples = [each for each in assessed if each.is_complete]
        if not usable:
            if not reasons and candidates is None:
                examples = self._missed()
                reasons = {each.candidate.path: _why_missed(each) for each in examples}
                reasons.update(self._unreadable())
            return Choice(rejected=reasons, examples=examples)
        chosen, conflicts = self._newest(usable, needs_path)
        conflicts = conflicts or self._obstacles(chosen, assessed, series)
        path = path_for_script(chosen, self.record, self.place.directory)
        if needs_path and path is None and not conflicts:
            conflicts = {chosen.candidate.path: "the script may expect this file, or its directory"}
            examples = [chosen]
        if conflicts and needs_path:
            unlikely = {
                each.candidate.path
                for each in assessed
                if each.is_complete and each.grade == Grade.DOUBTFUL
            }
            reasons = {path: why for path, why in reasons.items() if path not in unlikely}
            return Choice(rejected=conflicts | reasons, examples=examples)
        newer = [
            each for each in assessed if each.time_ns >= chosen.time_ns and not each.is_complete
        ]
        skipped = {each.candidate.path: _objection(each) for each in newer}
        return Choice(chosen, path or chosen.candidate.path, skipped, has_rivals=bool(conflicts))

    def _counts(self, candidate: Candidate) -> bool:
        """Returns whether it may be chosen. In a side directory, only the run's own saves count."""
        if self.record.ignores(candidate):
            return False
        return not candidate.is_aside or self.record.is_familiar(candidate)

    def _declared_first(self, candidates: list[Candidate]) -> list[Candidate]:
        """After a kill, a save that the script has not yet passed to lockstep.saved() does not
        count."""
        saves = [each for each in self.record.saves if each.step > 0 or each.declared]
        declared = [
            each for each in candidates if each.is_declared and self.record.save_at(each.path)
        ]
        if not (saves and saves[-1].declared and declared):
            return candidates
        series = {each.series for each in declared}
        others = (each for each in candidates if each.series in series and each not in declared)
        return declared + [each for each in others if not self.record.may_be_cut(each)]

    def _contenders(self, members: list[Candidate]) -> Iterator[Assessment]:
        """Assesses a series down to its newest full checkpoint, by time and by number. The others
        are not opened."""
        done: dict[Path, Assessment] = {}
        for ordered in members, sorted(members, key=lambda each: each.numbers, reverse=True):
            for index, candidate in enumerate(ordered):
                if candidate.path not in done:
                    done[candidate.path] = assess(
                        candidate, predecessors(ordered, index), self.record
                    )
                    yield done[candidate.path]
                if done[candidate.path].grade >= Grade.PAIRED and not _objection(
                    done[candidate.path]
                ):
                    break

    @staticmethod
    def _matters(assessed: Assessment) -> bool:
        """An unfinished file with a temporary name has never been a checkpoint."""
        if assessed.damage:
            return not assessed.candidate.is_temporary
        return assessed.grade > Grade.HARMLESS

    def _missed(self) -> list[Assessment]:
        """Returns the newest complete member of each series that is a checkpoint, but not in the
        place."""
        missed = []
        for members in by_series(
            [each for each in self.unmatched() if not self.record.ignores(each)]
        ).values():
            assessed = (
                assess(each, predecessors(members, index), self.record)
                for index, each in enumerate(members)
            )
            newest = next((each for each in assessed if each.is_complete), None)
            if newest is None:
                continue
            may_be_export = newest.is_best or newest.candidate.is_aside
            if newest.save or newest.grade >= (Grade.PAIRED if may_be_export else Grade.WEIGHTS):
                missed.append(newest)
        return missed

    def _unreadable(self) -> dict[Path, str]:
        """A directory that cannot be listed is not empty."""
        return Listing(self.place.directory).errors if self.place.is_pattern else self.place.errors

    def _newest(
        self, usable: list[Assessment], needs_path: bool
    ) -> tuple[Assessment, dict[Path, str]]:
        """`usable` is sorted newest first. Also returns a conflict between two of them, if there is
        one."""
        grade = max(each.grade for each in usable)
        rivals = [each for each in usable if each.grade == grade]
        if grade < Grade.FULL:
            rivals = [each for each in rivals if not each.is_best] or rivals
        newest = rivals[0]
        for older in rivals[1:]:
            winner = self._between(newest, older, needs_path)
            if isinstance(winner, str):
                conflict = {newest.candidate.path: winner.format(older.candidate.path.name)}
                return newest, {
                    **conflict,
                    older.candidate.path: f"it is older than {newest.candidate.path.name}",
                }
            newest = winner
        return newest, {}

    def _between(self, new: Assessment, old: Assessment, needs_path: bool) -> Assessment | str:
        """Returns the one to resume from, or why that cannot be decided. `new` was written
        later."""
        same_save = (
            new.save
            and old.save
            and (new.save.launch, new.save.step) == (old.save.launch, old.save.step)
        )
        if new.save is not None and not same_save:
            return new
        order = order_of(new.counters, old.counters)
        together = same_save or new.time_ns == old.time_ns
        if order == Order.BEHIND:  # a copy
            return old if old.save or together else "it is the newest, but has fewer steps than {}"
        differ = (
            new.model
            and old.model
            and new.model != old.model
            and new.candidate.series != old.candidate.series
        )
        if differ and needs_path and order != Order.AHEAD and not (new.is_best or old.is_best):
            return "it holds another model than {}"
        if order == Order.EQUAL or (together and order == Order.UNKNOWN):
            return max(new, old, key=_preference)
        is_familiar = any(each.series == new.candidate.series for each in self.record.saves)
        if old.save and not new.save and not is_familiar and (differ or order == Order.UNKNOWN):
            return "it is newer than {}, but this run was not seen to save it"
        return new

    def _obstacles(
        self, chosen: Assessment, assessed: list[Assessment], series: Container[str]
    ) -> dict[Path, str]:
        """Returns what may be a better checkpoint than the chosen one, so that resuming could lose
        work."""
        own = chosen.candidate.series
        lesser = {
            chosen.candidate.path: (
                "it has no optimizer state, and may not be what the script resumes from"
            )
        }
        for other in assessed:
            may_be_later = order_of(other.counters, chosen.counters) in (Order.AHEAD, Order.UNKNOWN)
            if (
                other.doubt
                and other.grade >= chosen.grade
                and other.time_ns >= chosen.time_ns
                and may_be_later
            ):
                return {chosen.candidate.path: f"it is older than {other.candidate.path.name}"}
            if chosen.grade == Grade.FULL or other.candidate.series == own or other.is_best:
                continue
            was_latest = other.candidate.series == without_numbers(self.record.latest or "")
            if chosen.save is not None and other.time_ns < chosen.time_ns and not was_latest:
                continue
            is_binary = (
                chosen.grade == Grade.NAMED and other.grade == Grade.DOUBTFUL and other.model
            )
            if (
                is_binary
                or other.damage
                or (other.grade > chosen.grade and not other.candidate.is_temporary)
            ):
                return lesser
        latest = self.record.latest
        if (
            chosen.grade < Grade.FULL
            and latest
            and not Path(latest).exists()
            and without_numbers(latest) not in series
        ):
            return {Path(latest): "it was the latest checkpoint, but no longer exists", **lesser}
        return {}


def _candidates_at(paths: list[str]) -> list[Candidate]:
    found = (candidate_at(Path(path)) for path in paths)
    return [each for each in found if each is not None]


def _why_missed(assessed: Assessment) -> str:
    return NOT_SEEN if assessed.candidate.is_aside and assessed.save is None else NOT_COVERED


def _objection(assessed: Assessment) -> str:
    """Returns why the script cannot resume from this candidate, or nothing."""
    if reason := assessed.damage or assessed.gap or assessed.doubt:
        return reason
    if assessed.candidate.is_temporary:
        return "it has a temporary name"
    if assessed.grade > Grade.DOUBTFUL:
        return ""
    if assessed.candidate.is_linked:
        return "it is behind a link to another directory"
    if assessed.model:
        return "it holds weights, but no optimizer state and no step"
    return "neither its contents nor its name show that it is a checkpoint"


def _preference(assessed: Assessment) -> tuple[bool, ...]:
    """Decides between two checkpoints of the same step."""
    is_original = assessed.save is not None and "optimizer" in assessed.counters
    is_named = bool(CHECKPOINT_WORD.search(assessed.candidate.path.name))
    return not assessed.candidate.is_aside, not assessed.is_best, is_original, is_named
