"""The rules that decide which path a script gets for its checkpoint: a file or a directory."""

from __future__ import annotations

import enum
import re
from pathlib import Path

from .assessment import Assessment
from .layout import STEP_NAME, is_one_save
from .record import Record
from .rules import Action, Rule

FILE_OR_DIRECTORY = "the script may expect this file, or its directory"


class Target(enum.Enum):
    """The path that the script gets. The values appear in the manual."""

    ITSELF = "the checkpoint"
    INNER_FILE = "that file"
    PARENT = "its directory"
    UNKNOWN = Action.REFUSE.value


class Location:
    """What PATH_RULES know about the chosen checkpoint, which was found below `root`."""

    def __init__(self, chosen: Assessment, record: Record, root: Path) -> None:
        self.candidate = chosen.candidate
        self.record = record
        self.directory = chosen.candidate.path.parent
        self.is_in_root = self.directory == root
        earlier = record.save_at(chosen.candidate.path)
        # whether the script has saved to this path more than once
        self.is_overwritten = earlier is not None and (earlier.times > 1 or chosen.save is None)

    @property
    def overwritten_file(self) -> Path | None:
        """Returns a file in this directory that has changed since it was recorded on its own."""
        if not self.candidate.is_directory or STEP_NAME.fullmatch(self.candidate.path.name):
            return None
        for file in self.candidate.files:
            earlier = self.record.save_at(file.path)
            if earlier and earlier.files[file.path.name] != [file.size, file.modified_ns]:
                return file.path
        return None

    @property
    def is_numbered(self) -> bool:
        """Returns whether the name has a number other than that of a rank or a shard."""
        stem = self.candidate.path.stem
        return bool(re.search(r"\d", stem)) and not re.search("rank|shard", stem)

    @property
    def is_in_save_directory(self) -> bool:
        """Returns whether its directory is named `last`, `latest`, or by the number of one save."""
        name = self.directory.name
        return name in ("last", "latest") or (name.isdigit() and not self.is_overwritten)

    @property
    def has_moving_series(self) -> bool:
        """Returns whether the record has a save of its series in another directory."""
        saves = (each for each in self.record.saves if each.series == self.candidate.series)
        return any(Path(each.path).parent != self.directory for each in saves)

    def path(self, target: Target) -> Path:
        """Returns the path that `target` stands for. For UNKNOWN, that is the checkpoint's own."""
        if target == Target.INNER_FILE:
            return self.overwritten_file or self.candidate.path
        return self.directory if target == Target.PARENT else self.candidate.path


PATH_RULES: list[Rule[Location, Target]] = [
    Rule(
        name="overwritten-inside",
        when=(
            "It is a directory such as `lr_step30`, in which the script overwrites a recorded file"
        ),
        applies=lambda location: location.overwritten_file,
        result=Target.INNER_FILE,
        reason=(
            "The directory is an experiment, and training has just reached the step in its name."
        ),
    ),
    Rule(
        name="own-path",
        when="It is declared, a directory, a numbered file, or directly in `--checkpoints`",
        applies=lambda location: (
            location.candidate.is_declared
            or location.candidate.is_directory
            or location.is_numbered
            or location.is_in_root
        ),
        result=Target.ITSELF,
        reason="Its own path identifies the save.",
    ),
    Rule(
        name="files-of-one-save",
        when=(
            "It has companions, in a directory named `last`, `latest` or by the number of one save"
        ),
        applies=lambda location: location.is_in_save_directory and location.candidate.files[1:],
        result=Target.UNKNOWN,
        reason="Some scripts take `last`, and others `last/model.pt`.",
        message=FILE_OR_DIRECTORY,
    ),
    Rule(
        name="file-in-experiment",
        when="The script overwrites it, or its directory is not named after the step that it holds",
        applies=lambda location: (
            location.is_overwritten
            or is_one_save(location.directory, list(location.candidate.files)) is False
        ),
        result=Target.ITSELF,
        reason="The directory belongs to the experiment, not to one save.",
    ),
    Rule(
        name="directory-per-save",
        when="The record has a save of its series in another directory",
        applies=lambda location: location.has_moving_series,
        result=Target.PARENT,
        reason="The script creates a directory such as `gpt_step_30` for each save.",
    ),
    Rule(
        name="save-or-experiment",
        when="Otherwise",
        applies=lambda location: True,
        result=Target.UNKNOWN,
        reason="A directory such as `lr_step30` may be one save, or an experiment.",
        message=FILE_OR_DIRECTORY,
    ),
]
