#!/usr/bin/env python3
"""Prints the table of "Trainer with ZeRO" in docs/benchmarks/styles.md.

zero_script.py runs under torchrun and under `compress.name=auto`, on two emulated hosts. It needs
transformers, accelerate, peft and deepspeed, and what tests/cluster/slow_link.sh needs.
"""

from __future__ import annotations

import argparse
import json
import re
import subprocess
import sys
from pathlib import Path

from huggingface_hub import snapshot_download
from launchers import HERE, SLOW_LINK, launch_command

ENCODER = "sentence-transformers/all-MiniLM-L6-v2"
VARIANTS = {"zero2": ["--stage=2"], "zero3": ["--stage=3"], "lora": ["--stage=3", "--lora"]}
AUTO = ["compress.name=auto"]
# Gloo's reduce-scatter sends twice the bytes of NCCL's: for ZeRO-3, one more per trained parameter,
# microbatch and host.
GLOO_SURPLUS = 4
TIMED_STEPS = 4  # of torchrun on the slow link, where all steps are alike


def measure(
    args: argparse.Namespace, variant: str, settings: list[str] | None, mbit: int, steps: int
) -> dict[str, float]:
    """Returns what zero_script.py prints. The same command continues an interrupted measurement."""
    name = f"{variant}-{'auto' if settings else 'torchrun'}-{mbit}-{args.ranks_per_host}-{steps}"
    stored = args.output / f"{name}.log"
    if not (stored.exists() and '{"loss"' in stored.read_text()):
        encoder = snapshot_download(
            ENCODER, allow_patterns=["*.json", "*.txt", "model.safetensors"]
        )
        script = [str(HERE / "zero_script.py"), encoder, str(args.text.resolve())]
        script += [*VARIANTS[variant], f"--steps={steps}"]
        command = [SLOW_LINK, "--mbit", str(mbit), "--"]
        command += launch_command(
            args.program.resolve(), settings, script, args.ranks_per_host, uses_mpi=False
        )
        with stored.open("w") as file:
            subprocess.run(command, cwd=args.output, stdout=file, stderr=file, check=False)
    found = re.search(r'^{"loss".*', stored.read_text(), re.M)
    return dict(json.loads(found[0])) if found else sys.exit(f"a launch has failed; see {stored}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="the lockstep executable")
    parser.add_argument("text", type=Path, help="a text file of about 1 MB")
    parser.add_argument("--variants", default=",".join(VARIANTS))
    parser.add_argument("--ratio", type=float, default=6, help="R, or 0 for no limit of the link")
    parser.add_argument("--steps", type=int, default=56)
    parser.add_argument("--ranks-per-host", type=int, default=1)
    parser.add_argument("--output", type=Path, default=Path("runs/zero-trainer"))
    args = parser.parse_args()
    args.output.mkdir(parents=True, exist_ok=True)
    print("| Variant | Mbit/s | MB per step: NCCL | auto | Step (s): torchrun | auto | Gap |")
    for variant in args.variants.split(","):
        exact = measure(args, variant, None, 0, args.steps)
        mbit = round(8e-6 * exact["bytes"] / (args.ratio * exact["step_s"])) if args.ratio else 0
        slow = measure(args, variant, None, mbit, TIMED_STEPS) if mbit else exact
        auto = measure(args, variant, AUTO, mbit, args.steps)
        nccl_bytes = exact["bytes"] - (0 if variant == "zero2" else GLOO_SURPLUS * exact["trained"])
        print(
            f"| {variant} | {mbit} | {nccl_bytes / 1e6:.1f} | {auto['bytes'] / 1e6:.1f} | "
            f"{slow['step_s']:.2f} | {auto['step_s']:.2f} | {auto['loss'] - exact['loss']:+.3f} |",
            flush=True,
        )


if __name__ == "__main__":
    main()
