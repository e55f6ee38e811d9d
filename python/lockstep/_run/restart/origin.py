"""Warns if the chosen checkpoint may belong to another experiment.

Lockstep cannot know what an argument means. A higher --epochs continues a run, and another --lr may
begin a new one. So it resumes in both cases, and reports the difference.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from ..._base.messages import listing
from .layout import Candidate, shown
from .record import Record

FOR_A_NEW_EXPERIMENT = (
    "For a new experiment, let the script save in a new directory, and pass that to --checkpoints. "
    "With --start-from scratch instead, the script may overwrite this checkpoint"
)


def _named_values(command: list[str]) -> set[tuple[str, str]]:
    """Returns each argument with the name of its option, or else with its position."""
    named = set()
    option = ""
    for position, argument in enumerate(command):
        name, equals, _ = argument.partition("=")
        is_option = argument.startswith("-") and not argument[1:2].isdigit()
        if is_option or equals:
            option = name
        positional = f"argument {position}" if position else "the script"
        named.add((option or positional, argument))
    return named


def _difference(old: list[str], new: list[str]) -> str:
    """Returns only the names of the arguments that differ, because a value may be a secret."""
    return listing(sorted({name for name, _ in _named_values(old) ^ _named_values(new)}))


def origin_warnings(
    checkpoint: Candidate, command: list[str], record: Record, others: Iterable[tuple[Path, Record]]
) -> list[str]:
    """Returns a warning if the checkpoint was saved with other or unknown arguments.

    `others` are the directories and the records of other runs, one of which may have saved it.
    """
    origin, earlier = "an earlier launch of this run", record.command or command
    if record.save_of(checkpoint) is None:
        savers = ((path, other) for path, other in others if other.has_saved(checkpoint))
        if saver := next(savers, None):
            origin, earlier = f"the run in '{shown(saver[0])}'", saver[1].command
        elif not record.may_be_cut(checkpoint):  # a kill may precede the record of a save
            earlier = []
    if not earlier:
        problem = "but Lockstep does not know with which arguments it was saved"
    elif difference := _difference(earlier, command):
        problem = f"which comes from {origin} with other arguments ({difference})"
    else:
        return []
    return [f"warning: resuming from {shown(checkpoint.path)}, {problem}. {FOR_A_NEW_EXPERIMENT}"]
