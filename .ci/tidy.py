#!/usr/bin/env python3
"""Runs clang-tidy on the lines that were added to C++ files since a commit.

    .ci/tidy.py COMMIT BUILD [SINCE]

BUILD is a finished build by Ninja, which knows the headers that each source read. So the fewest of its sources are parsed that show every
changed file once, and those of joined sources are parsed together. Changed files that the build did not compile (those for GPUs, say) are
named. With SINCE, only files that differ from that commit are checked. Ends with 1 when clang-tidy finds something.
"""
import json
import os
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor


def output_of(*command: str) -> str:
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout


def added_lines(commit: str) -> dict[str, list[list[int]]]:
    """Ranges of added lines by file. A moved file keeps its old lines."""
    added: dict[str, list[list[int]]] = {}
    name = ""
    paths = "*.cpp", "*.h", "*.hpp", ":!include/*.h"  # those headers are C, which needs typedef, (void) and <stdint.h>
    for line in output_of("git", "diff", "-U0", "--find-renames=30%", "-l0", "--no-color", "--no-prefix", commit, "--", *paths).splitlines():
        if line.startswith("+++ "):
            name = line[4:]
        elif found := re.match(r"@@ -\S+ \+(\d+)(?:,(\d+))? @@", line):
            first, count = int(found[1]), int(found[2] or 1)
            if count > 0:
                added.setdefault(name, []).append([first, first + count - 1])
    return added


def sources_and_reads(build: str, wanted: set[str]) -> dict[str, set[str]]:
    """By source that the build compiles: which of the wanted files it reads."""
    here = os.getcwd()
    with open(os.path.join(build, "compile_commands.json"), encoding="utf-8") as file:
        source_of = {output[1]: row["file"] for row in json.load(file) for output in re.finditer(r" -o (\S+) ", row["command"])}
    reads: dict[str, set[str]] = {}
    source = ""
    for line in output_of("ninja", "-C", build, "-t", "deps").splitlines():
        if not line.startswith(" "):
            source = source_of.get(line.partition(": #deps")[0], "")
        elif source:
            name = os.path.relpath(os.path.join(build, line.strip()), here)
            if name in wanted:
                reads.setdefault(source, set()).add(name)
    return reads


def fewest(reads: dict[str, set[str]]) -> list[str]:
    """Sources that together read everything: always the one that shows most of what is left."""
    left = set().union(*reads.values())
    chosen = []
    while left:
        best = max(sorted(reads), key=lambda source: len(reads[source] & left))
        chosen.append(best)
        left -= reads[best]
    return chosen


def without_precompiled_headers(build: str) -> str:
    """A folder with the build's compile commands, less the precompiled headers of g++, which Clang cannot read."""
    folder = os.path.join(build, "tidy")
    os.makedirs(folder, exist_ok=True)
    with open(os.path.join(build, "compile_commands.json"), encoding="utf-8") as file:
        commands = re.sub(r" -include \S+/cmake_pch\.hxx", "", file.read())
    with open(os.path.join(folder, "compile_commands.json"), "w", encoding="utf-8") as file:
        file.write(commands)
    return folder


def main() -> int:
    commit, build, *since = sys.argv[1:]
    added = added_lines(commit)
    if since:
        changed = output_of("git", "diff", "--name-only", *since).splitlines()
        added = {name: lines for name, lines in added.items() if name in changed}
    reads = sources_and_reads(build, set(added))
    chosen = fewest(reads) if reads else []
    unread = sorted(set(added) - set().union(*reads.values()))
    print(f"clang-tidy: {len(added)} changed files by {len(chosen)} sources" + (f"; not in this build: {' '.join(unread)}" if unread else ""))
    gcc_headers = output_of("g++", "-print-file-name=include").strip()  # OpenMP's is part of each compiler
    commands = without_precompiled_headers(build)

    def check(source: str) -> subprocess.CompletedProcess[str]:
        lines = json.dumps([{"name": name, "lines": added[name]} for name in sorted(reads[source])])
        command = ["clang-tidy", "-p", commands, "--quiet", "--header-filter=.*", f"--extra-arg=-idirafter{gcc_headers}", f"--line-filter={lines}", source]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    found = 0
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        for result in pool.map(check, chosen):
            found += bool(result.stdout.strip()) or result.returncode != 0
            print(result.stdout + (result.stderr if result.returncode else ""), end="", flush=True)
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
