#!/usr/bin/env python3
"""Prints the peak memory and control messages of the worst rank, and the files written, for each
phase of a job.

See bench/README.md. Build the tests first; under Open MPI, source
cmake/mpi_environment.sh.
"""

import argparse
import json
import math
import os
import subprocess
import sys
import tempfile
from typing import Any

Phases = dict[str, dict[str, int]]
JOBS = {
    "train": ["start", "evaluation", "checkpoint", "checkpoint with residuals"],
    "resume": ["resume"],
    "hang": ["hang"],
}
COLUMNS = {
    "messages": ("messages", 1),
    "sent": ("sent, KiB", 2**10),
    "heap": ("peak heap, KiB", 2**10),
    "rss": ("peak RSS, MiB", 2**20),
    "files": ("files of the job", 1),
}


def rows_of(phase: str, output: str) -> list[dict[str, Any]]:
    """Returns the measurements that the ranks have printed for a phase, one per rank."""
    lines = [json.loads(line) for line in output.splitlines() if line.startswith("{")]
    return [line for line in lines if line["phase"] == phase]


def measure(program: str, ranks: int, mpiexec: str, jobs: list[str]) -> Phases:
    """Runs the jobs, and returns the maximum of each quantity over the ranks, by phase. The ranks
    are threads if `mpiexec` is empty."""
    phases: Phases = {}
    environment = {**os.environ, "OMP_NUM_THREADS": "1"}
    with tempfile.TemporaryDirectory() as directory:
        subprocess.run([program, "data", directory], check=True)
        for job in jobs:
            started = str(ranks - 1 if job == "resume" else ranks)
            command = [program, job, directory]
            command = (
                [mpiexec, "--bind-to", "none", "-n", started, *command]
                if mpiexec
                else [*command, started]
            )
            done = subprocess.run(
                command, capture_output=True, text=True, env=environment, check=False
            )
            finishing = ranks if job == "train" else ranks - 1
            for phase in JOBS[job]:
                rows = rows_of(phase, done.stdout)
                has_failed = done.returncode != 0 and job != "hang"
                if len(rows) != finishing or has_failed:
                    sys.exit(
                        f"{' '.join(command)}: {len(rows)} ranks finished '{phase}'\n"
                        f"{done.stderr[-2000:]}"
                    )
                phases[phase] = {key: max(row[key] for row in rows) for key in COLUMNS}
                if not mpiexec:
                    del phases[phase]["rss"]
                    if job == "hang":
                        del phases[phase]["files"]
    return phases


def print_table(results: dict[str, Phases]) -> None:
    print("| phase | ranks | " + " | ".join(title for title, _ in COLUMNS.values()) + " |")
    print("|---|---|" + "--:|" * len(COLUMNS))
    for phase in next(iter(results.values())):
        for i, (ranks, phases) in enumerate(results.items()):
            row = phases[phase]
            cells = [
                f"{math.ceil(row[key] / unit):,}" if key in row else "-"
                for key, (_, unit) in COLUMNS.items()
            ]
            print("| " + " | ".join(["" if i else phase, ranks, *cells]) + " |")


def violations(small: Phases, large: Phases) -> list[str]:
    """Returns the quantities that grow too much from 8 ranks (`small`) to 64 (`large`).

    Over that range a logarithm doubles. Each added rank may also cost a few words per collective.
    """
    added = 64 - 8
    found = []
    for phase, before in small.items():
        limits = {
            "messages": 2.5 * before["messages"],
            "sent": 2.5 * before["sent"] + 128 * added,
            # Measured on the virtual clock, from 8 to 64 ranks: 0.3 KiB per added rank before the
            # first step, and 1.5 KiB once rank 0 also keeps the diagnosis's records of each rank.
            # The peak depends on how threads interleave.
            "heap": before["heap"] + 2048 * added,
            "files": before["files"] + (added if phase == "checkpoint with residuals" else 0),
        }
        found += [
            f"{phase}: {key} is {large[phase][key]}, above {limit}"
            for key, limit in limits.items()
            if large[phase][key] > limit
        ]
    return found


def check(program: str) -> None:
    small, large = (measure(program, ranks, "", ["train", "resume"]) for ranks in (8, 64))
    print_table({"8 threads": small, "64 threads": large})
    for phase, row in small.items():
        for key in ("messages", "heap"):
            assert violations(small, {**small, phase: {**row, key: 8 * row[key]}}), (
                f"{phase}: linear {key} would pass"
            )
    sys.exit("\n".join(violations(small, large)) or None)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--program", default="build/release/tests/trainer/bench_large_jobs")
    parser.add_argument("--mpiexec", default="mpiexec")
    parser.add_argument(
        "--mpi", type=int, nargs="*", default=[4, 16, 64], help="numbers of MPI ranks"
    )
    parser.add_argument(
        "--threads",
        type=int,
        nargs="*",
        default=[512],
        help="numbers of ranks as threads, up to 1024",
    )
    parser.add_argument(
        "--check", action="store_true", help="fail on linear growth from 8 to 64 threads"
    )
    options = parser.parse_args()
    if options.check:
        check(options.program)
    results = {
        str(ranks): measure(options.program, ranks, options.mpiexec, list(JOBS))
        for ranks in options.mpi
    }
    for ranks in options.threads:
        results[f"{ranks} threads"] = measure(options.program, ranks, "", list(JOBS))
    print_table(results)


if __name__ == "__main__":
    main()
