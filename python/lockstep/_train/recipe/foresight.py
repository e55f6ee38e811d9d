"""Reads from the user's source what later steps may do, because the trial passes show only step 0.

The answers decide only what the trainer reserves before step 1. A false positive costs memory and
communication. After a false negative, Replica and Objective notice what was not reserved, and name
the explicit form.
"""

from __future__ import annotations

import ast
import collections
import functools
import inspect
import re
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from ..._base.swallowed import swallowed
from .script import Script

STEP_METHODS = re.compile(
    r"forward|training_step|train|step|optimizer_step|on_(train|before|after)_.*"
)
SET_UP = ("model", "__init__", "dataset", "optimizer", "configure_optimizers", "setup")
MODULE_NAMES = re.compile(r"self|m|.*(model|module|net|layer|block|backbone|encoder).*")
ITERATORS = re.compile(r"(named_)?(parameters|children|modules)")
STEP_HOOKS = re.compile(
    r"step_(pre|post)_hook|(pre|post)_step_hook|on_train_batch_end|on_train_epoch_start"
)
COPIES = re.compile(r"deepcopy|AveragedModel|EMA|Ema")
FLAG_SETTERS = ("requires_grad", "requires_grad_", "unfreeze")


class Foresight(NamedTuple):
    """What the code may do after step 0."""

    freezes: bool = False  # it sets requires_grad of parameters
    unfreezes: bool = False  # it may set requires_grad to something other than False
    skips: bool = False  # the loss returns None
    # A hook or an optimizer may change the module, for example to average its weights.
    acts_between_passes: bool = False


def names_in(node: ast.AST) -> set[str]:
    return names_of(ast.walk(node))


def names_of(nodes: Iterable[ast.AST]) -> set[str]:
    named = (each for each in nodes if isinstance(each, (ast.Name, ast.Attribute, ast.FunctionDef)))
    return {
        getattr(each, "id", "") or getattr(each, "attr", "") or getattr(each, "name", "")
        for each in named
    }


def functions_in(node: ast.AST) -> list[ast.FunctionDef]:
    return [
        each for each in ast.walk(node) if isinstance(each, ast.FunctionDef) and each is not node
    ]


def step_functions(
    functions: list[ast.FunctionDef], methods: list[ast.FunctionDef]
) -> list[ast.FunctionDef]:
    """Returns the functions that a training step may call. Calls are matched by name alone."""
    by_name = collections.defaultdict(list)
    for each in functions:
        by_name[each.name].append(each)
    found = by_name["loss"] + [each for each in methods if STEP_METHODS.fullmatch(each.name)]
    found += [
        hook
        for each in by_name["optimizer"] + by_name["configure_optimizers"]
        for hook in functions_in(each)
    ]
    for function in found:  # the list grows
        for name in names_in(function).difference(SET_UP):
            found += by_name.pop(name, [])
    return found


def flags_set_in(function: ast.FunctionDef) -> Iterator[bool]:
    """Yields, for each change of a parameter's requires_grad, whether the new value may be True.
    Changes of inputs do not count."""
    iterates = any(map(ITERATORS.fullmatch, names_in(function)))
    for node in ast.walk(function):
        if isinstance(node, ast.Assign):
            target, values = node.targets[0], [node.value]
        elif isinstance(node, ast.Call):
            target, values = node.func, [*node.args, *(each.value for each in node.keywords)]
        else:
            continue
        if isinstance(target, ast.Attribute) and target.attr in FLAG_SETTERS:
            root = re.split(r"\W", ast.unparse(target))[0]
            if iterates or MODULE_NAMES.fullmatch(root):
                yield list(map(ast.unparse, values)) != ["False"]


def returned_values(function: ast.FunctionDef) -> list[ast.expr | None]:
    """Returns the expressions that a function may return, with None for a bare `return`.

    For a returned variable, they include the values assigned to it. For a conditional expression,
    they include both branches.
    """
    inner = {node for each in functions_in(function) for node in ast.walk(each)}
    nodes = [each for each in ast.walk(function) if each not in inner]
    values = [each.value for each in nodes if isinstance(each, ast.Return)]
    names = {each.id for each in values if isinstance(each, ast.Name)}
    for node in nodes:
        if isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) in names:
            values.append(node.value)
    for value in list(values):
        if isinstance(value, ast.IfExp):
            values += value.body, value.orelse
    return values


def returns_none(function: ast.FunctionDef, others: list[ast.FunctionDef]) -> bool:
    """Returns whether a function may return None on purpose, itself or through one of the `others`.

    A function without any return statement does not count, because that is a mistake.
    """
    values = returned_values(function)
    called = {
        ast.unparse(each.func).rpartition(".")[2] for each in values if isinstance(each, ast.Call)
    }
    rest = [each for each in others if each is not function]
    last = function.body[-1]
    falls_through = bool(values) and isinstance(last, ast.If) and not last.orelse
    delegates = any(returns_none(each, rest) for each in rest if each.name in called)
    is_explicit = any(each is None or ast.unparse(each) == "None" for each in values)
    return falls_through or delegates or is_explicit


def methods_among(nodes: list[ast.AST]) -> list[ast.FunctionDef]:
    members = {each for owner in nodes if isinstance(owner, ast.ClassDef) for each in owner.body}
    return [each for each in nodes if isinstance(each, ast.FunctionDef) and each in members]


@functools.lru_cache(1)
def foresee(script: Script) -> Foresight:
    """Parses the file and its local modules, and returns what they may do after step 0."""
    tree = ast.parse(script.source)
    for module in script.local_modules()[1:]:
        with swallowed():  # the module may have no source
            tree.body += ast.parse(inspect.getsource(module)).body
    nodes = list(ast.walk(tree))
    functions = [each for each in nodes if isinstance(each, ast.FunctionDef)]
    methods = methods_among(nodes)
    flags = [flag for each in step_functions(functions, methods) for flag in flags_set_in(each)]
    losses = [each for each in functions if each.name in ("loss", "training_step")]
    names = " ".join(names_of(nodes))
    own_step = any(each.name == "step" for each in methods) and COPIES.search(names)
    return Foresight(
        freezes=bool(flags),
        unfreezes=any(flags),
        skips=any(returns_none(each, functions) for each in losses),
        acts_between_passes=bool(own_step or STEP_HOOKS.search(names)),
    )
