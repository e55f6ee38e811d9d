#!/usr/bin/env python3
"""Measures the time to a validation loss against R, the time of an fp32 all-reduce divided by the
compute time, under torchrun and under `lockstep run`. It prints the tables of "Time to a loss" in
docs/benchmarks/communication.md, and draws time-to-loss.svg.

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
from typing import NamedTuple

import matplotlib.pyplot as plt
from curves import TOLERANCE, Curve, gaps_text, mean_curve, seconds_text
from launchers import HERE, SLOW_LINK, launch_command
from torchvision.datasets import FashionMNIST

MODEL, PARAMETERS = "facebook/dinov2-small", 22.06e6
SIDE, BATCH = 56, 16
# The target follows torchrun's loss at TARGET_STEP. Other methods may reach it in a later step.
TARGET_STEP, STEPS = 24, 32
SEEDS = 10, 11, 12
# On the fastest link, methods differ less than launches do, so the close ones alternate so often.
ROUNDS = 3
LINKS = (0.1, 1), (1, 1), (6, 1), (20, 1), (6, 4)  # R, and the microbatches of a batch
AUTO = "compress.name=auto"
# This candidate of `lockstep scale --choose` is timed only where the link bounds `auto`.
LOCAL_SGD = "sync.name=local_sgd sync.local_sgd.momentum=keep sync.period=4 compress.name=int4"
CLOSE = "none", "bf16", AUTO
# A method takes the first of its settings that reaches the loss. Those with "=" are Lockstep's, and
# the others are for observed.py.
METHODS = {
    "torchrun": ["none"],
    "bf16 hook": ["bf16"],
    "PowerSGD hook": ["powersgd:4", "powersgd:16", "powersgd:64"],
    "post-local SGD": ["post_local_sgd:8", "post_local_sgd:4", "post_local_sgd:2"],
    "Lockstep, auto": [AUTO],
    "Lockstep, local SGD with int4": [LOCAL_SGD],
}


class Run(NamedTuple):
    seconds: list[float]  # of each step of the first seed
    curves: list[Curve]  # the validation loss by step
    selected: str  # by compress.name=auto


class Benchmark:
    def __init__(self, args: argparse.Namespace) -> None:
        self.program, self.script = args.program.resolve(), args.script.resolve()
        self.output: Path = args.output.resolve()
        self.trained: dict[str, list[Curve]] = {}
        for split, count in ("train", 2 * BATCH * STEPS), ("validation", 256):
            images = FashionMNIST(args.data, train=split == "train", download=True)
            for index in range(count):
                image, label = images[index]
                (self.output / split / str(label)).mkdir(parents=True, exist_ok=True)
                image.save(self.output / split / str(label) / f"{index}.png")
        processor = {"image_processor_type": "BitImageProcessor", "size": {"shortest_edge": SIDE}}
        (self.output / "preprocessor_config.json").write_text(json.dumps(processor))

    def run(
        self, setting: str, mbit: int, steps: int, parts: int = 1, seeds: tuple[int, ...] = (0,)
    ) -> Run:
        """Returns a launch, which it runs unless that is stored."""
        name = f"{setting} {mbit} {steps} {parts}" + (
            f" {seeds[0]}" if 0 < seeds[0] < ROUNDS else ""
        )
        stored = self.output / f"{name}.json".replace(" ", "_")
        if not stored.exists():
            options = (
                f"--model_name_or_path={MODEL} --image_processor_name=. --train_dir=train "
                "--validation_dir=validation --remove_unused_columns=false --do_train --use_cpu "
                f"--ddp_backend=gloo --per_device_train_batch_size={BATCH // parts} "
                f"--gradient_accumulation_steps={parts} --max_steps={steps} --learning_rate=1e-5 "
                "--lr_scheduler_type=constant_with_warmup --warmup_steps=4 --save_strategy=no"
            ).split()
            options += ["--seed={seed}", f"--output_dir={self.output}/model-{{seed}}"]
            if steps == STEPS:
                options += ["--eval_strategy=steps", "--eval_steps=4", "--eval_delay=20"]
            ours = setting.split() if "=" in setting else None
            script = [str(HERE / "observed.py"), "none" if ours else setting]
            script += [",".join(map(str, seeds)), str(self.script), *options]
            command = [SLOW_LINK, "--mbit", str(mbit), "--"]
            command += launch_command(self.program, ours, script, 1)
            log = stored.with_suffix(".log")
            with log.open("w") as file:
                subprocess.run(command, cwd=self.output, stdout=file, stderr=file, check=True)
            seconds = json.loads((self.output / f"steps-{seeds[0]}.json").read_text())
            selected = "".join(re.findall(r"auto selects (\w+)", log.read_text()))
            stored.write_text(json.dumps([seconds, list(map(self._logged_curve, seeds)), selected]))
        return Run(*json.loads(stored.read_text()))

    def _logged_curve(self, seed: int) -> Curve:
        state = json.loads((self.output / f"model-{seed}/trainer_state.json").read_text())
        evaluations = (each for each in state["log_history"] if "eval_loss" in each)
        return [(each["step"], each["eval_loss"]) for each in evaluations]

    def compute_s(self, parts: int) -> float:
        return statistics.median(self.run("alone", 0, 16, parts).seconds[3:])

    def mbit(self, ratio: float, parts: int) -> int:
        """Returns the rate of the link. On two ranks, an all-reduce sends each gradient once."""
        return round(32 * PARAMETERS / 1e6 / (ratio * self.compute_s(parts)))

    def curves(self, setting: str) -> list[Curve]:
        setting = "none" if setting == "compress.name=none" else setting  # the same sums
        self.trained[setting] = self.run(setting, 0, STEPS, seeds=SEEDS).curves
        return self.trained[setting]

    def steps_to_target(self, setting: str) -> float:
        """Returns where the mean curve reaches the target, or infinity."""
        target = dict(mean_curve(self.curves("none")))[TARGET_STEP] + TOLERANCE
        curve = mean_curve(self.curves(setting))
        for (before, above), (step, loss) in zip(curve, curve[1:]):
            if loss <= target:
                share = (above - target) / (above - loss) if above > target else 0
                return before + share * (step - before)
        return math.inf

    def step_s(self, setting: str, ratio: float, parts: int) -> tuple[float, str]:
        """Returns the time of a step after the first ones, and the setting that has run."""
        mbit = self.mbit(ratio, parts)
        if found := re.search(r"(?:post_local_sgd:|sync.period=)(\d+)", setting):
            period = int(found[1])
            return statistics.mean(self.run(setting, mbit, 6 + period, parts).seconds[6:]), setting
        # Few steps suffice if the link takes most of their time.
        is_slow = ratio > 1 and setting in ("none", "bf16")
        steps, steady = (3, 1) if is_slow else (12, 5) if ratio > 1 else (20, 10)
        timed = [self.run(setting, mbit, steps, parts)]
        for seed in range(1, ROUNDS if ratio < 1 and setting in CLOSE else 1):
            launches = {each: self.run(each, mbit, steps, parts, (seed,)) for each in CLOSE}
            timed.append(launches[setting])
        if setting == AUTO:
            setting = f"compress.name={statistics.mode(each.selected for each in timed)}"
        medians = (statistics.median(each.seconds[-steady:]) for each in timed)
        return statistics.median(medians), setting


def draw(speed_ups: dict[str, dict[float, float]], file: Path) -> None:
    plt.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "", "font.size": 11})
    figure, axes = plt.subplots(figsize=(7.5, 3.6), layout="constrained")
    colours = ["#555555", "#e69f00", "#009e73", "#cc79a7", "#0072b2", "#56b4e9"]
    for (method, points), colour, marker in zip(speed_ups.items(), colours, "s^vDoP"):
        label = method if points else f"{method} (misses the loss)"
        axes.plot(list(points), list(points.values()), label=label, color=colour, marker=marker)
    axes.set(xscale="log", xlabel="R: time of an fp32 all-reduce / compute time", ylim=(0, None))
    axes.set(ylabel="speed-up to the same loss")
    axes.set_xticks(list(speed_ups["torchrun"]), [f"{each:g}" for each in speed_ups["torchrun"]])
    axes.spines[["top", "right"]].set_visible(False)
    axes.legend(frameon=False)
    figure.savefig(file, metadata={"Date": None, "Creator": None})


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="the lockstep executable")
    parser.add_argument("script", type=Path, help="run_image_classification.py")
    parser.add_argument("--data", default="runs/data", help="where torchvision keeps Fashion-MNIST")
    parser.add_argument("--output", type=Path, default=Path("runs/time-to-loss"))
    benchmark = Benchmark(parser.parse_args())
    speed_ups: dict[str, dict[float, float]] = {method: {} for method in METHODS}
    print("| R | Microbatches | Mbit/s | Compute (ms) | Setting | Step / compute | Speed-up |")
    for ratio, parts in LINKS:
        link = f"{ratio:g} | {parts} | {benchmark.mbit(ratio, parts):,}"
        compute_s = benchmark.compute_s(parts)
        baseline_s = benchmark.steps_to_target("none") * benchmark.step_s("none", ratio, parts)[0]
        for method, own in METHODS.items():
            reaching = (s for s in own if s == AUTO or benchmark.steps_to_target(s) < math.inf)
            setting = next(reaching, None)
            if setting is None or (setting == LOCAL_SGD and (ratio < 6 or parts > 1)):
                continue
            step_s, setting = benchmark.step_s(setting, ratio, parts)
            speed_up = baseline_s / (benchmark.steps_to_target(setting) * step_s)
            if parts == 1:
                speed_ups[method][ratio] = speed_up
            times = f"{1e3 * compute_s:.0f} | `{setting}` | {step_s / compute_s:.2f}"
            print(f"| {link} | {times} | {speed_up:.2f} |", flush=True)
    print("\n| Setting | Steps to the target | Gap in the final loss |")
    for setting, curves in list(benchmark.trained.items()):
        steps = seconds_text(benchmark.steps_to_target(setting))
        print(f"| `{setting}` | {steps} | {gaps_text(curves, benchmark.curves('none'))} |")
    whole = benchmark.run(AUTO, benchmark.mbit(6, 1), STEPS, seeds=SEEDS[:1])
    print(
        f"\nEnd to end at R = 6, `auto` takes {sum(whole.seconds[:20]):.1f} s for 20 steps, "
        f"{1e3 * statistics.median(whole.seconds[8:20]):.0f} ms per step after its choice, and has "
        f"a gap of {gaps_text(whole.curves, benchmark.curves('none'))}."
    )
    draw(speed_ups, benchmark.output / "time-to-loss.svg")


if __name__ == "__main__":
    main()
