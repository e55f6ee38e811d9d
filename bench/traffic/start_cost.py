#!/usr/bin/env python3
"""start_cost.py LOCKSTEP SCRIPT ARGS: prints what the start of `auto` costs, in the bytes of exact
steps beyond the steady share, for a new run and for a resumed one.

The script trains on two emulated hosts, whose kernel counts the bytes, and should make at least 60
steps. The first one is not counted as it is, because it may broadcast the weights, but as an exact
step. The last quarter gives the steady share. It needs what tests/cluster/slow_link.sh needs.
"""

from __future__ import annotations

import argparse
import json
import os
import runpy
import signal
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

from launchers import SLOW_LINK

AS_RANK = "--as-rank"
COUNTS = "counts.json"


def sent_bytes() -> int:
    rows = (line.split() for line in Path("/proc/net/dev").read_text().splitlines()[2:])
    return sum(int(row[9]) for row in rows if not row[0].startswith("lo"))


def run_as_rank(stop_step: int, script: list[str]) -> None:
    """Runs the script, and stores the bytes that the first host has sent after each step."""
    from torch.optim.optimizer import register_optimizer_step_post_hook

    counts: list[int] = []

    def after_step(*_: object) -> None:
        counts.append(sent_bytes())
        if os.environ["RANK"] == "0":
            Path(COUNTS).write_text(json.dumps(counts))
        if len(counts) == stop_step:
            os.kill(os.getpid(), signal.SIGUSR1)

    register_optimizer_step_post_hook(after_step)
    sys.argv = script
    runpy.run_path(script[0], run_name="__main__")


def step_bytes(
    args: argparse.Namespace, directory: str, stop_step: int, is_auto: bool
) -> list[int]:
    """Returns the bytes of each step from the second on. A `stop_step` of 0 means none."""
    command = [SLOW_LINK, "--mbit", str(args.mbit if is_auto else 0), "--", "mpirun", "-n", "2"]
    command += ["env", *(f"{name}={os.environ.get(name, '')}" for name in ("PATH", "PYTHONPATH"))]
    command += ["OMP_NUM_THREADS=1", str(args.program.resolve()), "run"]
    command += ["--set=compress.name=auto", "--run-dir=auto"] if is_auto else []
    command += [str(Path(__file__).resolve()), AS_RANK, str(stop_step)]
    command += [str(args.script.resolve()), *args.arguments]
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    if args.verbose or (done.returncode != 0 and not stop_step):
        print(done.stdout + done.stderr, file=sys.stderr)
    counts = json.loads(Path(directory, COUNTS).read_text())
    Path(directory, COUNTS).unlink()
    return [later - earlier for earlier, later in zip(counts, counts[1:])]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--mbit", type=int, default=60, help="the rate of each host's link")
    parser.add_argument("--steps", type=int, default=56, help="at which each launch is stopped")
    parser.add_argument("--verbose", action="store_true", help="print the logs and each step")
    parser.add_argument("program", type=Path, help="the lockstep executable")
    parser.add_argument("script", type=Path)
    parser.add_argument("arguments", nargs=argparse.REMAINDER)
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        exact = statistics.median(step_bytes(args, directory, 8, is_auto=False))
        for launch in "new", "resumed":
            sizes = step_bytes(args, directory, args.steps, is_auto=True)[: args.steps - 1]
            shares = [1, *(each / exact for each in sizes)]
            steady = statistics.mean(shares[-len(shares) // 4 :])
            cost = sum(shares) - steady * len(shares)
            print(f"{launch}: {cost:.1f} exact steps beyond a steady {100 * steady:.1f} %")
            if args.verbose:
                print(" ".join(f"{100 * each:.0f}" for each in shares))


if __name__ == "__main__":
    if sys.argv[1:2] == [AS_RANK]:
        run_as_rank(int(sys.argv[2]), sys.argv[3:])
    else:
        main()
