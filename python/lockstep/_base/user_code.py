"""Distinguishes the user's code from Python, installed libraries and Lockstep, and calls it.

`home` is the directory of the user's script. It counts as the user's wherever it is, even inside an
environment.
"""

from __future__ import annotations

import contextlib
import functools
import importlib.util
import inspect
import os
import sysconfig
import threading
from collections.abc import Callable
from typing import Any

# The path is empty if PyTorch is not installed, as may be the case on a login node.
_TORCH = getattr(importlib.util.find_spec("torch"), "origin", None) or ""
LIBRARIES = (
    sysconfig.get_path("stdlib"),
    os.path.dirname(_TORCH),
    os.path.dirname(os.path.dirname(__file__)),
)
SITE_DIRECTORIES = ("site-packages", "dist-packages")


def is_script_thread() -> bool:
    return threading.current_thread() is threading.main_thread()


def is_below(path: str, directory: str) -> bool:
    """Returns whether the path is inside the directory, by their text alone."""
    return path.startswith(os.path.join(directory, ""))


@functools.cache
def is_installed(directory: str, home: str) -> bool:
    """Returns whether a directory belongs to Python, to an environment or to
    `pip install --target`. Both paths must be absolute."""
    if directory in LIBRARIES:
        return True
    if is_below(os.path.join(home, ""), directory):
        return directory != home and not set(SITE_DIRECTORIES).isdisjoint(directory.split("/"))
    with contextlib.suppress(OSError):
        if any(name.endswith(".dist-info") for name in os.listdir(directory)):
            return True
    parent, name = os.path.split(directory)
    return name in SITE_DIRECTORIES or (parent != directory and is_installed(parent, home))


def is_users_code(file: str, home: str) -> bool:
    """Returns whether a file is the user's. Code without a file, such as "<frozen os>", is not."""
    if not file or file.startswith("<"):
        return False
    return not is_installed(os.path.dirname(os.path.abspath(file)), os.path.abspath(home))


def call_with_leading(function: Callable[..., Any], *arguments: Any) -> Any:
    """Calls the function with as many of the first arguments as it accepts by position."""
    kinds = [each.kind for each in inspect.signature(function).parameters.values()]
    rest = inspect.Parameter.VAR_POSITIONAL
    return function(*arguments[: None if rest in kinds else sum(each < rest for each in kinds)])
