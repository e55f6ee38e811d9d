"""Turns the finder's choice into what the user sees: the reason for it, or an error with the options that settle it."""

from __future__ import annotations

import glob
import os
import re
import shlex
from pathlib import Path

from ..._base.library import CHECKPOINT, LockstepError
from .assessment import Assessment, assess
from .finder import Choice, Finder
from .layout import CHECKPOINT_WORD, candidate_at, shown
from .record import Record

SCRATCH = "scratch"
MOST_LISTED = 10


def apply_start_from(finder: Finder, value: str) -> None:
    """Sets aside all that exists now. It does so once per run, so that a requeued job keeps its new checkpoints."""
    record = finder.record
    if not value or value == record.start_from:
        return
    existing = finder.candidates() + finder.unmatched()
    vars(record).update(vars(Record(progress=record.progress, launch=record.launch, start_from=value)))
    record.ignored = {str(each.path): each.signature for each in existing}


def resume_path(finder: Finder, needs_path: bool) -> tuple[Path | None, list[str]]:
    """Returns the checkpoint, or None to start afresh, and lines for the log. Raises LockstepError in doubt."""
    record = finder.record
    choice = finder.choose(needs_path)
    if not choice.is_settled:
        raise _unsettled(finder, choice)
    lines = [f"warning: skipping {shown(path)}: {why}" for path, why in list(choice.rejected.items())[:MOST_LISTED]]
    if record.latest and not os.path.exists(record.latest) and not _is_newer(choice.chosen, record):
        lines.append(f"warning: the latest checkpoint of this run, {shown(Path(record.latest))}, no longer exists")
    if choice.chosen is not None:
        return choice.path, [*lines, f"chose {shown(choice.chosen.candidate.path)}: {_reason(choice.chosen, finder)}"]
    if record.start_from not in ("", SCRATCH):
        path = _given(record.start_from)
        return path, [*lines, f"chose {shown(path)}: --start-from names it, and the script has not saved since"]
    if record.start_from:
        why = "--start-from scratch was given, and the script has not saved since"
    else:
        why = f"no complete checkpoint in {finder.place.path}"
        if record.ignored:
            why += f" (the script wrote {shown(Path(next(iter(record.ignored))))} before its first step)"
    return None, [*lines, f"{why}; starting without the --on-restart arguments"]


def _is_newer(chosen: Assessment | None, record: Record) -> bool:
    """A script may delete the recorded checkpoint after it has saved a newer one."""
    if chosen is None or not record.saves:
        return chosen is not None
    return chosen.time_ns >= max(modified for _, modified in record.saves[-1].files.values())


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
    problem = assess(candidate, [], Record()).damage if candidate else "it does not exist, or has no files"
    if problem:
        hint = f"pass the path of a complete checkpoint, or `{SCRATCH}` to start afresh"
        raise LockstepError(f"--start-from cannot use {text}: {problem}", hint, CHECKPOINT)
    return path


def _as_pattern(path: Path) -> str:
    """Later saves have other numbers in the last part of the path that has any."""
    parts = glob.escape(shown(path)).split("/")
    numbered = len(parts) - 2 if parts[-2:-1] and parts[-2].isdigit() else len(parts) - 1
    parts[numbered] = re.sub(r"\d+(?!\w*$)|(?<![a-z.])\d+$|\d+(?=\.)", "*", parts[numbered])
    return shlex.quote("/".join(parts))


def _unsettled(finder: Finder, choice: Choice) -> LockstepError:
    listed = [f"  {shown(path)}: {why}" for path, why in list(choice.rejected.items())[:MOST_LISTED]]
    if len(choice.rejected) > MOST_LISTED:
        listed.append(f"  and {len(choice.rejected) - MOST_LISTED} more")
    example = max(choice.examples, key=lambda each: bool(CHECKPOINT_WORD.search(each.name)), default=None)
    pattern = f", as in --checkpoints {_as_pattern(example)}" if example else " with --checkpoints PATTERN"
    afresh = f"add --start-from {SCRATCH}"
    if finder.record.start_from == SCRATCH:
        afresh = "choose a new --run-dir, because this run has already applied --start-from scratch"
    hint = (
        f"to resume, say which paths are the script's checkpoints{pattern}, or name one with --start-from PATH.\n"
        f"        To train from the beginning, which may overwrite these files, {afresh}"
    )
    first = shown(next(iter(choice.rejected)))
    others = " or the other candidates" if len(listed) > 1 else ""
    message = f"the script was not started, because it cannot safely resume from {first}{others}"
    return LockstepError("\n".join([message, *listed]), hint, CHECKPOINT)
