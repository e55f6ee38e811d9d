#!/usr/bin/env python3
"""Training on four ranks with a straggler: throughput, time to a target accuracy, and the effect of
a paused group.

  bench/slow_rank.py --program build/release/lockstep --folder DIR build/data/fashion.h5

The parts `throughput` and `target` need an idle machine. docs/benchmarks/communication.md describes
the method.
"""

from sync_study import (
    ASYNCHRONOUS,
    BATCH,
    RANKS,
    Run,
    Study,
    argument_parser,
    print_table,
    ratio,
    spread,
)

WINDOW = 64  # steps per throughput measurement
MICROBATCH = f"batch.microbatch={BATCH // 28}"  # 7 per rank, or 8, 4, 8 and 8 when balanced
PAUSE_S, PAUSE_STEP, SLOW_RANK = 10, 16, 1
BOUNDS = (4 * RANKS, 10000)  # the default, and more updates than a run has
MAIN_RULES = {
    "`bulk`": [],
    "`bulk`, `batch.balance`": ["batch.balance=true"],
    "asynchronous `hybrid`": [*ASYNCHRONOUS, "sync.period=1"],
}
RULES = {
    **MAIN_RULES,
    "`delayed`": ["sync.name=delayed", "sync.delayed.warmup_steps=0"],
    "`bounded_staleness`": ["sync.name=bounded_staleness", "sync.bounded_staleness.warmup_steps=0"],
    "`local_sgd`, period 8": ["sync.name=local_sgd", "sync.period=8"],
    "`hybrid`, 2 groups, period 8": ["sync.name=hybrid", "sync.hybrid.groups=2", "sync.period=8"],
    "`gossip`": ["sync.name=gossip"],
}
FIXED, RANDOM = [f"debug.straggler_rank={SLOW_RANK}"], ["debug.straggler_rank=-2"]
STRAGGLERS = {"equal ranks": [], "fixed straggler": FIXED, "random straggler": RANDOM}


def samples_per_s(run: Run) -> list[float]:
    """For each window between two evaluations, where all ranks meet under every rule."""
    rates = []
    for first, last in zip(run.evaluations, run.evaluations[1:]):
        saving_s = next(
            (line["seconds"] for line in run.checkpoints if line["step"] == last["step"]), 0
        )
        seconds = last["elapsed_s"] - last["seconds"] - saving_s - first["elapsed_s"]
        rates.append((last["step"] - first["step"]) * BATCH / seconds)
    return rates


def throughput(study: Study, compute: list[str], main_windows: int) -> None:
    """The first window is warm-up. With a random straggler all rules run the same steps, and so get
    the same draws."""
    cells: dict[str, list[str]] = {rule: [] for rule in RULES}
    for column, straggler in STRAGGLERS.items():
        rates = {}
        for rule, settings in RULES.items():
            windows = main_windows if rule in MAIN_RULES and straggler != RANDOM else 1
            length = [
                f"train.steps={(1 + windows) * WINDOW}",
                f"eval.every_steps={WINDOW}",
                "eval.microbatches=4",
            ]
            run = study.run(
                "throughput", f"{rule}: {column}", settings + compute + straggler + length
            )
            rates[rule] = samples_per_s(run) if run else []
            cells[rule] += [spread(rates[rule], 0), ratio(rates[rule], rates["`bulk`"], 3)]
    header = " | ".join(["rule", *(f"{column} (samples/s) | speed-up" for column in STRAGGLERS)])
    print_table(header, [[rule, *row] for rule, row in cells.items() if set(row) != {"-"}])


def pause_cells(run: Run) -> list[str]:
    """The pause is the longest interval between two updates of the paused group."""
    updates = [line for line in run.arrivals if "group" in line]
    times = [
        [0.0, *sorted(line["seconds"] for line in updates if line["group"] == group)]
        for group in range(RANKS)
    ]
    paused = times.pop(SLOW_RANK)
    length, start, end = max((end - start, start, end) for start, end in zip(paused, paused[1:]))
    during = [[time for time in own if start < time < end] for own in times]
    longest = max(
        after - before for own in during for before, after in zip([start, *own], [*own, end])
    )
    staleness = max(line["staleness"] for line in updates)
    return [f"{length:.2f}", f"{sum(map(len, during)):,}", f"{longest:.2f}", f"{staleness:,}"]


def pause(study: Study, compute: list[str], step_ms: float) -> None:
    """The run has no barrier, and is long enough that the other groups have work throughout the
    pause."""
    steps = 3 * PAUSE_STEP + round(PAUSE_S * 1e3 / step_ms * (RANKS - 1) / RANKS)
    settings = [*MAIN_RULES["asynchronous `hybrid`"], *compute, *FIXED, "debug.straggler_factor=1"]
    settings += [f"debug.pause_s={PAUSE_S}", f"debug.pause_step={PAUSE_STEP}"]
    settings += [f"train.steps={steps}", "eval.every_steps=0"]
    rows = []
    for bound in BOUNDS:
        if run := study.run(
            "pause", f"asynchronous, bound {bound}", [*settings, f"sync.hybrid.staleness={bound}"]
        ):
            rows.append([f"{bound:,}", *pause_cells(run)])
    header = (
        "staleness bound | pause (s) | updates by other groups | their longest interval (s) | "
        "maximum staleness"
    )
    print_table(header, rows)


def main() -> None:
    """Measures what is missing and prints the tables."""
    parser = argument_parser(__doc__, ["throughput", "tune", "target", "pause"])
    parser.add_argument(
        "--step-ms", type=float, default=56.0, help="emulated compute time per step"
    )
    parser.add_argument(
        "--windows", type=int, default=3, help="throughput measurements for the first three rules"
    )
    parser.set_defaults(rates="0.025,0.05,0.1,0.2")
    options = parser.parse_args()
    study = Study(options)
    compute = [MICROBATCH, f"debug.step_ms={options.step_ms}"]
    throughput(study, compute, options.windows)
    study.time_to_target(MAIN_RULES, compute + FIXED)
    pause(study, compute, options.step_ms)
    study.finish()


if __name__ == "__main__":
    main()
