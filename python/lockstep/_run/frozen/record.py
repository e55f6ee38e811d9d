"""What a run directory holds of a submitted script: its code, its commit and the versions of its
packages."""

from __future__ import annotations

import contextlib
import json
import os
import sys
from pathlib import Path
from typing import Any

from ..._base.kept.access import OWNER
from ..._base.kept.code import Snapshot, keep_version, write_file, write_json

KEY = "lockstep run"  # of the script's entry in the encoded code
ENCODED = ".submission.code"  # kSubmittedCodeFile in trainer/files/run_file_names.h
MOST_NAMED = 8
RECORD, PATCH, PACKAGES = "code.json", "code.patch", "packages.json"


def keep(encoded: str, entry: dict[str, Any], directory: str) -> None:
    """Writes a copy for resubmission, and one for the user to read. The job itself uses neither."""
    stored = Path(directory, ENCODED)
    with contextlib.suppress(OSError, ValueError, KeyError):
        is_outdated = (
            json.loads(Path(directory, RECORD).read_text())["submitted_s"] > entry["submitted_s"]
        )
        if is_outdated or stored.read_text() == encoded:
            # a job that was submitted earlier may start later
            return
    snapshot = Snapshot.from_json(entry)
    files = snapshot.store(directory, syncs=False)
    if entry["patch"] or Path(directory, PATCH).exists():
        keep_version(Path(directory, PATCH), os.fsencode(entry["patch"]), OWNER)
    facts = {name: entry[name] for name in ("submitted_s", "commit", "environment", "packages")}
    write_json(Path(directory, RECORD), {**facts, **files}, indent=2, readers=snapshot.readers)
    write_file(stored, encoded.encode(), OWNER)


def installed_packages() -> dict[str, str]:
    """Versions by name. They come from the names of directories, because opening each is slow on
    shared storage."""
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
    """A warning, or nothing. If the submission could not see the job's environment, the first start
    stands for it."""
    now, file = installed_packages(), Path(run, PACKAGES)
    before, since = entry["packages"], "the job was submitted"
    if entry["environment"] != sys.prefix:
        first: dict[str, Any] = {}
        with contextlib.suppress(OSError, ValueError):
            first = json.loads(file.read_text())
        if first.get("submitted_s") != entry["submitted_s"]:
            write_json(
                file, first := {"submitted_s": entry["submitted_s"], "packages": now}, indent=2
            )
        before, since = first["packages"], "the job's first start"
    changes = [
        f"{name} {before.get(name, 'absent')} -> {now.get(name, 'absent')}"
        for name in sorted(before.keys() | now.keys(), key=lambda name: (name not in before, name))
        if before.get(name) != now.get(name)
    ]
    more = f" and {len(changes) - MOST_NAMED} more" if len(changes) > MOST_NAMED else ""
    return (
        f"packages have changed since {since}: {', '.join(changes[:MOST_NAMED])}{more}"
        if changes
        else ""
    )
