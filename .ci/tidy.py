#!/usr/bin/env python3
"""Runs clang-tidy on the lines that were added to C++ and CUDA files since a commit.

Each line is checked in the first build that compiles it, through as few translation units as possible. The builds need
only be configured. clang-tidy reads .cu and .cuh files as the emulated build translates them into C++. Lines that no
build compiles are printed as skips, for .ci/skips.py. A file that has passed is checked again only after it changes.
"""

from __future__ import annotations

import argparse
import difflib
import hashlib
import json
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import graph

Lines = dict[str, set[int]]  # line numbers by file
PASSED = Path("build/tidy/passed")
# A change to one of these can produce findings in any file.
SETTINGS = [".clang-tidy", ".ci/tidy.py", ".ci/stage/lint"]


class Unit(NamedTuple):
    """A translation unit."""

    build: str
    source: str
    directory: str
    command: list[str]  # without the output and the source


def output_of(*command: str, cwd: str = ".") -> str:
    return subprocess.check_output(command, text=True, errors="replace", cwd=cwd)


def added_lines(commit: str) -> Lines:
    """Added lines that contain code. A moved file keeps its old lines."""
    added: Lines = {}
    name, number = "", 0
    paths = "*.cpp", "*.h", "*.hpp", "*.cu", "*.cuh", ":!include/*.h"  # those are C, which needs typedef and (void)
    options = "-U0", "--find-renames=30%", "-l0", "--no-color", "--no-prefix"
    diff = output_of("git", "diff", *options, commit, "--", *paths)
    for untracked in sorted(graph.git_files("--others", "--", *paths)):
        diff += f"\n+++ {untracked}\n@@ -0 +1\n+" + graph.text_of(untracked).replace("\n", "\n+")
    for line in diff.split("\n"):
        if line.startswith("+++ "):
            name = line[4:]
        elif found := re.match(r"@@ -\S+ \+(\d+)", line):
            number = int(found[1])
        elif line.startswith("+"):
            if not re.match(r"\+\s*($|//|#\s*(?!define|include))", line):
                added.setdefault(name, set()).add(number)
            number += 1
    return added


def entry(name: str, uncompiled: int = 0) -> str:
    """The line in PASSED for a file that has passed, except for a number of lines that no build compiles."""
    content = "\0".join(map(graph.text_of, [*SETTINGS, name]))
    return f"{hashlib.sha256(content.encode()).hexdigest()} {name} {uncompiled}"


def remember(line: str) -> None:
    with PASSED.open("a") as file:
        print(line, file=file)


def has_passed(name: str, uncompiled: int = 0) -> bool:
    return entry(name, uncompiled) + "\n" in PASSED.read_text()


def unchecked_lines(base: str, since: str) -> Lines:
    added = added_lines(base)
    PASSED.parent.mkdir(parents=True, exist_ok=True)
    PASSED.touch()
    diff = subprocess.run(["git", "diff", "--name-only", since, "--"], capture_output=True, text=True)
    changed = set(diff.stdout.splitlines())
    if diff.returncode == 0 and changed.isdisjoint(SETTINGS):
        # A failure revokes the record of that commit, but these files have still passed.
        for name in added.keys() - changed - graph.git_files("--others"):
            if not has_passed(name):
                remember(entry(name))
    return {name: lines for name, lines in added.items() if not has_passed(name)}


def units_of(build: str) -> Iterator[Unit]:
    for row in json.loads(Path(build, "compile_commands.json").read_text()):
        if not row["file"].endswith(".cu"):
            # Clang cannot read the precompiled headers of g++.
            command = re.sub(r" -include \S+/cmake_pch\.hxx| -fpch-preprocess| -o \S+ -c .*", "", row["command"])
            yield Unit(build, row["file"], row["directory"], shlex.split(command))


def file_read(unit: Unit, name: str) -> str:
    """The file that the compiler reads for `name`: its translation, if the build has one."""
    translated = f"{unit.build}/translated/{name}{'.cpp' if name.endswith('.cu') else ''}"
    return os.path.abspath(translated if os.path.exists(translated) else name)


def fewest_units(build: str, wanted: set[str]) -> Iterator[tuple[Unit, set[str]]]:
    """Assigns files to units that include them, always choosing the unit that includes most of the rest."""
    reads = {}
    for unit in units_of(build):
        source = re.sub(r".*/translated/(.*)\.cpp", r"\1", os.path.relpath(unit.source))
        reads[unit.source] = unit, graph.reachable([source], graph.includes) & wanted
    while reads := {source: (unit, names & wanted) for source, (unit, names) in reads.items() if names & wanted}:
        unit, names = max(reads.values(), key=lambda pair: len(pair[1]))
        wanted = wanted - names
        yield unit, names


