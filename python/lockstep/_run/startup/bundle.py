"""A bundle is a snapshot of the files that a start has used in Python's library directories, which
are its roots.

It has the status of each path, the listings of directories and the contents of files. It is valid
while each of these paths has the same signature. A path that did not exist is covered by the
signature of its directory. A .pyc file that is newer than its source is covered by the signature of
that source.
"""

from __future__ import annotations

import contextlib
import importlib.util
import marshal
import mmap
import os
import stat
import time
import zlib
from collections.abc import Iterable
from typing import Any, NamedTuple

from .disks import in_parallel

STATUS, LISTING, CONTENTS, BYTECODE = range(4)  # what a start has asked for
DIRECTORY, FILE, OTHER = range(3)  # the kinds of entries in a listing
MAGIC = b"lockstep bundle 1\n"
CHUNK_BYTES = 4 << 20  # chunks are compressed independently, so that threads can share the work
LARGEST_FILE = 8 << 20
COPY_S = 1  # a copy of a directory may write a .pyc file this long before its source
_stat = os.stat  # the real function, because serving.py replaces os.stat

Use = tuple[str, int]
Signature = tuple[int, ...]


class Index(NamedTuple):
    """The metadata of a bundle, by path. Paths are spelled as the import system spelled them."""

    # the fields of os.stat_result; empty if the path does not exist
    statuses: dict[str, tuple[Any, ...]]
    links: set[str]
    listings: dict[str, dict[str, int]]
    contents: dict[str, tuple[int, int]]  # the start and the end of each file in the bundle
    uses: set[Use]  # what the start asked for, even if it could not be included


def signature(status: os.stat_result) -> Signature:
    """Returns the fields of a status that change when the file does.

    The change time also reveals an edit that has kept the size and restored the modification time.
    """
    return status.st_mode, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns


def current_signature(path: str) -> Signature:
    """Returns the signature of the real file, or an empty one if it does not exist."""
    try:
        return signature(_stat(path))
    except OSError:
        return ()


class Bundle:
    """A bundle in memory, which holds the files' contents, the index, and the offset of the
    index."""

    def __init__(self, memory: mmap.mmap) -> None:
        self.memory = memory
        self.index = Index(*marshal.loads(memory[int.from_bytes(memory[-8:], "little") : -8]))

    def signature(self, path: str) -> Signature:
        """Returns the signature that the path had when the bundle was recorded."""
        fields = self.index.statuses.get(path)
        return signature(os.stat_result(fields)) if fields else ()

    def changed_path(self, roots: Iterable[str]) -> str:
        """Returns a path that has changed since the recording, or "" if the bundle is valid.

        It checks the roots first, because installing a package changes one of them.
        """
        for paths in list(roots), [path for path, fields in self.index.statuses.items() if fields]:
            for path, current in zip(paths, in_parallel(current_signature, paths)):
                if current != self.signature(path):
                    return path
        return ""

    def write(self, path: str) -> int:
        """Replaces the file atomically, and returns its size."""
        starts = range(0, len(self.memory), CHUNK_BYTES)
        chunks = in_parallel(
            lambda start: zlib.compress(self.memory[start : start + CHUNK_BYTES], 1), starts
        )
        data = marshal.dumps((len(self.memory), chunks))
        partial = f"{path}.{os.urandom(4).hex()}"
        try:
            with open(
                partial, "xb", opener=lambda name, flags: os.open(name, flags, 0o600)
            ) as file:
                file.writelines([MAGIC, zlib.crc32(data).to_bytes(4, "little"), data])
            os.replace(partial, path)
        finally:
            with contextlib.suppress(FileNotFoundError):
                os.remove(partial)
        return len(data)

    @staticmethod
    def read(path: str) -> Bundle:
        """Returns the bundle in a file.

        Raises ValueError if the file is damaged, or if another user could have written its code.
        """
        with open(path, "rb", buffering=0) as file:
            status = os.fstat(file.fileno())
            if status.st_uid != os.getuid() or status.st_mode & stat.S_IWOTH:
                raise ValueError("another user can write to it")
            whole = memoryview(file.readall())
        data = whole[len(MAGIC) + 4 :]
        if whole[: len(MAGIC) + 4] != MAGIC + zlib.crc32(data).to_bytes(4, "little"):
            raise ValueError("it is damaged")
        size, chunks = marshal.loads(data)
        memory = new_memory(size)

        def unpack(number: int) -> None:
            chunk = zlib.decompress(chunks[number], bufsize=CHUNK_BYTES)
            memory[number * CHUNK_BYTES : (number + 1) * CHUNK_BYTES] = chunk

        in_parallel(unpack, range(len(chunks)))
        return Bundle(memory)


def new_memory(size: int) -> mmap.mmap:
    """Returns anonymous memory, which unlike the heap goes back to the system when it is freed."""
    return mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE)


