#!/usr/bin/env python3
"""mutations.py [controller] [audit] [ledger] [lanes] [sampling]: disables each condition of these
parts in turn, and fails if the tests still pass without one. Run it in the top directory.

A condition is the test of a branch, or an operand of `and` or `or`. The first four parts are C++,
and need g++, GoogleTest, fmt and nlohmann/json. `sampling` is the Python side of the audit, and
needs PyTorch and the build of $LOCKSTEP_PROGRAM.
"""

from __future__ import annotations

import ast
import copy
import importlib
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

COMPILE = ["g++", "-std=c++23", "-I.", "-D_GLIBCXX_ASSERTIONS", "-DSPDLOG_FMT_EXTERNAL"]
COMPILE += ["-DFMT_SHARED", "-w"]
COMPILE += ["-ffunction-sections", "-Wl,--gc-sections"]  # a helper's other functions need not link
AUDIT = "audit", "limits", "levels"  # each imports the earlier ones
BOUNDARY = re.compile(r"&&|\|\||[;?,{}]|\s(:|\+?=)\s|\breturn\b")


class CppPart(NamedTuple):
    """Patterns of files, and the optimisation with which their mutants are tested soonest."""

    mutated: str
    tests: str
    helpers: str = ""
    optimisation: str = "-O0"


CPP_PARTS = {
    "controller": CppPart(
        "comm/compress/auto/auto_choice.cpp",
        "tests/comm/compress/auto_choice*_test.cpp",
        "comm/compress/auto/level_comparison.cpp",
        "-O1",
    ),
    "audit": CppPart(
        "comm/compress/audit/*.cpp",
        "tests/comm/compress/audit*_test.cpp",
        "comm/compress/rules.cpp",
    ),
    "lanes": CppPart("comm/lanes/*.cpp", "tests/comm/lanes/protocol_test.cpp"),
    "ledger": CppPart("comm/ledger/*.cpp", "tests/comm/ledger_test.cpp"),
}


def operand(code: str, start: int, direction: int) -> slice:
    """Returns the text from `start` up to the next boundary that is not within brackets."""
    stops = {each.start() if direction > 0 else each.end() - 1 for each in BOUNDARY.finditer(code)}
    end, depth = start, 0
    while True:
        depth += direction * ((code[end] in "([") - (code[end] in ")]"))
        if depth < 0 or (depth == 0 and end in stops):
            return slice(start, end) if direction > 0 else slice(end + 1, start + 1)
        end += direction


def cpp_mutants(source: str) -> Iterator[tuple[str, str]]:
    """Yields each condition, and the source in which it is a constant."""
    code = re.sub(r'//.*|"[^"]*"', lambda found: " " * len(found[0]), source)
    found = {}
    for each in re.finditer(r"\bif \(|\?|&&|\|\|", code):
        sides = [] if each[0] == "?" else [operand(code, each.end(), 1)]
        sides += [] if each[0] == "if (" else [operand(code, each.start() - 1, -1)]
        for side in sides:
            is_operand = each[0] in ("&&", "||")
            if is_operand or (side.start, side.stop) not in found:
                found[side.start, side.stop] = "true" if each[0] == "&&" else "false"
    for (start, stop), value in sorted(found.items()):
        yield " ".join(source[start:stop].split()), f"{source[:start]} {value} {source[stop:]}"


def cpp_conditions(part: CppPart) -> Iterator[tuple[str, bool]]:
    """Yields "" and each condition, with whether the tests pass without it."""
    command = [*COMPILE, part.optimisation]
    patterns = filter(None, (part.mutated, part.tests, part.helpers))
    files = [file for pattern in patterns for file in sorted(Path().glob(pattern))]
    with tempfile.TemporaryDirectory() as directory:
        mutant, program = Path(directory, "mutant.cpp"), Path(directory, "test")
        objects = {file: Path(directory, file.stem + ".o") for file in files}
        for file, output in objects.items():
            subprocess.run([*command, "-c", file, "-o", output], check=True)

        def passes(inputs: dict[Path, Path]) -> bool:
            link = [*inputs.values(), "-lgtest", "-lgtest_main", "-lfmt", "-o", program]
            subprocess.run([*command, *link], check=True)
            # Members that disagree wait for each other.
            test = subprocess.run(
                ["timeout", "60", program, "--gtest_fail_fast"], capture_output=True
            )
            return test.returncode == 0

        yield "", passes(objects)
        for file in sorted(Path().glob(part.mutated)):
            for text, code in cpp_mutants(file.read_text()):
                mutant.write_text(code)
                yield f"{file.name}: {text}", passes({**objects, file: mutant})


def python_mutants(tree: ast.Module) -> Iterator[tuple[str, ast.Module]]:
    """Yields each condition, and the module in which it is a constant."""
    for index, node in enumerate(ast.walk(tree)):
        places = []
        if isinstance(node, ast.BoolOp):
            places = [(each, isinstance(node.op, ast.And)) for each in node.values]
        elif isinstance(node, (ast.If, ast.IfExp)) and not isinstance(node.test, ast.BoolOp):
            places = [(node.test, False)]
        elif isinstance(node, ast.comprehension):
            places = [(each, True) for each in node.ifs]
        for condition, value in places:
            mutant = copy.deepcopy(tree)
            twins = dict(zip(ast.walk(node), ast.walk([*ast.walk(mutant)][index])))
            twin = twins[condition]
            twin.__class__ = ast.Constant
            vars(twin).update(value=value, kind=None)
            yield f"line {condition.lineno}: {ast.unparse(condition)}", mutant


def passes_with(module: str, tree: ast.Module) -> bool:
    """Runs test_audit_rules.py in a child process, with this code for a module of the audit."""
    if child := os.fork():
        return os.waitpid(child, 0)[1] == 0
    try:
        for name in AUDIT:
            loaded = importlib.import_module(f"lockstep._base.audit.{name}")
            if name == module:
                exec(compile(tree, name, "exec"), vars(loaded))
        for name, test in vars(importlib.import_module("test_audit_rules")).items():
            if name.startswith("test_"):
                test()
        os._exit(0)
    finally:
        os._exit(1)


def sampling() -> Iterator[tuple[str, bool]]:
    """Yields each condition, and whether the tests pass without it."""
    sys.path.insert(0, "tests/torch")
    build = importlib.import_module("conftest").PROGRAM.parent
    sys.path.insert(0, str(build / "share/lockstep/python"))
    importlib.import_module("torch").set_num_threads(1)
    importlib.import_module("lockstep._base.audit.sampling")
    yield "", passes_with("", ast.Module([], []))
    for module in AUDIT:
        tree = ast.parse(Path(f"python/lockstep/_base/audit/{module}.py").read_text())
        for text, mutant in python_mutants(tree):
            yield f"{module}.py, {text}", passes_with(module, mutant)


if __name__ == "__main__":
    failed = False
    for part in sys.argv[1:] or [*CPP_PARTS, "sampling"]:
        results = sampling() if part == "sampling" else cpp_conditions(CPP_PARTS[part])
        if not next(results)[1]:
            sys.exit(f"the tests of the {part} fail as it is")
        count = 0
        for text, passes in results:
            count, failed = count + 1, failed or passes
            if passes:
                print(f"no test needs {text}", flush=True)
        print(f"{part}: {count} conditions")
    sys.exit(failed)
