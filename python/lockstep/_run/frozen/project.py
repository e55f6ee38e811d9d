"""Finds the files of a script's project.

The *needed* files are those that the script's import statements and arguments lead to. The other
code and configuration files of the project are *optional*: they are kept while there is room, for
imports and reads that the source text does not show. A file is not optional if Git ignores it, or
if it is *private*: if fewer users can read it than the script.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import replace
from importlib.machinery import EXTENSION_SUFFIXES

from ..._base.kept.access import common_readers, readers_of
from ..._base.kept.code import LIMIT_BYTES, Snapshot, Source
from ..._base.kept.local_modules import LocalModules, read_source, root_of
from ..._base.user_code import SITE_DIRECTORIES, is_below, is_installed

CONFIG_SUFFIXES = (".yaml", ".yml", ".toml", ".gin", ".ini", ".cfg")
LARGEST_CONFIG_BYTES = 256 << 10  # a larger file is data
LARGEST_WATCHED_BYTES = 4 << 20
MOST_OPTIONAL_FILES = 10_000
# of one directory, and of a tree without code, before the rest is taken for data
MOST_ENTRIES = 5000
MOST_ENTRIES_IN_ALL = 200_000
MOST_CONFIGS = 1000  # of one directory; more are annotations
SKIPPED_NAMES = {"__pycache__", "node_modules", *SITE_DIRECTORIES}
# A directory with one of these entries is an environment, or the output of a run.
FOREIGN = re.compile(
    r"pyvenv\.cfg|conda-meta|outcome\.json|\.submission\.yaml|\.hydra|wandb-metadata\.json"
)
# Configuration files next to one of these are outputs too, unless Git tracks them.
OUTPUT = re.compile(
    r".*\.(pt|pth|pth\.tar|ckpt|safetensors|distcp|bin|npz)|events\.out\.tfevents\..*"
)
GIT_TIMEOUT_S = 60

_real_directory = functools.cache(os.path.realpath)


def git(directory: str, *arguments: str) -> str | None:
    """None outside a repository, or without Git."""
    command = ["git", "--no-optional-locks", "-C", directory, *arguments]
    with contextlib.suppress(OSError, subprocess.SubprocessError):
        done = subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=GIT_TIMEOUT_S,
            check=True,
        )
        return os.fsdecode(done.stdout)
    return None


@functools.cache
def _is_in_repository(directory: str) -> bool:
    if os.path.exists(os.path.join(directory, ".git")):
        return True
    return directory != "/" and _is_in_repository(os.path.dirname(directory))


def _ignored(directory: str, paths: list[str]) -> set[str]:
    """Returns those entries of a directory that Git ignores, or all if Git cannot tell."""
    if not paths or not _is_in_repository(directory):
        return set()
    command = ["git", "--no-optional-locks", "-C", directory, "check-ignore", "-z", "--stdin"]
    names = os.fsencode("\0".join(paths))
    with contextlib.suppress(OSError, subprocess.SubprocessError):
        done = subprocess.run(command, input=names, capture_output=True, timeout=GIT_TIMEOUT_S)
        if done.returncode in (0, 1):  # 1 means that it ignores none
            return set(os.fsdecode(done.stdout).split("\0"))
    return set(paths)


def _contains_home_directory(directory: str) -> bool:
    return is_below(os.path.realpath(os.path.expanduser("~")) + "/", directory)


def key_of(path: str) -> str:
    """The same for all paths to a directory's file. A link to a file is a file of its own."""
    directory, name = os.path.split(
        path if os.path.isabs(path) else os.path.join(os.getcwd(), path)
    )
    return os.path.join(_real_directory(directory), name)


def _is_readable(path: str, most_bytes: int) -> bool:
    with contextlib.suppress(OSError, ValueError):
        return os.path.isfile(path) and os.path.getsize(path) <= most_bytes
    return False


class StaticImports(LocalModules):
    """Leaves out the modules that a computed name might stand for. They are optional."""

    def _matching(
        self, pattern: str, package: str, directory: str, packages: dict[str, list[str]]
    ) -> Iterator[str]:
        if not pattern.endswith("*"):
            yield pattern


