#!/usr/bin/env python3
"""Accuracy of the compute time in `lockstep forecast`: runs a study of one rank at batch size 64,
and compares its forecast for batch sizes 1 to 64 with the median of seven separate runs. Prints a
Markdown table; * marks the calibrated batch sizes.

  bench/forecast_compute.py --program build/release/lockstep --output runs/forecast-cnn \
      fashion_cnn --set data.files=fashion.h5

Measurements are kept in --output and are not repeated.
"""

import argparse
import json
import pathlib
import shutil
import statistics
import subprocess
import sys

from trainings import lines_of, sets, share_cores

BATCHES = (1, 2, 3, 4, 6, 8, 12, 16, 24, 32, 48, 64)
WARM_UP, STEPS, ROUNDS = 4, 12, 7
TIMING = [
    f"train.steps={WARM_UP + STEPS}",
    "train.epochs=0",
    "run.log_every=1",
    "eval.every_steps=0",
    "eval.microbatches=1",
    "rate.peak=1e-6",
    "rate.warmup_steps=0",
    "rate_shape.name=constant",
]


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("config")
    parser.add_argument("--program", required=True)
    parser.add_argument("--output", required=True, type=pathlib.Path)
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE")
    arguments = parser.parse_args()
    share_cores()

    def lockstep(*words: str | pathlib.Path) -> None:
        subprocess.run([arguments.program, *words], check=True, stdout=sys.stderr)

    def at_batch(batch: int) -> list[str]:
        return sets(
            [*arguments.set, "batch.per_rank=0", "batch.microbatch=0", f"batch.global={batch}"]
        )

    study, file = arguments.output / "study", arguments.output / "forecast.json"
    times: dict[int, list[float]] = {batch: [] for batch in BATCHES}
    for turn in range(ROUNDS):
        # One launch of the study per round, so that both sides see the same drift in the machine's
        # speed.
        lockstep(
            "scale",
            arguments.config,
            *at_batch(64),
            "--ranks",
            "1",
            "--repeat",
            str(turn + 1),
            "--steps",
            "30",
            "--output",
            study,
        )
        for batch in BATCHES:
            run = arguments.output / f"batch-{batch}-{turn}"
            if len(lines_of(run, "step")) < WARM_UP + STEPS:
                shutil.rmtree(run, ignore_errors=True)
                lockstep(
                    "train", arguments.config, *at_batch(batch), *sets(TIMING), "--run-dir", run
                )
            times[batch].append(
                statistics.median([line["step_ms"] for line in lines_of(run, "step")][WARM_UP:])
            )
    calibrated = {
        each["batch"] for each in json.loads((study / "calibration.json").read_text())["compute"]
    }
    print(
        "| batch size | measured (ms) | fastest and slowest run | forecast (ms) | error |\n"
        "|---|---|---|---|---|"
    )
    for batch in BATCHES:
        measured = statistics.median(times[batch])
        lockstep(
            "forecast", study, "--ranks", "1", "--set", f"batch.global={batch}", "--json", file
        )
        forecast = json.loads(file.read_text())["rows"][0]["compute_ms"]
        mark = "*" if batch in calibrated else ""
        print(
            f"| {batch}{mark} | {measured:.2f} | {min(times[batch]):.2f}, {max(times[batch]):.2f} "
            f"| {forecast:.2f} | {100 * (forecast / measured - 1):+.0f} % |"
        )


if __name__ == "__main__":
    main()
