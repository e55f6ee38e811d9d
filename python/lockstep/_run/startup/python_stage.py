"""`--stage-python`: rank 0 reads and validates the bundle, all ranks import from it, and rank 0
records the next one.

Only installed packages and Python's own library are bundled. The user's modules and editable
installs are not.
"""

from __future__ import annotations

import contextlib
import ctypes
import hashlib
import os
import sys
import time
from collections.abc import Callable

from ..._base.group import Group
from .bundle import Bundle, new_memory, record
from .prefetch import Prefetch
from .serving import Server

SITE_DIRECTORIES = ("site-packages", "dist-packages")
MOST_MISSES = 100  # a valid bundle is recorded again if it lacks more paths than this
MOST_FILES = 16  # kept in the cache directory, where each bundle has two files
RECORDED = "; recording it after step 1"


def library_roots() -> list[str]:
    """Returns the directories to bundle: the standard library, site-packages and Lockstep."""
    package = os.path.abspath(__file__).rpartition("/_run/")[0]
    entries = [
        entry
        for entry in sys.path
        if os.path.isabs(entry) and os.path.basename(entry) in SITE_DIRECTORIES
    ]
    return [
        root
        for root in dict.fromkeys([os.path.dirname(os.__file__), *entries, package])
        if os.path.isdir(root)
    ]


def _remove_oldest(directory: str) -> None:
    """Removes all but the newest MOST_FILES files, including what a killed writer has left."""
    with contextlib.suppress(OSError), os.scandir(directory) as entries:
        for entry in sorted(entries, key=lambda each: each.stat().st_mtime)[:-MOST_FILES]:
            os.remove(entry)


class PythonStage:
    """One rank's use of the bundle, from start() to end()."""

    def __init__(self, script: str) -> None:
        self.began_ns = time.time_ns()
        self.roots = library_roots()
        # The roots identify the environment. The script's name is in the key too, because other
        # scripts usually import other packages.
        identity = [sys.version, sys.flags.optimize, sys.pycache_prefix, self.roots, script]
        key = hashlib.sha256(ascii(identity).encode())
        cache = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
        self.path = os.path.abspath(f"{cache}/lockstep/python/{key.hexdigest()[:16]}.bundle")
        self.prefetch = Prefetch(self.path.removesuffix("bundle") + "blocks")
        self.is_first_rank = False
        self.bundle: Bundle | None = None
        self.server: Server | None = None
        self.note = ""
        self.prefetch.read(self.prefetch.at_start)

    def start(self, world: Group) -> None:
        """Collective. Sends rank 0's bundle to all ranks, and begins to serve files from it."""
        self.is_first_rank = world.place.rank == 0
        self.bundle = self._read() if self.is_first_rank else None
        own_size = len(self.bundle.memory) if self.bundle else 0
        size = max(world.gather_integers(own_size, "the size of the bundle"))
        if size and world.place.size > 1:
            memory = self.bundle.memory if self.bundle else new_memory(size)
            world.broadcast_into((ctypes.c_char * size).from_buffer(memory), 0, "the bundle")
            self.bundle = self.bundle or Bundle(memory)
        self.server = Server(self.roots, self.bundle)
        self.server.install()
        os.register_at_fork(after_in_child=self._leave)

    def _leave(self) -> None:
        """Drops the bundle in a forked process, such as a loader worker, to release its memory."""
        if self.server is not None:
            self.server.uninstall()
        self.server = self.bundle = None

    def _read(self) -> Bundle | None:
        """Returns the stored bundle, or None if it is missing or invalid. Sets `note` for the
        log."""
        try:
            bundle = Bundle.read(self.path)
            changed = bundle.changed_path(self.roots)
        except FileNotFoundError:
            self.note = f"there is no bundle of Python modules yet{RECORDED}"
            return None
        except (OSError, ValueError) as error:
            self.note = f"ignoring the bundle {self.path}: {error}{RECORDED}"
            return None
        if changed:
            self.note = (
                f"the bundle of Python modules is out of date, because {changed} has "
                f"changed{RECORDED}"
            )
            return None
        with contextlib.suppress(OSError):
            for path in self.path, self.prefetch.path:
                os.utime(path)  # so that _remove_oldest() keeps a bundle that is in use
        self.note = f"importing {len(bundle.index.contents)} files from the bundle {self.path}"
        return bundle

    def stop_serving(self, note: Callable[[str], None]) -> None:
        """Restores Python's file functions, and warns if a bundled file changed during the
        start."""
        if self.server is None:
            return
        self.server.uninstall()
        if not self.is_first_rank or self.bundle is None:
            return
        if changed := self.bundle.changed_path(self.roots):
            self.bundle = None
            note(
                f"warning: {changed} has changed during the start, so the ranks may run its "
                "earlier version"
            )

    def end(self, note: Callable[[str], None]) -> None:
        """Frees the bundle, and records a new one if needed. Call it after stop_serving()."""
        server, bundle, self.server, self.bundle = self.server, self.bundle, None, None
        if server is None:
            return
        uses, server.uses = server.uses, set()
        if not self.is_first_rank or (bundle and len(uses - bundle.index.uses) <= MOST_MISSES):
            return
        try:
            os.makedirs(os.path.dirname(self.path), mode=0o700, exist_ok=True)
            bundle = record(uses | bundle.index.uses if bundle else uses, self.roots, self.began_ns)
            size = bundle.write(self.path)
        except OSError as error:
            note(
                f"warning: cannot write the bundle of Python modules: {error}; XDG_CACHE_HOME "
                "chooses its directory"
            )
            return
        note(
            f"recorded {len(bundle.index.contents)} files ({size / 2**20:.1f} MiB) in the bundle "
            f"{self.path}"
        )
        self.prefetch.write()
        _remove_oldest(os.path.dirname(self.path))