class Project:
    """The files of `command`, which is SCRIPT ARGS or -m MODULE ARGS, relative to the working
    directory."""

    def __init__(self, command: list[str], outputs: list[str]) -> None:
        """Nothing below the directories `outputs` is optional."""
        self.command = command
        self.outputs = {os.path.realpath(each) for each in outputs}
        self.snapshot = Snapshot(os.getcwd())
        self.optional: set[str] = set()
        self.withheld: set[str] = set()  # the private and the ignored files
        self.compiled: set[str] = set()  # extension modules next to needed ones
        self.optional_bytes = self.barren_entries = self.entries = 0
        self.is_cut = False  # the search has reached a limit
        self.walked: set[str] = set()
        main = os.path.join(command[0], "__main__.py") if os.path.isdir(command[0]) else command[0]
        self.main = "" if command[0] == "-m" else key_of(main)
        # the first entry of sys.path
        self.home = os.path.dirname(os.path.realpath(main)) if self.main else os.getcwd()
        self.repository = (git(self.home, "rev-parse", "--show-toplevel") or "").removesuffix("\n")
        patterns = ["*" + each for each in (*CONFIG_SUFFIXES, ".json")]
        listed = git(self.repository, "ls-files", "-z", *patterns) if self.repository else ""
        self.tracked = {os.path.join(self.repository, each) for each in (listed or "").split("\0")}

    def collect(self, arguments: list[str]) -> None:
        """`arguments` are those of all tasks."""
        self._add_imported()
        self.add_arguments(arguments)
        needed = [
            (path, source.name) for path, source in self.snapshot.modules.items() if source.name
        ]
        packages = {
            (root, name.partition(".")[0]) for path, name in needed if (root := root_of(name, path))
        }
        for root, package in sorted(packages):
            self._add_tree(os.path.join(root, package), root)
        for directory in {os.path.dirname(path) for path, _ in needed} | {self.home}:
            self.compiled.update(
                each.path
                for each in _entries(directory)
                if each.name.endswith((*EXTENSION_SUFFIXES,))
            )
        self._add_tree(self.home, self.home)
        for directory in filter(None, (os.getcwd(), self.repository)):
            self._add_tree(directory, "")

    def is_private(self, path: str) -> bool:
        """Returns whether this file, or the path to it, admits fewer users than the script's."""
        main = next(iter(self.snapshot.modules), path)  # or the package of -m
        file, script = os.path.realpath(path), os.path.realpath(main)
        fork = os.path.commonpath([file, script])
        by_mode = readers_of(file, inside=file), readers_of(script, inside=script)
        by_path = readers_of(file, inside=fork), readers_of(script, inside=fork)
        return any(common_readers(own, other) != other for own, other in (by_mode, by_path))

    def _add_imported(self) -> None:
        if self.main:
            source = self.snapshot.modules[self.main] = read_source("", self.main) or Source.of(
                "", b""
            )
            text = source.content or b""
        else:
            text = f"import {self.command[1]}.__main__".encode()
        sys.path.insert(0, self.home)
        local = StaticImports(
            os.path.join(self.home, "-"), os.getcwd(), {}, lambda path, current: None, False
        )
        local.scan(text)
        sys.path.remove(self.home)
        for path, source in local.used.items():
            self.snapshot.modules[key_of(path)] = source

    def add_arguments(self, arguments: list[str]) -> None:
        """Of a file that may be data, only the hash is kept, so that a change is reported."""
        for argument in arguments:
            for word in {argument, argument.partition("=")[2], argument.removeprefix("@")}:
                if _is_readable(word, LARGEST_WATCHED_BYTES) and (
                    source := read_source("", path := key_of(word))
                ):
                    is_kept = path.endswith(".py") or self._is_config(path)
                    kept = source if is_kept else replace(source, content=None)
                    self.snapshot.modules.setdefault(path, kept)

    def _is_config(self, path: str) -> bool:
        is_named = path.endswith(CONFIG_SUFFIXES) or path in self.tracked
        return is_named and _is_readable(path, LARGEST_CONFIG_BYTES)

    def _add_tree(self, directory: str, root: str) -> None:
        """`root` is the entry of sys.path from which its modules are imported, if that is known."""
        self.barren_entries = 0
        if not is_installed(directory, self.home):
            for path in self._walk(os.path.realpath(directory), is_top=True):
                if (
                    len(self.optional) >= MOST_OPTIONAL_FILES
                    or self.optional_bytes > 2 * LIMIT_BYTES
                ):
                    self.is_cut = True
                    return
                if path not in self.snapshot.modules and (
                    source := read_source(_module_name(path, root), path)
                ):
                    self.snapshot.modules[path] = source
                    self.optional.add(path)
                    self.optional_bytes += len(source.content or "")

    def _walk(self, directory: str, is_top: bool = False) -> Iterator[str]:
        if directory in self.walked or _contains_home_directory(directory):
            return
        entries = _entries(directory)
        self.walked.add(directory)
        self.entries += len(entries)
        self.barren_entries += len(entries)
        if not is_top and any(FOREIGN.fullmatch(each.name) for each in entries):
            return
        modules = [
            each.path
            for each in entries
            if each.name.endswith(".py") and _is_readable(each.path, LIMIT_BYTES)
        ]
        configs = [each.path for each in entries if each.name.endswith((*CONFIG_SUFFIXES, ".json"))]
        if len(configs) > MOST_CONFIGS:
            configs = []
        elif not (modules or is_top) and any(OUTPUT.fullmatch(each.name) for each in entries):
            configs = [each for each in configs if each in self.tracked]
        files = [*modules, *filter(self._is_config, configs)]
        children = list(filter(_is_searched, entries))
        ignored = _ignored(directory, [*files, *(each.path for each in children)])
        for path in files:
            self.barren_entries = 0
            if path in ignored or self.is_private(path):
                self.withheld.add(path)
            else:
                yield path
        for entry in (each for each in children if each.path not in ignored):
            if is_top or os.path.join(directory, "__init__.py") in modules:
                # any of its directories may have code
                self.barren_entries = 0
            self.is_cut |= self.entries > MOST_ENTRIES_IN_ALL
            path = os.path.realpath(entry.path) if entry.is_symlink() else entry.path
            is_outer = is_below(self.home + "/", path) and entry.is_symlink()
            if self.barren_entries < MOST_ENTRIES and not (
                self.is_cut or is_outer or path in self.outputs
            ):
                yield from self._walk(path)

    def history(self) -> dict[str, str]:
        """The commit, and the uncommitted changes to the files that are kept."""
        commit = git(self.repository, "rev-parse", "HEAD") if self.repository else None
        if not commit:
            return {"commit": "", "patch": ""}
        kept = {
            path for path, source in self.snapshot.modules.items() if source.content is not None
        }
        changed = (
            git(self.repository, "diff", "--name-only", "--no-renames", "-z", "HEAD") or ""
        ).split("\0")
        paths = [os.path.join(self.repository, each) for each in changed if each]
        code = [
            each
            for each in paths
            if each in kept or (each.endswith(".py") and not os.path.exists(each))
        ]
        options = "--no-color", "--no-ext-diff", "--src-prefix=a/", "--dst-prefix=b/"
        patch = (
            git(self.repository, "--literal-pathspecs", "diff", *options, "HEAD", "--", *code)
            if code
            else ""
        )
        return {"commit": commit.strip(), "patch": patch or ""}


def _entries(directory: str) -> list[os.DirEntry[str]]:
    with contextlib.suppress(OSError), os.scandir(directory) as entries:
        return sorted(itertools.islice(entries, MOST_ENTRIES), key=lambda each: each.name)
    return []


def _is_searched(entry: os.DirEntry[str]) -> bool:
    """Returns whether the entry is a directory that may hold files of the project."""
    if entry.name.startswith(".") or entry.name in SKIPPED_NAMES:
        return False
    with contextlib.suppress(OSError):  # a link may lead where the user may not look
        return entry.is_dir()
    return False


def _module_name(path: str, root: str) -> str:
    """Empty if the file cannot be imported from `root`."""
    if not (root and path.endswith(".py") and is_below(path, root := os.path.realpath(root))):
        return ""
    parts = os.path.relpath(path, root).removesuffix(".py").removesuffix("/__init__").split("/")
    return ".".join(parts) if all(each.isidentifier() for each in parts) else ""
