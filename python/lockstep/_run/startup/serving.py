"""Answers Python's calls to the file system from a bundle, and notes which calls a start makes.

It replaces the functions below the import system, so finders, loaders and the modules' attributes
are the usual ones. That also serves libraries that scan their own files, as Transformers does. Each
method of Server returns UNKNOWN for what the bundle does not have, and the real function is then
called.
"""

from __future__ import annotations

import contextlib
import errno
import gc
import importlib.util
import io
import os
from collections.abc import Callable, Iterator
from typing import Any

from .. import patches
from ..patches import UNKNOWN, BuiltIn
from .bundle import (
    BYTECODE,
    CONTENTS,
    DIRECTORY,
    FILE,
    LISTING,
    OTHER,
    STATUS,
    Bundle,
    Use,
    current_signature,
)

READ_MODES = ("r", "rb", "rt", "br", "tr")
_open: Callable[..., Any] = open


class Entry:
    """A substitute for os.DirEntry, made from a listing in the bundle."""

    def __init__(self, directory: str, name: str, kind: int) -> None:
        self.name = name
        self.path = os.path.join(directory, name)
        self.kind = kind

    def is_dir(self, *, follow_symlinks: bool = True) -> bool:
        return self.kind == DIRECTORY or (
            self.kind == OTHER and follow_symlinks and os.path.isdir(self.path)
        )

    def is_file(self, *, follow_symlinks: bool = True) -> bool:
        return self.kind == FILE or (
            self.kind == OTHER and follow_symlinks and os.path.isfile(self.path)
        )

    def is_symlink(self) -> bool:
        return self.kind == OTHER and os.path.islink(self.path)

    def is_junction(self) -> bool:
        return False

    def stat(self, *, follow_symlinks: bool = True) -> os.stat_result:
        return os.stat(self.path) if follow_symlinks else os.lstat(self.path)

    def inode(self) -> int:
        return os.lstat(self.path).st_ino

    def __fspath__(self) -> str:
        return self.path


class Entries(contextlib.AbstractContextManager["Entries"]):
    """The result of os.scandir()."""

    def __init__(self, directory: str, listing: dict[str, int]) -> None:
        self.rest = (Entry(directory, name, kind) for name, kind in listing.items())
        self.close = self.rest.close

    def __iter__(self) -> Iterator[Entry]:
        return self

    def __next__(self) -> Entry:
        return next(self.rest)

    def __exit__(self, *_: object) -> None:
        self.close()


class Collector:
    """Postpones full garbage collections while libraries are imported.

    Each would traverse all modules again and find almost nothing, which takes a sixth of the time
    of a start. The younger generations are collected as usual.
    """

    def __init__(self) -> None:
        self.usual = self.own = gc.get_threshold()

    def postpone(self) -> None:
        """Restarts the count towards the next full collection, unless the script set thresholds."""
        if gc.get_threshold() == self.own:
            gc.set_threshold(*self.usual[:2], self.usual[2] + gc.get_count()[2])
            self.own = gc.get_threshold()

    def restore(self) -> None:
        """Restores the original thresholds, unless the script has set its own."""
        if gc.get_threshold() == self.own:
            gc.set_threshold(*self.usual)


