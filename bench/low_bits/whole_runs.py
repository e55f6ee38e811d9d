#!/usr/bin/env python3
"""Prints the table of docs/benchmarks/low-bits.md: for each training of tasks.py, the share of all
bytes over a whole run on a slow link, and its loss compared with that under torchrun.

script.py trains on two emulated hosts, whose kernel counts the bytes. It needs SciPy, and what
tests/cluster/slow_link.sh needs. The same command continues an interrupted measurement.
"""

from __future__ import annotations

import argparse
import json
import re
import statistics
import subprocess
import sys
from pathlib import Path
from typing import Any

from scipy import stats

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent / "traffic"))
from launchers import SLOW_LINK, launch_command  # noqa: E402

# An exact all-reduce then takes at least ten times as long as a pass on a recent core.
MBIT = {"gpt": 100, "accumulation": 400, "finetuning": 200, "factors": 50}
USUAL_MBIT = 100
ORDINARY = "gpt,accumulation,mlp,cnn,factors,finetuning,lstm,autoencoder"
ENCODER = "sentence-transformers/all-MiniLM-L6-v2"
PASSES = 8  # of the accumulation, whose exact gradients are those of gpt


def measure(args: argparse.Namespace, task: str, setting: str, seed: str) -> dict[str, Any]:
    """Returns what script.py prints, under torchrun if there is no setting."""
    if task == "accumulation" and not setting:
        exact = measure(args, "gpt", "", seed)
        return {**exact, "bytes": PASSES * exact["bytes"]}
    stored = args.output / f"{task}-{setting or 'exact'}-{args.ranks_per_host}-{seed}.log"
    if not (stored.exists() and '{"loss"' in stored.read_text()):
        script = [str(HERE / "script.py"), task, *(str(each.resolve()) for each in args.inputs)]
        script += [f"--seed={seed}", f"--steps={args.steps}"]
        if task == "finetuning":  # the emulated hosts reach no model hub
            from huggingface_hub import snapshot_download

            files = ["*.json", "*.txt", "model.safetensors"]
            script += [f"--encoder={snapshot_download(ENCODER, allow_patterns=files)}"]
        command = [SLOW_LINK, "--mbit", str(MBIT.get(task, USUAL_MBIT) if setting else 0), "--"]
        settings = [setting] if setting else None
        program = args.program.resolve()
        command += launch_command(program, settings, script, args.ranks_per_host, uses_mpi=False)
        with stored.open("w") as file:
            subprocess.run(command, cwd=args.output, stdout=file, stderr=file, check=False)
    found = re.search(r'^{"loss".*', stored.read_text(), re.M)
    return dict(json.loads(found[0])) if found else sys.exit(f"a launch has failed; see {stored}")


def interval(gaps: list[float]) -> str:
    """Returns the mean, with the half-width of its 95 % interval if there are several."""
    mean = f"{statistics.mean(gaps):+.3f}"
    if len(gaps) == 1:
        return mean
    half_width = stats.t.ppf(0.975, len(gaps) - 1) * stats.sem(gaps)
    return f"{mean} ± {half_width:.3f}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="the lockstep executable")
    parser.add_argument("inputs", type=Path, nargs=4, help="the files of Inputs in tasks.py")
    parser.add_argument("--tasks", default=ORDINARY)
    parser.add_argument("--seeds", default="1,2,3,4,5")
    parser.add_argument("--set", default="compress.name=auto", help="a setting of `lockstep run`")
    parser.add_argument("--steps", type=int, default=1000)
    parser.add_argument("--ranks-per-host", type=int, default=1)
    parser.add_argument("--output", type=Path, default=Path("runs/whole-runs"))
    args = parser.parse_args()
    args.output.mkdir(parents=True, exist_ok=True)
    print("| Training | Parameters | Exact loss | Spread | Gap, by seed | Mean gap | Bytes (%) |")
    for task in args.tasks.split(","):
        pairs = [
            (measure(args, task, "", seed), measure(args, task, args.set, seed))
            for seed in args.seeds.split(",")
        ]
        losses = [exact["loss"] for exact, _ in pairs]
        gaps = [own["loss"] - exact["loss"] for exact, own in pairs]
        shares = [100 * own["bytes"] / exact["bytes"] for exact, own in pairs]
        print(
            f"| {task} | {pairs[0][0]['parameters']:,} | {statistics.mean(losses):.3f} | "
            f"{max(losses) - min(losses):.3f} | {', '.join(f'{each:+.3f}' for each in gaps)} | "
            f"{interval(gaps)} | {', '.join(f'{each:.1f}' for each in shares)} |",
            flush=True,
        )


if __name__ == "__main__":
    main()
