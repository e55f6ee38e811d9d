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
# After this many entries in one directory, or in a tree without code, the rest is taken for data.
MOST_ENTRIES = 5000
MOST_ENTRIES_IN_ALL = 200_000
MOST_CONFIGS = 1000  # a directory with more such files holds the annotations of a dataset
SKIPPED_NAMES = {"__pycache__", "node_modules", *SITE_DIRECTORIES}
# A directory with one of these entries is an environment, or the output of a run.
FOREIGN = re.compile(
    r"pyvenv\.cfg|conda-meta|outcome\.json|\.submission\.yaml|\.hydra|wandb-metadata\.json"
)
# Weights and logs. Configuration files next to them are outputs too, unless Git tracks them.
OUTPUT = re.compile(
    r".*\.(pt|pth|pth\.tar|ckpt|safetensors|distcp|bin|npz)|events\.out\.tfevents\..*"
)
GIT_TIMEOUT_S = 60

_real_directory = functools.cache(os.path.realpath)


def git(directory: str, *arguments: str) -> str | None:
    """Runs Git in a directory, and returns its output. Returns None if it fails or is missing."""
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
        if done.returncode in (0, 1):  # exit code 1 means that Git ignores none of the paths
            return set(os.fsdecode(done.stdout).split("\0"))
    return set(paths)


def _contains_home_directory(directory: str) -> bool:
    """Returns whether this is the user's home directory, or one above it."""
    return is_below(os.path.realpath(os.path.expanduser("~")) + "/", directory)


def key_of(path: str) -> str:
    """Returns the absolute path by which a file is identified.

    Links among its directories are resolved. A link to a file counts as a file of its own.
    """
    absolute = path if os.path.isabs(path) else os.path.join(os.getcwd(), path)
    directory, name = os.path.split(absolute)
    return os.path.join(_real_directory(directory), name)


def _is_readable(path: str, most_bytes: int) -> bool:
    """Returns whether the path is a regular file of at most `most_bytes` bytes."""
    with contextlib.suppress(OSError, ValueError):
        return os.path.isfile(path) and os.path.getsize(path) <= most_bytes
    return False


class StaticImports(LocalModules):
    """Follows only imports with literal names. Modules with computed names count as optional."""

    def _matching(
        self, pattern: str, package: str, directory: str, packages: dict[str, list[str]]
    ) -> Iterator[str]:
        if not pattern.endswith("*"):
            yield pattern


def _main_and_home(command: list[str]) -> tuple[str, str]:
    """Returns the script's file, or "" for a module, and the first directory of its sys.path."""
    if command[0] == "-m":
        return "", os.getcwd()
    main = os.path.join(command[0], "__main__.py") if os.path.isdir(command[0]) else command[0]
    return key_of(main), os.path.dirname(os.path.realpath(main))


