"""Freezes a script's project, at the request of `lockstep slurm`.

The request and the reply are JSON. This module does not import PyTorch, which a login node may
lack.
"""

from __future__ import annotations

import collections
import json
import os
import sys
import time
from pathlib import Path
from typing import Any

from ..._base.kept.code import LIMIT_BYTES, PACKED_LIMIT_BYTES, Snapshot, encode, read_encoded
from ..._base.kept.local_modules import read_source
from ..._base.library import LockstepError
from ..._base.messages import listing
from ..._base.run_files import METRICS_FILE, SUBMITTED_CODE_FILE
from ..._base.user_code import is_below
from . import record
from .project import Project

NEW_CODE = "add --reload-recipe to take the current code"
CURRENT = "each start uses the current version"


def _shown(path: str) -> str:
    """Returns the path for a message: relative if it is below the working directory."""
    return os.path.relpath(path) if is_below(path, os.getcwd()) else path


def _size_error(project: Project, paths: list[str]) -> LockstepError:
    """Returns the error for a project that is too large, which names the largest of these files."""
    sizes: collections.Counter[str] = collections.Counter()
    for path in paths:
        sizes[_shown(path)] = len(project.snapshot.modules[path].content or "")
    largest = ", ".join(f"'{path}' ({size / 2**20:.1f} MiB)" for path, size in sizes.most_common(3))
    limits = f"{LIMIT_BYTES >> 20} MiB, or {PACKED_LIMIT_BYTES >> 20} MiB after compression"
    return LockstepError(
        f"the code that the script imports exceeds what a job can keep ({limits}); the largest "
        f"files are {largest}",
        "move data out of these files, or install large libraries with pip; or add --freeze off",
    )


def _warnings(project: Project, left_out: list[str]) -> list[str]:
    """Returns warnings about the code that is not frozen. `left_out` are the files without room."""
    warnings = []
    needed = [path for path in left_out if path not in project.optional]
    packages = {project.snapshot.modules[path].name.partition(".")[0] or path for path in needed}
    if packages:
        problem = (
            f"{listing(sorted(packages))} is too large to freeze, and is not installed as a copy"
        )
        warnings.append(
            f"{problem} (as with `pip install -e`): {CURRENT}, with a warning if it has changed"
        )
    if project.compiled:
        compiled = listing(sorted(map(_shown, project.compiled)))
        warnings.append(f"compiled modules cannot be frozen ({compiled}): {CURRENT}")
    if others := len(left_out) - len(needed):
        problem = (
            f"the project is large, so {others} file(s) that no import statement leads to are not "
            "frozen"
        )
        warnings.append(f"{problem}; the job warns if it uses one that has changed")
    elif project.is_cut:
        problem = (
            "the project is large, so some files that no import statement leads to may not be "
            "frozen"
        )
        warnings.append(f"{problem}; the job warns if it imports one")
    return warnings


def _notes(project: Project) -> list[str]:
    """Returns what the job keeps or omits of the files that may hold secrets."""
    notes = []
    files = project.snapshot.modules
    if omitted := sorted(map(_shown, project.withheld - files.keys())):
        notes.append(f"private or ignored by Git, and so not frozen: {listing(omitted)}")
    needed = [path for path in files.keys() - project.optional if files[path].content is not None]
    copied = [path for path in needed if path in project.withheld or project.is_private(path)]
    if copied:
        names = listing(sorted(map(_shown, copied)))
        notes.append(
            f"private or ignored by Git, but frozen because the job needs it: {names}; "
            "no other user can read the copy who cannot read the original"
        )
    return notes


def _compressor_files(settings: list[list[str]]) -> list[str]:
    """Returns the FILE.py of each KEY=FILE.py:Class, also among the values of a sweep."""
    words = (word for each in settings for word in each)
    # An option may precede the key, and a path may contain "=". Only files that exist are kept.
    values = (word[at + 1 :] for word in words for at, sign in enumerate(word) if sign == "=")
    names = (name for value in values for name in (value, *value.split(",")))
    return [name.strip("'\"").rpartition(":")[0] for name in names if ".py:" in name]


