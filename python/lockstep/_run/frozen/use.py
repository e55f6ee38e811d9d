"""Makes a process import and read the submitted versions of a project's files, under their original paths.

A file that the run itself has written is its output from then on, so a later start reads the current version.
"""

from __future__ import annotations

import builtins
import functools
import hashlib
import multiprocessing.spawn  # noqa: F401  (it is patched)
import os
import pathlib
import sys
import tempfile
import types
from collections.abc import Callable
from importlib.machinery import ModuleSpec, SourceFileLoader
from pathlib import Path
from typing import Any

from ..._base.kept import code
from ..._base.kept.code import Snapshot, Source
from ..._base.kept.local_modules import LocalModules, read_source, show_in_tracebacks
from ..._base.user_code import LIBRARIES, SITE_DIRECTORIES, is_below
from .. import patches
from . import record

WRITTEN = ".written"  # in the run directory: an empty file for each frozen file that the run has written

_real_directory = functools.cache(os.path.realpath)
_open = builtins.open


def _key(path: str) -> str:
    """As key_of() in project.py, with fewer system calls."""
    directory, name = os.path.split(path if os.path.isabs(path) else os.path.join(os.getcwd(), path))
    return os.path.join(_real_directory(directory), name)


class FrozenModules(LocalModules):
    """Python finds each module as usual, unless its file has been removed."""

    def _absolute(self, path: str) -> str:
        return _key(os.path.join(self.directory, path))

    def _code_of(self, loader: SourceFileLoader, name: str) -> types.CodeType | None:
        file = os.fspath(loader.path)
        is_library = file.startswith(LIBRARIES[0]) or any(f"/{each}/" in file for each in SITE_DIRECTORIES)
        return self.get_code(loader, name) if is_library and file not in self.kept else super()._code_of(loader, name)

    def _or_kept(self, name: str, found: ModuleSpec | None) -> ModuleSpec | None:
        file = self.kept_paths.get(name) or self.kept_paths[self._member_of(name)]
        return found if os.path.exists(file) else super()._or_kept(name, found)


class Open:
    """Replaces open(). Like that, and unlike a Python function, it does not become a method in a class."""

    def __init__(self, frozen: Frozen) -> None:
        self._frozen = frozen
        functools.update_wrapper(self, _open)
        self.__module__ = "builtins"

    def __reduce__(self) -> str:
        return "open"

    def __call__(self, file: Any, mode: str = "r", *arguments: Any, **keywords: Any) -> Any:
        if (path := self._frozen.path_of(file)) and not set("wax+").isdisjoint(mode):
            self._frozen.release(path)
        elif path and len(arguments) < 6 and (content := self._frozen.replacement(path)) is not None:
            with tempfile.TemporaryFile() as copy:
                copy.write(content)
                copy.seek(0)
                return _open(file, mode, *arguments, **{**keywords, "opener": lambda *_: os.dup(copy.fileno())})
        return _open(file, mode, *arguments, **keywords)