def imported_files(command: list[str]) -> dict[str, Source]:
    """Returns the script, and the local modules that its import statements lead to."""
    main, home = _main_and_home(command)
    files = {main: read_source("", main) or Source.of("", b"")} if main else {}
    text = (files[main].content or b"") if main else f"import {command[1]}.__main__".encode()
    sys.path.insert(0, home)
    script = os.path.join(home, "-")  # a placeholder in the script's directory
    local = StaticImports(script, os.getcwd(), {}, choose=lambda *_: None, prefers_kept=False)
    local.scan(text)
    sys.path.remove(home)
    return files | {key_of(path): source for path, source in local.used.items()}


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
        self.optional_bytes = 0
        self.entries = 0  # listed in all directories
        self.barren_entries = 0  # listed since the last file of code or configuration
        self.is_cut = False  # the search has reached a limit
        self.walked: set[str] = set()
        self.main, self.home = _main_and_home(command)
        self.repository = (git(self.home, "rev-parse", "--show-toplevel") or "").removesuffix("\n")
        patterns = ["*" + each for each in (*CONFIG_SUFFIXES, ".json")]
        listed = git(self.repository, "ls-files", "-z", *patterns) if self.repository else ""
        self.tracked = {os.path.join(self.repository, each) for each in (listed or "").split("\0")}

    def collect(self, arguments: list[str]) -> None:
        """Fills the snapshot with the needed files, and then with the optional ones.

        `arguments` are the script's arguments, of all tasks if the job is a sweep.
        """
        self.snapshot.modules.update(imported_files(self.command))
        self.add_arguments(arguments)
        needed = [
            (path, source.name) for path, source in self.snapshot.modules.items() if source.name
        ]
        roots = ((root_of(name, path), name.partition(".")[0]) for path, name in needed)
        packages = {(root, package) for root, package in roots if root}
        for root, package in sorted(packages):
            self._add_tree(os.path.join(root, package), root)
        for directory in {os.path.dirname(path) for path, _ in needed} | {self.home}:
            paths = (each.path for each in _entries(directory))
            self.compiled.update(each for each in paths if each.endswith(tuple(EXTENSION_SUFFIXES)))
        self._add_tree(self.home, self.home)
        for directory in filter(None, (os.getcwd(), self.repository)):
            self._add_tree(directory, "")

    def is_private(self, path: str) -> bool:
        """Returns whether this file, or the path to it, admits fewer users than the script's."""
        main = next(iter(self.snapshot.modules), path)  # the script, or the package of -m
        file, script = os.path.realpath(path), os.path.realpath(main)
        fork = os.path.commonpath([file, script])
        by_mode = readers_of(file, inside=file), readers_of(script, inside=script)
        by_path = readers_of(file, inside=fork), readers_of(script, inside=fork)
        return any(common_readers(own, other) != other for own, other in (by_mode, by_path))

    def add_arguments(self, arguments: list[str]) -> None:
        """Adds the files that the arguments name.

        If a file may be data, only its hash is kept, so that the job can report a change.
        """
        for argument in arguments:
            for word in {argument, argument.partition("=")[2], argument.removeprefix("@")}:
                if not _is_readable(word, LARGEST_WATCHED_BYTES):
                    continue
                path = key_of(word)
                if source := read_source("", path):
                    is_kept = path.endswith(".py") or self._is_config(path)
                    kept = source if is_kept else replace(source, content=None)
                    self.snapshot.modules.setdefault(path, kept)

    def _is_config(self, path: str) -> bool:
        """Returns whether this is a small configuration file. JSON counts only if Git tracks it."""
        is_named = path.endswith(CONFIG_SUFFIXES) or path in self.tracked
        return is_named and _is_readable(path, LARGEST_CONFIG_BYTES)

    def _add_tree(self, directory: str, root: str) -> None:
        """Adds the code and configuration below a directory as optional files, up to the limits.

        `root` is the entry of sys.path from which its modules are imported, or "" if it is unknown.
        """
        self.barren_entries = 0
        if is_installed(directory, self.home):
            return
        for path in self._walk(os.path.realpath(directory), is_top=True):
            if len(self.optional) >= MOST_OPTIONAL_FILES or self.optional_bytes > 2 * LIMIT_BYTES:
                self.is_cut = True
                return
            if path in self.snapshot.modules:
                continue
            if source := read_source(_module_name(path, root), path):
                self.snapshot.modules[path] = source
                self.optional.add(path)
                self.optional_bytes += len(source.content or "")

    def _walk(self, directory: str, is_top: bool = False) -> Iterator[str]:
        """Yields the optional files below a directory. `is_top` means that the search begins
        here."""
        entries = self._enter(directory, is_top)
        modules = [each.path for each in entries if _is_module(each)]
        files = modules + self._configs(entries, is_project=is_top or bool(modules))
        children = list(filter(_is_searched, entries))
        ignored = _ignored(directory, [*files, *(each.path for each in children)])
        for path in files:
            self.barren_entries = 0
            if path in ignored or self.is_private(path):
                self.withheld.add(path)
            else:
                yield path
        is_package = os.path.join(directory, "__init__.py") in modules
        for child in children:
            if child.path not in ignored:
                yield from self._descend(child, expects_code=is_top or is_package)

    def _enter(self, directory: str, is_top: bool) -> list[os.DirEntry[str]]:
        """Counts and returns the entries of a directory, or returns none if it must be skipped."""
        if directory in self.walked or _contains_home_directory(directory):
            return []
        entries = _entries(directory)
        self.walked.add(directory)
        self.entries += len(entries)
        self.barren_entries += len(entries)
        is_foreign = any(FOREIGN.fullmatch(each.name) for each in entries)
        return [] if is_foreign and not is_top else entries

    def _configs(self, entries: list[os.DirEntry[str]], is_project: bool) -> list[str]:
        """Returns the configuration files among a directory's entries, without data and outputs.

        `is_project` means that the directory has code or is the top of the search.
        """
        paths = [each.path for each in entries if each.name.endswith((*CONFIG_SUFFIXES, ".json"))]
        if len(paths) > MOST_CONFIGS:
            return []
        if not is_project and any(OUTPUT.fullmatch(each.name) for each in entries):
            paths = [each for each in paths if each in self.tracked]
        return list(filter(self._is_config, paths))

    def _descend(self, child: os.DirEntry[str], expects_code: bool) -> Iterator[str]:
        """Yields the optional files below a subdirectory, unless it seems to be data or output.

        With `expects_code`, it is searched even if its siblings had many entries and no code.
        """
        if expects_code:
            self.barren_entries = 0
        self.is_cut |= self.entries > MOST_ENTRIES_IN_ALL
        if self.is_cut or self.barren_entries >= MOST_ENTRIES:
            return
        path = os.path.realpath(child.path) if child.is_symlink() else child.path
        leads_above_script = child.is_symlink() and is_below(self.home + "/", path)
        if not leads_above_script and path not in self.outputs:
            yield from self._walk(path)

    def history(self) -> dict[str, str]:
        """Returns the Git commit, and a patch with the uncommitted changes to the kept files."""
        commit = git(self.repository, "rev-parse", "HEAD") if self.repository else None
        if not commit:
            return {"commit": "", "patch": ""}
        kept = {
            path for path, source in self.snapshot.modules.items() if source.content is not None
        }
        changed = git(self.repository, "diff", "--name-only", "--no-renames", "-z", "HEAD") or ""
        paths = [os.path.join(self.repository, each) for each in changed.split("\0") if each]
        code = [
            each
            for each in paths
            if each in kept or (each.endswith(".py") and not os.path.exists(each))
        ]
        options = "--no-color", "--no-ext-diff", "--src-prefix=a/", "--dst-prefix=b/"
        arguments = "--literal-pathspecs", "diff", *options, "HEAD", "--", *code
        patch = git(self.repository, *arguments) if code else ""
        return {"commit": commit.strip(), "patch": patch or ""}


