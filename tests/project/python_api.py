#!/usr/bin/env python3
"""Generates docs/reference/python-api.md from the signatures and docstrings of the package, without
importing it.

python_api.py ROOT        fails if the page is stale or a public name has no docstring
python_api.py --controls  shows on a copy of the package that each check finds its mistake

With LOCKSTEP_WRITE_DOCS=1, the first form rewrites the page. The docstring of a variable is the
string after it.
"""

from __future__ import annotations

import ast
import inspect
import os
import shutil
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

PACKAGE = "python/lockstep"
PAGE = "docs/reference/python-api.md"
SIGNATURE_COLUMNS = 80  # a longer signature gets a line per parameter
# Users receive a Task but do not import it, and only Lockstep uses some of its members.
NOT_EXPORTED = {"Task": "_train/task.py"}
INTERNAL = {
    "Task.epoch_steps",
    "Task.count_epoch",
    "Task.epoch_unknown",
    "Task.stream_end_unseen",
    "Task.given_to",
}

OPENING = """\
# Python API

<!-- Generated from the docstrings by: LOCKSTEP_WRITE_DOCS=1 tests/project/python_api.py . -->

This page lists the public names of the package `lockstep`. Most of them follow Horovod's API for PyTorch, and serve
[your own training loop](../guides/own-loop.md). An [existing script](../guides/scripts.md) usually needs only
[`should_stop()`](#should_stop), and a [model file](net-file.md) receives a [`Task`](#task).

A function that is marked *collective* must be called by all ranks, in the same order. In general, it raises
[`LockstepError`](#locksteperror) if the calls of the ranks do not match, or if a rank does not respond within
`run.deadline_s`. In your own loop, call [`init()`](#init) first: the collectives and the queries about ranks raise
`LockstepError` before it.
"""
COLLECTIVES = """\
These arguments have the same meaning in all collectives:

| Argument | Meaning |
|---|---|
| `op` | The [reduction](#average-sum-min-max-product-adasum). The default is `Average` |
| `average` | Horovod's older form of `op`: True means `Average`, and False means `Sum`. Do not pass both |
| `prescale_factor`, `postscale_factor` | Factors that multiply the values before and after the reduction |
| `compression` | A value of [`Compression`](#compression) |
| `root_rank` | The rank that sends. It is a value of `rank()`, even with a process set |
| `process_set` | The [ranks that take part](#process-sets), and that must make the call. The default is all ranks |
| `name` | Matches asynchronous calls between the ranks. Blocking calls ignore it |

The gradient of a differentiable collective is that of the sum of all ranks' losses, and its backward pass is collective
too. If a reduction keeps an integer type and its result is truncated or overflows, Lockstep warns. Tensors may be on
the CPU or on a GPU; see [what has run where](../status.md)."""
ASYNCHRONOUS = """\
These functions copy their input and return at once. They take the arguments of the
[blocking collectives](#collectives), but are not differentiable. They do not overlap communication with computation:
the data is sent when a rank calls `synchronize()`, `barrier()`, or `poll()` for the second time. Under
`lockstep train`, it is sent during the call.

In your own loop, calls with a `name` are matched by that name, so the ranks may make them in different orders. Reusing
the name of a pending call of the same kind raises `ValueError`. Calls without a name are matched by their order."""
# Each entry has the title, the introduction and the names of a section. Of names that share a
# definition, only the first is listed.
TOPICS = [
    ("Initialisation and ranks", "", (
        "init shutdown is_initialized rank size local_rank local_size cross_rank cross_size "
        "is_homogeneous"
    )),
    ("Scripts", (
        "A script that uses `torch.distributed` can call these functions."
    ), "attach should_stop saved log_validation"),
    ("Training", "See also [how the optimizer behaves](python.md#distributedoptimizer).", (
        "DistributedOptimizer broadcast_parameters broadcast_optimizer_state SyncBatchNorm"
    )),
    ("Model files", (
        "The [functions of a model file](net-file.md#functions) receive this object."
    ), "Task"),
    ("Collectives", COLLECTIVES, (
        "allreduce allreduce_ allgather broadcast broadcast_ reducescatter alltoall "
        "grouped_allreduce grouped_allreduce_ grouped_allgather grouped_reducescatter barrier "
        "broadcast_object allgather_object Average Compression"
    )),
    ("Asynchronous collectives", ASYNCHRONOUS, (
        "synchronize poll allreduce_async allreduce_async_ sparse_allreduce_async allgather_async "
        "broadcast_async broadcast_async_ reducescatter_async alltoall_async "
        "grouped_allreduce_async grouped_allreduce_async_ grouped_allgather_async "
        "grouped_reducescatter_async"
    )),
    ("Process sets", "", "ProcessSet global_process_set add_process_set remove_process_set"),
    ("Errors", "", "LockstepError HorovodInternalError"),
    ("Build information", "", "cuda_built nccl_built mpi_built gloo_built"),
]  # fmt: skip


