#!/usr/bin/env python3
"""import_archives.py LOCKSTEP [IMAGES]: the time and the memory of importing small images from a
directory and from archives.

All inputs are in the page cache. The rounds alternate between them, and the table has the medians.
"""

from __future__ import annotations

import io
import os
import statistics
import struct
import subprocess
import sys
import tarfile
import tempfile
import time
import zipfile
import zlib
from pathlib import Path

ROUNDS, CLASSES, SIZE = 3, 10, 16
INPUTS = "images", "images.zip", "images.tar"


def png() -> bytes:
    """Returns a PNG file with SIZE x SIZE random pixels."""

    def chunk(kind: bytes, body: bytes) -> bytes:
        return (
            struct.pack(">I", len(body)) + kind + body + struct.pack(">I", zlib.crc32(kind + body))
        )

    header = chunk(b"IHDR", struct.pack(">IIBBBBB", SIZE, SIZE, 8, 2, 0, 0, 0))
    rows = b"".join(b"\0" + os.urandom(3 * SIZE) for _ in range(SIZE))
    return b"\x89PNG\r\n\x1a\n" + header + chunk(b"IDAT", zlib.compress(rows)) + chunk(b"IEND", b"")


def write_inputs(directory: Path, count: int) -> None:
    """Writes the same random images as a directory, a ZIP file and a tar file."""
    for number in range(CLASSES):
        (directory / f"images/{number}").mkdir(parents=True)
    with (
        zipfile.ZipFile(directory / "images.zip", "w") as zipped,
        tarfile.open(directory / "images.tar", "w") as tar,
    ):
        for number in range(count):
            entry, content = tarfile.TarInfo(f"{number % CLASSES}/{number}.png"), png()
            entry.size = len(content)
            (directory / "images" / entry.name).write_bytes(content)
            zipped.writestr(entry.name, content)
            tar.addfile(entry, io.BytesIO(content))


def measure(lockstep: str, source: Path) -> tuple[float, float]:
    """Imports the images, and returns the seconds and the peak memory in MiB.

    It polls /proc, because the ru_maxrss of a forked process would include the peak of this one.
    """
    (output := source.with_name("out.h5")).unlink(missing_ok=True)
    command = [
        lockstep,
        "data",
        "import",
        "images",
        "--input",
        source,
        "--size",
        str(SIZE),
        "--output",
        output,
    ]
    began, peak_kib = time.perf_counter(), 0
    with subprocess.Popen(list(map(str, command)), stdout=subprocess.DEVNULL) as process:
        while process.poll() is None:
            lines = Path(f"/proc/{process.pid}/status").read_text().splitlines()
            peak_kib = next(
                (int(line.split()[1]) for line in lines if line.startswith("VmHWM")), peak_kib
            )
            time.sleep(0.02)
    if process.returncode:
        sys.exit(f"importing {source} has failed")
    return time.perf_counter() - began, peak_kib / 1024


def main() -> None:
    with tempfile.TemporaryDirectory() as directory:
        write_inputs(Path(directory), int(sys.argv[2]) if len(sys.argv) > 2 else 100_000)
        rounds = [
            [measure(sys.argv[1], Path(directory, name)) for name in INPUTS] for _ in range(ROUNDS)
        ]
    for name, results in zip(INPUTS, zip(*rounds)):
        seconds, mebibytes = map(statistics.median, zip(*results))
        print(f"{name:12} {seconds:6.2f} s {mebibytes:6.0f} MiB")


if __name__ == "__main__":
    main()
