"""Reads the blocks of shared libraries that the last start has touched into the page cache of this
node.

The libraries are too large for a bundle. Loading them causes about 10,000 page faults, each of
which waits for a small read from the server, and unloading CUDA's causes several thousand more.
Here most of them become large, concurrent reads. A wrong list of blocks only costs time.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import mmap
import os
import struct

from .disks import SHARED, in_parallel, local_directory, mount_of

BLOCK_BYTES = 1 << 20  # the usual size of a request on NFS and Lustre
Blocks = dict[str, list[int]]  # by the path of each library


def _touched_blocks() -> Blocks:
    """Those with a page that this process has mapped, of each library on a shared file system."""
    blocks: dict[str, set[int]] = {}
    with open("/proc/self/maps", errors="surrogateescape") as maps:
        mappings = [line.rstrip("\n").split(maxsplit=5) for line in maps]
    libraries = {each[-1] for each in mappings if "x" in each[1] and each[-1].startswith("/")}
    shared = {path for path in libraries if SHARED.match(mount_of(path)[1])}
    with open("/proc/self/pagemap", "rb", buffering=0) as table:
        for addresses, _, offset, *_, path in (each for each in mappings if each[-1] in shared):
            first, end = (int(each, 16) // mmap.PAGESIZE for each in addresses.split("-"))
            # not 0 for a page that is mapped
            flags = os.pread(table.fileno(), 8 * (end - first), 8 * first)[7::8]
            pages = (page for page, is_mapped in enumerate(flags) if is_mapped)
            blocks.setdefault(path, set()).update(
                (int(offset, 16) + each * mmap.PAGESIZE) // BLOCK_BYTES for each in pages
            )
    return {path: sorted(each) for path, each in blocks.items()}


def _blocks_for_exit(path: str) -> list[int]:
    """The host code of a library with GPU kernels. nvcc adds a destructor to each source file, so
    they are all over it."""
    with (
        contextlib.suppress(OSError, LookupError, OverflowError, struct.error),
        open(path, "rb") as file,
    ):
        # Elf64_Ehdr, and then Elf64_Shdr
        table, count, of_names = struct.unpack("40xQ12xHH", file.read(64))
        sections = list(struct.iter_unpack("I20xQQ24x", os.pread(file.fileno(), 64 * count, table)))
        names = os.pread(file.fileno(), sections[of_names][2], sections[of_names][1])
        spans = {
            names[name:].partition(b"\0")[0]: (offset, offset + size)
            for name, offset, size in sections
        }
        if b".nvFatBinSegment" in spans:
            return list(
                range(spans[b".text"][0] // BLOCK_BYTES, spans[b".text"][1] // BLOCK_BYTES + 1)
            )
    return []


def _read_blocks(libraries: Blocks) -> None:
    ignored = bytearray(BLOCK_BYTES)
    with contextlib.ExitStack() as opened:

        def open_library(name: str) -> int:
            with contextlib.suppress(OSError):
                opened.callback(os.close, descriptor := os.open(name, os.O_RDONLY | os.O_NONBLOCK))
                # no read-ahead beyond a block
                os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_RANDOM)
                return descriptor
            return -1

        files = zip(in_parallel(open_library, list(libraries)), libraries.values())
        reads = [
            (descriptor, block)
            for descriptor, blocks in files
            if descriptor >= 0
            for block in blocks
        ]
        in_parallel(lambda read: os.preadv(read[0], [ignored], read[1] * BLOCK_BYTES), reads)


class Prefetch:
    """The lists of blocks for the start and for the exit, in the file at `path`."""

    def __init__(self, path: str) -> None:
        self.path = path
        self.at_start: Blocks = {}
        self.at_exit: Blocks = {}
        with contextlib.suppress(OSError, ValueError, TypeError), open(path) as file:
            self.at_start, self.at_exit = json.load(file)

    def read(self, libraries: Blocks) -> None:
        """One rank of the node reads, and the others wait, because their page faults would split
        its requests."""
        if not libraries:
            return
        with contextlib.suppress(OSError, ValueError, TypeError, AttributeError):
            name = f"{local_directory() or '/dev/shm'}/lockstep-{os.getuid()}-{os.path.basename(self.path)}.lock"
            with open(
                os.open(name, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600), "rb", buffering=0
            ) as lock:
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
            at_start = _touched_blocks()
            json.dump(
                [
                    at_start,
                    {path: blocks for path in at_start if (blocks := _blocks_for_exit(path))},
                ],
                file,
            )
