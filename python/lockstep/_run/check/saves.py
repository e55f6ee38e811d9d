"""Picks the checkpoints out of the files that a launch has used, by the rules of the finder in
../restart."""

from __future__ import annotations

import contextlib
import functools
import getpass
import os
import tempfile
from collections.abc import Callable, Iterable
from pathlib import Path

from ..restart import contents
from ..restart.assessment import Grade, assess
from ..restart.contents import STATE_SUFFIX, Kind
from ..restart.layout import candidate_at
from ..restart.listing import SKIPPED_DIRECTORIES
from ..restart.record import Record
from .journal import WRITE, Access

INDUCTOR_CACHE = "TORCHINDUCTOR_CACHE_DIR"


@functools.cache
def compiler_caches() -> list[Path]:
    """Returns the directories of Inductor, of torch.utils.cpp_extension and of Triton, in this
    order."""
    user = f"uid_{os.getuid()}"
    with contextlib.suppress(KeyError, OSError):
        user = getpass.getuser()
    defaults = {
        INDUCTOR_CACHE: f"{tempfile.gettempdir()}/torchinductor_{user}",
        "TORCH_EXTENSIONS_DIR": f"{os.environ.get('XDG_CACHE_HOME', '~/.cache')}/torch_extensions",
        "TRITON_CACHE_DIR": "~/.triton",
    }
    return [
        Path(os.environ.get(name) or os.path.expanduser(default)).resolve()
        for name, default in defaults.items()
    ]


def _is_cached(path: Path) -> bool:
    """Returns whether `path` is in a cache, or in another directory that holds no checkpoints."""
    names = set(path.parts) - set(Path.cwd().parts)
    is_skipped = bool(names & {".cache", *SKIPPED_DIRECTORIES})
    return is_skipped or any(map(path.is_relative_to, compiler_caches()))


def grade_of(path: Path, stored: Path, record: Record) -> Grade:
    """Returns how much training state the file or directory holds.

    `path` is the name that the script uses, and `stored` is where the redirection has put the file.
    """
    if _is_cached(path):
        return Grade.HARMLESS
    candidate = candidate_at(stored)
    if candidate is None:  # a later save may have removed it
        return Grade.DOUBTFUL if STATE_SUFFIX.search(path.name) else Grade.HARMLESS
    if all(contents.of(file).kind < Kind.ARRAY for file in candidate.files):
        return Grade.HARMLESS
    return assess(candidate, [], record, is_seen=True).grade


def saves_among(
    accesses: Iterable[Access], stored: Callable[[Path], Path], record: Record
) -> list[Access]:
    """Returns the accesses that write training state after the first step.

    `stored` maps a path of the script to the place where the redirection has put the file.
    """
    writes = [each for each in accesses if each.kind == WRITE and each.step > 0]
    grades = {path: grade_of(path, stored(path), record) for path in {each.path for each in writes}}
    return [each for each in writes if grades[each.path] > Grade.HARMLESS]


def declared_saves(record: Record) -> list[Access]:
    """Returns the saves that the script has declared with lockstep.saved() in its last launch."""
    saves = [
        each
        for each in record.saves
        if each.declared and each.launch == record.launch and each.step > 0
    ]
    return [Access(WRITE, Path(each.path), each.step) for each in saves]
