"""Finds the newest complete checkpoint below a directory, from the files alone. Nothing is unpickled.

A checkpoint is a file, or a directory such as `checkpoint-500`. Scripts also save exported weights and the best model,
so checkpoints with optimizer state are preferred to newer ones without.
"""

from __future__ import annotations

import collections
import contextlib
import json
import os
import re
import zipfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

TENSORS = re.compile(r"\.(pt|pth|pyth|ckpt|chkpt|tar|safetensors|bin|pkl|pickle|npy|npz|h5|hdf5|distcp|state)$")
NAMED_CHECKPOINT = re.compile(r"checkpoint|ckpt|snapshot|state|last|latest|step|epoch", re.IGNORECASE)
LOG = re.compile(
    r"tfevents|^status\.json|(^|[._-])logs?([._-]|$)|\.(out|err|csv|tsv|jsonl|ya?ml|db|png|jpg|lock|pid|py|md)$"
)
TEMPORARY = re.compile(r"\.(tmp|temp|part|partial|incomplete)[/._-]|/tmp([_-]|[a-z0-9_]{8}/)|[_-]tmp/")
NUMBERED = re.compile(r"(checkpoint|ckpt|step|epoch|iter)[a-z]*[=_-]?\d+$|\.ckpt$", re.IGNORECASE)
COMPANION = re.compile(r"(optim(izer)?|(lr_)?scheduler|scaler|rng|training_args|trainer_state)([._-]|$)")
IGNORED_DIRECTORIES = {"wandb", "mlruns", "__pycache__"}
# If a directory has a file that matches the first pattern, the framework writes the second one last.
LAST_FILES = (
    (r".*\.distcp", r"\.metadata"),  # torch.distributed.checkpoint
    (r"rng_state(_\d+)?\.pth|training_args\.bin", r"trainer_state\.json"),  # transformers.Trainer
    (r"optimizer\.bin", r"random_states_\d+\.pkl|trainer_state\.json"),  # Accelerate
)


class File(NamedTuple):
    """A file that may hold a part of a script's state."""

    path: Path
    modified: float
    size: int


class Checkpoint(NamedTuple):
    """`path` is what a script takes to resume: its only file, or the directory of its files."""

    path: Path
    files: list[File]

    @property
    def modified(self) -> float:
        return max(file.modified for file in self.files)


def files_below(root: Path, limit: float = float("inf")) -> Iterator[File]:
    """Breadth first, until it has seen `limit` entries. Other jobs may remove files meanwhile."""
    directories = collections.deque([root])
    while directories:
        with contextlib.suppress(OSError), os.scandir(directories.popleft()) as entries:
            for entry in entries:
                if (limit := limit - 1) < 0:
                    return
                if entry.name in IGNORED_DIRECTORIES or (entry.name.startswith(".") and entry.name != ".metadata"):
                    continue
                with contextlib.suppress(OSError):
                    if entry.is_dir(follow_symlinks=False):
                        directories.append(Path(entry.path))
                    elif entry.is_file():
                        yield File(Path(entry.path), entry.stat().st_mtime, entry.stat().st_size)


def _is_intact(file: File) -> bool:
    """Recognises the truncated files of torch.save(), NumPy, safetensors, pickle and JSON."""
    try:
        with open(file.path, "rb") as stream:
            head = stream.read(8)
            if file.path.suffix == ".safetensors":
                length = int.from_bytes(head, "little")
                tensors = json.loads(stream.read(min(length, file.size))).values()
                ends = (each["data_offsets"][1] for each in tensors if "data_offsets" in each)
                return bool(file.size >= 8 + length + max(ends, default=0))
            if head.startswith(b"PK"):
                return zipfile.is_zipfile(stream)
            if file.path.suffix == ".json":
                json.loads(head + stream.read())
            if head.startswith(b"\x80") and not head.startswith(b"\x80\x02"):  # torch.save() used protocol 2
                stream.seek(-1, os.SEEK_END)
                return stream.read() == b"."
    except (OSError, ValueError):
        return False
    return file.size > 0


