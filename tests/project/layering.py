#!/usr/bin/env python3
"""Checks the imports of the Python package, also those in functions, for type checkers and through
importlib.

- A route (_loop, _train, _run) imports only from itself and from _base, and _base only from itself.
- _reference imports only _base, so that it shares no training code with what it checks. _train
  records runs for it.
- No modules import each other in a cycle.
- The top level has at most eight files.

layering.py PACKAGE prints the violations. It then shows on a copy that it finds each kind of
violation.
"""

import ast
import functools
import graphlib
import shutil
import sys
import tempfile
from importlib.util import resolve_name
from pathlib import Path

LAYERS = {
    "_base": {"_base"},
    **{route: {route, "_base"} for route in ("_loop", "_reference", "_run")},
}
LAYERS["_train"] = {"_train", "_reference", "_base"}
MOST_TOP_LEVEL_FILES = 8


def module_name(package, path):
    return ".".join(["lockstep", *path.relative_to(package).with_suffix("").parts]).removesuffix(
        ".__init__"
    )


@functools.cache  # the controls repeat all files but one or two
def import_nodes(source):
    return [
        node
        for node in ast.walk(ast.parse(source))
        if isinstance(node, (ast.Import, ast.ImportFrom))
        or (isinstance(node, ast.Call) and ast.unparse(node.func).endswith("import_module"))
    ]


def imported_names(path, parent, modules):
    for node in import_nodes(path.read_text()):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            source = resolve_name("." * node.level + (node.module or ""), parent)
            yield from (
                f"{source}.{each.name}" if f"{source}.{each.name}" in modules else source
                for each in node.names
            )
        elif isinstance(node.args[0], ast.Constant):
            yield resolve_name(node.args[0].value, parent)


def import_graph(package):
    modules = {module_name(package, path): path for path in sorted(package.rglob("*.py"))}
    return {
        name: set(
            imported_names(path, module_name(package, path.with_name("__init__.py")), modules)
        )
        & modules.keys()
        for name, path in modules.items()
    }


def directory_of(module):
    return module.partition(".")[2].partition(".")[0]


def violations(package):
    files = [path for path in package.iterdir() if path.is_file()]
    if len(files) > MOST_TOP_LEVEL_FILES:
        yield f"the top level has {len(files)} files, more than {MOST_TOP_LEVEL_FILES}"
    graph = import_graph(package)
    for module, imports in graph.items():
        directory = directory_of(module)
        if directory in LAYERS:
            upward = [
                each for each in sorted(imports) if directory_of(each) not in LAYERS[directory]
            ]
            yield from (f"{module} may not import {each}" for each in upward)
        elif directory and (package / directory).is_dir():
            yield f"{module} is in none of {', '.join(LAYERS)}"
    try:
        graphlib.TopologicalSorter(graph).prepare()
    except graphlib.CycleError as error:
        yield f"import cycle: {' <- '.join(error.args[1])}"


# The message that these new files must cause.
MISTAKES = [
    (
        "may not import lockstep._train.frontend",
        {"_run/a.py": "from .._train.frontend import run_command"},
    ),
    (
        "may not import lockstep._run.launcher",
        {"_base/a.py": "def f():\n    from .._run import launcher"},
    ),
    ("may not import lockstep._train.task", {"_reference/a.py": "from .._train.task import Task"}),
    ("may not import lockstep._loop", {"_train/data/a.py": "import lockstep._loop"}),
    ("may not import lockstep", {"_base/a.py": "from .. import init"}),
    (
        "import cycle",
        {"_run/a.py": "from . import b", "_run/b.py": "if TYPE_CHECKING:\n    from .a import A"},
    ),
    (
        "import cycle",
        {"_run/a.py": "from . import b", "_run/b.py": "importlib.import_module('.a', __package__)"},
    ),
    ("is in none of", {"_other/a.py": ""}),
    ("the top level has", {f"_{number}.py": "" for number in range(MOST_TOP_LEVEL_FILES)}),
]


def run_controls(package):
    for message, files in MISTAKES:
        with tempfile.TemporaryDirectory() as directory:
            copy = Path(shutil.copytree(package, Path(directory, "lockstep")))
            for name, text in files.items():
                (copy / name).parent.mkdir(exist_ok=True)
                (copy / name).write_text(text)
            found = list(violations(copy))
        if not any(message in each for each in found):
            sys.exit(f"expected '{message}' after adding {list(files)}, found {found}")


if __name__ == "__main__":
    if problems := "\n".join(violations(Path(sys.argv[1]))):
        sys.exit(problems)
    run_controls(Path(sys.argv[1]))
