"""Assesses one candidate: what it holds, whether it is complete, and which path the script should
get."""

from __future__ import annotations

import collections
import enum
import re
from dataclasses import dataclass
from pathlib import Path

from . import contents
from .contents import STATE_SUFFIX, Contents, File, Kind
from .layout import CHECKPOINT_WORD, PLAIN_NAME, STEP_NAME, STEP_WORD, Candidate
from .layout import is_companion, is_one_save, without_numbers
from .record import Record, Save

# If a directory has a file that matches the pattern, the framework writes the named file last.
LAST_FILES = {
    r"[^/]*\.distcp": ".metadata",  # torch.distributed.checkpoint
    # Trainer
    r"rng_state(_\d+)?\.pth|training_args\.bin|checkpoint-is-incomplete\.txt": "trainer_state.json",
    r"optimizer\.bin|random_states_\d+\.pkl": "random_states_0.pkl",  # Accelerate
}
COMPARED_PREDECESSORS = 3


class Grade(enum.IntEnum):
    """How much of the training state a candidate holds. A higher grade is preferred to a newer
    candidate."""

    HARMLESS = 0  # certainly no checkpoint
    DOUBTFUL = 1  # nothing shows that it is one
    NAMED = 2  # only its name does
    WEIGHTS = 3
    PAIRED = 4  # weights, with the optimizer's state in a companion
    FULL = 5  # with the optimizer's state, or declared


@dataclass
class Assessment:
    """`damage` and `gap` make a candidate incomplete. With a `doubt`, that cannot be decided."""

    candidate: Candidate
    save: Save | None  # if it is unchanged since it was recorded
    grade: Grade
    counters: dict[str, float]
    model: int
    damage: str = ""  # its own files show it
    gap: str = ""  # a comparison with an earlier save shows it, or the record
    doubt: str = ""

    @property
    def is_best(self) -> bool:
        return "best" in self.candidate.path.name.lower()

    @property
    def time_ns(self) -> int:
        """Files that were added to a recorded checkpoint do not make it newer."""
        return (self.save or self.candidate).modified_ns

    @property
    def is_complete(self) -> bool:
        return not (self.damage or self.gap)


def predecessors(series: list[Candidate], index: int) -> list[Candidate]:
    """Returns the members with which the one at `index` is compared. The series is sorted newest
    first."""
    return series[index + 1 : index + 1 + COMPARED_PREDECESSORS]


def assess(
    candidate: Candidate, older: list[Candidate], record: Record, is_seen: bool = False
) -> Assessment:
    """`older` are its predecessors(). `is_seen` means that it has just been saved."""
    held = [contents.of(file) for file in candidate.files]
    save = record.save_of(candidate)
    earlier = record.save_at(candidate.path)
    is_repeated = (
        is_seen or bool(earlier) or any(each.path.parent == candidate.path.parent for each in older)
    )
    result = Assessment(
        candidate,
        save,
        _grade(candidate, held, record.parameters, is_repeated),
        _counters(candidate, held),
        model=next((each.model for each in held if each.model), 0),
        damage=_damage(candidate, held, record),
    )
    if earlier is not None and earlier.declared:
        result.grade = Grade.FULL
    elif candidate.is_linked and not (save or is_seen):
        result.grade = min(result.grade, Grade.DOUBTFUL)
    if save is None and not result.damage:
        _compare(result, held, older, record, is_seen)
    if result.grade > Grade.DOUBTFUL and record.is_nonfinite(candidate):
        result.gap = "it was saved after the weights had become NaN or Inf"
    return result


def _has_plain_name(file: File) -> bool:
    return bool(PLAIN_NAME.fullmatch(file.path.stem))


def _last_files(candidate: Candidate) -> list[str]:
    """Returns the files that must exist, if a known framework has written this directory or one
    inside it."""
    paths = [Path(name) for name in candidate.versions] if candidate.is_directory else []
    last = {
        name
        for pattern, name in LAST_FILES.items()
        if any(re.fullmatch(pattern, str(path)) for path in paths)
    }
    if "trainer_state.json" in last:  # Trainer also uses the files of the others, in its own way
        return ["trainer_state.json"]
    return sorted(
        last | {str(path.with_name(".metadata")) for path in paths if path.suffix == ".distcp"}
    )


