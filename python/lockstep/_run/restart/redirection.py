"""Changes what a script sees of the copies and records on its disk."""

from __future__ import annotations

import contextlib
import glob
import os
import pathlib
from collections.abc import Callable
from pathlib import Path
from typing import Any

from ..._base.run_files import STORES_DIRECTORY
from .. import patches


def redirect_reads(copies: dict[Path, Path]) -> None:
    """Lets the script read a copy in place of each outdated file, until it overwrites that file."""

    def identity(path: Any) -> object:
        with contextlib.suppress(OSError, ValueError):
            if isinstance(path, (str, os.PathLike)):
                status = os.stat(path)
                return status.st_dev, status.st_ino, status.st_mtime_ns
        return None

    def load(function: Callable[..., Any], f: Any, *arguments: Any, **options: Any) -> Any:
        return function(current.get(identity(f), f), *arguments, **options)

    def open_file(
        function: Any, file: Any, mode: str = "r", *arguments: Any, **options: Any
    ) -> Any:
        reads = "r" in mode and "+" not in mode
        return function(
            current.get(identity(file), file) if reads else file, mode, *arguments, **options
        )

    current = {identity(path): copy for path, copy in copies.items()}
    current.pop(None, None)  # files that do not exist
    for name in patches.READING_FUNCTIONS:
        patches.wrap(name, load if name == "torch.load" else open_file)


class _Entries(contextlib.AbstractContextManager["_Entries"]):
    """The result of os.scandir(), without the stores."""

    def __init__(self, scandir: Callable[..., Any], *arguments: Any, **options: Any) -> None:
        self.entries = scandir(*arguments, **options)
        self.close = self.entries.close

    def __iter__(self) -> _Entries:
        return self

    def __next__(self) -> Any:
        return next(each for each in self.entries if _is_shown(each.name))

    def __exit__(self, *error: object) -> None:
        self.close()


def _is_shown(name: str | bytes) -> bool:
    return not os.fsdecode(name).startswith(STORES_DIRECTORY)


def hide_stores() -> None:
    """Omits the stores from the script's listings."""
    patches.wrap("os.scandir", _Entries)
    patches.wrap("os.listdir", lambda call, *a, **k: list(filter(_is_shown, call(*a, **k))))
    # The pathlib of Python 3.9, 3.10 and 3.13 has kept the original functions in these classes.
    for owner in vars(pathlib).get("_NormalAccessor"), vars(glob).get("_StringGlobber"):
        for name in "scandir", "listdir":
            if hasattr(owner, name):
                setattr(owner, name, staticmethod(getattr(os, name)))
