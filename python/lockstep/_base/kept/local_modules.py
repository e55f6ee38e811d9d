"""Records the local modules of a model file or a script, and makes Python import given versions of
them.

A module is local if it is not installed, and local code imports it or it is found where local
modules are. Every version is imported under its original path, so `__file__` and `__path__` still
lead to the user's data. Each file is read once: an edit during the run affects neither later
imports nor tracebacks.
"""

from __future__ import annotations

import contextlib
import io
import linecache
import os
import sys
import time
import types
from collections.abc import Callable, Iterator, Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import decode_source, spec_from_file_location
from typing import Any

from ..patching import replaced
from ..swallowed import swallowed
from ..user_code import is_installed
from .access import readers_of
from .code import LIMIT_BYTES, Snapshot, Source
from .imports import imported_names, modules_below, named_paths

SCAN_LIMIT_BYTES = 4 * LIMIT_BYTES  # the rest of a larger tree is recorded when it is imported

# A Choice gets a file's path and its current content, if any. It returns the version to import, or
# None for the current one.
Choice = Callable[[str, "Source | None"], "Source | None"]


def show_in_tracebacks(file: str, content: bytes) -> None:
    """Makes tracebacks show `content` for this file, even after the file changes.

    The entry has no modification time, so linecache never replaces it.
    """
    with contextlib.suppress(SyntaxError, UnicodeError):  # compile() reports these
        lines = [line + "\n" for line in decode_source(content).removesuffix("\n").split("\n")]
        linecache.cache[file] = (len(content), None, lines, file)


def read_source(name: str, path: str) -> Source | None:
    """Returns the file as it is on the disk, or None if it cannot be read.

    It avoids open(), which returns the submitted version in the job of a script.
    """
    try:
        with io.FileIO(path) as file:
            return Source.of(name, file.readall(), readers_of(path))
    except OSError:
        return None


