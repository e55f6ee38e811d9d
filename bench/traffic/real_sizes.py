#!/usr/bin/env python3
"""Measures the time to a validation loss against R, the time of an fp32 all-reduce divided by the
compute time, under torchrun and under `lockstep run`.

The script is run_image_classification.py from the examples of transformers, unedited. It fine-tunes
DINOv2-small on Fashion-MNIST, on two emulated hosts with one rank each. A method's loss does not
depend on the link, so each one trains once per seed, and its steps are timed on each link.

It needs the script's packages, matplotlib, and what tests/cluster/slow_link.sh needs. The same
command continues an interrupted measurement.
"""

from __future__ import annotations

import argparse
import json
import math
import re
import statistics
import subprocess
from pathlib import Path
from typing import Any, NamedTuple

import matplotlib.pyplot as plt
from curves import TOLERANCE, Curve, gaps_text, mean_curve, seconds_text
from launchers import HERE, SLOW_LINK, launch_command
from torchvision.datasets import FashionMNIST

MODEL, PARAMETERS = "facebook/dinov2-small", 22.06e6
SIDE, BATCH, STEPS, EVALUATE_EVERY = 56, 16, 64, 8
SEEDS = 10, 11, 12
LINKS = (0.1, 1), (1, 1), (6, 1), (20, 1), (6, 4)  # R, and the microbatches of a batch
AUTO = "compress.name=auto"
# The settings of each method. Those with "=" are Lockstep's, and the others are for observed.py.
METHODS = {
    "torchrun": ["none"],
    "bf16 hook": ["bf16"],
    "PowerSGD hook": ["powersgd:4", "powersgd:32"],
    "post-local SGD": ["post_local_sgd:2", "post_local_sgd:8"],
    "lockstep run": [AUTO],
}


class Run(NamedTuple):
    seconds: list[float]  # of each step
    curve: Curve  # the validation loss by step
    selected: str  # by compress.name=auto


class Benchmark:
    def __init__(self, args: argparse.Namespace) -> None:
        self.program, self.script = args.program.resolve(), args.script.resolve()
        self.output: Path = args.output.resolve()
        for split, count in ("train", 2 * BATCH * STEPS), ("validation", 320):
            images = FashionMNIST(args.data, train=split == "train", download=True)
            for index in range(count):
                image, label = images[index]
                (self.output / split / str(label)).mkdir(parents=True, exist_ok=True)
                image.save(self.output / split / str(label) / f"{index}.png")
        processor = {"image_processor_type": "BitImageProcessor", "size": {"shortest_edge": SIDE}}
        (self.output / "preprocessor_config.json").write_text(json.dumps(processor))

    @property
    def compute_s(self) -> float:
        return statistics.mean(self.run("alone", 0, 32).seconds[4:])

    def run(self, setting: str, mbit: int, steps: int, parts: int = 1, seed: int = 0) -> Run:
        """Returns a launch, which it runs unless that is stored. One with a seed also evaluates."""
        stored = self.output / f"{setting} {mbit} {steps} {parts} {seed}.json".replace(" ", "_")
        if not stored.exists():
            options = (
                f"--model_name_or_path={MODEL} --image_processor_name=. --train_dir=train "
                "--validation_dir=validation --remove_unused_columns=false --do_train --use_cpu "
                f"--ddp_backend=gloo --per_device_train_batch_size={BATCH // parts} "
                f"--gradient_accumulation_steps={parts} --max_steps={steps} --learning_rate=5e-5 "
                f"--warmup_steps=8 --seed={seed} --save_strategy=no --output_dir=model"
            ).split()
            if seed:
                options += ["--eval_strategy=steps", f"--eval_steps={EVALUATE_EVERY}"]
            ours = setting.split() if "=" in setting else None
            script = [str(HERE / "observed.py"), "none" if ours else setting, str(self.script)]
            command = launch_command(self.program, ours, script + options, 1)
            log = stored.with_suffix(".log")
            with log.open("w") as file:
                hosts = [SLOW_LINK, "--mbit", str(mbit), "--"]
                subprocess.run(
                    hosts + command, cwd=self.output, stdout=file, stderr=file, check=True
                )
            history = self._read("model/trainer_state.json")["log_history"]
            curve = [(each["step"], each["eval_loss"]) for each in history if "eval_loss" in each]
            selected = "".join(re.findall(r"auto selects (\w+)", log.read_text()))
            stored.write_text(json.dumps([self._read("steps.json"), curve, selected]))
            print(stored.stem, flush=True)
        return Run(*self._read(stored.name))

    def _read(self, name: str) -> Any:
        return json.loads((self.output / name).read_text())

    def mbit(self, ratio: float) -> int:
        """Returns the rate of the link. On two ranks, an all-reduce sends each gradient once."""
        return round(32 * PARAMETERS / 1e6 / (ratio * self.compute_s))

    def curves(self, setting: str) -> list[Curve]:
        setting = "none" if setting == "compress.name=none" else setting  # they have the same bits
        return [self.run(setting, 0, STEPS, seed=seed).curve for seed in SEEDS]

    def steps_to_target(self, setting: str) -> float:
        """Returns where the mean curve reaches the target, or infinity."""
        target = mean_curve(self.curves("none"))[-1][1] + TOLERANCE
        curve = mean_curve(self.curves(setting))
        for (before, above), (step, loss) in zip(curve, curve[1:]):
            if loss <= target:
                return before + (step - before) * (above - target) / (above - loss)
        return math.inf

    def time_to_target(self, setting: str, ratio: float, parts: int) -> tuple[float, float, str]:
        """Returns the seconds to the target and of a steady step, and the setting that has run."""
        if setting != AUTO and self.steps_to_target(setting) == math.inf:
            return math.inf, math.nan, setting
        # Few steps suffice if the link takes most of their time.
        is_slow = ratio > 1 and setting in ("none", "bf16")
        steps, steady = (5, 3) if is_slow else (32, 16) if ratio <= 1 else (24, 8)
        timed = self.run(setting, self.mbit(ratio), steps, parts)
        setting = f"compress.name={timed.selected}" if setting == AUTO else setting
        step_s = statistics.mean(timed.seconds[-steady:])
        return (
            sum(timed.seconds) + (self.steps_to_target(setting) - steps) * step_s,
            step_s,
            setting,
        )


