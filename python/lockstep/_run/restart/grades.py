"""The rules that grade a candidate for a checkpoint by how much of the training state it holds.

FILE_RULES grade each file, and the candidate gets the highest of these grades. CANDIDATE_RULES may
then raise it, and ORIGIN_RULES have the last word.
"""

from __future__ import annotations

import enum
import re
from dataclasses import dataclass, replace
from typing import Any

from .contents import STATE_SUFFIX, Contents, File, Kind
from .layout import Candidate, has_checkpoint_word, has_plain_name, is_companion
from .record import Record
from .rules import Rule, decide, first_rule


class Grade(enum.IntEnum):
    """How much of the training state a candidate holds. Grade takes precedence over age."""

    HARMLESS = 0  # certainly not a checkpoint
    DOUBTFUL = 1  # possibly a checkpoint, but nothing shows it
    NAMED = 2  # a checkpoint only by its name
    WEIGHTS = 3  # the model without the optimizer's state
    PAIRED = 4  # weights, with the optimizer's state in a companion file
    FULL = 5  # a checkpoint with the optimizer's state, or one that the script has declared


class FileFacts:
    """What FILE_RULES know about one file."""

    def __init__(self, file: File, held: Contents, parameters: int, is_repeated: bool) -> None:
        """`parameters` is the number of values that the optimizer trains, or 0 if it is unknown."""
        self.held = held
        self.stem = file.path.stem.lower()
        self.parameters = parameters
        self.is_repeated = is_repeated  # the script saves such files during training
        self.has_checkpoint_word = has_checkpoint_word(file)
        self.has_plain_name = has_plain_name(file)
        self.has_state_suffix = bool(STATE_SUFFIX.search(file.path.name))
        self.begins_with_step = bool(re.match("step|epoch|iter", file.path.stem))
        self.is_companion = is_companion(file)
        self.is_too_small = file.size < parameters  # even with one byte per parameter
        self.holds_model = bool(held.model) or 0 < held.values == parameters
        self.may_be_weights = held.has_tensors and not self.is_companion
        self.may_be_latest_weights = self.may_be_weights and "best" not in self.stem

    @property
    def has_telling_name(self) -> bool:
        """Returns whether the name or the suffix suggests training state."""
        return self.has_checkpoint_word or self.has_plain_name or self.has_state_suffix

    @property
    def may_be_results(self) -> bool:
        """Returns whether this is text such as `epoch_3.json` that may be too small for weights."""
        may_be_too_small = self.is_too_small or self.parameters == 0
        return self.held.kind == Kind.TEXT and self.begins_with_step and may_be_too_small

    @property
    def has_signs_of_state(self) -> bool:
        """Returns whether the contents suggest a part of the training state."""
        is_telling = self.holds_model or self.has_checkpoint_word or bool(self.held.counters)
        return self.held.has_optimizer or (self.held.has_tensors and is_telling)


