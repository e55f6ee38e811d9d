#!/usr/bin/env python3
"""The step time of `lockstep train` with fused AdamW from optimizer(), relative to that with
Lockstep's AdamW.

Both train a model of gpu/workloads.py on one rank, in alternating runs.
"""

from __future__ import annotations

import argparse
import json
import statistics
import subprocess
import tempfile
from pathlib import Path

NET = """
import sys, torch
sys.path.append({directory!r})
from workloads import dataset, loss, model

def optimizer(model):
    return torch.optim.AdamW(model.parameters(), 0.001, fused=True)
"""


def step_ms(program: str, net: Path, settings: list[str]) -> float:
    with tempfile.TemporaryDirectory() as run:
        overrides = [word for each in settings for word in ("--set", each)]
        subprocess.run(
            [program, "train", net, "--run-dir", run, *overrides],
            check=True,
            stdout=subprocess.DEVNULL,
        )
        return float(json.loads(Path(run, "summary.json").read_text())["step_ms"]["median"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("--model", default="resnet18")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--set", action="append", default=[], help="a setting of both runs")
    args = parser.parse_args()
    settings = [
        f"model.torch.args={{name: {args.model}, tiny: false}}",
        "train.steps=20",
        "batch.per_rank=16",
    ]
    settings += ["eval.split=none", "model.torch.check=false", *args.set]
    with tempfile.TemporaryDirectory() as directory:
        net = Path(directory, "net.py")
        net.write_text(NET.format(directory=str(Path(__file__).resolve().with_name("gpu"))))
        rounds = [
            [step_ms(args.program, net, settings + more) for more in (["optimizer.name=adamw"], [])]
            for _ in range(args.rounds)
        ]
    builtin, own = map(statistics.median, zip(*rounds))
    ratios = sorted(second / first for first, second in rounds)
    print(f"Lockstep's AdamW {builtin:.1f} ms, optimizer() {own:.1f} ms")
    print(f"ratio {statistics.median(ratios):.3f} ({ratios[0]:.3f} to {ratios[-1]:.3f})")


if __name__ == "__main__":
    main()
