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
Blocks = dict[str, list[int]]  # the numbers of blocks, by the path of each library


def _touched_blocks() -> Blocks:
    """Returns the blocks that this process has used, of each library on a shared file system."""
    blocks: dict[str, set[int]] = {}
    with open("/proc/self/maps", errors="surrogateescape") as maps:
        mappings = [line.rstrip("\n").split(maxsplit=5) for line in maps]
    libraries = {each[-1] for each in mappings if "x" in each[1] and each[-1].startswith("/")}
    shared = {path for path in libraries if SHARED.match(mount_of(path)[1])}
    with open("/proc/self/pagemap", "rb", buffering=0) as table:
        for addresses, _, offset, *_, path in (each for each in mappings if each[-1] in shared):
            first, end = (int(each, 16) // mmap.PAGESIZE for each in addresses.split("-"))
            # Each page has 8 bytes in the table, of which the last is not 0 if it is mapped.
            flags = os.pread(table.fileno(), 8 * (end - first), 8 * first)[7::8]
            pages = (page for page, is_mapped in enumerate(flags) if is_mapped)
            blocks.setdefault(path, set()).update(
                (int(offset, 16) + each * mmap.PAGESIZE) // BLOCK_BYTES for each in pages
            )
    return {path: sorted(each) for path, each in blocks.items()}


def _blocks_for_exit(path: str) -> list[int]:
    """Returns the blocks with the host code of a library that has GPU kernels, or else none.

    nvcc adds a destructor to each source file, so the exit of a process runs code in all of them.
    """
    with (
        contextlib.suppress(OSError, LookupError, OverflowError, struct.error),
        open(path, "rb") as file,
    ):
        # The formats select fields of the ELF header, and then of each section header.
        table, count, of_names = struct.unpack("40xQ12xHH", file.read(64))
        sections = list(struct.iter_unpack("I20xQQ24x", os.pread(file.fileno(), 64 * count, table)))
        names = os.pread(file.fileno(), sections[of_names][2], sections[of_names][1])
        spans = {
            names[name:].partition(b"\0")[0]: (offset, offset + size)
            for name, offset, size in sections
        }
        if b".nvFatBinSegment" in spans:
            start, end = spans[b".text"]
            return list(range(start // BLOCK_BYTES, end // BLOCK_BYTES + 1))
    return []


def _read_blocks(libraries: Blocks) -> None:
    """Reads the blocks concurrently and discards them, which leaves them in the page cache."""
    ignored = bytearray(BLOCK_BYTES)
    with contextlib.ExitStack() as opened:

        def open_library(name: str) -> int:
            with contextlib.suppress(OSError):
                descriptor = os.open(name, os.O_RDONLY | os.O_NONBLOCK)
                opened.callback(os.close, descriptor)
                # This keeps the kernel from reading ahead beyond each block.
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
        """Reads these blocks into the page cache, on one rank of the node.

        The other ranks wait, because their page faults would split the large requests.
        """
        if not libraries:
            return
        with contextlib.suppress(OSError, ValueError, TypeError, AttributeError):
            place = local_directory() or "/dev/shm"
            name = f"{place}/lockstep-{os.getuid()}-{os.path.basename(self.path)}.lock"
            descriptor = os.open(name, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
            with open(descriptor, "rb", buffering=0) as lock:
                if os.fstat(lock.fileno()).st_uid != os.getuid():
                    return
                fcntl.flock(lock, fcntl.LOCK_EX)
                if os.fstat(lock.fileno()).st_nlink > 0:  # the first rank to read removes the lock
                    try:
                        _read_blocks(libraries)
                    finally:
                        os.remove(name)

    def write(self) -> None:
        """Stores the blocks that this start has used, and those that its exit will use."""
        with contextlib.suppress(OSError), open(self.path, "w") as file:
            at_start = _touched_blocks()
            at_exit = {path: _blocks_for_exit(path) for path in at_start}
            json.dump([at_start, {path: each for path, each in at_exit.items() if each}], file)
