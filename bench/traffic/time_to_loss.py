#!/usr/bin/env python3
"""Measures the time to torchrun's loss on slow links, for PyTorch's methods and for
`lockstep run`. It prints the tables of "Time to a loss" in docs/benchmarks/communication.md, and
draws time-to-loss.svg.

The GPT of ../low_bits/tasks.py trains on two emulated hosts with one rank each. `auto` trains to
the end on each link. The loss of the other methods does not depend on the link, so they train once
per seed, and only their first steps are timed on each link.

It needs matplotlib, and what tests/cluster/slow_link.sh needs. The same command continues an
interrupted measurement.
"""

from __future__ import annotations

import argparse
import itertools
import json
import math
import re
import statistics
import subprocess
import sys
from pathlib import Path
from typing import Any

import matplotlib.pyplot as plt
from launchers import HERE, SLOW_LINK, launch_command

STEPS, EVERY, FIRST_EVALUATION = 400, 25, 275
TOLERANCE = 0.02  # nats above torchrun's final loss
AUTO = "compress.name=auto"
# A method takes the first of its settings that reaches the loss. Those with "=" are Lockstep's, and
# the others are for observed.py.
METHODS = {
    "torchrun": ["none"],
    "bf16 hook": ["bf16"],
    "PowerSGD hook": ["powersgd:8", "powersgd:15"],  # from 16 on, it sends all
    "post-local SGD": ["post_local_sgd:4", "post_local_sgd:2"],
    "Lockstep, auto": [AUTO],
}
Run = dict[str, Any]  # what script.py prints


class Benchmark:
    def __init__(self, args: argparse.Namespace) -> None:
        self.program, self.seeds = args.program.resolve(), args.seeds
        self.inputs = [str(each.resolve()) for each in args.inputs]
        self.output: Path = args.output.resolve()
        self.output.mkdir(parents=True, exist_ok=True)

    def log(self, setting: str, mbit: int, steps: int) -> str:
        """Returns the output of a launch that trains with each seed, and runs it if necessary."""
        stored = self.output / f"{setting}-{mbit}-{steps}.log"
        if not stored.exists():
            ours = [setting] if "=" in setting else None
            script = [str(HERE / "observed.py"), "none" if ours else setting, self.seeds]
            script += [str(HERE.parent / "low_bits/script.py"), "gpt", *self.inputs]
            script += ["--seed={seed}", f"--steps={STEPS}", f"--stop={steps}"]
            script += [f"--eval-every={EVERY}", f"--eval-from={FIRST_EVALUATION}"]
            command = [SLOW_LINK, "--mbit", str(mbit), "--"]
            command += launch_command(self.program, ours, script, 1, uses_mpi=False)
            with stored.with_suffix(".partial").open("w") as file:
                subprocess.run(command, cwd=self.output, stdout=file, stderr=file, check=False)
            # PyTorch sometimes aborts the interpreter while that exits.
            if stored.with_suffix(".partial").read_text().count('{"loss"') <= self.seeds.count(","):
                sys.exit(f"a launch has failed; see {stored.with_suffix('.partial')}")
            stored.with_suffix(".partial").rename(stored)
        return stored.read_text()

    def runs(self, setting: str, mbit: int = 0, steps: int = STEPS) -> list[Run]:
        return list(map(json.loads, re.findall(r"^{.*", self.log(setting, mbit, steps), re.M)))

    def compute_s(self) -> float:
        times = (each for run in self.runs("alone", 0, 40) for each in run["seconds"][3:])
        return float(statistics.median(times))

    def mbit(self, ratio: float) -> int:
        """Returns the rate of the link. On two ranks, an all-reduce sends each gradient once."""
        megabits = 32 * self.runs("alone", 0, 40)[0]["parameters"] / 1e6
        return int(float(f"{megabits / (ratio * self.compute_s()):.2g}"))

    def steps_to_target(self, runs: list[Run]) -> float:
        """Returns where the mean curve of the seeds reaches the target, or infinity."""
        target = statistics.mean(each["loss"] for each in self.runs("none")) + TOLERANCE
        curve = list(map(statistics.mean, zip(*(each["curve"] for each in runs))))
        for index, (above, loss) in enumerate(zip(curve, curve[1:])):
            if loss <= target:
                share = (above - target) / (above - loss) if above > target else 0
                return float(FIRST_EVALUATION + EVERY * (index + share))
        return math.inf

    def seconds(self, setting: str, ratio: float) -> list[float]:
        """Returns the time of each seed from the first step to the target."""
        mbit = self.mbit(ratio)
        if setting == AUTO:
            timed = self.runs(AUTO, mbit)
            steps, steady = self.steps_to_target(timed), 1
        else:
            # Few steps suffice if the link takes most of their time.
            is_slow = ratio > 1 and setting in ("none", "bf16")
            count, steady = (6, 4) if is_slow else (24, 16) if ratio > 1 else (72, 64)
            timed, steps = self.runs(setting, mbit, count), self.steps_to_target(self.runs(setting))
        if steps == math.inf:
            return []
        each_step = (
            itertools.chain(each["seconds"], itertools.cycle(each["seconds"][-steady:]))
            for each in timed
        )
        return [sum(itertools.islice(each, round(steps))) for each in each_step]

    def gaps(self, runs: list[Run]) -> str:
        pairs = zip(runs, self.runs("none"))
        gaps = ", ".join(f"{own['loss'] - exact['loss']:+.3f}" for own, exact in pairs)
        return f"{self.steps_to_target(runs):.0f} | {gaps}".replace("inf", "missed")


