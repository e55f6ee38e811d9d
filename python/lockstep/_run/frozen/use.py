"""Makes a process import and read the submitted versions of its files, under their own paths.

A file that the run or its sweep has written is its output from then on, so a later start reads the
current version. A change by a subprocess or a C library looks like an edit by the user, so it gets
a warning. A method that replaces a built-in function returns UNKNOWN to let the real one run.
"""

from __future__ import annotations

import builtins
import contextlib
import hashlib
import multiprocessing.spawn  # noqa: F401  (it is patched)
import os
import pathlib
import sys
import tempfile
import time
import types
from collections.abc import Callable
from importlib.machinery import ModuleSpec, SourceFileLoader
from pathlib import Path
from typing import Any

from ..._base.kept import code
from ..._base.kept.code import Snapshot, Source
from ..._base.kept.local_modules import LocalModules, read_source, show_in_tracebacks
from ..._base.run_files import SCRIPT_FILE, SUBMISSION_FILE
from ..._base.user_code import LIBRARIES, SITE_DIRECTORIES, is_below, is_installed
from .. import patches
from ..patches import UNKNOWN, BuiltIn
from . import record
from .project import CONFIG_SUFFIXES, key_of

# This directory of the run has an empty marker for each frozen file that the run or its sweep has
# changed.
WRITTEN = ".written"
NOT_FROZEN = "warning: {} has changed since the submission, and is not frozen: using the new file"
CHANGED_IN_LAUNCH = (
    "lockstep: warning: {} has changed since this launch began, but the script reads the submitted "
    "version. If the job itself writes this file, submit it with --freeze off"
)

_open: Callable[..., Any] = builtins.open


class FrozenModules(LocalModules):
    """Imports the submitted modules. Python finds each as usual, unless its file has been
    removed."""

    def _absolute(self, path: str) -> str:
        return key_of(path)

    def _code_of(self, loader: SourceFileLoader, name: str) -> types.CodeType | None:
        """Returns a module's code: the installed one for a library, otherwise the submitted one."""
        file = os.fspath(loader.path)
        is_library = file.startswith(LIBRARIES[0]) or any(
            f"/{each}/" in file for each in SITE_DIRECTORIES
        )
        if is_library and file not in self.kept:
            return self.get_code(loader, name)
        self.used.pop(key_of(file), None)  # the file may have changed before a reload
        return super()._code_of(loader, name)

    def _or_kept(self, name: str, found: ModuleSpec | None) -> ModuleSpec | None:
        """Returns the spec that Python has found, or the submitted module's if its file is gone."""
        file = self.kept_paths.get(name) or self.kept_paths[self.members[name]]
        return found if os.path.exists(file) else super()._or_kept(name, found)


