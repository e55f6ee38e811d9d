"""A directory in which `lockstep check` runs on a script, and must change nothing."""

import re

from conftest import PROGRAM, launch


def contents(directory):
    return {
        each: each.is_file() and (each.read_bytes(), each.stat().st_mtime_ns)
        for each in directory.rglob("*")
    }


def run_check(directory, temporary, python, *arguments, status=0, env=None, wrapper=()):
    """Returns the lines by their levels. No check may change a file, or leave one behind."""
    before = contents(directory)
    command = [*wrapper, PROGRAM, "check", *(["--python", python] if python else []), *arguments]
    log = launch(command, directory, status=status, env={"TMPDIR": str(temporary), **(env or {})})
    assert contents(directory) == before
    assert not list(temporary.glob("lockstep-check-*"))
    levels = {
        "log": log,
        "ok": [],
        "warning": [],
        "FAILED": [],
        "skipped": [],
        "files": [],
        "note": [],
    }
    for level, text in re.findall(r"^(\w+) +(.*)", log, re.MULTILINE):
        levels.setdefault(level, []).append(text)
    return levels
