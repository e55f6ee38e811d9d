"""Stores a submitted script's code, commit and package versions in the run directory."""

from __future__ import annotations

import contextlib
import json
import os
import sys
from pathlib import Path
from typing import Any

from ..._base.kept.access import OWNER
from ..._base.kept.code import Snapshot, keep_version, write_file, write_json
from ..._base.run_files import CODE_FILE, PACKAGES_FILE, PATCH_FILE, SUBMITTED_CODE_FILE

KEY = "lockstep run"  # the key of the script's entry in the encoded code
MOST_NAMED = 8  # a warning lists at most this many changed packages


def keep(encoded: str, entry: dict[str, Any], directory: str) -> None:
    """Writes one copy of the submitted code for a resubmission, and one for the user to read.

    The job uses neither, because its batch script contains the code.
    """
    stored = Path(directory, SUBMITTED_CODE_FILE)
    with contextlib.suppress(OSError, ValueError, KeyError):
        stored_s = json.loads(Path(directory, CODE_FILE).read_text())["submitted_s"]
        # A job that starts late must not replace the code of a job that was submitted after it.
        if stored_s > entry["submitted_s"] or stored.read_text() == encoded:
            return
    snapshot = Snapshot.from_json(entry)
    files = snapshot.store(directory, syncs=False)
    if entry["patch"] or Path(directory, PATCH_FILE).exists():
        keep_version(Path(directory, PATCH_FILE), os.fsencode(entry["patch"]), OWNER)
    facts = {name: entry[name] for name in ("submitted_s", "commit", "environment", "packages")}
    write_json(Path(directory, CODE_FILE), {**facts, **files}, indent=2, readers=snapshot.readers)
    write_file(stored, encoded.encode(), OWNER)


def installed_packages() -> dict[str, str]:
    """Returns the version of each installed package, by its name.

    They come from the names of directories, because opening each is slow on shared storage.
    """
    versions: dict[str, str] = {}
    for directory in sys.path:
        with contextlib.suppress(OSError):
            for entry in sorted(os.listdir(directory)):
                stem, suffix = os.path.splitext(entry)
                if suffix in (".dist-info", ".egg-info") and "-" in stem:
                    name, version = stem.split("-")[:2]
                    versions.setdefault(name.lower(), version)
    return versions


def package_changes(entry: dict[str, Any], run: str) -> str:
    """Returns a warning that lists the packages changed since the submission, or "".

    If the job runs in another Python environment than the submission did, as in a container, the
    comparison is with the packages at the job's first start.
    """
    now, file = installed_packages(), Path(run, PACKAGES_FILE)
    before, since = entry["packages"], "the job was submitted"
    if entry["environment"] != sys.prefix:
        first: dict[str, Any] = {}
        with contextlib.suppress(OSError, ValueError):
            first = json.loads(file.read_text())
        if first.get("submitted_s") != entry["submitted_s"]:
            first = {"submitted_s": entry["submitted_s"], "packages": now}
            write_json(file, first, indent=2)
        before, since = first["packages"], "the job's first start"
    changes = [
        f"{name} {before.get(name, 'absent')} -> {now.get(name, 'absent')}"
        for name in sorted(before.keys() | now.keys(), key=lambda name: (name not in before, name))
        if before.get(name) != now.get(name)
    ]
    if not changes:
        return ""
    more = f" and {len(changes) - MOST_NAMED} more" if len(changes) > MOST_NAMED else ""
    return f"packages have changed since {since}: {', '.join(changes[:MOST_NAMED])}{more}"
