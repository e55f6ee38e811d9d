#!/usr/bin/env python3
"""What each synchronisation rule costs a language model, and what it saves: validation loss, bytes
and step time.

  bench/rules/study.py --program build/release/lockstep --folder DIR build/data/shakespeare.h5

Prints a Markdown table and writes DIR/rules.svg (needs matplotlib). Results are cached in DIR, so
an interrupted study continues. The part `link` needs an idle machine and what
tests/cluster/slow_link.sh needs. docs/benchmarks/communication.md describes the method.
"""

import argparse
import math
import pathlib
import re
import statistics
from typing import Optional

from figure import Point, draw
from rows import ROWS, Row
from runs import RANKS, Runs

TIMED_STEPS = 24  # at least; rounded up to whole periods


def trained(runs: Runs, row: Row, steps: int, seed: int) -> Optional[tuple[float, float]]:
    """The final validation loss, and the bytes that a rank sent per step."""
    result = runs.get([*row.settings, f"train.steps={steps}", f"run.seed={seed}"])
    if result is None:
        return None
    summary = result["summary"]
    return (
        (summary["eval"]["loss"], summary["wire_bytes_total"] / steps)
        if summary
        else (math.inf, math.nan)
    )


def step_ms(runs: Runs, row: Row, link: list[str]) -> Optional[float]:
    """The mean step time over whole periods, without a warm-up of the rule and without the first
    steps."""
    window = math.ceil(TIMED_STEPS / row.period) * row.period
    first = math.ceil(4 / row.period) * row.period
    settings = [
        *row.settings,
        "sync.delayed.warmup_steps=0",
        "sync.bounded_staleness.warmup_steps=0",
    ]
    # Further steps follow the window, because a run ends with an exchange of its own.
    settings += [f"train.steps={first + window + 4}", "run.log_every=1", "eval.split=none"]
    result = runs.get(settings, link)
    if result is None:
        return None
    ended = {
        event["step"]: event["elapsed_s"] for event in result["events"] if event["event"] == "step"
    }
    begin, end = (min(step for step in ended if step >= bound) for bound in (first, first + window))
    return float(1000 * (ended[end] - ended[begin]) / (end - begin))


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--program", required=True, type=pathlib.Path)
    parser.add_argument(
        "--folder", required=True, type=pathlib.Path, help="directory for results and logs"
    )
    parser.add_argument(
        "--part", choices=["loss", "link", "none"], help="run only this part; none: only report"
    )
    parser.add_argument(
        "--rows",
        default="",
        metavar="REGEX",
        help="run only these rows; others come from the cache",
    )
    parser.add_argument("--steps", type=int, default=1000)
    parser.add_argument("--seeds", type=int, default=2)
    parser.add_argument("--mbit", default="100", help="bandwidth between the two hosts in Mbit/s")
    parser.add_argument("data", type=pathlib.Path, help="Tiny Shakespeare as Lockstep imports it")
    return parser.parse_args()


def main() -> None:
    options = parse_arguments()
    paths = [path.resolve() for path in (options.program, options.data, options.folder)]

    def runs(part: str, row: Row) -> Runs:
        selected = options.part in (None, part) and re.search(options.rows, row.label)
        return Runs(paths[0], paths[1], paths[2], cached_only=not selected)

    link = ["--hosts", "2", "--ranks-per-host", str(RANKS // 2), "--mbit", options.mbit]
    points: list[Point] = []
    print(
        "| setting | validation loss | behind `bulk` | bytes, `bulk` / setting | step (ms) |\n"
        "|---|---|---|---|---|"
    )
    for row in ROWS:
        results = [
            trained(runs("loss", row), row, options.steps, seed)
            for seed in range(1, options.seeds + 1)
        ]
        measured = [result for result in results if result]
        time_ms = step_ms(runs("link", row), row, link)
        if not measured:
            continue
        point = Point(
            row, [loss for loss, _ in measured], statistics.mean(sent for _, sent in measured)
        )
        points.append(point)
        cells = [
            row.label,
            ", ".join(f"{loss:.3f}" for loss in point.losses),
            f"{point.loss - points[0].loss:+.3f}",
        ]
        cells += [
            f"{points[0].sent / point.sent:.1f}",
            "-" if time_ms is None else f"{time_ms:.0f}",
        ]
        print(f"| {' | '.join(cells)} |", flush=True)
    draw(points, options.folder / "rules.svg")


if __name__ == "__main__":
    main()