class Frozen:
    """The submitted files, in a rank or in a process that it has spawned."""

    def __init__(
        self, entry: dict[str, Any], home: str, shared: str, report: Callable[[str], None]
    ) -> None:
        """`home` is the job's directory on this node, and `shared` the directory of the run or of
        its sweep."""
        self.home, self.shared, self.report = home, shared, report
        self.submitted_s: float = entry["submitted_s"]
        self.files = Snapshot.from_json(entry).moved_to(home).modules
        self.names = {name for path in self.files for name in path.split("/")}
        self.reported: set[str] = set()
        # the changed files of which this process has read the submitted version
        self.replaced: set[str] = set()
        self.process = os.getpid()
        self.run = os.environ.get("LOCKSTEP_RUN_DIR", shared)
        self.began_ns = time.time_ns()
        # A file's time is preferable: it is from the file server's clock, and equal on all ranks.
        with contextlib.suppress(OSError):
            self.began_ns = os.stat(os.path.join(self.run, SCRIPT_FILE)).st_mtime_ns
        self.modules = FrozenModules(os.path.join(home, "-"), home, self.files, self._choose, True)

    def install(self) -> None:
        """Patches imports, and the functions that open, rename and remove files."""
        self.modules.install()
        answers: dict[str, Callable[..., Any]] = {
            "builtins.open": self._open,
            "io.open_code": self._open_code,
        }
        answers.update({"os.rename": self._rename, "os.replace": self._rename})
        answers.update({"os.remove": self._remove, "os.unlink": self._remove})
        for name, answer in answers.items():
            patches.assign(name, BuiltIn(name, answer))
        patches.assign("io.open", builtins.open)
        if accessor := vars(pathlib).get("_normal_accessor"):
            # Before Python 3.11, pathlib keeps its own references to these functions.
            vars(accessor).update(rename=os.rename, replace=os.replace, unlink=os.unlink)
            if accessor.open is not os.open:
                accessor.open = builtins.open
        patches.wrap("importlib.machinery.SourceFileLoader.get_data", self._get_data)
        patches.wrap("multiprocessing.spawn.get_preparation_data", self._prepare_child)

    def _open(self, file: Any, mode: str = "r", *others: Any, **keywords: Any) -> Any:
        """Answers open() with the submitted version of a changed file, and notes any write."""
        path = self._path_of(file)
        if not path:
            return UNKNOWN
        if not set("wax+").isdisjoint(mode):
            self._release(path)
            return UNKNOWN
        has_opener = len(others) >= 6  # the last positional argument of open()
        content = None if has_opener else self._replacement(path)
        if content is None:
            return UNKNOWN
        with tempfile.TemporaryFile() as copy:
            copy.write(content)
            copy.seek(0)
            keywords["opener"] = lambda *_: os.dup(copy.fileno())
            return _open(file, mode, *others, **keywords)

    def _open_code(self, path: str) -> Any:
        """Answers io.open_code() like open(), and makes tracebacks show the code that is run."""
        key = self._path_of(path)
        if key not in self.files:
            return UNKNOWN
        source = self.modules._use("", key)
        if source and source.content:
            show_in_tracebacks(path, source.content)  # the user may edit the file later
        return self._open(path, "rb")

    def _get_data(self, get_data: Callable[[Any, str], bytes], loader: Any, path: str) -> bytes:
        """Replaces get_data() of loaders, so that pkgutil.get_data() reads submitted files.

        It leaves modules alone, because Python would cache the bytecode of the submitted version as
        that of the current one.
        """
        key = "" if os.fspath(path).endswith((".py", ".pyc")) else self._path_of(path)
        content = self._replacement(key) if key else None
        return get_data(loader, path) if content is None else content

    def _rename(self, src: Any, dst: Any, **keywords: Any) -> object:
        """Releases the source and the destination of a rename, and the files below them."""
        source = self._path_of(src, keywords.get("src_dir_fd"))
        destination = self._path_of(dst, keywords.get("dst_dir_fd"))
        for target in filter(None, (source, destination)):
            may_be_directory = not os.path.isfile(target)
            inside = [each for each in self.files if may_be_directory and is_below(each, target)]
            for path in target, *inside:
                self._release(path)
        return UNKNOWN

    def _remove(self, path: Any, *, dir_fd: int | None = None) -> object:
        self._release(self._path_of(path, dir_fd))
        return UNKNOWN

    def _prepare_child(self, prepare: Callable[[str], dict[str, Any]], name: str) -> dict[str, Any]:
        """Returns what multiprocessing sends to a new process, together with this object.

        The process unpickles these data, and so calls install_in_child(), before it imports the
        script.
        """
        return {**prepare(name), "lockstep": self}

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickles this object as code that installs the submitted files in a spawned process.

        The code extends sys.path, because the child has not yet taken over that of its parent.
        """
        load = (
            f"import sys; sys.path.insert(0, {os.path.dirname(LIBRARIES[-1])!r}); import "
            f"{__name__} as use"
        )
        return exec, (f"{load}; use.install_in_child({self.home!r}, {self.shared!r})", {})

    def _path_of(self, file: Any, directory: int | None = None) -> str:
        """Returns the canonical path of an argument of open(), rename() or remove().

        Returns "" unless it may be a submitted file, a directory of one, or a configuration file.
        `directory` is the descriptor to which a relative path refers.
        """
        path = os.fsdecode(file).rstrip("/") if isinstance(file, (str, bytes, os.PathLike)) else ""
        if not path or not (os.path.basename(path) in self.names or path.endswith(CONFIG_SUFFIXES)):
            return ""
        with contextlib.suppress(OSError, ValueError):  # the real function will raise the error
            if directory is not None:
                path = os.path.join(os.readlink(f"/proc/self/fd/{directory}"), path)
            return key_of(path)
        return ""

    def _marker(self, path: str) -> Path:
        """Returns the path of the marker that exists once the run has written this file."""
        name = hashlib.sha256(os.fsencode(os.path.relpath(path, self.home))).hexdigest()
        return Path(self.shared, WRITTEN, name)

    def _is_watched(self, path: str) -> bool:
        """Returns whether this is a configuration file of the project, outside the run
        directory."""
        return (
            path.endswith(CONFIG_SUFFIXES)
            and is_below(path, self.home)
            and not is_below(path, self.shared)
        )

    def _release(self, path: str) -> None:
        """Unfreezes a file that this process is about to change, by marking it as the run's output.

        If the script would overwrite an edit that it has not seen, that edit is copied first.
        """
        if not (path in self.files or self._is_watched(path)):
            return
        self.modules.used.pop(path, None)
        marker = self._marker(path)
        marker.parent.mkdir(exist_ok=True)
        marker.touch()
        current = read_source("", path) if path in self.replaced else None
        if current:
            self.replaced.remove(path)
            copy = Path(f"{marker}-{os.path.basename(path)}")
            code.keep_version(copy, current.content or b"", current.readers)
            problem = f"the script overwrites '{path}' after it has read the submitted version"
            self.report(
                f"warning: {problem}; the newer one is now in '{copy}'. If jobs share it, use "
                "--freeze off"
            )

    def _replacement(self, path: str) -> bytes | None:
        """Returns the submitted bytes of a file, or None if the file on the disk is to be read."""
        if path in self.files:
            chosen = self._choose(path, read_source("", path))
            return chosen.content if chosen else None
        if self._is_watched(path) and not is_installed(os.path.dirname(path), self.home):
            with contextlib.suppress(OSError):
                if os.path.getmtime(path) > self.submitted_s and not self._marker(path).exists():
                    self._report(path, NOT_FROZEN)
        return None

    def _choose(self, path: str, current: Source | None) -> Source | None:
        """Returns the submitted version, or None to use the current one. Reports a difference
        once."""
        submitted = self.files.get(path)
        if submitted is None:
            self._report(path, "warning: the job has no copy of {}: using the current file")
            return None
        if (current and current.sha256 == submitted.sha256) or self._marker(path).exists():
            return None
        if submitted.content is None:
            if current:
                self._report(path, NOT_FROZEN)
            return None
        state = "has changed" if current else "was removed"
        self._report(path, f"{{}} {state} since the job was submitted: using the submitted version")
        self._warn_of_change_in_launch(path)
        self.replaced.add(path)
        return submitted

    def _warn_of_change_in_launch(self, path: str) -> None:
        """Warns once per change, in whichever rank or worker is the first to read the file."""
        with contextlib.suppress(OSError):
            changed_ns = os.stat(path).st_ctime_ns  # a move keeps the modification time
            if changed_ns >= self.began_ns:
                marker = Path(self.run, WRITTEN, f"{self._marker(path).name}.{changed_ns}")
                marker.parent.mkdir(exist_ok=True)
                marker.touch(exist_ok=False)
                print(CHANGED_IN_LAUNCH.format(self._shown(path)), file=sys.stderr, flush=True)

    def _shown(self, path: str) -> str:
        return repr(os.path.relpath(path, self.home) if is_below(path, self.home) else path)

    def _report(self, path: str, text: str) -> None:
        """Logs the text with the path in place of {}, once per file, and not in a forked
        process."""
        if path not in self.reported and os.getpid() == self.process:
            self.reported.add(path)
            self.report(text.format(self._shown(path)))


def install_in_child(home: str, shared: str) -> None:
    """Installs the submitted files in a process that multiprocessing has spawned."""
    if entry := code.submitted_entry(record.KEY):
        Frozen(entry, home, shared, lambda text: None).install()


def install(command: list[str], run: str, rank: int, report: Callable[[str], None]) -> bool:
    """Makes this rank use the submitted files. Returns False outside a job with frozen code.

    Call it before the script starts. If a link on the path of the script has been changed,
    `command` gets the path at which the script was submitted.
    """
    if not (entry := code.submitted_entry(record.KEY)):
        return False
    is_task = not Path(run, SUBMISSION_FILE).exists() and Path(run, "..", SUBMISSION_FILE).exists()
    shared = os.path.realpath(os.path.dirname(run) if is_task else run)
    if rank == 0:
        changes = " with uncommitted changes" if entry["patch"] else ""
        commit = f", commit {entry['commit'][:10]}{changes}" if entry["commit"] else ""
        report(f"using the code as it was submitted{commit}")
        try:
            record.keep(Path(os.environ[code.SUBMITTED]).read_text(), entry, shared)
            if warning := record.package_changes(entry, run):
                report(f"warning: {warning}")
        except OSError as error:
            report(f"warning: cannot keep a copy of the code in the run directory: {error}")
    home = os.path.realpath(entry["home"]) if os.path.isdir(entry["home"]) else os.getcwd()
    frozen = Frozen(entry, home, shared, report)
    script = Snapshot(entry["home"], {entry["started"]: Source("", "", None)})
    (started,) = script.moved_to(home).modules
    if command[0] != "-m" and not os.path.isdir(command[0]) and key_of(command[0]) != started:
        command[0] = started
    frozen.install()
    return True