def _entries(directory: str) -> list[os.DirEntry[str]]:
    """Returns at most MOST_ENTRIES entries of a directory, by name, or none if it is unreadable."""
    with contextlib.suppress(OSError), os.scandir(directory) as entries:
        return sorted(itertools.islice(entries, MOST_ENTRIES), key=lambda each: each.name)
    return []


def _is_module(entry: os.DirEntry[str]) -> bool:
    """Returns whether the entry is a Python file that is small enough to keep."""
    return entry.name.endswith(".py") and _is_readable(entry.path, LIMIT_BYTES)


def _is_searched(entry: os.DirEntry[str]) -> bool:
    """Returns whether the entry is a directory that may hold files of the project."""
    if entry.name.startswith(".") or entry.name in SKIPPED_NAMES:
        return False
    with contextlib.suppress(OSError):  # a link may lead where the user may not look
        return entry.is_dir()
    return False


def _module_name(path: str, root: str) -> str:
    """Returns the name under which the file is imported from `root`, or "" if it cannot be."""
    if not root or not path.endswith(".py"):
        return ""
    root = os.path.realpath(root)
    if not is_below(path, root):
        return ""
    parts = os.path.relpath(path, root).removesuffix(".py").removesuffix("/__init__").split("/")
    return ".".join(parts) if all(each.isidentifier() for each in parts) else ""
