"""Turns the finder's choice into what the user sees: the reason for it, or an error with the
options that settle it."""

from __future__ import annotations

import glob
import os
import re
import shlex
from collections.abc import Callable
from pathlib import Path

from ..._base.library import CHECKPOINT, LockstepError
from .assessment import Assessment, Grade, assess
from .finder import Choice, Finder, Order, order_of
from .layout import Candidate, Place, candidate_at, shown
from .record import Record

SCRATCH = "scratch"
MOST_LISTED = 10


def apply_start_from(finder: Finder, value: str) -> bool:
    """Sets aside all that exists now, unless the run has done so for this value: a requeued job
    keeps its new saves."""
    record = finder.record
    if not value or value == record.start_from:
        return False
    existing = finder.candidates() + finder.unmatched()
    vars(record).update(
        vars(Record(progress=record.progress, launch=record.launch, start_from=value))
    )
    record.ignored = {str(each.path): each.signature for each in existing}
    return True


def resume_path(
    finder: Finder,
    needs_path: bool,
    warnings_about: Callable[[Candidate], list[str]] = lambda checkpoint: [],
) -> tuple[Path | None, list[str]]:
    """Returns the checkpoint, or None to start afresh, and lines for the log. Raises LockstepError
    in doubt."""
    record = finder.record
    choice = finder.choose(needs_path)
    if not choice.is_settled:
        raise _unsettled(finder, choice)
    lines = [
        f"warning: skipping {shown(path)}: {why}"
        for path, why in list(choice.rejected.items())[:MOST_LISTED]
    ]
    if record.latest and not os.path.exists(record.latest) and not _is_newer(choice.chosen, record):
        lines.append(
            f"warning: the latest checkpoint of this run, {shown(Path(record.latest))}, no longer "
            "exists"
        )
    if choice.chosen is not None:
        lines += warnings_about(choice.chosen.candidate)
        return choice.path, [
            *lines,
            f"chose {shown(choice.chosen.candidate.path)}: {_reason(choice.chosen, finder)}",
        ]
    if record.start_from not in ("", SCRATCH):
        path = _given(record.start_from)
        since = "no later checkpoint exists" if record.saves else "the script has not saved since"
        return path, [*lines, f"chose {shown(path)}: --start-from names it, and {since}"]
    if record.start_from and not record.saves:
        why = "--start-from scratch was given, and the script has not saved since"
    else:
        why = f"no complete checkpoint in {finder.place.path}"
        if record.ignored and not record.start_from:
            why += (
                f" (the script wrote {shown(Path(next(iter(record.ignored))))} before its first "
                "step)"
            )
    return None, [*lines, f"{why}; starting without the --on-restart arguments"]


def _is_newer(chosen: Assessment | None, record: Record) -> bool:
    """A script may delete the recorded checkpoint after it has saved a newer one."""
    if chosen is None or not record.saves:
        return chosen is not None
    return chosen.time_ns >= record.saves[-1].modified_ns


def _reason(chosen: Assessment, finder: Finder) -> str:
    save = chosen.save
    if save is not None and save.step > 0:
        how = "the script declared it" if save.declared else "Lockstep saw it saved"
        return f"{how} after step {save.step} of launch {save.launch}, and it is still whole"
    if finder.place.is_pattern:
        return "it is the newest complete match of --checkpoints"
    return f"it is the newest complete checkpoint in {shown(finder.place.path)}"


def _given(text: str) -> Path:
    path = Path(text).absolute()
    candidate = candidate_at(path, is_declared=True)
    problem = (
        assess(candidate, [], Record()).damage
        if candidate
        else "it does not exist, or has no files"
    )
    if problem:
        hint = f"pass the path of a complete checkpoint, or `{SCRATCH}` to start afresh"
        raise LockstepError(f"--start-from cannot use {text}: {problem}", hint, CHECKPOINT)
    return path


def _patterns_for(path: Path) -> list[str]:
    """Later saves have other numbers in the name, or in a directory that is only a number."""
    parts = glob.escape(shown(path)).split("/")
    index = -2 if len(parts) > 1 and parts[-2].isdigit() else -1
    stem, dot, suffix = (
        parts[index].rpartition(".") if path.is_file() and index == -1 else (parts[index], "", "")
    )
    names = (re.sub(r"\d+", wildcard, stem) + dot + suffix for wildcard in ("*", "*[0-9]"))
    return ["/".join([*parts[:index], name, *parts[len(parts) + index + 1 :]]) for name in names]


def _settling_pattern(finder: Finder, choice: Choice) -> str:
    """Returns a pattern that has been tried, and that gives a checkpoint which no other one is
    ahead of."""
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


def _unsettled(finder: Finder, choice: Choice) -> LockstepError:
    listed = [
        f"  {shown(path)}: {why}" for path, why in list(choice.rejected.items())[:MOST_LISTED]
    ]
    if len(choice.rejected) > MOST_LISTED:
        listed.append(f"  and {len(choice.rejected) - MOST_LISTED} more")
    resume = "name the checkpoint with --start-from PATH"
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
    return LockstepError("\n".join([message, *listed]), hint, CHECKPOINT)