class Frozen:
    """The submitted files, in a rank or in a process that it has spawned."""

    def __init__(self, snapshot: Snapshot, run: str, report: Callable[[str], None] = lambda text: None) -> None:
        self.home, self.files, self.run, self.report = snapshot.home, snapshot.modules, run, report
        self.names = {os.path.basename(path) for path in self.files}
        self.reported: set[str] = set()
        self.process = os.getpid()
        self.modules = FrozenModules(os.path.join(self.home, "-"), self.home, self.files, self._choose, True)

    def install(self) -> None:
        self.modules.install()
        replacement = Open(self)
        patches.assign("builtins.open", replacement)
        patches.assign("io.open", replacement)
        if sys.version_info[:2] == (3, 10):  # Path.open() has its own reference
            vars(pathlib)["_normal_accessor"].open = replacement
        patches.install("io.open_code", self._opening_code)
        for name in "os.rename", "os.replace":
            patches.install(name, self._renaming)
        patches.install("multiprocessing.spawn.get_preparation_data", self._preparing)

    def _opening_code(self, open_code: Callable[[str], Any]) -> Callable[[str], Any]:
        def open_frozen_code(path: str) -> Any:
            if (key := self.path_of(path)) and (source := self.modules._use("", key)) and source.content is not None:
                show_in_tracebacks(path, source.content)  # it may be edited later
                return Open(self)(path, "rb")
            return open_code(path)

        return open_frozen_code

    def _renaming(self, rename: Callable[..., None]) -> Callable[..., None]:
        def release_and_rename(src: Any, dst: Any, **keywords: Any) -> None:
            if path := self.path_of(dst):
                self.release(path)
            rename(src, dst, **keywords)

        return functools.partial(release_and_rename)  # which does not become a method either

    def _preparing(self, prepare: Callable[[str], dict[str, Any]]) -> Callable[[str], dict[str, Any]]:
        """A spawned process unpickles these data before it imports the script."""
        return lambda name: {**prepare(name), "lockstep": self}

    def __reduce__(self) -> tuple[Any, ...]:
        """The child has not yet taken over sys.path, so it may not find this package."""
        load = f"import sys; sys.path.insert(0, {os.path.dirname(LIBRARIES[-1])!r}); import {__name__} as use"
        return exec, (f"{load}; use.install_in_child({self.home!r}, {self.run!r})", {})

    def path_of(self, file: Any) -> str:
        """Empty unless it is a submitted file."""
        if not isinstance(file, (str, bytes, os.PathLike)):
            return ""
        path = os.fsdecode(file)
        return key if os.path.basename(path) in self.names and (key := _key(path)) in self.files else ""

    def _marker(self, path: str) -> Path:
        return Path(self.run, WRITTEN, hashlib.sha256(os.fsencode(os.path.relpath(path, self.home))).hexdigest())

    def release(self, path: str) -> None:
        self.modules.used.pop(path, None)
        self._marker(path).parent.mkdir(exist_ok=True)
        self._marker(path).touch()

    def replacement(self, path: str) -> bytes | None:
        """None if the file on the disk is to be read."""
        chosen = self._choose(path, read_source("", path))
        return chosen.content if chosen else None

    def _choose(self, path: str, current: Source | None) -> Source | None:
        """The submitted version, or None for the current one. Reports each difference once."""
        submitted = self.files.get(path)
        if submitted is None:
            self._report(path, "warning: the job has no copy of {}: using the current file")
            return None
        if (current and current.sha256 == submitted.sha256) or self._marker(path).exists():
            return None
        if submitted.content is None:
            if current:
                self._report(path, "warning: {} has changed since the submission, and is not frozen: using the new file")
            return None
        state = "has changed" if current else "was removed"
        self._report(path, f"{{}} {state} since the job was submitted: using the submitted version")
        return submitted

    def _report(self, path: str, text: str) -> None:
        if path not in self.reported and os.getpid() == self.process:
            self.reported.add(path)
            self.report(text.format(repr(os.path.relpath(path, self.home) if is_below(path, self.home) else path)))


def install_in_child(home: str, run: str) -> None:
    if entry := code.submitted_entry(record.KEY):
        Frozen(Snapshot.from_json(entry).moved_to(home), run).install()


def install(run: str, rank: int, report: Callable[[str], None]) -> bool:
    """In a rank, before the script starts. Returns False outside a job with frozen code."""
    if not (entry := code.submitted_entry(record.KEY)):
        return False
    snapshot = Snapshot.from_json(entry).moved_to(os.getcwd())
    if rank == 0:
        changes = " with uncommitted changes" if entry["patch"] else ""
        commit = f", commit {entry['commit'][:10]}{changes}" if entry["commit"] else ""
        report(f"using the code as it was submitted{commit}")
        is_task = not Path(run, ".submission.yaml").exists() and Path(run, "../.submission.yaml").exists()
        try:
            record.keep(Path(os.environ[code.SUBMITTED]).read_text(), entry, os.path.dirname(run) if is_task else run)
            if warning := record.package_changes(entry, run):
                report(f"warning: {warning}")
        except OSError as error:
            report(f"warning: cannot keep a copy of the code in the run directory: {error}")
    Frozen(snapshot, run, report).install()
    return True