def _with_ancestors(paths: Iterable[str], roots: list[str]) -> list[str]:
    """Returns the paths, and their directories up to the roots, in sorted order."""
    found = set(roots)
    for path in paths:
        while path not in found and path != "/":
            found.add(path)
            path = os.path.dirname(path)
    return sorted(found)


def _look_up(path: str) -> tuple[os.stat_result | None, bool] | None:
    """Returns the status of a path (None if it is missing), and whether it is a symbolic link.

    Returns None instead of the pair if the path cannot be included in a bundle.
    """
    try:
        status = os.lstat(path)
    except FileNotFoundError:
        return None, False
    except OSError:
        return None
    with contextlib.suppress(OSError):
        return (os.stat(path), True) if stat.S_ISLNK(status.st_mode) else (status, False)
    return None


def _kind_of(entry: os.DirEntry[str]) -> int:
    if entry.is_dir(follow_symlinks=False):
        return DIRECTORY
    return FILE if entry.is_file(follow_symlinks=False) else OTHER


def _fetch(use: Use) -> dict[str, int] | bytes | None:
    """Returns the listing or the bytes that a use asks for, or None if they cannot be included."""
    path, kind = use
    with contextlib.suppress(OSError):
        if kind == LISTING:
            with os.scandir(path) as entries:
                return {entry.name: _kind_of(entry) for entry in entries}
        status = os.stat(path)
        if stat.S_ISREG(status.st_mode) and status.st_size <= LARGEST_FILE:
            with open(path, "rb", buffering=0) as file:
                return file.readall()
    return None


def _fields_of(status: os.stat_result) -> tuple[Any, ...]:
    """Returns all fields of a status as a tuple, from which os.stat_result() can rebuild it."""
    reduced: Any = status.__reduce__()
    shown, others = reduced[1]
    return (*shown, *others.values())


def _statuses(paths: list[str], began_ns: int) -> tuple[dict[str, tuple[Any, ...]], set[str]]:
    """Returns the status of each path, and the set of those that are symbolic links.

    It leaves out files that have changed since the launch began, because the script may write them
    in every launch.
    """
    statuses: dict[str, tuple[Any, ...]] = {}
    links = set()
    for path, found in zip(paths, in_parallel(_look_up, paths)):  # a directory precedes its entries
        if found is None:
            continue
        status, is_link = found
        if status is None and os.path.dirname(path) in statuses:
            statuses[path] = ()
        elif status is not None and (stat.S_ISDIR(status.st_mode) or status.st_ctime_ns < began_ns):
            statuses[path] = _fields_of(status)
        if is_link:
            links.add(path)
    return statuses, links


def _add_old_bytecode(statuses: dict[str, tuple[Any, ...]], paths: list[str]) -> None:
    """Adds the status of each .pyc file that is older than the last change to its source.

    Python misses an edit that keeps a source's size and time, until the user removes the .pyc file.
    That removal must invalidate the bundle.
    """
    for path, found in zip(paths, in_parallel(_look_up, paths)):
        if found is None or found[0] is None:
            continue
        source = statuses.get(importlib.util.source_from_cache(path))
        if source and os.stat_result(source).st_ctime > found[0].st_ctime + COPY_S:
            statuses[path] = _fields_of(found[0])


def record(uses: set[Use], roots: list[str], began_ns: int) -> Bundle:
    """Returns a new bundle with what a start has used below the roots.

    It takes the signatures first, and reads the files after the next tick of the file system's
    clock. So a file that changes during or after the read gets a new signature.
    """
    paths = _with_ancestors((path for path, kind in uses if kind != BYTECODE), roots)
    statuses, links = _statuses(paths, began_ns)
    _add_old_bytecode(statuses, sorted(path for path, kind in uses if kind == BYTECODE))
    has_whole_seconds = all(
        os.stat_result(fields).st_ctime_ns % 10**9 == 0 for fields in statuses.values() if fields
    )
    time.sleep(1.1 if has_whole_seconds else 0.02)  # the clock of Lustre ticks once per second
    return _fill(Index(statuses, links, {}, {}, uses))


def _fill(index: Index) -> Bundle:
    """Reads the listings and the files that were used, and returns the bundle with this index."""
    wanted = sorted(
        (path, kind)
        for path, kind in index.uses
        if kind == BYTECODE or (kind != STATUS and index.statuses.get(path))
    )
    pieces, size = [], 0
    for (path, _), found in zip(wanted, in_parallel(_fetch, wanted)):
        if isinstance(found, dict):
            index.listings[path] = found
        elif found is not None:
            pieces.append(found)
            index.contents[path] = size, size + len(found)
            size += len(found)
    pieces += marshal.dumps(tuple(index)), size.to_bytes(8, "little")
    memory = new_memory(sum(map(len, pieces)))
    for piece in pieces:
        memory.write(piece)
    return Bundle(memory)
