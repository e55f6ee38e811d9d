#!/usr/bin/env python3
"""Runs char_gpt.py under torchrun and under `lockstep run`, on two emulated hosts with two ranks
each.

Prints the tables of "Scripts on a slow link" in docs/benchmarks/communication.md. The hosts of
tests/cluster/slow_link.sh use TCP through the kernel's rate limiter.
"""

from __future__ import annotations

import argparse
import json
import shlex
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
SLOW_LINK = str(HERE.parents[1] / "tests/cluster/slow_link.sh")
WITHIN_NODES = "fsdp.within_nodes=true"
# Each variant is a method of char_gpt.py, and the settings of `lockstep run`, or None for torchrun.
VARIANTS: list[tuple[str, list[str] | None]] = [
    ("ddp", None),
    ("ddp", ["preset=slow_network"]),
    ("ddp", ["preset=across_sites"]),
    ("fsdp", None),
    ("fsdp", ["compress.name=int4"]),
    ("fsdp", [WITHIN_NODES]),
    ("fsdp", [WITHIN_NODES, "compress.name=int4"]),
    ("lora", None),
    ("lora", [WITHIN_NODES, "compress.name=int4"]),
]
FOR_SPEED = ["--width=256", "--layers=4", "--batch=1", "--steps=16"]


def launch_command(
    program: Path,
    settings: list[str] | None,
    script: list[str],
    per_host: int,
    uses_mpi: bool = True,
) -> list[str]:
    """Returns the command for the login host that starts the script on both hosts."""
    launcher = ["env", "GLOO_SOCKET_IFNAME=eth0", "OMP_NUM_THREADS=1"]
    if settings is None:
        launcher += [sys.executable, "-m", "torch.distributed.run"]
    else:
        launcher += [str(program), "run", *(f"--set={each}" for each in settings)]
        if uses_mpi:
            return ["mpirun", "-n", str(2 * per_host), *launcher, *script]
    launcher += ["--nnodes=2", f"--nproc-per-node={per_host}", "--master-addr=n1"]
    first, second = (shlex.join([*launcher, f"--node-rank={node}", *script]) for node in range(2))
    return ["bash", "-c", f"on n2 {shlex.quote(second)} & on n1 {shlex.quote(first)} && wait $!"]


def measure(command: list[str]) -> dict[str, Any]:
    """Returns the result that char_gpt.py prints."""
    with tempfile.TemporaryDirectory() as directory:
        done = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        sys.exit(done.stdout + done.stderr)
    return dict(json.loads(done.stdout.splitlines()[-1]))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="the lockstep executable")
    parser.add_argument("text", type=Path, help="a text file of about 1 MB")
    parser.add_argument("--mbit", type=int, default=100, help="the rate of each host's link")
    parser.add_argument("--seeds", type=int, default=0, help="measure the loss with so many seeds")
    args = parser.parse_args()
    columns = "validation loss for each seed" if args.seeds else "bytes per parameter | step (ms)"
    # The loss does not depend on the link.
    hosts = [
        SLOW_LINK,
        "--ranks-per-host",
        "2",
        "--mbit",
        str(0 if args.seeds else args.mbit),
        "--",
    ]
    print(f"| script | launcher | {columns} |")
    for method, settings in VARIANTS:
        script = [str(HERE / "char_gpt.py"), str(args.text.resolve()), f"--method={method}"]
        if not args.seeds:
            result = measure(
                hosts + launch_command(args.program.resolve(), settings, script + FOR_SPEED, 2)
            )
            cells = f"{result['bytes_per_parameter']:.3g} | {result['step_ms']:.0f}"
        elif method == "lora":  # its frozen weights are random
            continue
        else:
            seeded = ([*script, f"--seed={seed}"] for seed in range(args.seeds))
            commands = (
                launch_command(args.program.resolve(), settings, each, 2) for each in seeded
            )
            cells = ", ".join(f"{measure(hosts + each)['loss']:.4f}" for each in commands)
        launcher = "torchrun" if settings is None else f"`{' '.join(settings)}`"
        print(f"| {method} | {launcher} | {cells} |", flush=True)


if __name__ == "__main__":
    main()
