#!/usr/bin/env python3
"""syntax.py COMMIT BUILD COMPILER...: checks that another compiler accepts the changed C++ files.

It takes the options from a configured build. To save time, it generates no code, and compiles only
the changed files of each translation unit. The headers in include/ are C, and are left out.
"""

from __future__ import annotations

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

from tidy import Unit, added_lines, fewest_units


def compiles(compiler: list[str], unit: Unit, names: set[str]) -> bool:
    """Prints the errors in these files of a unit, and returns whether there were none."""
    # Sources come first, because a header may rely on the source that includes it.
    ordered = sorted(names, key=lambda name: (not name.endswith(".cpp"), name))
    text = "".join(f'#include "{os.path.abspath(name)}"\n' for name in ordered)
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
