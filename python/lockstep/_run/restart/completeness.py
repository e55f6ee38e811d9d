"""The rules that decide whether all files of a candidate for a checkpoint were written to the end.

Most formats show whether a file is truncated. A kill between two files, or in a file of an unknown
format, shows only in a comparison with the previous save.
"""

from __future__ import annotations

import collections
import enum
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cached_property

from . import contents
from .contents import HEAD_BYTES, STATE_SUFFIX, Contents, File, Kind
from .layout import Candidate, has_checkpoint_word, has_plain_name, without_numbers
from .record import TRAINING, Record
from .rules import Rule

Versions = dict[str, list[int]]  # the size and the modification time of each file, by its name


class State(enum.Enum):
    """Whether a candidate is complete. The values appear in the manual."""

    COMPLETE = "complete"
    UNCERTAIN = "uncertain"  # it differs from the previous save, perhaps on purpose
    INCOMPLETE = "incomplete"  # a comparison with the previous save shows it
    DAMAGED = "damaged"  # its own files show it


@dataclass
class Evidence:
    """What COMPLETENESS_RULES know about a candidate. Each fact is computed when a rule asks."""

    candidate: Candidate
    held: list[Contents]  # the contents of each of the candidate's files
    older: list[Candidate]  # the preceding members of its series
    record: Record
    is_seen: bool  # the script has just saved it

    @cached_property
    def may_be_cut(self) -> bool:
        """Returns whether a launch may have been killed while it was writing the candidate."""
        return self.record.may_be_cut(self.candidate)

    @cached_property
    def is_expected(self) -> bool:
        """Returns whether the user or the record says that a checkpoint belongs at this path."""
        return self.candidate.is_declared or self.record.save_at(self.candidate.path) is not None

    def _subject(self, file: File) -> str:
        """Returns what a message about the candidate calls this file."""
        return file.path.name if len(self.held) > 1 or self.candidate.is_directory else "it"

    @property
    def damaged_file(self) -> str:
        """Describes the first damaged file, if any. Text counts only if it may be state."""
        for file, held in zip(self.candidate.files, self.held):
            if not held.damage:
                continue
            is_named = has_plain_name(file) or has_checkpoint_word(file)
            if held.kind > Kind.TEXT or self.candidate.is_directory or is_named or self.is_expected:
                return f"{self._subject(file)} {held.damage}"
        return ""

    @property
    def empty_file(self) -> str:
        """Returns the subject for the first empty file that should hold state, if any."""
        if self.candidate.is_directory:  # it may have an empty marker such as DONE
            return ""
        for file in self.candidate.files:
            if file.size == 0 and (has_plain_name(file) or self.is_expected):
                return self._subject(file)
        return ""

    @property
    def missing_last_file(self) -> str:
        """Returns the name of a missing file that the candidate's framework writes last, if any."""
        candidate = self.candidate
        return next((name for name in candidate.last_files if name not in candidate.versions), "")

    @cached_property
    def is_finished(self) -> bool:
        """Returns whether it has its framework's last file, or is one file with the whole state."""
        if self.candidate.is_directory:
            return any("/" not in name for name in self.candidate.last_files)
        return len(self.held) == 1 and self.held[0].has_optimizer and self.held[0].has_tensors

    @cached_property
    def previous(self) -> Versions:
        """Returns the files of the save that the candidate should resemble, or none.

        Files that were added to that save after the candidate had been written are left out.
        """
        candidate = self.candidate
        if (overwritten := self.record.save_at(candidate.path)) is not None:
            return overwritten.files
        for save in reversed(self.record.saves):
            if save.series == candidate.series:
                return save.files
        choices = [_written_by(each.versions, candidate.modified_ns) for each in self.older]
        return max(choices, key=len, default={})

    def _count_kinds(self, versions: Iterable[str]) -> collections.Counter[str]:
        """Counts files by their names without numbers. Text counts only after a possible kill."""
        counts_all = self.may_be_cut and not self.is_finished
        names = (name for name in versions if counts_all or STATE_SUFFIX.search(name))
        return collections.Counter(map(without_numbers, names))

    @cached_property
    def shortfall(self) -> collections.Counter[str]:
        """Returns how many files of each kind the candidate lacks, if the previous save has two or
        more files."""
        if len(self.previous) <= 1:
            return collections.Counter()
        return self._count_kinds(self.previous) - self._own_kinds

    @cached_property
    def _own_kinds(self) -> collections.Counter[str]:
        return self._count_kinds({*self.candidate.versions, *self.candidate.elsewhere})

    @property
    def missing_kind(self) -> str:
        """Returns a file of the previous save of whose kind the candidate has none, if any."""
        missing = self.shortfall.keys() - self._own_kinds.keys()
        names = (name for name in self.previous if without_numbers(name) in missing)
        return min(names, key=without_numbers, default="")

    @property
    def stale_file(self) -> str:
        """Returns a file that each save changes, but that is left from the last save to this
        path."""
        if self.record.save_at(self.candidate.path) is None:
            return ""
        for (name, version), held in zip(self.candidate.versions.items(), self.held):
            changes_each_save = held.model or held.has_optimizer or held.is_opaque
            is_replaced = name in self.candidate.elsewhere
            if changes_each_save and self.previous.get(name) == version and not is_replaced:
                return name
        return ""

    @cached_property
    def unmatched_optimizer(self) -> str:
        """Returns the optimizer's file next to declared weights, if it is not of the same save."""
        candidate = self.candidate
        save = self.record.save_at(candidate.path)
        recorded = save.optimizer_files if save else {}
        weights_are_new = self.record.save_of(candidate) is None
        for file in candidate.optimizer_files:
            name = file.path.name
            is_new = recorded.get(name) != candidate.optimizer_versions[name]
            is_cut = is_new and (file.size == 0 or contents.of(file).damage)
            if is_cut or (name in recorded and is_new != weights_are_new):
                return name
        return ""

    @cached_property
    def shrunken_file(self) -> str:
        """Returns a file of unknown format that is smaller than its like in the previous save."""
        smallest: dict[str, int] = {}
        for name, (size, _) in self.previous.items():
            kind = without_numbers(name)
            smallest[kind] = min(size, smallest.get(kind, size))
        for (name, (size, _)), held in zip(self.candidate.versions.items(), self.held):
            is_exempt = held.kind != Kind.UNKNOWN or name.endswith(".distcp") or size < HEAD_BYTES
            if not is_exempt and size < smallest.get(without_numbers(name), 0):
                return name
        return ""