FILE_RULES: list[Rule[FileFacts, Grade]] = [
    Rule(
        name="log-or-media",
        when="It is a log, an image, or text with several lines that is not a JSON document",
        applies=lambda file: file.held.kind == Kind.NONE,
        result=Grade.HARMLESS,
        reason="No framework stores training state in such a file.",
    ),
    Rule(
        name="other-text",
        when="It is JSON or a single line, and its name has no checkpoint word",
        applies=lambda file: file.held.kind == Kind.TEXT and not file.has_checkpoint_word,
        result=Grade.HARMLESS,
        reason="Scripts write their arguments and results next to their checkpoints.",
    ),
    Rule(
        name="other-binary",
        when="Its format is unknown, and neither its name nor its suffix suggests training state",
        applies=lambda file: file.held.kind == Kind.UNKNOWN and not file.has_telling_name,
        result=Grade.HARMLESS,
        reason="Caches and profiles must not keep a new run from starting.",
    ),
    Rule(
        name="optimizer-state",
        when="It holds the state of an optimizer, and is not a companion",
        applies=lambda file: file.held.has_optimizer and not file.is_companion,
        result=Grade.FULL,
        reason="A script saves its optimizer only in order to resume.",
    ),
    Rule(
        name="plain-weights",
        when="It has a plain name, and holds tensors other than a single array",
        applies=lambda file: (
            file.has_plain_name and file.may_be_weights and file.held.kind > Kind.ARRAY
        ),
        result=Grade.WEIGHTS,
        reason="The name and the contents agree, as in `last.pt`.",
    ),
    Rule(
        name="plain-name",
        when="It has a plain name, unless it is text like `epoch_3.json` that may be too small",
        applies=lambda file: file.has_plain_name and not file.may_be_results,
        result=Grade.NAMED,
        reason="A script may keep its state in `state-12.json` or `checkpoint.npy`.",
    ),
    Rule(
        name="weights-with-step",
        when="It holds a step or an epoch, with a model or with tensors under a checkpoint word",
        applies=lambda file: (
            file.may_be_weights
            and file.held.counters
            and (file.holds_model or file.has_checkpoint_word)
        ),
        result=Grade.WEIGHTS,
        reason="A script stores the step in order to continue from it.",
    ),
    Rule(
        name="named-model",
        when="It holds a model, and is named `weights` or has a checkpoint word, but not `best`",
        applies=lambda file: (
            file.may_be_latest_weights
            and file.holds_model
            and (file.has_checkpoint_word or file.stem == "weights")
        ),
        result=Grade.WEIGHTS,
        reason="Pretrained weights are named after their architecture, not like `unet_last.pt`.",
    ),
    Rule(
        name="repeated-weights",
        when="It holds a model, is saved repeatedly, and is not named `best`",
        applies=lambda file: file.may_be_latest_weights and file.holds_model and file.is_repeated,
        result=Grade.WEIGHTS,
        reason="A script that saves its model again and again means to resume from it.",
    ),
    Rule(
        name="checkpoint-prefix",
        when="It holds tensors other than a single array, and its name begins with `checkpoint`, "
        "`ckpt` or `snapshot`, without `best`",
        applies=lambda file: (
            file.may_be_latest_weights
            and file.held.kind > Kind.ARRAY
            and file.stem.startswith(("checkpoint", "ckpt", "snapshot"))
        ),
        result=Grade.WEIGHTS,
        reason="Adapters such as `ckpt_lora.pt` have no parameters named `weight` or `bias`.",
    ),
    Rule(
        name="opaque-series",
        when="Its contents cannot be inspected, its name has a checkpoint word but not `best`, and "
        "it is saved repeatedly or named `model`",
        applies=lambda file: (
            file.may_be_latest_weights
            and file.held.is_opaque
            and file.has_checkpoint_word
            and (file.is_repeated or "model" in file.stem)
        ),
        result=Grade.NAMED,
        reason="Only the name can identify a checkpoint in HDF5, joblib or MessagePack.",
    ),
    Rule(
        name="other-array",
        when="It is a single array whose length is not the known number of parameters",
        applies=lambda file: (
            file.held.kind == Kind.ARRAY and 0 < file.parameters != file.held.values
        ),
        result=Grade.HARMLESS,
        reason="Such an array holds predictions or statistics.",
    ),
    Rule(
        name="too-small",
        when="It has fewer bytes than the model has parameters, and no sign of training state",
        applies=lambda file: file.is_too_small and not file.has_signs_of_state,
        result=Grade.HARMLESS,
        reason="It cannot hold the weights.",
    ),
    Rule(
        name="unrecognised",
        when="Otherwise",
        applies=lambda file: True,
        result=Grade.DOUBTFUL,
        reason="It may be a checkpoint, which a fresh start could overwrite.",
    ),
]


@dataclass(frozen=True)
class CandidateFacts:
    """What CANDIDATE_RULES and ORIGIN_RULES know about a candidate."""

    candidate: Candidate
    grade: Grade  # according to the preceding table
    has_optimizer: bool  # in any of its files
    is_binary: bool  # any of its files is binary
    was_declared: bool  # the script has passed its path to lockstep.saved()
    was_seen: bool  # this run has saved these very files

    @property
    def is_named_directory(self) -> bool:
        """Returns whether this is a directory with `checkpoint` or `ckpt` in its name."""
        is_named = re.search("checkpoint|ckpt", self.candidate.path.name, re.IGNORECASE)
        return self.candidate.is_directory and bool(is_named)


