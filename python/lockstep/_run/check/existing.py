"""Finds the user's existing checkpoints, which a trial must not see, among the files that a launch
has used.

Files that the script reads but never writes, such as pretrained weights, stay visible.
../restart/layout.py defines checkpoints and their series.
"""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

from ..restart.assessment import Grade
from ..restart.layout import (
    CHECKPOINT_WORD,
    POINTER_NAME,
    Place,
    candidate_at,
    checkpoint_of,
    without_numbers,
)
from ..restart.record import Record
from .journal import READ_USERS, REFUSED, WRITE
from .saves import grade_of
from .trial import Launch, Request, Trials


def _entries(directory: Path) -> list[Path]:
    with contextlib.suppress(OSError):
        return list(directory.iterdir())
    return []


def _holds_code(path: Path, request: Request) -> bool:
    homes = Path.cwd(), Path(request.command[0]).resolve()
    return any(each.is_relative_to(path) for each in homes)


def _arguments(request: Request) -> set[Path]:
    return {Path(each.rpartition("=")[2]).resolve() for each in request.command}


def named_checkpoints(request: Request) -> set[Path]:
    """Returns the matches or the contents of --checkpoints. Beside the script, only the names of
    checkpoints count."""
    if not request.checkpoints:
        return set()
    place = Place(request.checkpoints)
    directory = place.directory.resolve()
    if place.is_pattern:
        found = [each.path.parent.resolve() / each.path.name for each in place.candidates()]
    elif _holds_code(directory, request):
        named = [each for each in _entries(directory) if _has_checkpoint_name(each)]
        found = [each for each in named if grade_of(each, each, Record()) > Grade.HARMLESS]
    else:
        found = _entries(directory)
    return {each for each in found if not _holds_code(each, request)}


def _has_checkpoint_name(path: Path) -> bool:
    is_numbered = without_numbers(path.stem) != path.stem
    return bool(
        POINTER_NAME.match(path.name) or (is_numbered and CHECKPOINT_WORD.search(path.stem))
    )


def _resumed_from(launch: Launch, request: Request) -> set[Path]:
    """Returns the checkpoint that a first launch has read, if it has loaded an optimizer or had
    nothing left to do."""
    restored = launch.event("restored")
    has_optimizer = isinstance(restored, list) and "optimizer" in restored
    has_ended_at_once = (
        launch.steps == 0 and not launch.failed and not launch.event("passes_without_step")
    )
    if not (has_optimizer or has_ended_at_once):
        return set()
    read = [each.path for each in launch.accesses(READ_USERS) if each.step == 0]
    grades = {each: grade_of(each, each, Record()) for each in reversed(read)}
    best = max(grades, key=grades.__getitem__, default=None)  # the last of those that hold the most
    if best is None or grades[best] == Grade.HARMLESS:
        return set()
    checkpoint = checkpoint_of(best, Path.cwd())
    is_requested = launch.steps > 0 and not _arguments(request).isdisjoint([best, checkpoint])
    return set() if is_requested else {checkpoint}


def _torn_apart(launch: Launch, trials: Trials) -> set[Path]:
    """Returns the directories in which a failed launch has missed a hidden file. They are
    checkpoints as a whole."""
    if not launch.failed or launch.steps > 0:
        return set()
    error = str(launch.outcome.get("reason"))
    files = [each for each in trials.hidden - _arguments(trials.request) if each.is_file()]
    directories = {each.parent for each in files if f"{each.parent.name}/{each.name}" in error}
    return {each for each in directories if not _holds_code(each, trials.request)}


def used_checkpoints(launch: Launch, trials: Trials) -> set[Path]:
    """Returns the existing files in the series that the launch has written or resumed from."""
    written = {without_numbers(str(each.path)): each.path for each in launch.saves}
    checkpoints = set(map(trials.checkpoint_of, written.values()))
    too_large = {each.path for each in launch.accesses(REFUSED) if each.step > 0}
    checkpoints |= {each for each in too_large if grade_of(each, each, Record()) > Grade.DOUBTFUL}
    checkpoints |= _resumed_from(launch, trials.request) | _torn_apart(launch, trials)
    series = {(each.parent, without_numbers(each.name)) for each in checkpoints}
    rewritten = {each.path for each in launch.accesses(WRITE, REFUSED) if each.step > 0}
    found = set()
    for directory in {each.parent for each in checkpoints}:
        for entry in _entries(directory):
            is_pointer = POINTER_NAME.match(entry.name) and (
                os.path.islink(entry) or candidate_at(entry)
            )
            if (
                (directory, without_numbers(entry.name)) in series
                or is_pointer
                or entry in rewritten
            ):
                found.add(entry)
    return {each for each in found if not _holds_code(each, trials.request)}
