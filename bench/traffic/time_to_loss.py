#!/usr/bin/env python3
"""Measures the time to a validation loss on a slow link, under torchrun and under `lockstep run`.

It trains char_gpt.py on two emulated hosts with one rank each. `lockstep scale --choose` first
selects Lockstep's settings. Each of PyTorch's methods gets three settings, and keeps the best one.
The output directory gets time-to-loss.svg and time-to-loss.md, the table of
docs/benchmarks/communication.md. The same command continues an interrupted measurement.

It needs matplotlib, and what tests/cluster/slow_link.sh needs.
"""

from __future__ import annotations

import argparse
import json
import math
import pydoc_data.topics
import subprocess
from pathlib import Path
from typing import NamedTuple

import matplotlib.pyplot as plt
from curves import FIRST_SEED, TOLERANCE, Curve, gaps_text, mean_curve, seconds_text, seconds_to
from launchers import HERE, SLOW_LINK, launch_command, measure

BASELINE, LOCKSTEP = "torchrun", "lockstep run"
METHODS = {
    BASELINE: [""],
    "fp16 hook": ["--pytorch=fp16", "--pytorch=fp16 --bucket-mib=0.25", "--pytorch=bf16"],
    # With several buckets, this hook's collectives can reach Gloo in different orders, and fail.
    "PowerSGD hook": [f"--pytorch=powersgd:{rank} --bucket-mib=100" for rank in (4, 8, 16)],
    "post-local SGD": [f"--pytorch=post_local_sgd:{period}" for period in (2, 4, 8)],
}
RECIPE = ["--batch=2", "--steps=320", "--rate=2e-3", "--fused"]


class Result(NamedTuple):
    """One setting of a method, with a curve for each seed."""

    method: str
    setting: str
    curves: list[Curve]


class Benchmark:
    def __init__(self, args: argparse.Namespace) -> None:
        self.program: Path = args.program.resolve()
        self.output: Path = args.output.resolve()
        self.hosts = [SLOW_LINK, "--mbit", str(args.mbit), "--"]
        self.seeds = range(FIRST_SEED, FIRST_SEED + args.seeds)
        # The default text is the language reference that every Python has.
        text = args.text or Path(pydoc_data.topics.__file__)
        self.script = [str(HERE / "char_gpt.py"), str(text.resolve()), f"--width={args.width}"]
        self.script += RECIPE
        self.output.mkdir(parents=True, exist_ok=True)

    def choose(self) -> list[str]:
        """Returns the settings that `lockstep scale --choose` selects."""
        study = self.output / "choice"
        scale = [str(self.program), "scale", "--choose", "--steps=30", f"--output={study}", "--"]
        subprocess.run([*self.hosts, *scale, *self.script, "--seed={seed}"], check=True)
        return list(json.loads((study / "scaling.json").read_text())["choice"] or [])

    def curve(self, method: str, setting: str, seed: int) -> Curve:
        """Returns the curve of one training, which it runs unless that is stored."""
        stored = self.output / f"{method} {setting} {seed}.json".replace(" ", "_")
        if not stored.exists():
            script = [*self.script, f"--seed={seed}", "--eval-every=16"]
            if method == LOCKSTEP:
                command = launch_command(self.program, setting.split(), script, 1)
            else:
                command = launch_command(self.program, None, script + setting.split(), 1)
            stored.write_text(json.dumps(measure([*self.hosts, *command])["curve"]))
            print(f"seed {seed}: {method} {setting}", flush=True)
        return [(seconds, loss) for seconds, loss in json.loads(stored.read_text())]


def table(results: list[Result]) -> str:
    """Returns the table in Markdown. The first result is the baseline."""
    lines = [
        "| Method | Setting | Mean curve (s) | Speed-up | Each seed (s) | Gap in the final loss |",
        "|---|---|--:|--:|--:|--:|",
    ]
    baseline = mean_curve(results[0].curves)
    for each in results:
        pairs = list(zip(each.curves, results[0].curves))
        seconds = seconds_to(mean_curve(each.curves), baseline)
        cells = [
            each.method,
            f"`{each.setting}`" if each.setting else "",
            seconds_text(seconds),
            f"{seconds_to(baseline, baseline) / seconds:.1f}" if seconds < math.inf else "",
            ", ".join(seconds_text(seconds_to(*pair)) for pair in pairs),
            gaps_text(each.curves, results[0].curves),
        ]
        lines.append("| " + " | ".join(cells) + " |")
    return "\n".join(lines) + "\n"


def draw(results: list[Result], title: str, file: Path) -> None:
    """Draws the mean curve of the best setting of each method. The first is the baseline."""
    plt.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "", "font.size": 11})
    figure, axes = plt.subplots(figsize=(7.5, 3.6), layout="constrained")
    baseline = mean_curve(results[0].curves)
    colours = ["#555555", "#e69f00", "#009e73", "#cc79a7", "#0072b2"]
    for method, colour, marker in zip([*METHODS, LOCKSTEP], colours, "s^vDo"):
        curves = (mean_curve(each.curves) for each in results if each.method == method)
        best = min(curves, key=lambda curve: (seconds_to(curve, baseline), curve[-1][1]))
        seconds = seconds_to(best, baseline)
        label = f"{method}: {seconds_text(seconds)}" + (" s" if seconds < math.inf else "")
        style = dict(color=colour, linewidth=2.6 if method == LOCKSTEP else 1.5)
        axes.plot(*zip(*best), label=label, marker=marker, markevery=[-1], **style)
    target = baseline[-1][1] + TOLERANCE
    axes.axhline(target, color="#888888", linestyle=":", label="target")
    axes.set(xlabel="seconds of training", ylabel="validation loss (nats)", title=title)
    axes.set(xlim=(0, None), ylim=(target - 0.1, target + 0.8))
    axes.spines[["top", "right"]].set_visible(False)
    axes.legend(frameon=False, title="time to the target")
    figure.savefig(file, metadata={"Date": None, "Creator": None})


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="the lockstep executable")
    parser.add_argument("--output", type=Path, default=Path("runs/time-to-loss"))
    parser.add_argument("--mbit", type=int, default=100, help="the rate of each host's link")
    parser.add_argument("--width", type=int, default=128, help="the width of the model")
    parser.add_argument("--seeds", type=int, default=3)
    parser.add_argument("--text", type=Path, help="a text file of about 1 MB")
    args = parser.parse_args()
    benchmark = Benchmark(args)
    methods = {**METHODS, LOCKSTEP: [" ".join(benchmark.choose())]}
    variants = [(method, each) for method, settings in methods.items() for each in settings]
    results = [Result(*variant, []) for variant in variants]
    for seed in benchmark.seeds:  # all variants take turns, so that a drift affects them alike
        for each in results:
            each.curves.append(benchmark.curve(each.method, each.setting, seed))
    (benchmark.output / "time-to-loss.md").write_text(table(results))
    title = f"A small GPT on two emulated hosts at {args.mbit} Mbit/s, mean of {args.seeds} seeds"
    draw(results, title, benchmark.output / "time-to-loss.svg")
    print(table(results))


if __name__ == "__main__":
    main()
