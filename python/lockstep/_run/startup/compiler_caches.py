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
from ..options import SCRIPT_FILE
from .disks import local_directory

INDUCTOR, TRITON = "TORCHINDUCTOR_CACHE_DIR", "TRITON_CACHE_DIR"
# the latter are large, and a cached kernel does not need them
SKIPPED = ("locks", "precompiled_headers")
SETTLED_S = 2  # a compiler may still be writing a newer file
INTERVAL_S = 600
OTHER_NAMES = 3  # that the ranks of a node try, before each takes a random one
# the archive competes with checkpoints for the quota, and for the time before a kill
MOST_BYTES = 1 << 30


def _own_directory(wanted: str) -> str:
    """Creates and returns a directory of this user, because PyTorch executes the code in it."""
    for path in wanted, *(f"{wanted}.{number}" for number in range(1, OTHER_NAMES + 1)):
        with contextlib.suppress(FileExistsError):
            os.mkdir(path, 0o700)
            return path
        if os.lstat(path).st_uid == os.getuid() and os.path.isdir(path):
            return path
    parent, name = os.path.split(wanted)
    return tempfile.mkdtemp(prefix=f"{name}.", dir=parent)


def use_local_caches(given: set[str], run_directory: str, warn: Callable[[str], None]) -> str:
    """Sets the variables that are not among the user's. Returns the directory if it is the run's
    own.

    Its path is the same in each launch, because Triton stores absolute paths.
    """
    wanted = [INDUCTOR] * (INDUCTOR not in given) + [TRITON] * given.isdisjoint(
        [TRITON, "TRITON_HOME", INDUCTOR]
    )
    if not wanted or not (place := local_directory()) or os.statvfs(place).f_flag & os.ST_NOEXEC:
        # they load libraries
        return ""
    user = f"uid_{os.getuid()}"
    with contextlib.suppress(KeyError, OSError):
        user = getpass.getuser()
    root = f"{place}/torchinductor_" + re.sub(r'[\\/:*?"<>|]', "_", user)  # as PyTorch names it
    # no later launch finds a directory without a name
    is_own = bool(run_directory) and "SLURM_JOB_ID" in os.environ
    if is_own:
        root += "_" + hashlib.sha256(os.fsencode(os.path.realpath(run_directory))).hexdigest()[:12]
    with contextlib.suppress(OSError):
        own = _own_directory(root)
        if own != root:
            warn(f"warning: {root} is not a directory of yours, so the compiler caches use {own}")
        os.environ.update({name: own if name == INDUCTOR else f"{own}/triton" for name in wanted})
        return own if is_own else ""
    return ""


def _processor() -> str:
    """Inductor compiles with -march=native."""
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
        self.names: set[str] = set()  # in the archive
        self.ended = threading.Event()
        self.thread = threading.Thread(
            target=self._save_periodically, name="lockstep caches", daemon=True
        )

    def restore(self) -> int:
        """Returns the number of files in the archive. Those that the node has stay as they are."""
        try:
            require_own_file(self.path, own_user_ids(self.path.with_name(SCRIPT_FILE)))
            with zipfile.ZipFile(self.path) as archive:
                for name in archive.namelist():
                    if (
                        not (path := Path(self.root, name)).exists()
                        and path.is_relative_to(self.root)
                        and ".." not in name
                    ):
                        data = archive.read(name)  # verifies the checksum
                        path.parent.mkdir(parents=True, exist_ok=True)
                        (partial := Path(self.root, f"tmp.{os.urandom(8).hex()}")).write_bytes(data)
                        partial.replace(path)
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

    def _files(self) -> dict[str, tuple[int, float]]:
        found = {}
        for directory, children, names in os.walk(self.root):
            children[:] = [
                each for each in children if each not in SKIPPED and not each.startswith("tmp.")
            ]
            for path in (f"{directory}/{name}" for name in names if not name.endswith(".tmp")):
                with contextlib.suppress(OSError):
                    if (status := os.stat(path)).st_size > 0:
                        found[os.path.relpath(path, self.root)] = status.st_size, status.st_mtime
        return found

    def save(self) -> None:
        found = self._files()
        if found.keys() <= self.names or sum(size for size, _ in found.values()) > MOST_BYTES:
            return
        time.sleep(
            min(
                max(SETTLED_S + max(each for _, each in found.values()) - time.time(), 0), SETTLED_S
            )
        )
        settled = {name for name, state in self._files().items() if found.get(name) == state}
        partial = self.path.with_suffix(".partial")
        try:
            create(partial, OWNER)  # as private as the cache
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
        self.ended.set()
        if self.thread.is_alive():
            self.thread.join()
        if not is_done:
            return self.save()
        for path in self.path.parent.glob(".compiler-cache-*"):
            with contextlib.suppress(OSError):
                path.unlink()
