"""Turns the finder's choice into a path and lines for the log, or into an error with a hint."""

from __future__ import annotations

import enum
import glob
import os
import re
import shlex
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from ..._base.library import CHECKPOINT, LockstepError
from .assessment import Assessment, Grade, assess
from .comparison import Order, order_of
from .finder import Choice, Finder
from .layout import Candidate, Place, candidate_at, shown
from .record import Record
from .rules import Rule, cite, decide

SCRATCH = "scratch"
MOST_LISTED = 10


class Beginning(enum.Enum):
    """How a launch begins. The values appear in the manual."""

    ERROR = "exit with code 6"
    CHOSEN = "resume from it"
    GIVEN = "resume from that path"
    AFRESH = "start from the beginning"


@dataclass
class Situation:
    """What START_RULES know about a launch."""

    choice: Choice
    record: Record
    place: Place

    @property
    def ignored_note(self) -> str:
        """Returns a remark on a file that the user may have taken for a checkpoint, if any."""
        if not self.record.ignored or self.record.start_from:
            return ""
        first = Path(next(iter(self.record.ignored)))
        return f" (the script wrote {shown(first)} before its first step)"


START_RULES: list[Rule[Situation, Beginning]] = [
    Rule(
        name="in-doubt",
        when="Nothing is chosen, but a rule has rejected a candidate or refused to choose, or a "
        "directory cannot be listed",
        applies=lambda launch: not launch.choice.is_settled,
        result=Beginning.ERROR,
        reason="Both a wrong checkpoint and a fresh start could overwrite the user's work.",
    ),
    Rule(
        name="newest-complete",
        when="A checkpoint is chosen",
        applies=lambda launch: launch.choice.chosen,
        result=Beginning.CHOSEN,
        reason="It is the newest complete checkpoint.",
    ),
    Rule(
        name="start-from-path",
        when="`--start-from` has named a path",
        applies=lambda launch: launch.record.start_from not in ("", SCRATCH),
        result=Beginning.GIVEN,
        reason="The path holds until the run has a checkpoint of its own.",
    ),
    Rule(
        name="start-from-scratch",
        when="`--start-from scratch` was given, and the script has not saved since",
        applies=lambda launch: launch.record.start_from and not launch.record.saves,
        result=Beginning.AFRESH,
        reason="The user has set the existing checkpoints aside.",
        message="--start-from scratch was given, and the script has not saved since",
    ),
    Rule(
        name="no-checkpoint",
        when="Otherwise",
        applies=lambda launch: True,
        result=Beginning.AFRESH,
        reason="No file can be a checkpoint.",
        message="no complete checkpoint in {0.place.path}{0.ignored_note}",
    ),
]


def apply_start_from(finder: Finder, value: str) -> bool:
    """Makes the record ignore all existing candidates, and returns whether it has done so.

    A run applies each value of --start-from once, so that a requeued job keeps its new saves.
    """
    record = finder.record
    if not value or value == record.start_from:
        return False
    existing = finder.candidates() + finder.unmatched()
    fresh = Record(progress=record.progress, launch=record.launch, start_from=value)
    vars(record).update(vars(fresh))
    record.ignored = {str(each.path): each.signature for each in existing}
    return True


def resume_path(
    finder: Finder,
    needs_path: bool,
    warnings_about: Callable[[Candidate], list[str]] = lambda checkpoint: [],
    choice: Choice | None = None,
) -> tuple[Path | None, list[str]]:
    """Returns the path to resume from, or None to start afresh, and lines for the log.

    Raises LockstepError if a checkpoint may exist, but none can be chosen.
    """
    record = finder.record
    choice = choice or finder.choose(needs_path)
    situation = Situation(choice, record, finder.place)
    rule = decide(START_RULES, situation)
    if rule.result == Beginning.ERROR:
        raise _unsettled(finder, choice, rule)
    lines = _warnings(choice, record)
    if choice.chosen is not None:
        candidate = choice.chosen.candidate
        line = f"chose {shown(candidate.path)}: {_reason(choice.chosen, finder)}"
        return choice.path, [*lines, *warnings_about(candidate), cite(line, *choice.rules, rule)]
    if rule.result == Beginning.GIVEN:
        path = _given(record.start_from)
        since = "no later checkpoint exists" if record.saves else "the script has not saved since"
        line = f"chose {shown(path)}: --start-from names it, and {since}"
        return path, [*lines, cite(line, rule)]
    line = f"{rule.message.format(situation)}; starting without the --on-restart arguments"
    return None, [*lines, cite(line, rule)]


