#!/usr/bin/env python3
"""How long every rule of synchronisation trains until a model is good enough, on four hosts with a slow network between them,
as tables in Markdown. Time is steps to the target, counted in whole trainings on one machine, times seconds a step,
measured in short trainings on emulated hosts.

  bench/time_to_target.py --program build/release/lockstep --folder DIR weather=build/data/weather.h5
  bench/time_to_target.py --program build/cuda/lockstep --folder DIR --device cuda --jobs 3 fashion=fashion.h5 text=shakespeare.h5

What DIR/results.jsonl holds is not measured again. Whole trainings come first. Emulated hosts need what
tests/cluster/slow_link.sh needs; nothing else may run beside them. The link is slow, but has no latency of its own.
"""
import argparse
import concurrent.futures
import json
import os
import pathlib
import shutil
import statistics
import subprocess
import sys
import time
from typing import NamedTuple

from trainings import lines_of, sets, share_cores

ROOT = pathlib.Path(__file__).resolve().parent.parent
RANKS, MBIT, WARM_UP, TIMED = 4, 1000, 15, 48


class Recipe(NamedTuple):
    """A training, and when its model is good enough."""

    config: str
    settings: list[str]
    steps: int
    every: int  # steps between evaluations
    value: str
    target: float
    outer: list[str]  # of diloco: for short trainings it needs shorter periods and less momentum than by default, and more steps

    def reached(self, value: float) -> bool:
        """Whether that is good enough."""
        return value <= self.target if self.value == "loss" else value >= self.target


RECIPES = {
    "weather": Recipe("quickstart", ["batch.microbatch=16"], 500, 10, "accuracy", 0.9,
                      ["sync.period=20", "sync.diloco.momentum=0.5"]),
    "fashion": Recipe("fashion_cnn", ["batch.microbatch=32"], 2808, 117, "accuracy", 0.92,
                      ["sync.period=26", "sync.diloco.momentum=0.5"]),
    "text": Recipe("shakespeare_char_gpt", ["batch.microbatch=3"], 3000, 150, "loss", 1.75,
                   ["sync.period=50", "sync.diloco.momentum=0.8", "train.steps=4500"]),
}
# By rule: its settings, and after how many steps it has done all that it does.
RULES: dict[str, tuple[list[str], int]] = {
    "`bulk`": ([], 1),
    "`bulk`, `int8`": (["compress.name=int8"], 1),
    "`delayed`": (["sync.name=delayed"], 1),
    "`bounded_staleness`": (["sync.name=bounded_staleness"], 1),
    "`gossip`": (["sync.name=gossip"], 2),
    "`local_sgd`, period 8": (["sync.name=local_sgd", "sync.period=8"], 8),
    "`hybrid`, period 8": (["sync.name=hybrid", "sync.period=8"], 8),
    "`easgd`, period 10": (["sync.name=easgd", "sync.period=10"], 10),
    "`slowmo`, period 12": (["sync.name=slowmo", "sync.period=12"], 12),
    "`diloco`": (["sync.name=diloco"], 50),
    "`diloco`, `int8`": (["sync.name=diloco", "compress.name=int8"], 50),
}
QUIET = ["train.epochs=0", "run.log_every=1", "checkpoint.best=false", "checkpoint.every_minutes=0"]


def settings_of(recipe: Recipe, rule: str) -> list[str]:
    """What the rule sets for this recipe."""
    own = RULES[rule][0]
    return recipe.settings + own + (recipe.outer if "sync.name=diloco" in own else [])


