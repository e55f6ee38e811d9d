"""Keeps the caches of Inductor and Triton on a local disk, and carries them from one start of a
Slurm job to the next.

Triton's default is the home directory, where ranks on several nodes overwrite each other's files. A
run that Slurm may start again has a cache of its own. Rank 0 archives it in the run directory, and
the first rank of each node unpacks that. Other runs share one cache, as they do by default.
"""

from __future__ import annotations

import contextlib
import getpass
import hashlib
import os
import re
import shutil
import tempfile
import threading
import time
import zipfile
from collections.abc import Callable
from pathlib import Path

from ..._base.kept.access import OWNER, create, own_user_ids, require_own_file
from ..._base.run_files import SCRIPT_FILE
from .disks import local_directory

INDUCTOR, TRITON = "TORCHINDUCTOR_CACHE_DIR", "TRITON_CACHE_DIR"
# These directories are not archived. Precompiled headers are large, and a cached kernel does not
# need them.
SKIPPED = ("locks", "precompiled_headers")
SETTLED_S = 2  # a compiler may still be writing a file that is younger than this
INTERVAL_S = 600
OTHER_NAMES = 3  # if the cache's name is taken, ranks try this many others before a random one
# A larger cache is not archived, because it would compete with checkpoints for the disk quota, and
# for the time before a kill.
MOST_BYTES = 1 << 30


def _own_directory(wanted: str) -> str:
    """Returns `wanted`, or a directory with a similar name if another user owns that.

    It creates the directory if needed. It must be this user's, because PyTorch executes the code in
    it.
    """
    for path in wanted, *(f"{wanted}.{number}" for number in range(1, OTHER_NAMES + 1)):
        with contextlib.suppress(FileExistsError):
            os.mkdir(path, 0o700)
            return path
        if os.lstat(path).st_uid == os.getuid() and os.path.isdir(path):
            return path
    parent, name = os.path.split(wanted)
    return tempfile.mkdtemp(prefix=f"{name}.", dir=parent)


def use_local_caches(given: set[str], run_directory: str, warn: Callable[[str], None]) -> str:
    """Points the compilers' caches to a local disk, unless the user has set their variables.

    `given` has the names of the user's environment variables. Returns the cache's directory if it
    belongs to this run alone, and otherwise "". That path is the same in each launch, because
    Triton stores absolute paths.
    """
    if INDUCTOR in given:  # PyTorch then puts Triton's cache below the user's directory
        return ""
    place = local_directory()
    # The compilers load shared libraries from their caches, which a `noexec` mount forbids.
    if not place or os.statvfs(place).f_flag & os.ST_NOEXEC:
        return ""
    user = f"uid_{os.getuid()}"
    with contextlib.suppress(KeyError, OSError):
        user = getpass.getuser()
    root = f"{place}/torchinductor_" + re.sub(r'[\\/:*?"<>|]', "_", user)  # as PyTorch names it
    # Only a Slurm job with a given run directory can be requeued and find its archive again.
    is_own = bool(run_directory) and "SLURM_JOB_ID" in os.environ
    if is_own:
        root += "_" + hashlib.sha256(os.fsencode(os.path.realpath(run_directory))).hexdigest()[:12]
    with contextlib.suppress(OSError):
        own = _own_directory(root)
        if own != root:
            warn(f"warning: {root} is not a directory of yours, so the compiler caches use {own}")
        os.environ[INDUCTOR] = own
        if given.isdisjoint([TRITON, "TRITON_HOME"]):
            os.environ[TRITON] = f"{own}/triton"
        return own if is_own else ""
    return ""


def _processor() -> str:
    """Returns a hash of this CPU's features, because Inductor compiles with -march=native."""
    with contextlib.suppress(OSError), open("/proc/cpuinfo", "rb") as file:
        features = next((line for line in file if line.startswith((b"flags", b"Features"))), b"")
        return hashlib.sha256(features).hexdigest()[:8]
    return "unknown"


