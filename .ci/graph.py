"""Finds the files that a program is built from, by reading the CMakeLists and the #include lines.

A component is a directory with a CMakeLists.txt, without the components below it. It depends on the subdirectories that
it adds and on the components whose targets it mentions. Every condition except `if(LOCKSTEP_CUDA)` counts as true, so
the result can only be too large. Unlike CMake's file API, this works before the compiler and CUDA are installed.
"""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Callable, Iterable
from functools import cache
from pathlib import Path

CUDA_BLOCK = re.compile(r"^if\(LOCKSTEP_CUDA\)\n(?:  .*\n)*endif\(\)", re.MULTILINE)
# These only add the other directories. A file that belongs to them is not part of any target.
ROOTS = (".", "tests")


def git_files(*options: str) -> set[str]:
    listing = subprocess.check_output(["git", "ls-files", "-z", "--exclude-standard", *options], text=True)
    return {path for path in listing.split("\0") if os.path.isfile(path)}


@cache
def files() -> set[str]:
    return git_files("--cached", "--others")


@cache
def text_of(path: str) -> str:
    return Path(path).read_text(encoding="utf-8", errors="replace")


def reachable(start: Iterable[str], neighbours: Callable[[str], Iterable[str]]) -> set[str]:
    found, pending = set(), list(start)
    while pending:
        if (node := pending.pop()) not in found:
            found.add(node)
            pending += neighbours(node)
    return found


def existing(names: Iterable[str], directory: str) -> set[str]:
    """The names that are files, relative to `directory` or to the top directory."""
    return {os.path.normpath(os.path.join(base, name)) for name in names for base in (directory, ".")} & files()


@cache
def includes(path: str) -> set[str]:
    if not path.endswith((".h", ".hpp", ".cpp", ".cxx", ".cu", ".cuh")):
        return set()
    quoted = re.findall(r'# *include "(.+?)"', text_of(path))
    names = [os.path.relpath(name) if os.path.isabs(name) else name for name in quoted]  # as in unity sources
    return existing(names, os.path.dirname(path)) | existing(re.findall(r"<(lockstep/.+?)>", text_of(path)), "include")


def cmake_code(component: str, cuda: bool) -> str:
    code = re.sub(r"#.*", "", text_of(os.path.join(component, "CMakeLists.txt")))
    return code if cuda else CUDA_BLOCK.sub("", code)


def subdirectories(component: str, cuda: bool) -> list[str]:
    names = re.findall(r"add_subdirectory\(\s*([^\s)]+)", cmake_code(component, cuda))
    return [os.path.normpath(os.path.join(component, name)) for name in names]


@cache
def components(cuda: bool) -> set[str]:
    return reachable(["."], lambda component: subdirectories(component, cuda)) - set(ROOTS)


@cache
def component_of(path: str) -> str | None:
    directory = os.path.dirname(path)
    return directory if directory in components(True) else component_of(directory) if directory else None


@cache
def target_owners() -> dict[str, str]:
    owners = {}
    for component in components(True):
        code = cmake_code(component, True)
        for name in re.findall(r"add_(?:library|executable)\(\s*([\w:]+)", code):
            owners[name] = component
        for name in re.findall(r"lockstep_library\(\s*(\w+)", code):
            owners[f"lockstep::{name}"] = owners[f"lockstep_{name}"] = component
    return owners


@cache
def arguments(component: str, cuda: bool) -> set[str]:
    code = re.sub(r"\$\{PROJECT_SOURCE_DIR\}/|\$\{CMAKE_CURRENT_SOURCE_DIR\}/|\$<\w+:", "", cmake_code(component, cuda))
    return set(re.split(r'[\s()">,]+', code))


def linked_files(paths: Iterable[str], cuda: bool) -> set[str]:
    """The components of `paths` and all that they link or include. With `cuda`, also every CUDA-only component."""

    def links(component: str) -> list[str]:
        owners = target_owners()
        return subdirectories(component, cuda) + [owners[name] for name in arguments(component, cuda) if name in owners]

    start = components(cuda) & {component_of(path) for path in paths}
    linked = reachable(start | (components(cuda) - components(False)), links)
    sources = {path for path in files() if component_of(path) in linked}
    for component in linked:
        sources |= existing(arguments(component, cuda), component)
    return reachable(sources, includes)