class Definition(NamedTuple):
    """A function, a class, or an assignment to one or more names."""

    names: list[str]
    node: ast.stmt
    docstring: str


def assigned_names(node: ast.stmt) -> list[str]:
    """Variables, and attributes of `self`."""
    targets = (
        node.targets
        if isinstance(node, ast.Assign)
        else [node.target]
        if isinstance(node, ast.AnnAssign)
        else []
    )
    names = [ast.unparse(each) for target in targets for each in getattr(target, "elts", [target])]
    return [name.removeprefix("self.") for name in names]


def definitions(body: list[ast.stmt]) -> Iterator[Definition]:
    for node, following in zip(body, [*body[1:], None]):
        if isinstance(node, (ast.FunctionDef, ast.ClassDef)):
            yield Definition([node.name], node, ast.get_docstring(node) or "")
        elif names := assigned_names(node):
            text = (
                getattr(following.value, "value", None) if isinstance(following, ast.Expr) else None
            )
            yield Definition(names, node, inspect.cleandoc(text) if isinstance(text, str) else "")


def constructor(node: ast.ClassDef) -> ast.FunctionDef | None:
    return next(
        (
            each
            for each in node.body
            if isinstance(each, ast.FunctionDef) and each.name == "__init__"
        ),
        None,
    )


def members(node: ast.stmt) -> list[Definition]:
    """Returns the public attributes and methods of a class."""
    if not isinstance(node, ast.ClassDef):
        return []
    init = constructor(node)
    attributes = [
        each
        for each in definitions(init.body if init else [])
        if ast.unparse(each.node).startswith("self.")
    ]
    found = [
        each for each in (*attributes, *definitions(node.body)) if not each.names[0].startswith("_")
    ]
    return [each for each in found if f"{node.name}.{each.names[0]}" not in INTERNAL]


def public_definitions(package: Path) -> dict[str, Definition]:
    """Follows the imports of __init__.py for each name in its __all__."""
    init = ast.parse((package / "__init__.py").read_text())
    files = dict(NOT_EXPORTED)
    for node in ast.walk(init):
        if isinstance(node, ast.ImportFrom) and node.level and node.module:
            files.update({each.name: node.module.replace(".", "/") + ".py" for each in node.names})
    exported = next(
        each
        for each in init.body
        if isinstance(each, ast.Assign) and "__all__" in assigned_names(each)
    )
    found = {}
    for name in [*ast.literal_eval(exported.value), *NOT_EXPORTED]:
        module = ast.parse((package / files.get(name, "__init__.py")).read_text())
        found[name] = next(each for each in definitions(module.body) if name in each.names)
    return found


def parameter(argument: ast.arg, default: ast.expr | None = None, stars: str = "") -> str:
    text = (
        stars
        + argument.arg
        + (f": {ast.unparse(argument.annotation)}" if argument.annotation else "")
    )
    return text if default is None else f"{text} = {ast.unparse(default)}"


def signature(name: str, function: ast.FunctionDef) -> str:
    given = function.args
    defaults = [None] * (len(given.args) - len(given.defaults)) + [*given.defaults]
    parts = [parameter(*each) for each in zip(given.args, defaults) if each[0].arg != "self"]
    if given.vararg or given.kwonlyargs:
        parts.append(parameter(given.vararg, stars="*") if given.vararg else "*")
    parts += map(parameter, given.kwonlyargs, given.kw_defaults)
    if given.kwarg:
        parts.append(parameter(given.kwarg, stars="**"))
    result = (
        f" -> {ast.unparse(function.returns)}"
        if function.returns and function.name != "__init__"
        else ""
    )
    line = f"{name}({', '.join(parts)}){result}"
    if len(line) > SIGNATURE_COLUMNS:
        line = f"{name}(\n" + "".join(f"    {part},\n" for part in parts) + f"){result}"
    return f"```python\n{line}\n```".replace("Tensors", "Iterable[torch.Tensor]")  # a private alias


def is_method(member: Definition) -> bool:
    return isinstance(member.node, ast.FunctionDef) and "property" not in map(
        ast.unparse, member.node.decorator_list
    )