def _written_by(versions: Versions, time_ns: int) -> Versions:
    """Returns the files whose modification time is not after `time_ns`."""
    return {name: version for name, version in versions.items() if version[1] <= time_ns}


FEWER_FILES = "it has fewer files than the previous save"
SMALLER_FILE = (
    "{0.shrunken_file} is smaller than in the previous save, and its format does not show whether "
    "it is whole"
)

COMPLETENESS_RULES: list[Rule[Evidence, State]] = [
    Rule(
        name="damaged-file",
        when="One of its files is truncated, corrupt or unreadable, and may be training state",
        applies=lambda save: save.damaged_file,
        result=State.DAMAGED,
        reason="The script could not load it.",
        message="{0.damaged_file}",
    ),
    Rule(
        name="empty-file",
        when="It is an empty file that has a plain name, matches the pattern or was saved before",
        applies=lambda save: save.empty_file,
        result=State.DAMAGED,
        reason="The script was killed just after it had opened the file.",
        message="{0.empty_file} is empty",
    ),
    Rule(
        name="last-file-missing",
        when="It lacks the file that its framework writes last: `trainer_state.json`, "
        "`random_states_0.pkl` or `.metadata`",
        applies=lambda save: save.missing_last_file,
        result=State.DAMAGED,
        reason="The framework did not finish the save.",
        message="it lacks {0.missing_last_file}, which is written last",
    ),
    Rule(
        name="shard-missing",
        when="One of its shards is on no host's disk",
        applies=lambda save: save.candidate.missing,
        result=State.DAMAGED,
        reason="The script could not load it.",
        message="no disk has {0.candidate.missing}",
    ),
    Rule(
        name="optimizer-unmatched",
        when="It is a declared file of weights, the last launch was killed, and a file such as "
        "`optimizer.pt` next to it is truncated, or only one of the two has been overwritten",
        applies=lambda save: save.record.phase == TRAINING and save.unmatched_optimizer,
        result=State.INCOMPLETE,
        reason="The script would load weights and optimizer state from different steps.",
        message="{0.unmatched_optimizer} is truncated, or from another save",
    ),
    Rule(
        name="recorded-save",
        when="It is in the record, and its files have not changed since",
        applies=lambda save: save.record.save_of(save.candidate),
        result=State.COMPLETE,
        reason="Only completed saves are recorded.",
    ),
    Rule(
        name="finished-save",
        when="It is one file with weights and optimizer, or has its framework's last file and no "
        "kill is suspected",
        applies=lambda save: (
            save.is_finished and not (save.may_be_cut and save.candidate.is_directory)
        ),
        result=State.COMPLETE,
        reason="No part is left to be written. After a kill, other ranks may still lack theirs.",
    ),
    Rule(
        name="kind-missing",
        when="The previous save has several files, and it has no file like one of them",
        applies=lambda save: save.missing_kind,
        result=State.INCOMPLETE,
        reason="A script writes the same kinds of files in each save.",
        message="it lacks a file like {0.missing_kind}, which the previous save has",
    ),
    Rule(
        name="fewer-files-after-kill",
        when="It has fewer files than the previous save, and a kill is suspected",
        applies=lambda save: save.shortfall and save.may_be_cut,
        result=State.INCOMPLETE,
        reason="Some ranks had not yet written their shards.",
        message=FEWER_FILES,
    ),
    Rule(
        name="fewer-files",
        when="It has fewer files than the previous save",
        applies=lambda save: save.shortfall,
        result=State.UNCERTAIN,
        reason="Shards may be missing, or the job may have had fewer ranks.",
        message=FEWER_FILES,
    ),
    Rule(
        name="partly-overwritten",
        when=(
            "A kill is suspected, and weights or optimizer are left from the last save to its path"
        ),
        applies=lambda save: save.may_be_cut and save.stale_file,
        result=State.INCOMPLETE,
        reason="Its files are from different steps.",
        message="it was overwritten only in part: {0.stale_file} is from the previous save",
    ),
    Rule(
        name="smaller-after-kill",
        when="A file of unknown format is smaller than before, and a kill is suspected",
        applies=lambda save: save.shrunken_file and save.may_be_cut,
        result=State.INCOMPLETE,
        reason="The kill has probably truncated the file.",
        message=SMALLER_FILE,
    ),
    Rule(
        name="smaller-file",
        when="A file of unknown format is smaller than before",
        applies=lambda save: save.shrunken_file,
        result=State.UNCERTAIN,
        reason="The file may be truncated, or only compressed better.",
        message=SMALLER_FILE,
    ),
    Rule(
        name="first-save-after-kill",
        when="A kill is suspected, and there is no previous save and no framework's last file",
        applies=lambda save: (
            save.may_be_cut and not (save.previous or save.is_finished or save.is_seen)
        ),
        result=State.UNCERTAIN,
        reason="Nothing shows which files a complete save has.",
        message="the launch ended while it may have been writing this first save",
    ),
    Rule(
        name="no-sign-of-damage",
        when="Otherwise",
        applies=lambda save: True,
        result=State.COMPLETE,
        reason="Its files are whole, and it lacks nothing that the previous save has.",
    ),
]
