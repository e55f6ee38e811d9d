#!/usr/bin/env python3
"""Runs job.py with planted causes, and compares each verdict with the cause and its gain with the
measured one.

The measured gain is the time that the same script saves without the cause. Those runs must be
called healthy. The exit code is 1 if a verdict is wrong, or if a predicted gain is off by more than
a quarter.
"""

from __future__ import annotations

import argparse
import functools
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

JOB = str(Path(__file__).resolve().with_name("job.py"))
TOLERANCE = 0.25
LAST = -1
# The planted cause, its framework, and the verdict with its rank.
CASES: dict[str, tuple[str, str, int | None]] = {
    "data": ("ddp", "data", None),
    "one_worker": ("ddp", "data", None),
    "collate": ("lightning", "data", LAST),
    "slow_rank": ("fsdp2", "slow_rank", LAST),
    "link": ("ddp", "communication", None),
    "unequal": ("ddp", "unequal_batches", LAST),
    "checkpoints": ("trainer", "checkpoints", 0),
    "evaluation": ("lightning", "evaluation", None),
    "logging": ("trainer", "slow_rank", 0),
    "stall": ("accelerate", "slow_rank", LAST),
    "garbage": ("ddp", "garbage_collection", LAST),
    "optimizer": ("fsdp2", "optimizer", None),
    "threads": ("ddp", "threads", None),
}
REMOVED = {"threads": "one_thread", "one_worker": "four_workers"}  # otherwise "none"


@functools.lru_cache(maxsize=None)
def run(
    program: str, python: str, ranks: int, framework: str, cause: str
) -> tuple[float, dict[str, Any]]:
    """Runs job.py, and returns the time of its steps by its own clock, and the verdict."""
    with tempfile.TemporaryDirectory() as directory:
        command = [
            program,
            "run",
            "-n",
            str(ranks),
            "--python",
            python,
            "--run-dir",
            "run",
            JOB,
            framework,
            cause,
        ]
        environment = {**os.environ, "OMP_NUM_THREADS": "1"}
        done = subprocess.run(
            command, cwd=directory, env=environment, text=True, capture_output=True
        )
        if done.returncode != 0:
            sys.exit(done.stdout + done.stderr)
        verdict = json.loads(Path(directory, "run/summary.json").read_text())["verdict"]
    if cause not in CASES:
        print(
            f"{ranks} ranks  {framework:10} {cause:12} {verdict['cause']}: {verdict['text']}",
            flush=True,
        )
    return float(done.stdout.rpartition("seconds ")[2].split()[0]), verdict


def check(program: str, python: str, ranks: int, cause: str) -> bool:
    framework, expected, rank = CASES[cause]
    healthy_s, healthy = run(program, python, ranks, framework, REMOVED.get(cause, "none"))
    slow_s, verdict = run(program, python, ranks, framework, cause)
    measured, predicted = 1 - healthy_s / slow_s, verdict["gain"] or 0
    named = (verdict["cause"], verdict["rank"]) == (
        expected,
        None if rank is None else rank % ranks,
    )
    passed = (
        named
        and abs(predicted - measured) <= TOLERANCE * measured
        and healthy["cause"] == "healthy"
    )
    culprit = "" if verdict["rank"] is None else f" {verdict['rank']}"
    gains = f"predicted {predicted:.1%}, measured {measured:.1%}"
    print(
        f"{ranks} ranks  {framework:10} {cause:12} {verdict['cause']}{culprit}: {gains}",
        *([] if passed else ["FAILED"]),
    )
    if not passed:
        print(f"    {verdict['text']}")
    return passed


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("program", type=os.path.abspath)
    parser.add_argument("--python", default=sys.executable)
    parser.add_argument("--ranks", type=int, nargs="+", default=[2, 4])
    parser.add_argument("--causes", choices=CASES, nargs="+", default=list(CASES))
    args = parser.parse_args()
    passed = [
        check(args.program, args.python, ranks, cause)
        for ranks in args.ranks
        for cause in args.causes
    ]
    sys.exit(not all(passed))


if __name__ == "__main__":
    main()
