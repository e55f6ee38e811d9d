#!/usr/bin/env python3
"""What large scientific datasets cost, on made-up data: start-up with 100,000 sample files, loading
samples of 57 MB, and importing chunks that span 46 samples. Prints the median and range of each
measurement. Needs h5py and numpy.

  bench/large_samples.py build/release/lockstep [--only files|samples|chunks] [--repeats 3]
"""

import argparse
import functools
import json
import os
import pathlib
import re
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable

import h5py
import numpy as np

GRID = (768, 1152)
DATA = (
    "files: [data-*.h5], sample_axes: 0, target: labels_0, layout: channels_last, classes: 3, "
    "mean: [1]"
)
POINTWISE = "model: {name: layers, layers: {list: [conv kernel=1]}}"
UNET = "model: {name: unet, unet: {channels: 8, levels: 2}}"
Figures = dict[str, float]


def run(folder: pathlib.Path, *command: str) -> Figures:
    """Polls the peak memory, because ru_maxrss includes that of this process."""
    began, peak_kib = time.monotonic(), 0
    environment = {**os.environ, "OMP_NUM_THREADS": "1"}
    process = subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL, env=environment)
    while (ended := os.wait4(process.pid, os.WNOHANG))[0] == 0:
        if found := re.search(
            r"VmHWM:\s*(\d+)", pathlib.Path(f"/proc/{process.pid}/status").read_text()
        ):
            peak_kib = int(found[1])
        time.sleep(0.01)
    _, status, usage = ended
    if status != 0:
        raise SystemExit(f"{' '.join(command)} failed")
    return {
        "time (s)": time.monotonic() - began,
        "CPU time (s)": usage.ru_utime + usage.ru_stime,
        "memory (MB)": peak_kib * 1024 / 1e6,
    }


def report(name: str, repeats: int, measure: Callable[[], Figures]) -> None:
    runs = [measure() for _ in range(repeats)]
    for key in runs[0]:
        values = [each[key] for each in runs]
        print(
            f"{name}, {key}: {statistics.median(values):.4g} ({min(values):.4g} to "
            f"{max(values):.4g})",
            flush=True,
        )


def write_sample(path: pathlib.Path, grid: tuple[int, int], compression: str | None = None) -> None:
    random = np.random.default_rng(0)
    with h5py.File(path, "w") as file:
        fields = random.integers(0, 256, (*grid, 16), dtype="u1").astype("f4") / 128
        file.create_dataset("climate/data", data=fields, compression=compression)
        file.create_dataset(
            "climate/labels_0", data=random.integers(0, 3, grid), compression=compression
        )


def train(program: str, folder: pathlib.Path, config: str) -> Figures:
    """Evaluates on one file. Step times are means without the first two steps."""
    (folder / "r.yaml").write_text(
        config + "\ndevice: cpu\nrun: {log_every: 1}\neval: {files: [data-0.h5]}\n"
    )
    with tempfile.TemporaryDirectory(dir=folder) as parent:
        figures = run(folder, program, "train", "r.yaml", "--run-dir", f"{parent}/run")
        events = map(json.loads, pathlib.Path(parent, "run/metrics.jsonl").read_text().splitlines())
        steps = [each for each in events if each["event"] == "step"][2:]
    return {
        **figures,
        **{
            key: statistics.mean(each[key] for each in steps) for key in ("step_ms", "data_wait_ms")
        },
    }


def many_files(program: str, folder: pathlib.Path, repeats: int) -> None:
    write_sample(folder / "data-0.h5", (2, 3))
    content = (folder / "data-0.h5").read_bytes()
    config = f"{POINTWISE}\ndata: {{{DATA}}}\nbatch: {{global: 8}}\ntrain: {{steps: 10}}"
    for count in (100, 100_000):
        for i in range(1, count):
            (folder / f"data-{i}.h5").write_bytes(content)
        report(f"{count} files, 10 steps", repeats, lambda: train(program, folder, config))


def large_samples(program: str, folder: pathlib.Path, repeats: int) -> None:
    config = f"\ndata: {{{DATA}, shift_axes: [-1]}}\nbatch: {{global: 1}}\ntrain: {{steps: 12}}"
    for i in range(1, 12):
        (folder / f"data-{i}.h5").symlink_to("data-0.h5")
    for compression in (None, "gzip"):
        write_sample(folder / "data-0.h5", GRID, compression)
        for name, model in (("U-Net", UNET), ("1 x 1 convolution", POINTWISE)):
            measure = functools.partial(train, program, folder, model + config)
            report(f"57 MB samples, compression {compression}, {name}", repeats, measure)


def deep_chunks(program: str, folder: pathlib.Path, repeats: int) -> None:
    channel = np.random.default_rng(0).integers(1, 5, (46, *GRID), dtype="u1")
    with h5py.File(folder / "in.h5", "w") as file:
        images = file.create_dataset(
            "images", (46, 8, *GRID), "f4", chunks=(46, 1, 48, 72), compression=1
        )
        for row in range(0, GRID[0], 48):
            band = channel[:, row : row + 48].astype("f4")
            for i in range(8):
                images[:, i, row : row + 48] = band
    del channel
    words = [
        "data",
        "import",
        "hdf5",
        "--input",
        "in.h5",
        "--tensors",
        "[field=/images]",
        "--compression",
        "0",
    ]
    report("import of 1.3 GB", repeats, lambda: run(folder, program, *words, "--output", "out.h5"))


def main() -> None:
    cases = {"files": many_files, "samples": large_samples, "chunks": deep_chunks}
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("program")
    parser.add_argument("--only", choices=list(cases))
    parser.add_argument("--repeats", type=int, default=3)
    options = parser.parse_args()
    for name, case in cases.items():
        if options.only in (None, name):
            with tempfile.TemporaryDirectory() as folder:
                case(os.path.abspath(options.program), pathlib.Path(folder), options.repeats)


if __name__ == "__main__":
    main()
