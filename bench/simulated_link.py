#!/usr/bin/env python3
"""Compares step times on the simulated link (debug.link) with those on emulated hosts.

The hosts of tests/cluster/slow_link.sh use TCP through the kernel's rate limiter, and need root.
Prints the figures behind docs/benchmarks/simulation.md.
"""

import argparse
import itertools
import json
import pathlib
import subprocess
import tempfile

ROOT = pathlib.Path(__file__).resolve().parents[1]
HOSTS = 3
# The hidden layer makes a step last long compared with the burst that the rate limiter allows.
HIDDEN_BY_MBIT = {100: 512, 400: 2048}
CONFIG = """
model: {name: mlp}
data: {files: [noise.h5]}
batch: {per_rank: 2}
train: {steps: 9}
eval: {split: none}
compress: {sample_every: 0}
"""


def step_ms(command: list[str], settings: list[str], directory: pathlib.Path) -> float:
    """Returns the median step time of a run of `command`, which ends with the program."""
    run = tempfile.mkdtemp(dir=directory)
    arguments = ["train", "config.yaml", "--run-dir", run, *(f"--set={each}" for each in settings)]
    subprocess.run([*command, *arguments], cwd=directory, check=True, stdout=subprocess.DEVNULL)
    return float(json.loads(pathlib.Path(run, "summary.json").read_text())["step_ms"]["median"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=pathlib.Path, help="the lockstep executable")
    program = str(parser.parse_args().program.resolve())
    ranks = ["mpirun", "--bind-to", "none", "-n", str(HOSTS), program]
    print("| Mbit/s | algorithm | compressor | emulated (ms) | simulated (ms) | difference |")
    print("|--:|---|---|--:|--:|--:|")
    with tempfile.TemporaryDirectory() as name:
        directory = pathlib.Path(name)
        (directory / "config.yaml").write_text(CONFIG)
        generate = ["data", "generate", "noise_images", "--side=32", "--classes=10", "--train=64"]
        subprocess.run(
            [program, *generate, "--output=noise.h5"], cwd=name, check=True, capture_output=True
        )
        for mbit, algorithm, compressor in itertools.product(
            HIDDEN_BY_MBIT, ("ring", "tree", "halving_doubling"), ("bf16", "int8")
        ):
            settings = [f"allreduce.name={algorithm}", f"compress.name={compressor}"]
            settings.append(f"model.mlp.hidden=[{HIDDEN_BY_MBIT[mbit]}]")
            hosts = [str(ROOT / "tests/cluster/slow_link.sh"), "--hosts", str(HOSTS)]
            emulated = step_ms([*hosts, "--mbit", str(mbit), "--", *ranks], settings, directory)
            simulated = step_ms(ranks, [*settings, f"debug.link={mbit}Mbit,50us"], directory)
            print(
                f"| {mbit} | `{algorithm}` | `{compressor}` | {emulated:.0f} | {simulated:.0f} | "
                f"{100 * (simulated / emulated - 1):+.0f} % |",
                flush=True,
            )


if __name__ == "__main__":
    main()
