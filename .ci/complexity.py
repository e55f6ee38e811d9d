#!/usr/bin/env python3
"""complexity.py FILE...: lists the functions whose cyclomatic complexity exceeds the limit.

pyproject.toml has the limit and the exemptions. Unlike ruff, radon also counts `and`, `or`,
conditional expressions and comprehensions.
"""

from __future__ import annotations

import ast
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

from radon.complexity import cc_visit_ast


def complexities(path: str) -> Iterator[tuple[str, int, int]]:
    """Yields the name, the line and the complexity of each function, including nested ones."""
    for node in ast.walk(ast.parse(Path(path).read_text(), path)):
        if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)):
            # An assertion in a test is a statement of the expected result, not a branch.
            function = cc_visit_ast(node, no_assert=path.startswith("tests/"))[0]
            yield node.name, node.lineno, function.complexity


def main(paths: list[str]) -> int:
    settings = tomllib.loads(Path("pyproject.toml").read_text())["tool"]["lockstep"]["complexity"]
    limit, exemptions = settings["limit"], settings["exemptions"]
    unused = {key for key in exemptions if key.partition(":")[0] in paths}
    errors = []
    for path in paths:
        for name, line, complexity in complexities(path):
            if complexity <= limit:
                continue
            unused.discard(f"{path}:{name}")
            if f"{path}:{name}" not in exemptions:
                errors.append(f"{path}:{line}: {name} has complexity {complexity}, at most {limit}")
    errors += [f"pyproject.toml: the exemption of {key} is not needed" for key in sorted(unused)]
    for error in errors:
        print(error)
    return 1 if errors else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
