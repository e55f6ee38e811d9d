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
    """Returns whether `path` contains the script or the working directory, and so must stay
    visible."""
    homes = Path.cwd(), Path(request.command[0]).resolve()
    return any(each.is_relative_to(path) for each in homes)


def _arguments(request: Request) -> set[Path]:
    """Returns the value of each argument of the script as an absolute path."""
    return {Path(each.rpartition("=")[2]).resolve() for each in request.command}


def named_checkpoints(request: Request) -> set[Path]:
    """Returns the existing files that --checkpoints names: a pattern's matches or a directory's
    entries.

    If the directory also holds the script, only entries that look like checkpoints are returned.
    """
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
    """Returns the existing checkpoint from which a first launch has resumed, as a set of at most
    one.

    A launch has resumed if it has loaded an optimizer's state, or has ended without training. A
    checkpoint that an argument of the script names is left out if the script has trained from it.
    """
    restored = launch.event("restored")
    has_optimizer = isinstance(restored, list) and "optimizer" in restored
    has_ended_at_once = (
        launch.steps == 0 and not launch.failed and not launch.event("passes_without_step")
    )
    if not (has_optimizer or has_ended_at_once):
        return set()
    read = [each.path for each in launch.accesses(READ_USERS) if each.step == 0]
    grades = {each: grade_of(each, each, Record()) for each in reversed(read)}
    # Among the files with the most training state, this selects the one that was read last.
    best = max(grades, key=grades.__getitem__, default=None)
    if best is None or grades[best] == Grade.HARMLESS:
        return set()
    checkpoint = checkpoint_of(best, Path.cwd())
    is_requested = launch.steps > 0 and not _arguments(request).isdisjoint([best, checkpoint])
    return set() if is_requested else {checkpoint}


def _torn_apart(launch: Launch, trials: Trials) -> set[Path]:
    """Returns the directories in which a launch has failed to find a hidden file before its first
    step.

    Such a directory is one checkpoint, so it must be hidden as a whole.
    """
    if not launch.failed or launch.steps > 0:
        return set()
    error = str(launch.outcome.get("reason"))
    files = [each for each in trials.hidden - _arguments(trials.request) if each.is_file()]
    directories = {each.parent for each in files if f"{each.parent.name}/{each.name}" in error}
    return {each for each in directories if not _holds_code(each, trials.request)}


def _checkpoints_of(launch: Launch, trials: Trials) -> set[Path]:
    """Returns the checkpoints that the launch has written, has tried to modify or has resumed
    from."""
    one_per_series = {without_numbers(str(each.path)): each.path for each in launch.saves}
    checkpoints = set(map(trials.checkpoint_of, one_per_series.values()))
    too_large = {each.path for each in launch.accesses(REFUSED) if each.step > 0}
    checkpoints |= {each for each in too_large if grade_of(each, each, Record()) > Grade.DOUBTFUL}
    return checkpoints | _resumed_from(launch, trials.request) | _torn_apart(launch, trials)


def _is_pointer(path: Path) -> bool:
    """Returns whether `path` is a link or a checkpoint with a name such as `latest`."""
    return bool(POINTER_NAME.match(path.name) and (os.path.islink(path) or candidate_at(path)))


def used_checkpoints(launch: Launch, trials: Trials) -> set[Path]:
    """Returns the existing files that must be hidden before the launch is repeated as a new job.

    These are in the directories of the launch's checkpoints: the other checkpoints of each series,
    pointers such as `latest`, and the files that the launch has rewritten during training.
    """
    checkpoints = _checkpoints_of(launch, trials)
    series = {(each.parent, without_numbers(each.name)) for each in checkpoints}
    rewritten = {each.path for each in launch.accesses(WRITE, REFUSED) if each.step > 0}
    found = set()
    for directory in {each.parent for each in checkpoints}:
        for entry in _entries(directory):
            is_in_series = (directory, without_numbers(entry.name)) in series
            if is_in_series or _is_pointer(entry) or entry in rewritten:
                found.add(entry)
    return {each for each in found if not _holds_code(each, trials.request)}
