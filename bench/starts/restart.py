#!/usr/bin/env python3
"""The time until step 1 of a Trainer script, under torchrun and `lockstep run`, with and without
--stage-python.

  ENVIRONMENT/bin/python3 bench/starts/restart.py build/release/lockstep

The environment, Lockstep and the bundle are on slow_fs.c, and then on the local disk. Each start
gets a new mount, whose caches are empty, as on the new node of a requeued job. The calls are those
of the whole command. It needs /dev/fuse, libfuse3-dev 3.12 or later, and Transformers and
Accelerate in the environment, in which it writes .pyc files.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from array import array
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

HERE = Path(__file__).resolve().parent
KINDS = "lookups", "opens", "closes", "listings", "reads", "writes"  # enum Kind in slow_fs.c
TORCHRUN, PLAIN, FIRST, LATER = (
    "torchrun",
    "`lockstep run`",
    "`--stage-python`, first start",
    "`--stage-python`, restart",
)


class Start(NamedTuple):
    seconds: float
    cpu_s: float  # of the launcher and the ranks, until they exit
    others_cpu_s: float  # of everything else on the machine, including the file system
    weights: str
    calls: list[int]


def busy_s() -> float:
    """Returns the CPU seconds that the whole machine has been busy since it booted."""
    user, nice, system = map(int, Path("/proc/stat").read_text().split()[1:4])
    return (user + nice + system) / os.sysconf("SC_CLK_TCK")


def children_s() -> float:
    """Returns the CPU seconds of all child processes that have ended."""
    return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])


@contextlib.contextmanager
def mounted(work: Path, delay_ms: float) -> Iterator[Path]:
    """Mounts slow_fs with this delay per call, and yields the mount point."""
    point = work / "mount"
    server = subprocess.Popen(
        [work / "slow_fs", work / "served", point, str(round(1000 * delay_ms)), work / "counters"]
    )
    try:
        while not point.is_mount():
            if server.poll() is not None:
                sys.exit("cannot mount a FUSE file system")
            time.sleep(0.05)
        yield point
    finally:
        server.terminate()  # the server unmounts when it ends
        server.wait()


def start(name: str, top: Path, work: Path, options: argparse.Namespace) -> Start:
    """Runs train.py with the launcher `name` from the file system at `top`, and returns the
    measurements."""
    python, ranks = top / "environment/bin/python3", str(options.ranks)
    command: list[str | Path] = [top / "lockstep/lockstep", "run", "-n", ranks, "--python", python]
    if name == TORCHRUN:
        command = [python, "-m", "torch.distributed.run", "--standalone", "--nproc-per-node", ranks]
    elif name != PLAIN:
        command.append("--stage-python")
    variables = {key: value for key, value in os.environ.items() if not key.startswith("PYTHON")}
    variables.update(
        OMP_NUM_THREADS="1", ACCELERATE_USE_CPU="true", XDG_CACHE_HOME=str(top / "cache")
    )
    began, busy, children = time.time(), busy_s(), children_s()
    command += [HERE / "train.py", "result.json"]
    done = subprocess.run(command, cwd=work, env=variables, capture_output=True, text=True)
    cpu_s = children_s() - children
    if done.returncode != 0 or (name == LATER and "from the bundle" not in done.stderr):
        sys.exit(f"{name}: {done.stdout}{done.stderr}")
    result = json.loads((work / "result.json").read_text())
    calls = list(array("q", (work / "counters").read_bytes())) if top.name == "mount" else []
    measured = Start(
        result["step_1"] - began, cpu_s, busy_s() - busy - cpu_s, result["weights"], calls
    )
    print(
        name,
        measured,
        *(line for line in done.stderr.splitlines() if "lockstep:" in line),
        sep="\n  ",
        file=sys.stderr,
    )
    return measured


def report(title: str, starts: dict[str, list[Start]]) -> None:
    print(
        f"\n| {title} | step 1 (range) | CPU | other CPU | weights | calls | {' | '.join(KINDS)} |"
    )
    print("|---" * (6 + len(KINDS)) + "|")
    for name, runs in starts.items():
        seconds, cpu_s, others_s = zip(
            *((run.seconds, run.cpu_s, run.others_cpu_s) for run in runs)
        )
        kinds = [statistics.median_low(each) for each in zip(*(run.calls for run in runs))]
        cells = [
            name,
            f"{statistics.median(seconds):.1f} s ({min(seconds):.1f}-{max(seconds):.1f})",
        ]
        cells += [f"{statistics.median(each):.0f} s" for each in (cpu_s, others_s)]
        cells += [
            " ".join(sorted({run.weights for run in runs})),
            *(f"{each:,}" for each in [sum(kinds), *kinds] if kinds),
        ]
        print(f"| {' | '.join(cells)} |", flush=True)


def prepare(work: Path, program: Path) -> None:
    """Builds slow_fs, and links the environment and Lockstep into the directory that it serves."""
    flags = subprocess.check_output(
        ["pkg-config", "--cflags", "--libs", "fuse3"], text=True
    ).split()
    subprocess.run(["cc", "-O2", "-o", work / "slow_fs", HERE / "slow_fs.c", *flags], check=True)
    for name in "mount", "served/cache":
        (work / name).mkdir(parents=True)
    (work / "served/environment").symlink_to(sys.prefix)
    (work / "served/lockstep").symlink_to(program.resolve().parent)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("program", type=Path, help="the lockstep program, in its build directory")
    parser.add_argument("--ranks", type=int, default=4)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--delay-ms", type=float, default=2)
    parser.add_argument("--only", choices=["fuse", "local"], help="one of the two file systems")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        work = Path(directory)
        prepare(work, options.program)
        few = argparse.Namespace(ranks=2)
        # This first start writes the .pyc files, and fills the page cache.
        start(TORCHRUN, work / "served", work, few)
        for is_slow, names in (True, [LATER, TORCHRUN]), (False, [LATER, TORCHRUN, PLAIN]):
            if options.only == ("local" if is_slow else "fuse"):
                continue
            with mounted(work, 0) if is_slow else contextlib.nullcontext(work / "served") as top:
                start(FIRST, top, work, few)  # records the bundle
            starts: dict[str, list[Start]] = {}
            for name in names * options.rounds:
                with (
                    mounted(work, options.delay_ms)
                    if is_slow
                    else contextlib.nullcontext(work / "served") as top
                ):
                    starts.setdefault(name, []).append(start(name, top, work, options))
            report(f"FUSE, {options.delay_ms:g} ms per call" if is_slow else "local disk", starts)


if __name__ == "__main__":
    main()
