#!/usr/bin/env python3
"""Measures the start of `lockstep train` on many small HDF5 files, beside h5py reading their
shapes.

It prints the figures of "Many files" in docs/benchmarks/training.md. inotify counts how often a job
of one step opens each file, which includes the reads of its first batches.
"""

from __future__ import annotations

import argparse
import collections
import concurrent.futures
import ctypes
import json
import os
import select
import struct
import subprocess
import time
from pathlib import Path

import h5py
import numpy as np

IN_OPEN, IN_CLOSE, IN_OVERFLOW = 0x20, 0x10, 0x4000
ROWS = 4
CONFIG = "model: {name: mlp, mlp: {hidden: [32]}}\nbatch: {global: 64}\neval: {microbatches: 1}\n"


def write_files(directory: Path, count: int) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    for day in range(len(list(directory.glob("*.h5"))), count):
        with h5py.File(directory / f"{day:06}.h5", "w") as file:
            file["x"] = np.random.default_rng(day).normal(size=(ROWS, 16)).astype("f4")
            file["label"] = np.arange(ROWS) % 2


def h5py_seconds(directory: Path) -> float:
    began = time.monotonic()
    for path in sorted(directory.glob("*.h5")):
        with h5py.File(path) as file:
            assert file["x"].shape[0] == file["label"].shape[0]
    return time.monotonic() - began


def timed(command: list[str]) -> float:
    began = time.monotonic()
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    return time.monotonic() - began


def count_opens(command: list[str], directory: Path) -> list[int]:
    """Returns how often the command opens each file of the directory."""
    libc = ctypes.CDLL(None)
    watch = libc.inotify_init1(os.O_CLOEXEC)
    # The events of closing keep the kernel from merging those of opening.
    libc.inotify_add_watch(watch, bytes(directory), IN_OPEN | IN_CLOSE)
    opens: collections.Counter[bytes] = collections.Counter()
    with concurrent.futures.ThreadPoolExecutor() as pool:
        job = pool.submit(timed, command)
        while select.select([watch], [], [], 0.5)[0] or not job.done():
            events = os.read(watch, 1 << 20) if select.select([watch], [], [], 0)[0] else b""
            at = 0
            while at < len(events):
                _, mask, _, size = struct.unpack_from("iIII", events, at)
                assert not mask & IN_OVERFLOW, "raise fs.inotify.max_queued_events"
                opens[events[at + 16 : at + 16 + size]] += mask == IN_OPEN
                at += 16 + size
        job.result()
    os.close(watch)
    return [count for name, count in opens.items() if name]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the lockstep executable")
    parser.add_argument("--files", type=int, nargs="+", default=[10_000, 100_000])
    parser.add_argument("--ranks", default="4")
    parser.add_argument("--output", type=Path, default=Path("runs/many-files"))
    args = parser.parse_args()
    print("| Files | h5py (s) | One step (s) | Restart (s) | Opened more than twice | Samples/s |")
    print("|--:|--:|--:|--:|--:|--:|")
    for count in args.files:
        directory = args.output.resolve() / str(count)
        write_files(directory, count)
        config = directory.with_suffix(".yaml")
        config.write_text(f"{CONFIG}data: {{files: ['{directory}/*.h5']}}\n")
        runs = [args.output / f"run-{time.time_ns()}-{each}" for each in range(3)]
        train = [args.program, "train", str(config), "-n", args.ranks]
        first, counted, whole = ([*train, f"--run-dir={each}"] for each in runs)
        peer_s, start_s = h5py_seconds(directory), timed([*first, "--set=train.steps=1"])
        restart_s = timed([*first, "--resume", "--set=train.steps=2"])
        often = sum(each > 2 for each in count_opens([*counted, "--set=train.steps=1"], directory))
        timed([*whole, "--set=train.steps=1000"])
        rate = json.loads((runs[2] / "summary.json").read_text())["mean_samples_per_s"]
        print(
            f"| {count:,} | {peer_s:.1f} | {start_s:.1f} | {restart_s:.1f} | {often} | "
            f"{rate:,.0f} |",
            flush=True,
        )


if __name__ == "__main__":
    main()