def _grade_of_text(file: File, parameters: int) -> Grade:
    """A JSON document named after its epoch may be a checkpoint, but not if it is too small for the
    weights."""
    if not CHECKPOINT_WORD.search(file.path.stem):
        return Grade.HARMLESS
    is_too_small = file.size < parameters
    may_be_results = re.match("step|epoch|iter", file.path.stem) and (
        is_too_small or parameters == 0
    )
    if _has_plain_name(file) and not may_be_results:
        return Grade.NAMED
    return Grade.HARMLESS if is_too_small else Grade.DOUBTFUL


def _grade_of_file(file: File, held: Contents, parameters: int, is_repeated: bool) -> Grade:
    """`is_repeated` means that the script is known to save such a file during training."""
    stem = file.path.stem.lower()
    has_word = bool(CHECKPOINT_WORD.search(stem))
    is_plain = _has_plain_name(file)
    if held.kind <= Kind.TEXT:
        return _grade_of_text(file, parameters) if held.kind == Kind.TEXT else Grade.HARMLESS
    if held.kind == Kind.UNKNOWN and not (
        has_word or is_plain or STATE_SUFFIX.search(file.path.name)
    ):
        return Grade.HARMLESS
    if held.has_optimizer and not is_companion(file):
        return Grade.FULL
    may_be_weights = held.has_tensors and not is_companion(file)
    if is_plain:
        return Grade.WEIGHTS if may_be_weights and held.kind > Kind.ARRAY else Grade.NAMED
    is_model = held.model or 0 < held.values == parameters
    if may_be_weights and held.counters and (is_model or has_word):
        return Grade.WEIGHTS
    if may_be_weights and "best" not in stem:
        if is_model and (has_word or is_repeated or stem == "weights"):
            return Grade.WEIGHTS
        if held.kind > Kind.ARRAY and re.match("checkpoint|ckpt|snapshot", stem):
            return Grade.WEIGHTS
        if held.is_opaque and has_word and (is_repeated or "model" in stem):
            return Grade.NAMED
    if held.kind == Kind.ARRAY:
        return Grade.HARMLESS if 0 < parameters != held.values else Grade.DOUBTFUL
    has_signs = held.has_optimizer or (held.has_tensors and (is_model or has_word or held.counters))
    return Grade.HARMLESS if file.size < parameters and not has_signs else Grade.DOUBTFUL


def _grade(candidate: Candidate, held: list[Contents], parameters: int, is_repeated: bool) -> Grade:
    is_repeated = is_repeated or candidate.is_directory or len(held) > 1
    pairs = (
        zip(candidate.files, held) if candidate.is_directory else [(candidate.files[0], held[0])]
    )
    grade = max(_grade_of_file(file, each, parameters, is_repeated) for file, each in pairs)
    is_binary = any(each.kind >= Kind.ARRAY for each in held)
    if candidate.is_directory and (
        _last_files(candidate) or any(each.has_optimizer for each in held)
    ):
        return Grade.FULL
    if grade == Grade.WEIGHTS and any(each.has_optimizer for each in held):
        return Grade.PAIRED
    if candidate.is_declared:
        return max(grade, Grade.WEIGHTS if is_binary else Grade.NAMED)
    if candidate.is_directory and re.search("checkpoint|ckpt", candidate.path.name, re.IGNORECASE):
        return max(grade, Grade.WEIGHTS if is_binary else Grade.DOUBTFUL)
    return grade


def _counters(candidate: Candidate, held: list[Contents]) -> dict[str, float]:
    """Returns the numbers that grow during training, from the contents and from the name."""
    counters = {key: value for each in held for key, value in each.counters.items()}
    name = candidate.path.name
    numbers = re.findall(r"\d+", name)
    if steps := re.findall(rf"({STEP_WORD})[=_-]?(\d+)", name):
        counters.update({f"name {word}": int(number) for word, number in steps})
    elif len(numbers) == 1 and not counters:
        counters[f"name {without_numbers(name)}"] = int(numbers[0])
    return counters


def _damage(candidate: Candidate, held: list[Contents], record: Record) -> str:
    is_expected = candidate.is_declared or record.save_at(candidate.path) is not None
    for file, each in zip(candidate.files, held):
        subject = file.path.name if len(held) > 1 or candidate.is_directory else "it"
        is_named = _has_plain_name(file) or bool(CHECKPOINT_WORD.search(file.path.stem))
        if each.damage and (
            each.kind > Kind.TEXT or candidate.is_directory or is_named or is_expected
        ):
            return f"{subject} {each.damage}"
        if file.size == 0 and not candidate.is_directory and (_has_plain_name(file) or is_expected):
            return f"{subject} is empty"
    for name in _last_files(candidate):
        if name not in candidate.versions:
            return f"it lacks {name}, which is written last"
    return ""


