"""Finds the modules that a source file may import, without running it.

This covers what is imported later or elsewhere: inside functions, in data workers, or in a job that
is still queued. It may find too much, which only keeps a file more. Regular expressions are used
because every rank does this at every start, and parsing a large project takes seconds.
"""

from __future__ import annotations

import os
import pkgutil
import re
from collections.abc import Iterator

STATEMENT = re.compile(
    r"(?:^|[:;])[ \t]*(?:from[ \t]+([\w.]+)[ \t]*)?\bimport[ \t]*"
    r"(\((?:#.*|[^)#])*\)|[ \t](?:\\\r?\n|[^\n#;])+)",
    re.M,
)
# This matches import_module() and __import__(). Group 1 is the constant start of the name, and
# group 2 matches only if that is the whole name.
DYNAMIC = re.compile(r"""\b(?:import_module|__import__)\(\s*(?:f?["']([\w.]*)(["']\s*[,)])?)?""")
LITERAL = re.compile(r"""["']([^"'\n]+)["']""")


def absolute_name(name: str, package: str) -> str:
    """Resolves a module name with leading dots relative to `package`."""
    relative = name.lstrip(".")
    if relative == name:
        return name
    parents = package.split(".")[: max(package.count(".") + 2 - len(name) + len(relative), 0)]
    return ".".join(filter(None, [*parents, relative]))


def imported_names(text: str, package: str) -> Iterator[str]:
    """Yields the names that the source may import. Some are attributes instead of modules.

    A name that ends in * stands for all modules that start with it.
    """
    for origin, listed in STATEMENT.findall(text):
        parent = absolute_name(origin, package)
        for item in re.sub(r"#.*|[()\\]", " ", listed).split(","):
            for name in item.split()[:1]:
                yield f"{parent}.{name}" if parent else name
    for start, complete in DYNAMIC.findall(text):
        if complete:
            yield absolute_name(start, package)
        else:
            yield (absolute_name(start + "*", package) if start else "*")


def modules_below(directories: list[str], parent: str) -> Iterator[str]:
    """Yields the names of all modules in these directories and their subpackages.

    `parent` is the package of the directories, or empty for entries of sys.path.
    """
    for directory in directories:
        for module in pkgutil.iter_modules([directory]):
            name = f"{parent}.{module.name}" if parent else module.name
            yield name
            if module.ispkg:
                yield from modules_below([os.path.join(directory, module.name)], name)


def named_paths(text: str, mark: str, bases: list[str]) -> Iterator[str]:
    """Yields the existing paths that the lines containing `mark` probably build.

    It joins as many of a line's last string literals as possible, relative to one of `bases`.
    """
    if mark not in text:
        return
    for literals in (LITERAL.findall(line) for line in text.splitlines() if mark in line):
        for first in range(len(literals)):
            paths = (os.path.normpath(os.path.join(base, *literals[first:])) for base in bases)
            if found := next(filter(os.path.exists, paths), None):
                yield found
                break