class LocalModules:
    """A finder for sys.meta_path. It also intercepts SourceFileLoader, through which files are
    imported by path."""

    def __init__(
        self, file: str, directory: str, kept: dict[str, Source], choose: Choice, prefers_kept: bool
    ) -> None:
        """`kept` has stored versions by path, which replace missing files. With `prefers_kept`,
        they do so even if another module has the same name."""
        self.file, self.home = file, os.path.dirname(file)
        self.directory = directory
        self.choose = choose
        self.kept, self.prefers_kept = kept, prefers_kept
        self.kept_paths = {
            source.name: path for path, source in kept.items() if source.content is not None
        }
        # This maps each package above a kept module to the name of one such module.
        self.members = {
            name[:at]: name for name in self.kept_paths for at, c in enumerate(name) if c == "."
        }
        self.used: dict[str, Source] = {}  # by absolute path, without the model's file
        self.imported: list[str] = []  # the local modules that this process has imported
        self.roots = [self.home]  # entries of sys.path with local modules
        self.on_import: Callable[[str, bool], None] = lambda path, is_new: None
        self.search_path = list(sys.path)
        self.get_code = SourceFileLoader.get_code

    def install(self) -> None:
        self.patch = contextlib.ExitStack()
        self.patch.enter_context(
            replaced(SourceFileLoader, "get_code", lambda *args: self._code_of(*args))
        )
        sys.meta_path.insert(sys.meta_path.index(PathFinder), self)

    def uninstall(self) -> None:
        """Removes the finder and its modules, so that another model file can use the same module
        names."""
        self.patch.close()
        sys.meta_path.remove(self)
        sys.path[:] = self.search_path
        for name in self.imported:
            sys.modules.pop(name, None)

    def snapshot(self) -> Snapshot:
        return Snapshot(self.home, dict(self.used))

    def _absolute(self, path: str) -> str:
        """Returns the normalised absolute path, relative to the run's working directory."""
        path = os.path.join(self.directory, path)
        normal = os.path.normpath(path)
        # After a symbolic link, ".." leads to the parent of the link's target.
        leaves_link = "/../" in path and os.path.realpath(path) != os.path.realpath(normal)
        return os.path.realpath(path) if leaves_link else normal

    def _use(self, name: str, path: str) -> Source | None:
        """Returns the version of a local file to use, which is chosen and recorded at the first
        call."""
        if path not in self.used and path != self.file:
            current = read_source(name, path)
            if not (source := self.choose(path, current) or current):
                return None
            self.used[path] = source
            root = root_of(name, path)
            if root and root not in self.roots:
                self.roots.append(root)
        return self.used.get(path)

    def _is_local(self, name: str, path: str) -> bool:
        """Returns whether a file that is being imported is the user's.

        Not being installed does not suffice, because libraries import generated code from caches
        and temporary directories.
        """
        if path in self.used or path in self.kept:
            return True
        if is_installed(os.path.dirname(path), self.home):
            return False
        frame: types.FrameType | None = sys._getframe(1)
        machinery = "importlib", "_frozen_importlib", __name__, type(self).__module__
        while frame and str(frame.f_globals.get("__name__")).startswith(machinery):
            frame = frame.f_back
        importer = self._absolute(str(frame.f_globals.get("__file__"))) if frame else ""
        return importer == self.file or importer in self.used or root_of(name, path) in self.roots

    def _code_of(self, loader: SourceFileLoader, name: str) -> types.CodeType | None:
        """Replaces SourceFileLoader.get_code(). For a local module, it compiles the chosen
        version."""
        file = os.fspath(loader.path)
        path = self._absolute(file)
        is_new = path not in self.used
        source = self._use(name, path) if self._is_local(name, path) else None
        if source is None or source.content is None:
            return self.get_code(loader, name)
        self.imported.append(name)
        self.on_import(path, is_new)
        current = read_source(name, file)
        unchanged = current is not None and current.sha256 == source.sha256
        origin = file if unchanged else source.copy or file
        for each in origin, file:  # inspect.getsource() of a class starts from __file__
            show_in_tracebacks(each, source.content)
        # __pycache__ cannot distinguish two versions of one size that were written in the same
        # second.
        if unchanged and time.time() - os.path.getmtime(file) > 2:
            return self.get_code(loader, name)
        return compile(source.content, origin, "exec", dont_inherit=True)

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: Any = None
    ) -> ModuleSpec | None:
        """Finds kept modules and the namespace packages above them, and leaves all others to
        Python."""
        if name in self.kept_paths or name in self.members:
            return self._or_kept(name, self._find_elsewhere(name, path))
        return None

    def _or_kept(self, name: str, found: ModuleSpec | None) -> ModuleSpec | None:
        """Returns the spec of the kept module of this name if that is to be used, or else `found`.

        A module in another entry of sys.path wins as long as the kept file still exists, because
        the search order has then chosen it.
        """
        if file := self.kept_paths.get(name):
            if found and found.origin:
                elsewhere = root_of(name, self._absolute(found.origin)) != root_of(name, file)
                if not self.prefers_kept or (elsewhere and os.path.exists(file)):
                    return found
            return spec_from_file_location(name, file)
        member = self.members.get(name)
        if found is None and member:
            found = ModuleSpec(name, None, is_package=True)
            root = root_of(member, self.kept_paths[member])
            found.submodule_search_locations = [os.path.join(root, *name.split("."))]
        return found

    def _find_elsewhere(self, name: str, path: Sequence[str] | None) -> ModuleSpec | None:
        """Returns the spec that the other finders of sys.meta_path give, or None."""
        finders = (
            each for each in sys.meta_path if each is not self and hasattr(each, "find_spec")
        )
        return next(filter(None, (finder.find_spec(name, path) for finder in finders)), None)

    def scan(self, source: bytes) -> None:
        """Records the local modules that the model file, whose text is `source`, may import later,
        directly or indirectly."""
        scanned: set[str] = set()
        packages: dict[str, list[str]] = {}
        pending = [self.file]
        budget_bytes = SCAN_LIMIT_BYTES
        while pending and budget_bytes > 0:
            for path in pending:
                module = self.used.get(path) or Source("", "", source)
                scanned.add(path)
                budget_bytes -= len(module.content or "")
                if budget_bytes > 0 or path == self.file:
                    self._scan_file(path, module, packages)
            pending = [path for path in self.used if path not in scanned]

    def _scan_file(self, path: str, module: Source, packages: dict[str, list[str]]) -> None:
        """Records the modules that one file may import, and the directories that it adds to
        sys.path."""
        text = (module.content or b"").decode(errors="replace")
        directory = os.path.dirname(path)
        bases = [
            directory,
            self.directory,
            os.path.dirname(directory),
            os.path.dirname(os.path.dirname(directory)),
        ]
        for root in named_paths(text, "sys.path", bases):
            if root not in self.roots and not is_installed(root, self.home):
                self.roots.append(root)
        for file in named_paths(text, "spec_from_file_location", bases):
            if file.endswith(".py") and not is_installed(os.path.dirname(file), self.home):
                self._use("", file)
        package = module.name if path.endswith("/__init__.py") else module.name.rpartition(".")[0]
        for pattern in imported_names(text, package):
            for name in self._matching(pattern, package, directory, packages):
                self._resolve(name, packages)

    def _matching(
        self, pattern: str, package: str, directory: str, packages: dict[str, list[str]]
    ) -> Iterator[str]:
        """Yields the module names that match a result of imported_names().

        A name that is entirely computed ("*") matches the modules next to the importing file, and
        below.
        """
        if not pattern.endswith("*"):
            yield pattern
        elif pattern == "*":
            yield from modules_below([directory], package)
        else:
            parent = pattern.rpartition(".")[0]
            names = modules_below(self._resolve(parent, packages) if parent else self.roots, parent)
            yield from (name for name in names if name.startswith(pattern[:-1]))

    def _resolve(self, name: str, packages: dict[str, list[str]]) -> list[str]:
        """Records a local module and its parents without importing them. Returns its local
        `__path__`.

        `packages` caches the results by name.
        """
        if name in packages:
            return packages[name]
        parent, _, child = name.rpartition(".")
        search = self._resolve(parent, packages) if parent else None
        packages[name] = []
        if not child or search == []:
            return []
        if (spec := self._find_unimported(name, search)) is None:
            return []
        if spec.has_location and spec.origin:
            path = self._absolute(spec.origin)
            if not path.endswith(".py") or is_installed(os.path.dirname(path), self.home):
                return []
            self._use(name, path)
        directories = map(self._absolute, spec.submodule_search_locations or [])
        packages[name] = [each for each in directories if not is_installed(each, self.home)]
        return packages[name]

    def _find_unimported(self, name: str, search: list[str] | None) -> ModuleSpec | None:
        """Returns the spec of a module without importing its parents. `search` is its parent's
        `__path__`."""
        # Under its own name, a nested namespace package would need its parent to be imported.
        spec = PathFinder.find_spec(name.rpartition(".")[2], search) if search else None
        if search is None:
            with swallowed():  # the real import will report any error
                spec = self._find_elsewhere(name, None) or PathFinder.find_spec(name, self.roots)
        return self._or_kept(name, spec)


def root_of(name: str, path: str) -> str:
    """Returns the directory that holds the module's top-level package, or an empty string if its
    name does not match its path."""
    stem = path.removesuffix(".py").removesuffix("/__init__")
    relative = "/" + name.replace(".", "/")
    return (stem.removesuffix(relative) or "/") if name and stem.endswith(relative) else ""
