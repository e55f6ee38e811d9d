#!/usr/bin/env python3
"""How fast rules of synchronisation train beside a slow rank, as a table in Markdown: four ranks whose steps take 50 ms, as if other
devices computed, so that they need no cores of their own. Once the same rank is slow in every step, once another by turns.

  bench/slow_rank.py --program build/release/lockstep --folder DIR fashion.h5
"""
import argparse
import os
import pathlib
import statistics
import subprocess

from trainings import lines_of, sets, share_cores

ROOT = pathlib.Path(__file__).resolve().parent.parent
RANKS, STEP_MS, WARM_UP, STEPS = 4, 50, 16, 96
RULES = {
    "`bulk`": [],
    "`delayed`": ["sync.name=delayed", "sync.delayed.warmup_steps=0"],
    "`bounded_staleness`": ["sync.name=bounded_staleness", "sync.bounded_staleness.warmup_steps=0"],
    "`local_sgd`, period 8": ["sync.name=local_sgd", "sync.period=8"],
    "`hybrid`, 2 groups, period 8": ["sync.name=hybrid", "sync.hybrid.groups=2", "sync.period=8"],
    "`gossip`": ["sync.name=gossip"],
}
# What is slow: nothing; rank 1, by 1 to 3 times; a rank drawn in every step, by twice.
SLOW = {
    "no straggler": [],
    "fixed straggler, 1x to 3x step time": ["debug.straggler_rank=1", "debug.straggler_jitter=1"],
    "rotating straggler, 2x step time": ["debug.straggler_rank=-2"],
}


def samples_per_s(words: argparse.Namespace, name: str, settings: list[str]) -> float:
    """Of one short training, after its first steps."""
    run = pathlib.Path(words.folder).resolve() / name
    given = [f"data.files={os.path.abspath(words.data)}", f"debug.step_ms={STEP_MS}", "device=cpu", "batch.global=64",
             "batch.microbatch=16", "train.epochs=0", f"train.steps={WARM_UP + STEPS}", "rate.warmup_steps=5", "run.log_every=1",
             "eval.every_steps=0", "eval.microbatches=1", "checkpoint.best=false", *settings]
    command = ["mpirun", "-n", str(RANKS), "--bind-to", "none", os.path.abspath(words.program), "train",
               str(ROOT / "configs/fashion_mlp.yaml"), "--run-dir", str(run), *sets(given)]
    with run.with_suffix(".log").open("wb") as log:
        subprocess.run(command, stdout=log, stderr=subprocess.STDOUT, check=True)
    return 64e3 / statistics.fmean([line["step_ms"] for line in lines_of(run, "step")][WARM_UP:])


def main() -> None:
    """Rules by turns, so that a drift of the machine meets all."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--program", required=True)
    parser.add_argument("--folder", required=True, help="directory for the runs; must be empty")
    parser.add_argument("--repeat", type=int, default=2)
    parser.add_argument("data", help="Fashion-MNIST as Lockstep imports it")
    words = parser.parse_args()
    pathlib.Path(words.folder).mkdir(parents=True, exist_ok=True)
    share_cores()
    found: dict[tuple[str, str], list[float]] = {}
    for turn in range(words.repeat):
        for number, (rule, own) in enumerate(RULES.items()):
            for column, (slow, settings) in enumerate(SLOW.items()):
                rate = samples_per_s(words, f"run-{turn}-{number}-{column}", own + settings)
                found.setdefault((rule, slow), []).append(rate)
    print(f"| samples per second | {' | '.join(SLOW)} |\n|---|{'---|' * len(SLOW)}")
    for rule in RULES:
        cells = [" to ".join(f"{rate:.0f}" for rate in sorted({min(found[rule, slow]), max(found[rule, slow])})) for slow in SLOW]
        print(f"| {rule} | {' | '.join(cells)} |")


if __name__ == "__main__":
    main()
