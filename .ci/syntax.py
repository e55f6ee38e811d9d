#!/usr/bin/env python3
"""syntax.py COMMIT BUILD COMPILER...: checks that another compiler accepts the changed C++ files.

It takes the options from a configured build. To save time, it generates no code, and compiles only
the changed sources of each translation unit, and one source for each changed header.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

from tidy import Unit, added_lines, fewest_units, text_of, with_includes


def sources_for(unit: Unit, names: set[str]) -> list[str]:
    """Returns the sources of a unit that are these files, or are the first to include one of them.
    They keep the order of the unity build, in which they are known to compile together."""
    joined = re.findall(r'#include "(/.+)"', text_of(unit.source))
    sources, missing = [], set(names)
    for source in joined or [unit.source]:
        covered = with_includes(os.path.relpath(source))
        if covered & missing:
            sources.append(source)
            missing -= covered
    return sources


def compiles(compiler: list[str], unit: Unit, names: set[str]) -> bool:
    """Prints the errors in these files of a unit, and returns whether there were none."""
    text = "".join(f'#include "{source}"\n' for source in sources_for(unit, names))
    command = [*compiler, *unit.command[1:], "-fsyntax-only", "-w", "-x", "c++", "-"]
    return subprocess.run(command, input=text, text=True, cwd=unit.directory).returncode == 0


def main(commit: str, build: str, *compiler: str) -> int:
    jobs = list(fewest_units(build, set(added_lines(commit))))
    files = sum(len(names) for _, names in jobs)
    print(f"{compiler[0]}: {files} files in {len(jobs)} translation units", flush=True)
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        passed = list(pool.map(lambda job: compiles(list(compiler), *job), jobs))
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
