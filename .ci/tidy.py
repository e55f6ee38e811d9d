#!/usr/bin/env python3
"""Runs clang-tidy on the lines that were added to C++ and CUDA files since a commit.

Each line is checked in the first build that compiles it, through as few translation units as
possible. The builds need only be configured. clang-tidy reads .cu and .cuh files as the emulated
build translates them into C++. Lines that no build compiles are printed as skips, for .ci/skips.py.
"""

from __future__ import annotations

import argparse
import difflib
import json
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from pathlib import Path
from typing import NamedTuple

Lines = dict[str, set[int]]  # line numbers by file
# Clang can neither read the precompiled headers of g++ nor turn off its optimisation passes.
ONLY_FOR_GCC = (
    r" -include \S+/cmake_pch\.hxx| -fpch-preprocess| -fno-(ipa|tree|forward|lifetime)-\S+"
)


class Unit(NamedTuple):
    """A translation unit."""

    build: str
    source: str
    directory: str
    command: list[str]  # without the output and the source


def output_of(*command: str, cwd: str = ".") -> str:
    return subprocess.check_output(command, text=True, errors="replace", cwd=cwd)


@cache
def text_of(path: str) -> str:
    return Path(path).read_text(encoding="utf-8", errors="replace")


@cache
def includes(path: str) -> list[str]:
    """Returns the files of the source tree that a file includes directly."""
    names = re.findall(r'# *include ["<](.+?)[">]', text_of(path))
    bases = os.path.dirname(path), ".", "include"
    candidates = {os.path.relpath(os.path.join(base, name)) for name in names for base in bases}
    return [name for name in candidates if not name.startswith("..") and os.path.isfile(name)]


def with_includes(*sources: str) -> set[str]:
    found, pending = set(), list(sources)
    while pending:
        if (path := pending.pop()) not in found:
            found.add(path)
            pending += includes(path)
    return found


def added_lines(commit: str) -> Lines:
    """Returns the lines with code that were added since a commit. A moved file keeps its old
    lines. Includes of our own headers are no code, because moving a header changes all of them."""
    added: Lines = {}
    name, number = "", 0
    # The headers in include/ are left out, because they are C, which needs typedef and (void).
    paths = "*.cpp", "*.h", "*.hpp", "*.cu", "*.cuh", ":!include/*.h"
    options = "-U0", "--find-renames=30%", "-l0", "--no-color", "--no-prefix"
    diff = output_of("git", "diff", *options, commit, "--", *paths)
    for untracked in output_of(
        "git", "ls-files", "--others", "--exclude-standard", "--", *paths
    ).splitlines():
        diff += f"\n+++ {untracked}\n@@ -0 +1\n+" + text_of(untracked).replace("\n", "\n+")
    for line in diff.split("\n"):
        if line.startswith("+++ "):
            name = line[4:]
        elif found := re.match(r"@@ -\S+ \+(\d+)", line):
            number = int(found[1])
        elif line.startswith("+"):
            if not re.match(r"\+\s*($|//|#\s*(?!define|include <))", line):
                added.setdefault(name, set()).add(number)
            number += 1
    return added


def units_of(build: str) -> Iterator[Unit]:
    for row in json.loads(Path(build, "compile_commands.json").read_text()):
        if not row["file"].endswith(".cu"):
            command = re.sub(rf"{ONLY_FOR_GCC}| -o \S+ -c .*", "", row["command"])
            yield Unit(build, row["file"], row["directory"], shlex.split(command))


def file_read(unit: Unit, name: str) -> str:
    """Returns the file that the compiler reads for `name`: its translation, if the build has
    one."""
    translated = f"{unit.build}/translated/{name}{'.cpp' if name.endswith('.cu') else ''}"
    return os.path.abspath(translated if os.path.exists(translated) else name)


def fewest_units(build: str, wanted: set[str]) -> Iterator[tuple[Unit, set[str]]]:
    """Assigns files to units that include them, always choosing the unit that includes most of the
    rest."""
    reads = {}
    for unit in units_of(build):
        source = re.sub(r".*/translated/(.*)\.cpp", r"\1", os.path.relpath(unit.source))
        pairs = zip(unit.command, unit.command[1:])
        forced = [os.path.relpath(name) for option, name in pairs if option == "-include"]
        reads[unit.source] = unit, with_includes(source, *forced) & wanted
    while reads := {
        source: (unit, names & wanted) for source, (unit, names) in reads.items() if names & wanted
    }:
        unit, names = max(reads.values(), key=lambda pair: len(pair[1]))
        wanted = wanted - names
        yield unit, names