class Server:
    """Answers the file system calls of one rank from the bundle, on any thread."""

    def __init__(self, roots: list[str], bundle: Bundle | None) -> None:
        self.prefixes = tuple(root + "/" for root in roots)
        self.uses: set[Use] = set()
        self.bundle = bundle
        # A node may have its own installation at the same path, as it often has of Python's
        # standard library.
        shared = [
            root
            for root in roots
            if bundle is not None and current_signature(root) == bundle.signature(root)
        ]
        self.devices = {root + "/": os.stat(root).st_dev for root in shared}
        self.foreign = tuple(prefix for prefix in self.prefixes if prefix not in self.devices)
        self.replacements: list[BuiltIn] = []
        # Statuses are cached, because inspect.getmodule() asks for the same paths all the time.
        self.statuses: dict[str, os.stat_result] = {}
        self.collector = Collector()

    def install(self) -> None:
        """Replaces Python's file functions by this object's methods."""
        answers: dict[str, Callable[..., Any]] = dict(
            stat=self.stat, lstat=self.lstat, listdir=self.listdir
        )
        answers.update(scandir=self.scandir, open=self.open, open_code=self.open_code)
        made: dict[str, BuiltIn] = {}
        for name in patches.FILE_FUNCTIONS:
            real, key = patches.attribute(name), name.rpartition(".")[2]
            if key in made and made[key].real is real:  # `open is io.open` must stay true
                patches.assign(name, made[key])
                continue
            made[key] = replacement = BuiltIn(name, answers[key])
            self.replacements.append(replacement)
            patches.assign(name, replacement)
            for supported in os.supports_fd, os.supports_dir_fd, os.supports_follow_symlinks:
                if real in supported:
                    supported.add(replacement)

    def uninstall(self) -> None:
        """Restores Python's file functions, except those that the script has replaced since."""
        self.bundle = None
        for replacement in self.replacements:
            replacement.answer = None
            for name in patches.FILE_FUNCTIONS:
                if patches.attribute(name) is replacement:
                    patches.assign(name, replacement.real)
        self.replacements.clear()
        self.statuses.clear()
        self.collector.restore()

    def _bundle_for(self, path: str, kind: int) -> Bundle | None:
        """Notes a use of the path, and returns the bundle if it may answer for that path.

        Paths in __pycache__ are excluded, because libraries write files of their own there.
        """
        if not (path + "/").startswith(self.prefixes) or "/.." in path or "/__pycache__" in path:
            return None
        self.uses.add((path, kind))
        return None if self.foreign and self._root_of(path) in self.foreign else self.bundle

    def _root_of(self, path: str) -> str:
        """Returns the innermost root that contains the path, with a slash at its end."""
        return max(filter((path + "/").startswith, self.prefixes), key=len)

    def stat(self, given: object = None, *others: object, **options: object) -> object:
        """Answers os.stat() with a status, with the error to raise, or with UNKNOWN."""
        path = _text_of(given)
        if others or options not in ({}, {"follow_symlinks": True}):
            return UNKNOWN
        bundle = self.bundle
        status = self.statuses.get(path)
        if bundle is not None and status is not None:
            return status
        if bundle is not None and path + "/" in self.devices:
            # The import system checks a root before each top-level import. A changed root means
            # that the script has installed a package, so the bundle is out of date.
            if current_signature(path) != bundle.signature(path):
                self.bundle = None
            return UNKNOWN
        bundle = self._bundle_for(path, STATUS)
        fields = None if bundle is None else bundle.index.statuses.get(path)
        if fields is None:
            return UNKNOWN
        if not fields:
            return FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
        device = self.devices[self._root_of(path)]  # each node numbers its mounts differently
        status = self.statuses[path] = os.stat_result((*fields[:2], device, *fields[3:]))
        return status

    def lstat(self, given: object = None, *others: object, **options: object) -> object:
        bundle = self.bundle
        is_link = bundle is not None and _text_of(given) in bundle.index.links
        return UNKNOWN if is_link or others or options else self.stat(given)

    def _listing(self, path: str) -> dict[str, int] | None:
        bundle = self._bundle_for(path, LISTING)
        return None if bundle is None else bundle.index.listings.get(path)

    def listdir(self, given: object = None, *others: object, **options: object) -> object:
        listing = None if others or options else self._listing(_text_of(given))
        return UNKNOWN if listing is None else list(listing)

    def scandir(self, given: object = None, *others: object, **options: object) -> object:
        if others or options:
            return UNKNOWN
        path = _text_of(given)
        listing = self._listing(path)
        return UNKNOWN if listing is None else Entries(path, listing)

    def open_code(self, path: object = None, *others: object, **options: object) -> object:
        """Answers io.open_code(), with which the import system reads a module or its bytecode.

        The source decides whether the bundle answers, because PYTHONPYCACHEPREFIX may put the
        bytecode outside the roots.
        """
        if type(path) is not str or others or options:
            return UNKNOWN
        source = path
        if path.endswith(".pyc"):
            with contextlib.suppress(ValueError):  # a module without a source
                source = importlib.util.source_from_cache(path)
        elif not path.endswith(".py"):  # zipimport needs a real file
            return UNKNOWN
        bundle = self._bundle_for(source, CONTENTS if source is path else STATUS)
        if source is not path and (source, STATUS) in self.uses:
            self.uses.add((path, BYTECODE))
            self.collector.postpone()
        if bundle is None or not bundle.index.statuses.get(source):
            return UNKNOWN
        span = bundle.index.contents.get(path)
        if span is None:
            return UNKNOWN
        return io.BytesIO(bundle.memory[span[0] : span[1]])

    def open(self, given: object = None, *others: Any, **options: Any) -> object:
        """Answers open() for reading with an ordinary file object, backed by a copy in memory."""
        path = _text_of(given)
        if not path.startswith(self.prefixes) or len(others) > 5 or "opener" in options:
            return UNKNOWN
        if (others[0] if others else options.get("mode", "r")) not in READ_MODES:
            if "/__pycache__/" not in path:  # the script is changing a library
                self.bundle = None
            return UNKNOWN
        bundle = self._bundle_for(path, CONTENTS)
        if bundle is None or path not in bundle.index.contents:
            return UNKNOWN
        start, end = bundle.index.contents[path]
        try:
            copy = os.memfd_create("lockstep bundle")
        except (AttributeError, OSError):  # some builds of Python lack memfd_create()
            return UNKNOWN
        os.pwrite(copy, memoryview(bundle.memory)[start:end], 0)
        return _open(path, *others, **options, opener=lambda *_: copy)


def _text_of(path: object) -> str:
    """Returns a path argument as a string, or "" if it is a descriptor or bytes."""
    if type(path) is str:
        return path
    text = path.__fspath__() if isinstance(path, os.PathLike) else None
    return text if type(text) is str else ""