def _warnings(choice: Choice, record: Record) -> list[str]:
    """Returns a warning for each newer checkpoint that was skipped or has been removed."""
    skipped = list(choice.rejected.items())[:MOST_LISTED]
    lines = [f"warning: skipping {shown(path)}: {why}" for path, why in skipped]
    if record.latest and not os.path.exists(record.latest) and not _is_newer(choice.chosen, record):
        latest = shown(Path(record.latest))
        lines.append(f"warning: the latest checkpoint of this run, {latest}, no longer exists")
    return lines


def _is_newer(chosen: Assessment | None, record: Record) -> bool:
    """Returns whether a checkpoint was chosen that is not older than the last recorded save."""
    if chosen is None or not record.saves:
        return chosen is not None
    return chosen.time_ns >= record.saves[-1].modified_ns


def _reason(chosen: Assessment, finder: Finder) -> str:
    """Returns how the chosen checkpoint was identified, for the log."""
    save = chosen.save
    if save is not None and save.step > 0:
        how = "the script declared it" if save.declared else "Lockstep saw it saved"
        return (
            f"{how} after step {save.training_step}, in launch {save.launch}, and it is still whole"
        )
    if finder.place.is_pattern:
        return "it is the newest complete match of --checkpoints"
    return f"it is the newest complete checkpoint in {shown(finder.place.path)}"


def _given(text: str) -> Path:
    """Returns the absolute path of --start-from. Raises LockstepError if it is missing or
    damaged."""
    path = Path(text).absolute()
    candidate = candidate_at(path, is_declared=True)
    problem = "it does not exist, or has no files"
    if candidate is not None:
        problem = assess(candidate, [], Record()).damage
    if problem:
        hint = f"pass the path of a complete checkpoint, or `{SCRATCH}` to start afresh"
        raise LockstepError(f"--start-from cannot use {text}: {problem}", hint, CHECKPOINT)
    return path


def _patterns_for(path: Path) -> list[str]:
    """Returns patterns that match this checkpoint and later saves of its series.

    The wildcards replace the numbers in its name, or its directory if that is only a number.
    """
    parts = glob.escape(shown(path)).split("/")
    index = -2 if len(parts) > 1 and parts[-2].isdigit() else -1
    stem, dot, suffix = parts[index], "", ""
    if path.is_file() and index == -1:
        stem, dot, suffix = stem.rpartition(".")
    names = (re.sub(r"\d+", wildcard, stem) + dot + suffix for wildcard in ("*", "*[0-9]"))
    return ["/".join([*parts[:index], name, *parts[len(parts) + index + 1 :]]) for name in names]


def _settling_pattern(finder: Finder, choice: Choice) -> str:
    """Returns a value for --checkpoints that would select the furthest checkpoint, or ""."""
    grade = max((each.grade for each in choice.examples), default=Grade.HARMLESS)
    rivals = [
        each for each in choice.examples if each.grade == grade and not each.candidate.is_temporary
    ]
    for example in sorted(rivals, key=lambda each: each.is_best)[:MOST_LISTED]:
        for pattern in _patterns_for(example.candidate.path):
            chosen = Finder(Place(pattern), finder.record).choose().chosen
            if chosen is None or (grade <= Grade.DOUBTFUL and not chosen.model):
                continue
            if not any(order_of(each.counters, chosen.counters) == Order.AHEAD for each in rivals):
                return pattern
    return ""


def _unsettled(finder: Finder, choice: Choice, rule: Rule[Situation, Beginning]) -> LockstepError:
    """Returns the error that lists the rejected candidates, and the options that would help."""
    listed = [
        f"  {shown(path)}: {why}" for path, why in list(choice.rejected.items())[:MOST_LISTED]
    ]
    if len(choice.rejected) > MOST_LISTED:
        listed.append(f"  and {len(choice.rejected) - MOST_LISTED} more")
    resume = "name the checkpoint with --start-from PATH"
    if not (choice.examples or finder.place.errors):  # none of the listed files is usable
        resume = f"restore a usable copy, and {resume}"
    if pattern := _settling_pattern(finder, choice):
        resume = (
            "say which paths are the script's checkpoints, as in --checkpoints "
            f"{shlex.quote(pattern)}, or {resume}"
        )
    afresh = f"add --start-from {SCRATCH}"
    if finder.record.start_from == SCRATCH:
        afresh = "choose a new --run-dir, because this run has already applied --start-from scratch"
    hint = (
        f"to resume, {resume}.\n"
        f"        To train from the beginning, which may overwrite these files, {afresh}.\n"
        "        These options go before the name of the script"
    )
    first = shown(next(iter(choice.rejected)))
    others = " or the other candidates" if len(listed) > 1 else ""
    message = f"the script was not started, because it cannot safely resume from {first}{others}"
    return LockstepError("\n".join([cite(message, rule), *listed]), hint, CHECKPOINT)