def compiled_lines(unit: Unit, wanted: Lines) -> Lines:
    """Those that the preprocessor keeps. A translation has other line numbers, so it counts as a whole."""
    if not any(re.search(r"^\s*#\s*if", graph.text_of(name), re.MULTILINE) for name in wanted):
        return wanted
    options = "-E", "-fdirectives-only", "-dI", "-fno-openmp"  # OpenMP's pragmas would shift the line numbers
    text = output_of(*unit.command, *options, unit.source, cwd=unit.directory)
    pieces = re.split(r'^# (\d+) "(.*)".*\n', text, flags=re.MULTILINE)
    kept = {name: set() if file_read(unit, name) == os.path.abspath(name) else set(wanted[name]) for name in wanted}
    for first, path, code in zip(pieces[1::3], pieces[2::3], pieces[3::3]):
        if (name := os.path.relpath(os.path.join(unit.directory, path))) in wanted:
            kept[name] |= {number for number, line in enumerate(code.split("\n"), int(first)) if line.strip()}
    # A continued #define is printed on one line.
    for name in wanted:
        for number, line in enumerate(graph.text_of(name).split("\n"), 1):
            if number in kept[name] and line.endswith("\\"):
                kept[name].add(number + 1)
    return {name: wanted[name] & kept[name] for name in wanted}


def line_filter(unit: Unit, name: str, lines: set[int]) -> dict[str, object]:
    path = file_read(unit, name)
    if path != os.path.abspath(name):
        matcher = difflib.SequenceMatcher(None, graph.text_of(name).split("\n"), graph.text_of(path).split("\n"), False)
        # Findings in the code that the translation generates are not the author's.
        lines = {b + i for a, b, size in matcher.get_matching_blocks() for i in range(1, size + 1) if a + i in lines}
    return {"name": path, "lines": [[number, number] for number in sorted(lines)] or [[1, 1]]}


def check(unit: Unit, lines: Lines) -> set[str]:
    """Prints the findings, and returns the files that have not passed."""
    ranges = [line_filter(unit, name, numbers) for name, numbers in lines.items()]
    gcc_headers = output_of(unit.command[0], "-print-file-name=include").strip()  # OpenMP's is part of each compiler
    options = ["--quiet", "--config-file=.clang-tidy", "--header-filter=.*", f"--line-filter={compact(ranges)}"]
    command = ["clang-tidy", *options, unit.source, "--", *unit.command[1:], f"-idirafter{gcc_headers}"]
    result = subprocess.run(command, capture_output=True, text=True)
    print(result.stdout + (result.stderr if result.returncode else ""), end="", flush=True)
    blamed = {name for name in lines if f"{file_read(unit, name)}:" in result.stdout}
    return set(lines) if result.returncode or (result.stdout.strip() and not blamed) else blamed


def compact(ranges: object) -> str:
    """Joins consecutive ranges, because the length of an argument is limited."""
    text = json.dumps(ranges, separators=(",", ":"))
    return re.sub(r"(\d+)\],\[(\d+),", lambda found: "" if int(found[2]) == int(found[1]) + 1 else found[0], text)


def plan(builds: list[str], left: Lines) -> list[tuple[Unit, Lines]]:
    """Assigns lines to units, and removes them from `left`."""
    jobs = []
    kernels = {name for name in left if name.endswith((".cu", ".cuh"))}
    for build in builds:
        wanted = {name for name in left if left[name]} - (set() if Path(build, "translated").exists() else kernels)
        for unit, names in fewest_units(build, wanted):
            compiled = compiled_lines(unit, {name: left[name] for name in names})
            left.update({name: left[name] - compiled[name] for name in names})
            jobs.append((unit, compiled))
    todo = {name for name in left if not has_passed(name, len(left[name]))}
    jobs = [(unit, {name: lines[name] for name in todo & lines.keys() if lines[name]}) for unit, lines in jobs]
    return [(unit, lines) for unit, lines in jobs if lines]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--base", required=True, help="lines that this commit has are not new")
    parser.add_argument("--since", default="", help="a commit at which all files passed")
    parser.add_argument("builds", nargs="+", help="directories with a compile_commands.json")
    arguments = parser.parse_args()
    left = unchecked_lines(arguments.base, arguments.since)
    jobs = plan(arguments.builds, left)
    last_job = {name: index for index, (_, lines) in enumerate(jobs) for name in lines}
    print(f"clang-tidy: {len(last_job)} changed files in {len(jobs)} translation units", flush=True)
    for name in sorted(name for name in left if left[name]):
        print(f"skipped: no linted build compiles {name}:{min(left[name])} (new lines: {len(left[name])})")

    failed: set[str] = set()
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        for index, blamed in enumerate(pool.map(lambda job: check(*job), jobs)):
            failed |= blamed
            for name in jobs[index][1].keys() - failed:  # now, so that an interrupted run keeps its progress
                if last_job[name] == index:
                    remember(entry(name, len(left[name])))
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