class Study:
    """Trains, and keeps what it found."""

    def __init__(self, words: argparse.Namespace) -> None:
        self.words, self.folder = words, pathlib.Path(words.folder).resolve()
        self.folder.mkdir(parents=True, exist_ok=True)
        self.results = self.folder / "results.jsonl"
        lines = self.results.read_text().splitlines() if self.results.exists() else []
        self.known: dict[str, float | None] = dict(json.loads(line) for line in lines)

    def keep(self, key: str, value: float | None) -> None:
        """Writes it down at once."""
        self.known[key] = value
        with self.results.open("a") as file:
            file.write(json.dumps([key, value]) + "\n")
        print(f"{key}: {value}", file=sys.stderr, flush=True)

    def start(self, key: str, name: str, settings: list[str], link: list[str]) -> tuple[subprocess.Popen[bytes], pathlib.Path]:
        """A training in a run directory of its own."""
        run = self.folder / key.translate(str.maketrans("", "", "`, "))
        shutil.rmtree(run, ignore_errors=True)  # what a study left that was stopped
        given = [*QUIET, f"data.files={self.words.data[name]}", *settings]
        command = [*link, "mpirun", "-n", str(RANKS), "--bind-to", "none", self.words.program, "train",
                   str(ROOT / f"configs/{RECIPES[name].config}.yaml"), "--run-dir", str(run), *sets(given)]
        with run.with_suffix(".log").open("wb") as log:
            return subprocess.Popen(command, stdout=log, stderr=subprocess.STDOUT), run

    def time_step(self, name: str, rule: str) -> None:
        """Milliseconds a step on emulated hosts: the mean over whole periods."""
        key, period = f"{name} step {rule}", RULES[rule][1]
        if key in self.known:
            return
        steps = period * -(-TIMED // period)
        short = [f"train.steps={WARM_UP + steps}", "rate.warmup_steps=5", "eval.every_steps=0", "eval.microbatches=1",
                 "device=cpu", f"device.cpu.threads={self.words.threads}"]
        short += [f"{setting}.warmup_steps=0" for setting in ("sync.delayed", "sync.bounded_staleness")]
        link = [str(ROOT / "tests/cluster/slow_link.sh"), "--hosts", str(RANKS), "--mbit", str(MBIT), "--"]
        training, run = self.start(key, name, settings_of(RECIPES[name], rule) + short, link)
        if training.wait() != 0:
            sys.exit(f"{key} failed: see {run}.log")
        timed = [line["step_ms"] for line in lines_of(run, "step")][WARM_UP:]
        self.keep(key, statistics.fmean(timed))

    def count_steps(self, name: str, rule: str, seed: int) -> None:
        """Steps to the target; none if it is not reached."""
        key, recipe = f"{name} seed {seed} {rule}", RECIPES[name]
        if key in self.known:
            return
        device = ["device.cuda.share=true", "transport.name=mpi"] if self.words.device == "cuda" else \
            [f"device.cpu.threads={max(1, self.words.threads // self.words.jobs)}"]
        whole = [f"train.steps={recipe.steps}", f"eval.every_steps={recipe.every}", f"run.seed={seed}",
                 f"device={self.words.device}", *device]
        training, run = self.start(key, name, whole + settings_of(recipe, rule), [])
        reached: list[int] = []
        ended = False
        while not ended and not reached:
            ended = training.poll() is not None
            reached = [line["step"] for line in lines_of(run, "evaluation") if recipe.reached(line["eval"][recipe.value])]
            time.sleep(0.2)
        if not ended:
            training.terminate()  # the rest would tell nothing more
            training.wait()
        elif training.returncode not in (0, 7):  # 7: it diverged
            sys.exit(f"{key} failed: see {run}.log")
        self.keep(key, reached[0] if reached else None)

    def table(self, name: str) -> str:
        """Rules by time to the target."""
        rows = []
        for rule in RULES:
            steps = [self.known[f"{name} seed {seed} {rule}"] for seed in range(1, self.words.seeds + 1)]
            step_ms = self.known[f"{name} step {rule}"] or 0
            good = sorted(step for step in steps if step is not None)
            median = statistics.median(good) if len(good) == len(steps) else None
            rows.append((rule, step_ms, good, len(steps), median and median * step_ms / 1e3))
        bulk = next(row[4] for row in rows if row[0] == "`bulk`")
        text = "| rule | step time (ms) | steps to the target | time (s) | `bulk` takes |\n|---|---|---|---|---|\n"
        for rule, step_ms, good, tried, seconds in sorted(rows, key=lambda row: row[4] or float("inf")):
            span = f"{good[0]:.0f} to {good[-1]:.0f}" if len(good) == tried else f"reached by {len(good)} of {tried}"
            ratio = f"{bulk / seconds:.1f} times as long" if bulk and seconds else "-"
            text += f"| {rule} | {step_ms:.1f} | {span} | {f'{seconds:.1f}' if seconds else '-'} | {ratio} |\n"
        return text


def main() -> None:
    """Measures what is missing, then prints a table for each recipe."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--program", required=True, type=os.path.abspath)
    parser.add_argument("--folder", required=True, help="directory for runs and results")
    parser.add_argument("--seeds", type=int, default=3)
    parser.add_argument("--threads", type=int, default=1, help="threads per rank when only one run is active")
    parser.add_argument("--device", choices=["cpu", "cuda"], default="cpu", help="device of the full training runs")
    parser.add_argument("--jobs", type=int, default=1, help="concurrent full training runs")
    parser.add_argument("data", nargs="+", metavar="RECIPE=FILE", help=", ".join(RECIPES))
    words = parser.parse_args()
    words.data = {name: os.path.abspath(file) for name, file in (pair.split("=", 1) for pair in words.data)}
    share_cores()
    study = Study(words)
    with concurrent.futures.ThreadPoolExecutor(words.jobs) as pool:
        wanted = [(name, rule, seed) for seed in range(1, words.seeds + 1) for name in words.data for rule in RULES]
        for done in [pool.submit(study.count_steps, *each) for each in wanted]:
            done.result()
    for name in words.data:
        for rule in RULES:
            study.time_step(name, rule)
    for name in words.data:
        recipe = RECIPES[name]
        print(f"\n{recipe.config}, {recipe.value} {recipe.target}\n\n{study.table(name)}")


if __name__ == "__main__":
    main()