def _kinds(versions: dict[str, list[int]], all_files: bool) -> collections.Counter[str]:
    return collections.Counter(
        without_numbers(name) for name in versions if all_files or STATE_SUFFIX.search(name)
    )


def _predecessor(
    candidate: Candidate, older: list[Candidate], record: Record
) -> dict[str, list[int]]:
    """Returns the files of the save that this one should resemble, without those that were added to
    it later."""
    if (overwritten := record.save_at(candidate.path)) is not None:
        return overwritten.files
    for save in reversed(record.saves):
        if save.series == candidate.series:
            return save.files
    choices = [
        {
            name: version
            for name, version in each.versions.items()
            if version[1] <= candidate.modified_ns
        }
        for each in older
    ]
    return max(choices, key=len, default={})


def _compare(
    result: Assessment, held: list[Contents], older: list[Candidate], record: Record, is_seen: bool
) -> None:
    """Looks for signs that a kill has interrupted this save between two files, or in a file of
    unknown format."""
    candidate = result.candidate
    may_be_cut = record.may_be_cut(candidate)
    before = _predecessor(candidate, older, record)
    is_one_file = len(held) == 1 and not candidate.is_directory
    is_finished = any("/" not in name for name in _last_files(candidate))
    is_finished |= is_one_file and held[0].has_optimizer and held[0].has_tensors
    if is_finished and not (may_be_cut and candidate.is_directory):
        return
    all_files = may_be_cut and not is_finished
    expected, found = _kinds(before, all_files), _kinds(candidate.versions, all_files)
    changing = [
        name
        for name, each in zip(candidate.versions, held)
        if each.model or each.has_optimizer or each.is_opaque
    ]
    stale = [name for name in changing if before.get(name) == candidate.versions[name]]
    if len(before) > 1 and (lacking := sorted(expected.keys() - found.keys())):
        name = next(each for each in before if without_numbers(each) == lacking[0])
        result.gap = f"it lacks a file like {name}, which the previous save has"
    elif expected - found and len(before) > 1:
        result.doubt = "it has fewer files than the previous save"
    elif may_be_cut and stale and record.save_at(candidate.path) is not None:
        result.gap = f"it was overwritten only in part: {stale[0]} is from the previous save"
    elif short := _shorter_file(candidate, held, before):
        result.doubt = (
            f"{short} is smaller than in the previous save, and its format does not show whether "
            "it is whole"
        )
    elif may_be_cut and not (before or is_finished or is_seen):
        result.doubt = "the launch ended while it may have been writing this first save"
    if may_be_cut and before and result.doubt:
        result.gap, result.doubt = result.doubt, ""


def _shorter_file(candidate: Candidate, held: list[Contents], before: dict[str, list[int]]) -> str:
    sizes: dict[str, int] = {}
    for name, (size, _) in before.items():
        sizes[without_numbers(name)] = min(size, sizes.get(without_numbers(name), size))
    for (name, (size, _)), each in zip(candidate.versions.items(), held):
        is_checked = (
            each.kind != Kind.UNKNOWN or name.endswith(".distcp") or size < contents.HEAD_BYTES
        )
        if not is_checked and size < sizes.get(without_numbers(name), 0):
            return name
    return ""


def path_for_script(chosen: Assessment, record: Record, root: Path) -> Path | None:
    """Returns None if the script might expect either a file or its directory."""
    candidate = chosen.candidate
    path, directory = candidate.path, candidate.path.parent
    if candidate.is_directory and not STEP_NAME.fullmatch(path.name):
        for file in candidate.files:
            # lr_step30/model.pt is overwritten, and has only now reached step 30
            earlier = record.save_at(file.path)
            if earlier is not None and earlier.files[file.path.name] != [
                file.size,
                file.modified_ns,
            ]:
                return file.path
    is_numbered = re.search(r"\d", path.stem) and not re.search("rank|shard", path.stem)
    if candidate.is_declared or candidate.is_directory or directory == root or is_numbered:
        return path
    earlier = record.save_at(path)
    is_overwritten = earlier is not None and (earlier.times > 1 or chosen.save is None)
    if directory.name in ("last", "latest") or (directory.name.isdigit() and not is_overwritten):
        return path if len(candidate.files) == 1 else None
    if is_overwritten or is_one_save(directory, list(candidate.files)) is False:
        return path
    series = (Path(each.path) for each in record.saves if each.series == candidate.series)
    return directory if any(each.parent != directory for each in series) else None