def draw(speed_ups: dict[str, list[float]], file: Path) -> None:
    plt.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "", "font.size": 11})
    figure, axes = plt.subplots(figsize=(7.5, 3.6), layout="constrained")
    ratios = [ratio for ratio, parts in LINKS if parts == 1]
    colours = ["#555555", "#e69f00", "#009e73", "#cc79a7", "#0072b2", "#56b4e9"]
    for (method, values), colour, marker in zip(speed_ups.items(), colours, "s^vDoP"):
        label = method if any(values) else f"{method} (misses the loss)"
        shown = [each or math.nan for each in values[: len(ratios)]]
        axes.plot(ratios, shown, label=label, color=colour, marker=marker)
    axes.set(xscale="log", xlabel="R: time of an fp32 all-reduce / compute time", ylim=(0, None))
    axes.set(ylabel="speed-up to the same loss")
    axes.set_xticks(ratios, [f"{each:g}" for each in ratios])
    axes.spines[["top", "right"]].set_visible(False)
    axes.legend(frameon=False)
    figure.savefig(file, metadata={"Date": None, "Creator": None})


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="the lockstep executable")
    parser.add_argument("script", type=Path, help="run_image_classification.py")
    parser.add_argument("--data", default="runs/data", help="where torchvision keeps Fashion-MNIST")
    parser.add_argument("--output", type=Path, default=Path("runs/time-to-loss"))
    parser.add_argument("--also", help="further settings of Lockstep, such as those of --choose")
    args = parser.parse_args()
    benchmark = Benchmark(args)
    methods = {**METHODS, **({args.also: [args.also]} if args.also else {})}
    speed_ups: dict[str, list[float]] = {method: [] for method in methods}
    settings = set()
    print("| R | Microbatches | Method | Setting | Step (ms) | To the target (s) | Speed-up |")
    for ratio, parts in LINKS:
        baseline_s = benchmark.time_to_target("none", ratio, parts)[0]
        for method, own in methods.items():
            results = [benchmark.time_to_target(each, ratio, parts) for each in own]
            settings |= {each[2] for each in results}
            seconds, step_s, best = min(results)
            speed_ups[method].append(baseline_s / seconds)
            times = f"{1e3 * step_s:.0f} | {seconds_text(seconds)} | {baseline_s / seconds:.2f}"
            print(f"| {ratio:g} | {parts} | {method} | `{best}` | {times} |")
    print("\n| Setting | Steps to the target | Gap in the final loss |")
    for each in sorted(settings):
        gaps = gaps_text(benchmark.curves(each), benchmark.curves("none"))
        print(f"| `{each}` | {seconds_text(benchmark.steps_to_target(each))} | {gaps} |")
    print(f"\nA step without communication takes {1e3 * benchmark.compute_s:.0f} ms.")
    whole = benchmark.run(AUTO, benchmark.mbit(6), STEPS, seed=SEEDS[0])
    gap = gaps_text([whole.curve], benchmark.curves("none"))
    unevaluated = (each for step, each in enumerate(whole.seconds) if step % EVALUATE_EVERY)
    step_ms = 1e3 * statistics.median(unevaluated)
    print(f"End to end at R = 6, `auto` has steps of {step_ms:.0f} ms and a gap of {gap}.")
    draw(speed_ups, benchmark.output / "time-to-loss.svg")


if __name__ == "__main__":
    main()