CANDIDATE_RULES: list[Rule[CandidateFacts, Grade]] = [
    Rule(
        name="framework-directory",
        when="It is a directory of Trainer, Accelerate or `torch.distributed.checkpoint`",
        applies=lambda facts: facts.candidate.last_files,
        result=Grade.FULL,
        reason="These frameworks save the whole training state.",
    ),
    Rule(
        name="directory-with-optimizer",
        when="It is a directory, and one of its files holds the state of an optimizer",
        applies=lambda facts: facts.candidate.is_directory and facts.has_optimizer,
        result=Grade.FULL,
        reason="The script gets the whole directory, and so finds the optimizer too.",
    ),
    Rule(
        name="weights-with-companion",
        when="It has the grade `weights`, and a companion holds the state of an optimizer",
        applies=lambda facts: facts.grade == Grade.WEIGHTS and facts.has_optimizer,
        result=Grade.PAIRED,
        reason="A script that gets `model_10.pt` can derive the name `optimizer_10.pt`.",
    ),
    Rule(
        name="designated-binary",
        when="It matches the pattern or is a directory named `checkpoint` or `ckpt`, has a binary "
        "file, and has a lower grade",
        applies=lambda facts: (
            (facts.candidate.is_declared or facts.is_named_directory)
            and facts.is_binary
            and facts.grade < Grade.WEIGHTS
        ),
        result=Grade.WEIGHTS,
        reason="The user or the script calls it a checkpoint, whatever its format.",
    ),
    Rule(
        name="designated-text",
        when="It matches the pattern, and has a lower grade",
        applies=lambda facts: facts.candidate.is_declared and facts.grade < Grade.NAMED,
        result=Grade.NAMED,
        reason="The user calls it a checkpoint, but a binary match is more likely to be meant.",
    ),
    Rule(
        name="named-directory",
        when="It is a directory named `checkpoint` or `ckpt`, and has a lower grade",
        applies=lambda facts: facts.is_named_directory and facts.grade < Grade.DOUBTFUL,
        result=Grade.DOUBTFUL,
        reason="It may be a checkpoint in text files, or the beginning of a save.",
    ),
]

ORIGIN_RULES: list[Rule[CandidateFacts, Grade]] = [
    Rule(
        name="declared-save",
        when="The script has passed its path to `lockstep.saved()`",
        applies=lambda facts: facts.was_declared,
        result=Grade.FULL,
        reason="The script knows what it resumes from.",
    ),
    Rule(
        name="unseen-link",
        when="It is behind a link whose name has no checkpoint word, this run was not seen to save "
        "it, and it has a higher grade",
        applies=lambda facts: (
            facts.candidate.is_linked and not facts.was_seen and facts.grade > Grade.DOUBTFUL
        ),
        result=Grade.DOUBTFUL,
        reason="The link may lead to a teacher model or to another experiment.",
    ),
]


def grading_rule(
    candidate: Candidate, held: list[Contents], record: Record, is_seen: bool, has_siblings: bool
) -> Rule[Any, Grade]:
    """Returns the rule whose result is the grade of the candidate.

    `held` has the contents of each of its files. `is_seen` means that it has just been saved, and
    `has_siblings` that its directory has older members of its series.
    """
    earlier = record.save_at(candidate.path)
    has_parts = candidate.is_directory or len(held) > 1
    is_repeated = is_seen or has_siblings or has_parts or earlier is not None
    graded = candidate.files if candidate.is_directory else candidate.files[:1]  # no companions
    files = (FileFacts(*pair, record.parameters, is_repeated) for pair in zip(graded, held))
    rule: Rule[Any, Grade]
    rule = max((decide(FILE_RULES, file) for file in files), key=lambda each: each.result)
    facts = CandidateFacts(
        candidate,
        rule.result,
        has_optimizer=any(each.has_optimizer for each in held),
        is_binary=any(each.kind >= Kind.ARRAY for each in held),
        was_declared=earlier is not None and earlier.declared,
        was_seen=is_seen or record.save_of(candidate) is not None,
    )
    rule = first_rule(CANDIDATE_RULES, facts) or rule
    return first_rule(ORIGIN_RULES, replace(facts, grade=rule.result)) or rule
