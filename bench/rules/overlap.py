#!/usr/bin/env python3
"""Compares `delayed` with `bulk` on two emulated hosts: the step time, and the time to the final
loss of `bulk` plus 0.03 nats. R is the time of an fp32 all-reduce divided by the compute time.

  bench/rules/overlap.py build/release/lockstep build/data/shakespeare.h5 DIR

It needs an idle machine, and what tests/cluster/slow_link.sh needs. Results are cached in DIR.
"""

import math
import pathlib
import statistics
import sys
from typing import Any

from runs import Runs

STEPS, EVALUATE_EVERY, TOLERANCE = 400, 20, 0.03
RECIPE = ["batch.global=72", "run.log_every=1", "eval.microbatches=8"]
# The rule's default of 100 synchronous steps would be a quarter of this run.
RULES = {"bulk": [], "delayed": ["sync.name=delayed", "sync.delayed.warmup_steps=30"]}
# R, and the settings of both rules
LINKS = (1, ["batch.microbatch=36"]), (6, ["batch.microbatch=9", "compress.name=int4"])


def events(result: Any, kind: str) -> list[dict[str, Any]]:
    return [each for each in result["events"] if each["event"] == kind]


def step_ms(result: Any) -> float:
    """Returns the median of the second half of the steps."""
    steps = events(result, "step")
    return float(statistics.median(each["step_ms"] for each in steps[len(steps) // 2 :]))


def seconds_to(result: Any, target: float) -> float:
    """Returns the time of the steps up to the first evaluation that meets the target."""
    for evaluation in events(result, "evaluation"):
        if evaluation["eval"]["loss"] <= target:
            steps = events(result, "step")[: evaluation["step"]]
            return float(sum(each["step_ms"] for each in steps) / 1e3)
    return math.inf


def main() -> None:
    program, data, folder = (pathlib.Path(each).resolve() for each in sys.argv[1:])
    runs = Runs(program, data, folder, ranks=2)
    print("| R | Mbit/s | Compute (ms) | Rule | Step / compute | Final loss | To the target (s) |")
    for ratio, settings in LINKS:
        # Through shared memory, the exchange takes under 1 % of a step.
        alone: Any = runs.get([*RECIPE, settings[0], "train.steps=30"])
        mbit = round(8 * alone["summary"]["wire_bytes_per_step"] / 1e3 / (ratio * step_ms(alone)))
        length = [f"train.steps={STEPS}", f"eval.every_steps={EVALUATE_EVERY}"]
        results: dict[str, Any] = {
            rule: runs.get([*RECIPE, *settings, *length, *own], ["--mbit", str(mbit)])
            for rule, own in RULES.items()
        }
        target = results["bulk"]["summary"]["eval"]["loss"] + TOLERANCE
        for rule, result in results.items():
            loss = result["summary"]["eval"]["loss"]
            print(
                f"| {ratio} | {mbit} | {step_ms(alone):.0f} | `{rule}` | "
                f"{step_ms(result) / step_ms(alone):.2f} | {loss:.3f} | "
                f"{seconds_to(result, target):.1f} |",
                flush=True,
            )


if __name__ == "__main__":
    main()