class CacheArchive:
    """Carries the cache of one run from node to node."""

    def __init__(self, root: str, run_directory: str, warn: Callable[[str], None]) -> None:
        self.root = root
        self.path = Path(run_directory, f".compiler-cache-{_processor()}.zip")
        self.warn = warn
        self.names: set[str] = set()  # the relative paths of the files in the archive
        self.ended = threading.Event()
        self.thread = threading.Thread(
            target=self._save_periodically, name="lockstep caches", daemon=True
        )

    def restore(self) -> int:
        """Unpacks the files that this node lacks, and returns the number of files in the
        archive."""
        try:
            require_own_file(self.path, own_user_ids(self.path.with_name(SCRIPT_FILE)))
            with zipfile.ZipFile(self.path) as archive:
                for name in archive.namelist():
                    self._unpack(archive, name)
                    self.names.add(name)
        except FileNotFoundError:
            pass
        except (
            OSError,
            EOFError,
            zipfile.BadZipFile,
            NotImplementedError,
            RuntimeError,
            ValueError,
        ) as error:
            self.warn(f"warning: cannot restore the compiler caches from {self.path}: {error}")
        return len(self.names)

    def _unpack(self, archive: zipfile.ZipFile, name: str) -> None:
        """Writes one file of the archive atomically, unless it exists or is outside the cache."""
        path = Path(self.root, name)
        if path.exists() or not path.is_relative_to(self.root) or ".." in name:
            return
        data = archive.read(name)  # verifies the checksum
        path.parent.mkdir(parents=True, exist_ok=True)
        partial = Path(self.root, f"tmp.{os.urandom(8).hex()}")
        partial.write_bytes(data)
        partial.replace(path)

    def _files(self) -> dict[str, tuple[int, float]]:
        """Returns the size and modification time of each file to archive, by its relative path."""
        found = {}
        for directory, children, names in os.walk(self.root):
            children[:] = [
                each for each in children if each not in SKIPPED and not each.startswith("tmp.")
            ]
            for path in (f"{directory}/{name}" for name in names if not name.endswith(".tmp")):
                with contextlib.suppress(OSError):
                    status = os.stat(path)
                    if status.st_size > 0:
                        found[os.path.relpath(path, self.root)] = status.st_size, status.st_mtime
        return found

    def save(self) -> None:
        """Rewrites the archive if the cache has new files, leaving out those still being
        written."""
        found = self._files()
        if found.keys() <= self.names or sum(size for size, _ in found.values()) > MOST_BYTES:
            return
        age_s = time.time() - max(modified_s for _, modified_s in found.values())
        time.sleep(min(max(SETTLED_S - age_s, 0), SETTLED_S))
        settled = {name for name, state in self._files().items() if found.get(name) == state}
        partial = self.path.with_suffix(".partial")
        try:
            create(partial, OWNER)  # only the owner may read it, like the cache
            with zipfile.ZipFile(partial, "w") as archive:
                for name in sorted(self.names | settled):
                    with (
                        contextlib.suppress(FileNotFoundError),
                        open(f"{self.root}/{name}", "rb") as file,
                    ):
                        with archive.open(name, "w") as copy:
                            shutil.copyfileobj(file, copy)
            partial.replace(self.path)
        except OSError as error:
            self.warn(f"warning: cannot save the compiler caches in {self.path}: {error}")
            with contextlib.suppress(OSError):
                partial.unlink()
        self.names |= settled

    def _save_periodically(self) -> None:
        self.save()
        while not self.ended.wait(INTERVAL_S):
            self.save()

    def end(self, is_done: bool) -> None:
        """Stops the periodic saves. Removes the archives if the run is done, and otherwise
        saves."""
        self.ended.set()
        if self.thread.is_alive():
            self.thread.join()
        if not is_done:
            return self.save()
        for path in self.path.parent.glob(".compiler-cache-*"):
            with contextlib.suppress(OSError):
                path.unlink()