def _has_optimizer(file: File) -> bool:
    with contextlib.suppress(OSError, zipfile.BadZipFile), zipfile.ZipFile(file.path) as archive:
        return any(b"param_groups" in archive.read(name) for name in archive.namelist() if name.endswith("/data.pkl"))
    return False


def _tensor_names(checkpoint: Checkpoint) -> set[str]:
    """Without numbers, which may be those of steps or ranks."""
    return {re.sub(r"\d+", "", file.path.name) for file in checkpoint.files if TENSORS.search(file.path.name)}


def _is_complete(checkpoint: Checkpoint, older: Iterable[Checkpoint]) -> bool:
    def has(pattern: str) -> bool:
        return any(re.fullmatch(pattern, file.path.name) for file in checkpoint.files)

    if not checkpoint.path.is_dir():
        return _is_intact(checkpoint.files[0])
    if has(r"checkpoint-is-incomplete\.txt") and not has(r"trainer_state\.json"):
        return False
    if not all(_is_intact(file) for file in checkpoint.files if file.size or file.path.suffix != ".txt"):
        return False
    if last_files := [last for first, last in LAST_FILES if has(first)]:
        return all(map(has, last_files))
    # An unknown layout is complete unless it lacks some of the files of its predecessor.
    siblings = (each for each in older if each.path.parent == checkpoint.path.parent and each.path.is_dir())
    return not _tensor_names(checkpoint) < _tensor_names(next(siblings, checkpoint))


def _candidates(root: Path, files: Iterable[File]) -> list[Checkpoint]:
    """Newest first. Names decide between files of the same age, such as hard links."""
    kept = [each for each in files if TENSORS.search(each.path.name) or not LOG.search(each.path.name)]
    marker = re.compile(r".*\.distcp|random_states_\d+\.pkl")
    marked = {each.path.parent for each in kept if marker.fullmatch(each.path.name)}
    grouped = collections.defaultdict(list)
    for file in kept:
        relative = file.path.relative_to(root)
        if TEMPORARY.search(f"/{relative}/"):
            continue
        parents = [root / each for each in reversed(relative.parents)]
        owners = (each for each in parents if each in marked or (each != root and NUMBERED.search(each.name)))
        if (owner := next(owners, None)) is not None:
            grouped[owner].append(file)
        elif TENSORS.search(file.path.name) or NAMED_CHECKPOINT.search(file.path.name):
            grouped[file.path].append(file)

    def age(checkpoint: Checkpoint) -> tuple[float, bool, list[int], Path]:
        name = checkpoint.path.name
        return checkpoint.modified, "best" not in name, list(map(int, re.findall(r"\d+", name))), checkpoint.path

    found = [Checkpoint(*each) for each in grouped.items() if not COMPANION.match(each[0].name)]
    return sorted(found, key=age, reverse=True)


def complete_checkpoints(root: Path, since: float = 0, limit: float = float("inf")) -> Iterator[Checkpoint]:
    """Those that were modified since the time `since`, newest first."""
    candidates = _candidates(root, files_below(root, limit))
    for index, checkpoint in enumerate(candidates):
        if checkpoint.modified >= since and _is_complete(checkpoint, candidates[index + 1 :]):
            yield checkpoint


def newest_checkpoint(root: Path) -> Path | None:
    """The checkpoint from which a script should resume."""
    others = []
    for checkpoint in complete_checkpoints(root):
        is_directory = checkpoint.path.is_dir()
        if _tensor_names(checkpoint) and (is_directory or _has_optimizer(checkpoint.files[0])):
            return checkpoint.path
        others.append(checkpoint)
    fallback = min(others, key=lambda each: (not _tensor_names(each), "best" in each.path.name), default=None)
    return fallback.path if fallback is not None else None
