"""Reads the blocks of shared libraries that the last start has touched into the page cache of this node.

The libraries are too large for a bundle. Loading them causes about 10,000 page faults, each of which waits for a small
read from the server. Here most of them become large, concurrent reads. A wrong list of blocks only costs time.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import mmap
import os

from .disks import SHARED, in_parallel, local_directory, mount_of

BLOCK_BYTES = 1 << 20  # the usual size of a request on NFS and Lustre


def _touched_blocks() -> dict[str, set[int]]:
    """Those with a page that this process has mapped, by the path of each library on a shared file system."""
    blocks: dict[str, set[int]] = {}
    with open("/proc/self/maps", errors="surrogateescape") as maps:
        mappings = [line.rstrip("\n").split(maxsplit=5) for line in maps]
    libraries = {each[-1] for each in mappings if "x" in each[1] and each[-1].startswith("/")}
    shared = {path for path in libraries if SHARED.match(mount_of(path)[1])}
    with open("/proc/self/pagemap", "rb", buffering=0) as table:
        for addresses, _, offset, *_, path in (each for each in mappings if each[-1] in shared):
            first, end = (int(each, 16) // mmap.PAGESIZE for each in addresses.split("-"))
            flags = os.pread(table.fileno(), 8 * (end - first), 8 * first)[7::8]  # not 0 for a page that is mapped
            pages = (page for page, is_mapped in enumerate(flags) if is_mapped)
            blocks.setdefault(path, set()).update((int(offset, 16) + each * mmap.PAGESIZE) // BLOCK_BYTES for each in pages)
    return blocks


def _read_blocks(libraries: dict[str, list[int]]) -> None:
    ignored = bytearray(BLOCK_BYTES)
    with contextlib.ExitStack() as opened:

        def open_library(name: str) -> int:
            with contextlib.suppress(OSError):
                opened.callback(os.close, descriptor := os.open(name, os.O_RDONLY | os.O_NONBLOCK))
                os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_RANDOM)  # no read-ahead beyond a block
                return descriptor
            return -1

        files = zip(in_parallel(open_library, list(libraries)), libraries.values())
        reads = [(descriptor, block) for descriptor, blocks in files if descriptor >= 0 for block in blocks]
        in_parallel(lambda read: os.preadv(read[0], [ignored], read[1] * BLOCK_BYTES), reads)


class Prefetch:
    """The list of blocks, in the file at `path`."""

    def __init__(self, path: str) -> None:
        self.path = path

    def read(self) -> None:
        """One rank of the node reads, and the others wait, because their page faults would split its requests."""
        with contextlib.suppress(OSError, ValueError, TypeError, AttributeError, RuntimeError):
            with open(self.path) as file:
                libraries = json.load(file)
            if not libraries:
                return
            name = f"{local_directory() or '/dev/shm'}/lockstep-{os.getuid()}-{os.path.basename(self.path)}.lock"
            with open(os.open(name, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600), "rb", buffering=0) as lock:
                if os.fstat(lock.fileno()).st_uid != os.getuid():
                    return
                fcntl.flock(lock, fcntl.LOCK_EX)
                if os.fstat(lock.fileno()).st_nlink > 0:
                    try:
                        _read_blocks(libraries)
                    finally:
                        os.remove(name)

    def write(self) -> None:
        with contextlib.suppress(OSError), open(self.path, "w") as file:
            json.dump({path: sorted(blocks) for path, blocks in _touched_blocks().items()}, file)