def _freeze(request: dict[str, Any]) -> dict[str, Any]:
    """Collects the project's current files, and returns the reply with the code and the
    warnings."""
    packages = record.installed_packages()
    project = Project(request["command"], request["outputs"])
    if project.main.endswith((".zip", ".pyz")):
        return {"warnings": [f"an archive cannot be frozen: {CURRENT}"]}
    if project.main and not os.path.isfile(project.main):
        # The checks before the submission report a missing script.
        return {}
    project.collect(request["arguments"] + _compressor_files(request["settings"]))
    environment = "" if request["in_container"] else sys.prefix
    facts: dict[str, Any] = dict(
        project.history(), environment=environment, packages=packages, submitted_s=time.time()
    )
    facts["started"] = project.main or request["command"][1]
    if len(facts["patch"]) > PACKED_LIMIT_BYTES // 4:
        facts["patch"] = "The uncommitted changes were too large to keep as a patch.\n"
    code, left_out = _pack(project, facts)
    return {"code": code, "warnings": _warnings(project, left_out), "notes": _notes(project)}


def _pack(project: Project, facts: dict[str, Any]) -> tuple[str, list[str]]:
    """Returns the encoded code with the facts about it, and the files that had no room in it.

    Raises LockstepError if the needed files in the script's own directory do not fit.
    """
    limit_bytes = LIMIT_BYTES
    while True:
        snapshot = project.snapshot.limited(limit_bytes, project.optional)
        code = encode({record.KEY: {**facts, **snapshot.as_json()}})
        if len(code) <= PACKED_LIMIT_BYTES or not limit_bytes:
            break
        limit_bytes = limit_bytes * 3 // 4
    sources = project.snapshot.modules
    whole = {path for path, source in sources.items() if source.content is not None}
    left_out = [path for path in whole if snapshot.modules[path].content is None]
    needed = whole - project.optional
    own = [path for path in needed if is_below(path, project.home) or path == project.main]
    if len(code) > PACKED_LIMIT_BYTES or not set(own).isdisjoint(left_out):
        raise _size_error(project, own)
    return code, left_out


def _has_trained(run: Path) -> bool:
    """Returns whether the run, or any task of the sweep, has logged a step."""
    return any(
        each.stat().st_size
        for pattern in (METRICS_FILE, f"*/{METRICS_FILE}")
        for each in run.glob(pattern)
    )


def _earlier_code(request: dict[str, Any]) -> dict[str, Any] | None:
    """Returns a reply with the code of the run's earlier submission, or None to freeze anew.

    A resubmitted run keeps its code only once it has made a step, so that a mistake in the code can
    be corrected until then.
    """
    file = Path(request["earlier"], SUBMITTED_CODE_FILE)
    if not request["earlier"] or not file.exists() or not _has_trained(file.parent):
        return None
    entry = read_encoded(str(file), NEW_CODE)[record.KEY]
    snapshot = Snapshot.from_json(entry)
    project = Project(request["command"], [])
    if entry["started"] != (project.main or request["command"][1]):
        return None
    changed = [
        _shown(path)
        for path, source in sorted(snapshot.modules.items())
        if source.content is not None
        and getattr(read_source("", path), "sha256", "") != source.sha256
    ]
    problem = (
        "the run keeps the code that it was submitted with, without your changes to "
        f"{listing(changed)}"
    )
    project.add_arguments(request["arguments"])
    # A new argument may name a file that the earlier submission does not have.
    snapshot.modules = {**project.snapshot.modules, **snapshot.modules}
    code = encode({record.KEY: {**entry, **snapshot.as_json()}})
    return {"code": code, "warnings": [f"{problem}: {NEW_CODE}"] if changed else []}


def serve(file: str) -> None:
    """Replaces the request in the file by the reply."""
    request = json.loads(Path(file).read_bytes().decode(errors="surrogateescape"))
    reply: dict[str, Any] = {}
    try:
        if "keep" in request:
            Path(file).write_text(request["code"])
            record.keep(request["code"], read_encoded(file, "")[record.KEY], request["keep"])
        else:
            os.chdir(request["directory"])
            reply = _earlier_code(request) or _freeze(request)
    except LockstepError as error:
        reply = {"error": error.message, "hint": error.hint}
    except OSError as error:
        reply = {"warnings": [f"cannot keep a copy of the code: {error}"]}
    Path(file).write_bytes(
        json.dumps({"done": True, **reply}, ensure_ascii=False).encode(errors="replace")
    )
