"""large_pages.py DIRECTORY...: checks that all ELF files there can be loaded with pages of 64 KiB,
and prepares them for QEMU_PAGESIZE=65536.

The kernel would map the rest of a segment's last page. qemu-user does so neither at the end of a
file nor for the dynamic linker, so this script pads the files, and the last segment of that linker.
"""

from __future__ import annotations

import struct
import sys
from pathlib import Path

PAGE = 65536
PT_LOAD = 1
HEADER_BYTES = 56
MEMORY_SIZE_AT = 40  # within a program header


def check_and_pad(path: Path) -> None:
    content = bytearray(path.read_bytes())
    table, count = struct.unpack_from("32xQ16xH", content)
    headers = range(table, table + count * HEADER_BYTES, HEADER_BYTES)
    loads = [at for at in headers if struct.unpack_from("I", content, at)[0] == PT_LOAD]
    end = 0
    for at in loads:
        offset, address, size, alignment = struct.unpack_from("8xQQ16xQQ", content, at)
        if alignment % PAGE or (address - offset) % PAGE or address // PAGE * PAGE < end:
            sys.exit(f"{path}: the segment at {address:#x} needs smaller pages")
        end = address + size
    if path.name == "ld-linux-aarch64.so.1":
        struct.pack_into("Q", content, loads[-1] + MEMORY_SIZE_AT, size + -end % PAGE)
    path.write_bytes(content + bytes(-len(content) % PAGE))


def is_elf(path: Path) -> bool:
    if path.is_symlink() or not path.is_file():
        return False
    with path.open("rb") as file:
        return file.read(4) == b"\x7fELF"


if __name__ == "__main__":
    files = [path for each in sys.argv[1:] for path in Path(each).rglob("*") if is_elf(path)]
    for path in files:
        check_and_pad(path)
    print(f"{len(files)} ELF files are aligned for pages of 64 KiB")
