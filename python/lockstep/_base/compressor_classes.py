"""Imports, checks and registers the classes of users' compressors."""

from __future__ import annotations

import ast
import contextlib
import copy
import difflib
import functools
import importlib.util
import inspect
import os
import re
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from .library import CONFIG, LockstepError
from .messages import as_error, warn_at_once

INTERFACE = (
    "compress(tensor) must return a payload, which is a tensor or a list of tensors, and a "
    "context; decompress(payload, context) must return a tensor like the original"
)
# The methods of GRACE's memories and communicators, which Lockstep never calls.
IGNORED = "compensate", "send_receive", "async_send", "wait_receive"
CONSTANTS = {"true": True, "false": False, "null": None}

classes: dict[str, Any] = {}  # by the value of compress.own.class


def _names_in(kind: type) -> set[str]:
    """Returns the attributes that the methods of a class use."""
    methods = (inspect.unwrap(each) for _, each in inspect.getmembers(kind, inspect.isroutine))
    codes = (each.__code__ for each in methods if hasattr(each, "__code__"))
    return {name for code in codes for name in code.co_names}


def register(compressor: Any, name: str = "") -> str:
    """Checks a class or object, and returns the unique compress.own.class that selects it."""
    kind = compressor if isinstance(compressor, type) else type(compressor)
    for method in "compress", "decompress":
        if not callable(getattr(compressor, method, None)):
            raise LockstepError(f"the compressor {kind.__name__} has no {method}()", INTERFACE)
    for method in IGNORED:
        if callable(getattr(compressor, method, None)) and method not in _names_in(kind):
            raise LockstepError(
                f"nothing would call {method}() of the compressor {kind.__name__}",
                "call it in compress(); for error feedback, set compress.own.feedback=true",
            )
    unused = set(dir(compressor)) - _names_in(kind)
    for optional in {"aggregate", "average"}.difference(dir(compressor)):
        for near in difflib.get_close_matches(optional, unused, cutoff=0.8):
            warn_at_once(f"nothing uses '{near}' of {kind.__name__}; did you mean '{optional}'?")
    name = name or kind.__name__
    while classes.setdefault(name, compressor) is not compressor:
        name += "+"
    return name


def _value(text: str) -> Any:
    with contextlib.suppress(ValueError, SyntaxError):
        return ast.literal_eval(text)
    return CONSTANTS.get(text, text)


def load(text: str) -> Callable[[], Any]:
    """Returns a factory of instances for a text such as "FILE.py:Class(NAME=VALUE, ...)"."""
    name, *assignments = re.split(r"(?:\(|, )([\w.]+)=", text.removesuffix(")"))
    arguments = dict(zip(assignments[::2], map(_value, assignments[1::2])))
    given = _import(name)
    create = given if isinstance(given, type) else lambda: copy.deepcopy(given)
    signature = inspect.signature(create)
    try:
        signature.bind(**arguments)
    except TypeError as error:
        names = ", ".join(signature.parameters) or "it has none"
        hint = f"pass the constructor's arguments ({names}) as --set compress.own.args.NAME=VALUE"
        raise LockstepError(f"the compressor {text} cannot be created: {error}", hint) from None
    return functools.partial(create, **arguments)


def _import(name: str) -> Any:
    """Returns the class that FILE.py:Class names, and imports the file at the first call. The file
    can import its neighbours, and the packages that contain it."""
    if name in classes:
        return classes[name]
    file, _, attribute = name.rpartition(":")
    path, stem = os.path.abspath(file), os.path.basename(file).removesuffix(".py")
    module = sys.modules.get(stem)
    if getattr(module, "__file__", None) != path:
        parents = list(Path(path).parents)
        roots = [each.parent for each in parents if (each / "__init__.py").is_file()]
        package = parents[0].relative_to(roots[-1]).parts if roots else ()  # for relative imports
        own_name = ".".join([*package, stem + "_" * bool(package or module)])
        spec = importlib.util.spec_from_file_location(own_name, path)
        if spec is None or spec.loader is None:
            raise LockstepError(f"'{name}' names no class", "set compress.name=FILE.py:Class")
        sys.path += map(str, [parents[0], *roots])
        module = sys.modules[spec.name] = importlib.util.module_from_spec(spec)
        sys.modules.setdefault(stem, module)
        try:
            spec.loader.exec_module(module)
        except Exception as error:
            if isinstance(error, FileNotFoundError) and error.filename == path:
                raise LockstepError(f"there is no file '{path}'", "check compress.name") from None
            raise as_error(error, CONFIG, f"importing '{file}' raised ") from None
    if not hasattr(module, attribute):
        raise LockstepError(f"'{file}' does not define {attribute}", "check compress.name")
    return classes[register(getattr(module, attribute), name)]