def describe(definition: Definition) -> Iterator[str]:
    """Yields the Markdown paragraphs that document `definition`."""
    names, node, docstring = definition
    yield "### " + ", ".join(f"`{name}`" for name in names)
    if isinstance(node, ast.FunctionDef):
        yield signature(f"lockstep.{node.name}", node)
    if isinstance(node, ast.ClassDef) and (init := constructor(node)):
        yield signature(f"lockstep.{node.name}", init)
    yield docstring
    if isinstance(node, ast.ClassDef) and node.bases:
        yield f"It is a subclass of `{ast.unparse(node.bases[0])}`."
    if attributes := [each for each in members(node) if not is_method(each)]:
        rows = [
            f"| `{each.names[0]}` | {' '.join(each.docstring.split())} |" for each in attributes
        ]
        yield "\n".join(["| Attribute | Meaning |", "|---|---|", *rows])
    for method in filter(is_method, members(node)):
        assert isinstance(method.node, ast.FunctionDef)
        yield f"#### `{names[0]}.{method.node.name}`"
        yield signature(method.node.name, method.node)
        yield method.docstring


def render(public: dict[str, Definition]) -> str:
    contents = []
    paragraphs: list[str] = []
    for title, introduction, names in TOPICS:
        contents.append(f"- [{title}](#{title.lower().replace(' ', '-')})")
        paragraphs += [f"## {title}", introduction]
        paragraphs += [text for name in names.split() for text in describe(public[name])]
    return "\n\n".join(filter(None, [OPENING.strip(), "\n".join(contents), *paragraphs])) + "\n"


def check_names(public: dict[str, Definition]) -> Iterator[str]:
    listed = {name for _, _, names in TOPICS for name in names.split()}
    for name in sorted(listed - set(public)):
        yield f"{name} is in TOPICS, but is not public"
    for name, definition in public.items():
        if listed.isdisjoint(definition.names):
            yield f"{name} is public, but is missing from TOPICS"
        if not definition.docstring:
            yield f"{name} has no docstring"
        for member in members(definition.node):
            if not member.docstring:
                yield f"{name}.{member.names[0]} has no docstring"


def find_problems(root: Path, write: bool = False) -> list[str]:
    public = public_definitions(root / PACKAGE)
    if problems := list(check_names(public)):
        return problems
    page = root / PAGE
    if write:
        page.parent.mkdir(parents=True, exist_ok=True)
        page.write_text(render(public))
    if not page.exists() or page.read_text() != render(public):
        return [f"{PAGE} is stale: run `LOCKSTEP_WRITE_DOCS=1 tests/project/python_api.py .`"]
    return []


# Each entry has a file of the package, a text in it, its replacement, and the only problem that the
# replacement must cause.
MISTAKES = [
    ("_base/job.py", "def size() -> int:", "def size(unit: int = 1) -> int:", "is stale"),
    ("_base/job.py", "def size() -> int:", 'def size() -> int:\n    """Changed."""', "is stale"),
    ("_base/job.py", "def size() -> int:", "def size() -> int:\n    pass", "size has no docstring"),
    (
        "_base/library.py",
        "    def __str__",
        "    def new(self): ...\n    def __str__",
        "LockstepError.new has no",
    ),
    (
        "_base/library.py",
        "self.hint = hint",
        "self.new = 0; self.hint = hint",
        "LockstepError.new has no",
    ),
    (
        "__init__.py",
        "= LockstepError\n",
        "= LockstepError\npass\n",
        "HorovodInternalError has no docstring",
    ),
    (
        "__init__.py",
        "__all__ = [",
        'new = 0\n"""New."""\n__all__ = ["new",',
        "new is public, but is missing",
    ),
    ("__init__.py", '    "poll",\n', "", "poll is in TOPICS, but is not public"),
]


def run_controls() -> None:
    with tempfile.TemporaryDirectory() as directory:
        root = Path(directory)
        shutil.copytree(Path(__file__).resolve().parents[2] / PACKAGE, root / PACKAGE)
        if found := find_problems(root, write=True):
            sys.exit(f"expected no problem in the unchanged package, found {found}")
        for name, old, new, problem in MISTAKES:
            path = root / PACKAGE / name
            original = path.read_text()
            path.write_text(original.replace(old, new))
            found = find_problems(root)
            if len(found) != 1 or problem not in found[0]:
                sys.exit(f"after changing {name}: expected {problem}, found {found}")
            path.write_text(original)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    if sys.argv[1] == "--controls":
        run_controls()
    else:
        sys.exit(
            "\n".join(find_problems(Path(sys.argv[1]), "LOCKSTEP_WRITE_DOCS" in os.environ)) or 0
        )
