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
DIRECTORY, FILE, OTHER = range(3)  # the entries of a listing
MAGIC = b"lockstep bundle 1\n"
CHUNK_BYTES = 4 << 20  # compressed independently, for the threads
LARGEST_FILE = 8 << 20
COPY_S = 1  # a copy of a directory may write a .pyc file this long before its source
_stat = os.stat  # before serving.py replaces it

Use = tuple[str, int]
Signature = tuple[int, ...]


class Index(NamedTuple):
    """All but the contents, by path. The import system has its own spelling of each path, and that
    is kept."""

    # the fields of os.stat_result; empty if the path does not exist
    statuses: dict[str, tuple[Any, ...]]
    links: set[str]
    listings: dict[str, dict[str, int]]
    contents: dict[str, tuple[int, int]]  # where they start and end
    uses: set[Use]  # also those that could not be included


def signature(status: os.stat_result) -> Signature:
    """The change time also reveals an edit that has kept the size and restored the modification
    time."""
    return status.st_mode, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns


def current_signature(path: str) -> Signature:
    try:
        return signature(_stat(path))
    except OSError:
        return ()


class Bundle:
    """Its memory holds the contents, the index, and the offset of the index."""

    def __init__(self, memory: mmap.mmap) -> None:
        self.memory = memory
        self.index = Index(*marshal.loads(memory[int.from_bytes(memory[-8:], "little") : -8]))

    def signature(self, path: str) -> Signature:
        fields = self.index.statuses.get(path)
        return signature(os.stat_result(fields)) if fields else ()

    def changed_path(self, roots: Iterable[str]) -> str:
        """Empty if the bundle is valid. The roots come first, because an installation changes one
        of them."""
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
        """Raises ValueError if the file is damaged, or if somebody else could have written its
        code."""
        with open(path, "rb", buffering=0) as file:
            if (
                status := os.fstat(file.fileno())
            ).st_uid != os.getuid() or status.st_mode & stat.S_IWOTH:
                raise ValueError("another user can write to it")
            whole = memoryview(file.readall())
        data = whole[len(MAGIC) + 4 :]
        if whole[: len(MAGIC) + 4] != MAGIC + zlib.crc32(data).to_bytes(4, "little"):
            raise ValueError("it is damaged")
        size, chunks = marshal.loads(data)
        memory = new_memory(size)

        def unpack(number: int) -> None:
            memory[number * CHUNK_BYTES : (number + 1) * CHUNK_BYTES] = zlib.decompress(
                chunks[number], bufsize=CHUNK_BYTES
            )

        in_parallel(unpack, range(len(chunks)))
        return Bundle(memory)


def new_memory(size: int) -> mmap.mmap:
    """Unlike the heap, it returns to the system when the bundle is no longer needed."""
    return mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE)


def _with_ancestors(paths: Iterable[str], roots: list[str]) -> list[str]:
    found = set(roots)
    for path in paths:
        while path not in found and path != "/":
            found.add(path)
            path = os.path.dirname(path)
    return sorted(found)


def _look_up(path: str) -> tuple[os.stat_result | None, bool] | None:
    """The status, and whether it is a symbolic link. None if it cannot be included."""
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
    return (
        DIRECTORY
        if entry.is_dir(follow_symlinks=False)
        else FILE
        if entry.is_file(follow_symlinks=False)
        else OTHER
    )


def _fetch(use: Use) -> dict[str, int] | bytes | None:
    path, kind = use
    with contextlib.suppress(OSError):
        if kind == LISTING:
            with os.scandir(path) as entries:
                return {entry.name: _kind_of(entry) for entry in entries}
        if stat.S_ISREG((status := os.stat(path)).st_mode) and status.st_size <= LARGEST_FILE:
            with open(path, "rb", buffering=0) as file:
                return file.readall()
    return None


def _fields_of(status: os.stat_result) -> tuple[Any, ...]:
    reduced: Any = status.__reduce__()
    shown, others = reduced[1]
    return (*shown, *others.values())


def _statuses(paths: list[str], began_ns: int) -> tuple[dict[str, tuple[Any, ...]], set[str]]:
    """Leaves out the files that have changed since the launch began, because the script may write
    them every time."""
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
    """Python misses an edit that keeps a source's size and time, until the user removes the .pyc
    file."""
    for path, found in zip(paths, in_parallel(_look_up, paths)):
        if found and found[0] and (source := statuses.get(importlib.util.source_from_cache(path))):
            if os.stat_result(source).st_ctime > found[0].st_ctime + COPY_S:
                statuses[path] = _fields_of(found[0])


def record(uses: set[Use], roots: list[str], began_ns: int) -> Bundle:
    """Takes the signatures first, and reads after the next tick of the file system's clock. So
    whatever changes during or after the read has a new signature."""
    statuses, links = _statuses(
        _with_ancestors((path for path, kind in uses if kind != BYTECODE), roots), began_ns
    )
    _add_old_bytecode(statuses, sorted(path for path, kind in uses if kind == BYTECODE))
    has_whole_seconds = all(
        os.stat_result(fields).st_ctime_ns % 10**9 == 0 for fields in statuses.values() if fields
    )
    time.sleep(1.1 if has_whole_seconds else 0.02)  # as on Lustre
    index = Index(statuses, links, {}, {}, uses)
    wanted = sorted(
        use for use in uses if use[1] == BYTECODE or (use[1] != STATUS and statuses.get(use[0]))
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
