#!/usr/bin/env python3
"""Prints the first rows of the table in docs/benchmarks/styles.md.

char_gpt.py trains in each style on two emulated hosts, under torchrun on a fast link and with
`compress.name=auto` on a slow one.
"""

from __future__ import annotations

import argparse
from pathlib import Path

from launchers import HERE, SLOW_LINK, launch_command, measure

STYLES = {
    "ddp": ["--method=ddp"],
    "own": ["--method=own"],
    "redundancy": ["--method=redundancy"],
    "fsdp1": ["--method=fsdp1"],
    "fsdp2": ["--method=fsdp"],
}
# Gloo's reduce-scatter sends twice the bytes of NCCL's. Both hosts together send this much more per
# parameter, which the base of the shares leaves out.
GLOO_SURPLUS = {"fsdp1": 2, "fsdp2": 4}
RATE = 3e-4  # usual in pretraining; the size of the weights' differences depends on it


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="the lockstep executable")
    parser.add_argument("text", type=Path, help="a text file of about 1 MB")
    parser.add_argument("--styles", default=",".join(STYLES))
    parser.add_argument("--mbit", type=int, default=20, help="the rate of each host's link")
    parser.add_argument("--steps", type=int, default=240)
    args = parser.parse_args()
    print("| Style | Bytes per parameter under NCCL | With auto (%) | Gap in the loss |")
    for style in args.styles.split(","):
        script = [str(HERE / "char_gpt.py"), str(args.text.resolve()), *STYLES[style]]
        script += [f"--rate={RATE}", f"--steps={args.steps}", f"--untimed={args.steps // 4}"]
        exact, auto = (
            measure(
                [SLOW_LINK, "--mbit", str(mbit), "--"]
                + launch_command(args.program.resolve(), settings, script, 1)
            )
            for mbit, settings in [(0, None), (args.mbit, ["compress.name=auto"])]
        )
        full = exact["bytes_per_parameter"] - GLOO_SURPLUS.get(style, 0)
        share = auto["bytes_per_parameter"]
        gap = auto["loss"] - exact["loss"]
        print(f"| {style} | {full / 2:.1f} | {100 * share / full:.1f} | {gap:+.3f} |", flush=True)


if __name__ == "__main__":
    main()
