"""Distinguishes local disks from shared file systems, and hides their latency with threads."""

from __future__ import annotations

import contextlib
import os
import re
import threading
import time
from collections.abc import Callable, Sequence
from typing import TypeVar

T = TypeVar("T")
R = TypeVar("R")
THREADS = 32  # requests that one client keeps in flight
SHARED = re.compile(
    r"nfs|lustre|gpfs|beegfs|ceph|cifs|smb|panfs|wekafs|dvs|afs|9p|virtiofs|fuse(?!blk|.*overlay)"
)


def mount_of(path: str) -> tuple[str, str]:
    """Returns the mount point and the type of the file system that holds the path."""
    found = "/", "unknown"
    path = os.path.join(os.path.realpath(path), "")
    with (
        contextlib.suppress(OSError),
        open("/proc/self/mounts", errors="surrogateescape") as mounts,
    ):
        for _, point, kind, *_ in map(str.split, mounts):
            point = point.replace("\\040", " ")
            if path.startswith(os.path.join(point, "")) and len(point) >= len(found[0]):
                found = point, kind
    return found


def local_directory() -> str:
    """Returns a writable directory for temporary files on this node's own disk, or ""."""
    for path in filter(None, (os.environ.get("SLURM_TMPDIR"), os.environ.get("TMPDIR"), "/tmp")):
        is_writable = os.path.isdir(path) and os.access(path, os.W_OK | os.X_OK)
        if is_writable and not SHARED.match(mount_of(path)[1]):
            return os.path.abspath(path)
    return ""


def lookup_latency_s(directory: str) -> float:
    """Returns the time that it takes to look up a name in the directory.

    It uses random names, which no client has cached, and takes the minimum of several attempts,
    which a busy CPU does not affect.
    """
    times = []
    for _ in range(5):
        path = f"{directory}/{os.urandom(8).hex()}"
        began = time.perf_counter()
        os.access(path, os.F_OK)
        times.append(time.perf_counter() - began)
    return min(times)


def in_parallel(function: Callable[[T], R], items: Sequence[T]) -> list[R]:
    """Returns function(item) for each item, in order, computed by several threads.

    Each thread takes consecutive items, because a client may serialise the requests for one
    directory. Unlike concurrent.futures, this still works after the script has ended, and if no
    more threads can be started.
    """
    size = len(items) // (4 * THREADS) + 1
    firsts = range(0, len(items), size)
    waiting = iter(firsts)
    blocks: dict[int, list[R]] = {}
    errors: list[Exception] = []

    def work() -> None:
        try:
            for first in waiting:
                blocks[first] = list(map(function, items[first : first + size]))
        except Exception as error:
            errors.append(error)

    threads = []
    with contextlib.suppress(RuntimeError):
        for _ in firsts[1:THREADS]:
            thread = threading.Thread(target=work, name="lockstep files", daemon=True)
            thread.start()
            threads.append(thread)
    work()
    for thread in threads:
        thread.join()
    if errors:
        raise errors[0]
    return [result for first in firsts for result in blocks[first]]