def compiled_lines(unit: Unit, wanted: Lines) -> Lines:
    """Returns the wanted lines that the preprocessor keeps. A translated file has other line
    numbers, so all its lines count."""
    if not any(re.search(r"^\s*#\s*if", text_of(name), re.MULTILINE) for name in wanted):
        return wanted
    # OpenMP is turned off, because its pragmas would shift the line numbers.
    options = "-E", "-fdirectives-only", "-dI", "-fno-openmp"
    text = output_of(*unit.command, *options, unit.source, cwd=unit.directory)
    pieces = re.split(r'^# (\d+) "(.*)".*\n', text, flags=re.MULTILINE)
    kept = {
        name: set() if file_read(unit, name) == os.path.abspath(name) else set(wanted[name])
        for name in wanted
    }
    for first, path, code in zip(pieces[1::3], pieces[2::3], pieces[3::3]):
        if (name := os.path.relpath(os.path.join(unit.directory, path))) in wanted:
            kept[name] |= {
                number for number, line in enumerate(code.split("\n"), int(first)) if line.strip()
            }
    # A continued #define is printed on one line.
    for name in wanted:
        for number, line in enumerate(text_of(name).split("\n"), 1):
            if number in kept[name] and line.endswith("\\"):
                kept[name].add(number + 1)
    return {name: wanted[name] & kept[name] for name in wanted}


def line_filter(unit: Unit, name: str, lines: set[int]) -> dict[str, object]:
    path = file_read(unit, name)
    if path != os.path.abspath(name):
        matcher = difflib.SequenceMatcher(
            None, text_of(name).split("\n"), text_of(path).split("\n"), False
        )
        # Findings in the code that the translation generates are not the author's.
        lines = {
            b + i
            for a, b, size in matcher.get_matching_blocks()
            for i in range(1, size + 1)
            if a + i in lines
        }
    return {"name": path, "lines": [[number, number] for number in sorted(lines)] or [[1, 1]]}


def check(unit: Unit, lines: Lines) -> bool:
    """Prints the findings, and returns whether there were none."""
    ranges = [line_filter(unit, name, numbers) for name, numbers in lines.items()]
    # Clang needs the headers of GCC too, because each compiler ships its own omp.h.
    gcc_headers = Path(output_of(unit.command[0], "-print-file-name=include").strip())
    options = [
        "--quiet",
        "--config-file=.clang-tidy",
        "--header-filter=.*",
        f"--line-filter={compact(ranges)}",
    ]
    command = [
        "clang-tidy",
        *options,
        unit.source,
        "--",
        *unit.command[1:],
        f"-idirafter{gcc_headers}",
        f"--gcc-install-dir={gcc_headers.parent}",  # its libstdc++, rather than the system's
    ]
    result = subprocess.run(command, capture_output=True, text=True)
    print(result.stdout + (result.stderr if result.returncode else ""), end="", flush=True)
    return result.returncode == 0 and not result.stdout.strip()


def compact(ranges: object) -> str:
    """Joins consecutive ranges, because the length of an argument is limited."""
    text = json.dumps(ranges, separators=(",", ":"))
    return re.sub(
        r"(\d+)\],\[(\d+),",
        lambda found: "" if int(found[2]) == int(found[1]) + 1 else found[0],
        text,
    )


def plan(builds: list[str], left: Lines) -> list[tuple[Unit, Lines]]:
    """Assigns lines to units, and removes them from `left`."""
    jobs = []
    kernels = {name for name in left if name.endswith((".cu", ".cuh"))}
    for build in builds:
        wanted = {name for name in left if left[name]} - (
            set() if Path(build, "translated").exists() else kernels
        )
        for unit, names in fewest_units(build, wanted):
            compiled = compiled_lines(unit, {name: left[name] for name in names})
            left.update({name: left[name] - compiled[name] for name in names})
            if any(compiled.values()):
                jobs.append((unit, {name: lines for name, lines in compiled.items() if lines}))
    return jobs


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--base", required=True, help="lines that this commit has are not new")
    parser.add_argument(
        "--since", help="check only the files that have gained code since this commit"
    )
    parser.add_argument("builds", nargs="+", help="directories with a compile_commands.json")
    arguments = parser.parse_args()
    left = added_lines(arguments.base)
    if arguments.since:
        left = {name: left[name] for name in left.keys() & added_lines(arguments.since)}
    jobs = plan(arguments.builds, left)
    files = {name for _, lines in jobs for name in lines}
    print(f"clang-tidy: {len(files)} files in {len(jobs)} translation units", flush=True)
    for name in sorted(name for name in left if left[name]):
        print(
            f"skipped: no linted build compiles {name}:{min(left[name])} (new lines: "
            f"{len(left[name])})"
        )

    with ThreadPoolExecutor(os.cpu_count()) as pool:
        passed = list(pool.map(lambda job: check(*job), jobs))
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