def draw(times: dict[str, dict[int, list[float]]], ratios: list[float], file: Path) -> None:
    """Draws the median speed-up over torchrun, for the methods that reach the loss."""
    plt.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "", "font.size": 11})
    figure, axes = plt.subplots(figsize=(7.5, 3.4), layout="constrained")
    colours = ["#555555", "#e69f00", "#009e73", "#cc79a7", "#0072b2"]
    baseline = {mbit: statistics.median(each) for mbit, each in times["torchrun"].items()}
    for (method, points), colour, marker in zip(times.items(), colours, "s^vDo"):
        rows = {
            mbit: baseline[mbit] / statistics.median(each) for mbit, each in points.items() if each
        }
        if rows:
            axes.plot(list(rows), list(rows.values()), label=method, color=colour, marker=marker)
    axes.set(xscale="log", xlabel="bandwidth between the hosts", ylim=(0, None))
    axes.set(ylabel="speed-up to the same loss")
    labels = [f"{mbit:,} Mbit/s\n(R = {ratio:g})" for mbit, ratio in zip(baseline, ratios)]
    axes.set_xticks(list(baseline), labels)
    axes.minorticks_off()
    axes.invert_xaxis()
    axes.spines[["top", "right"]].set_visible(False)
    axes.legend(frameon=False)
    figure.savefig(file, metadata={"Date": None, "Creator": None})


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="the lockstep executable")
    parser.add_argument("inputs", type=Path, nargs=4, help="as for ../low_bits/script.py")
    parser.add_argument("--seeds", default="1")
    parser.add_argument("--output", type=Path, default=Path("runs/time-to-loss"))
    about_ratios = "R: the time of an fp32 all-reduce, divided by the compute time"
    parser.add_argument("--ratios", type=float, nargs="+", default=[1, 6, 20], help=about_ratios)
    args = parser.parse_args()
    benchmark = Benchmark(args)
    chosen = {"Lockstep, auto": AUTO}
    print("| Setting | Steps to the target | Gap in the final loss, for each seed |")
    for method, settings in METHODS.items():
        for setting in (each for each in settings if method not in chosen):
            print(f"| `{setting}` | {benchmark.gaps(benchmark.runs(setting))} |", flush=True)
            if benchmark.steps_to_target(benchmark.runs(setting)) < math.inf:
                chosen[method] = setting
    times: dict[str, dict[int, list[float]]] = {method: {} for method in METHODS}
    print(f"\nA step computes for {1e3 * benchmark.compute_s():.0f} ms.\n")
    print("| R | Mbit/s | Setting | Seconds to the target |")
    for ratio in args.ratios:
        mbit = benchmark.mbit(ratio)
        for method, setting in chosen.items():
            times[method][mbit] = benchmark.seconds(setting, ratio)
            text = ", ".join(f"{each:.1f}" for each in sorted(times[method][mbit]))
            print(f"| {ratio:g} | {mbit:,} | `{setting}` | {text or 'missed'} |", flush=True)
        levels = re.findall(r"auto selects (\w+)", benchmark.log(AUTO, mbit, STEPS))
        print(f"| | | {' '.join(levels)} | {benchmark.gaps(benchmark.runs(AUTO, mbit))} |")
    draw(times, args.ratios, benchmark.output / "time-to-loss.svg")


if __name__ == "__main__":
    main()
