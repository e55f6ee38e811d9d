"""For slow_rank.py: the training task, cached runs, tuning and the time-to-target table.

The model is tiny and ranks sleep to emulate computation, so four ranks need no cores of their own.
"""

import argparse
import dataclasses
import hashlib
import json
import math
import pathlib
import re
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Iterable
from typing import Any, Optional

from trainings import lines_of, sets, share_cores

ROOT = pathlib.Path(__file__).resolve().parent.parent
RANKS, BATCH, STEPS, EVAL_EVERY, TARGET = 4, 224, 384, 48, 0.84
TUNING_SEED = 0  # measurements use the seeds from 1
DIVERGED = 7  # exit code
TIMEOUT_S = 120
TASK = f"""device=cpu device.cpu.threads=1 model.mlp.hidden=[32] batch.global={BATCH}
    train.epochs=0 train.steps={STEPS} rate.warmup_steps=16 eval.every_steps={EVAL_EVERY}
    run.log_every=16 checkpoint.best=false checkpoint.every_minutes=0""".split()
ASYNCHRONOUS = ["sync.name=hybrid", "sync.hybrid.asynchronous=true", f"sync.hybrid.groups={RANKS}"]


@dataclasses.dataclass
class Run:
    """The logs of one training."""

    evaluations: list[dict[str, Any]]
    steps: list[dict[str, Any]]
    checkpoints: list[dict[str, Any]]
    arrivals: list[dict[str, Any]]

    def accuracy(self) -> float:
        """The best of all evaluations."""
        return max((float(line["eval"]["accuracy"]) for line in self.evaluations), default=0)

    def at_target(self, key: str) -> float:
        """A field of the evaluation that reached the target and ended the run; infinite if none
        did."""
        return float(self.evaluations[-1][key]) if self.accuracy() >= TARGET else math.inf

    def training_s(self) -> float:
        """Time to the target without evaluations, their checkpoints and the averaging of replicas
        for them."""
        if self.accuracy() < TARGET:
            return math.inf
        if self.arrivals:  # their clock restarts at each barrier
            intervals = [0.0]
            for line in self.arrivals:
                if "barrier" in line:
                    intervals.append(0.0)
                else:
                    intervals[-1] = max(intervals[-1], line["seconds"])
            return sum(intervals)
        ended = {line["step"]: line["elapsed_s"] for line in self.steps}
        starts = [0.0, *(line["elapsed_s"] for line in self.evaluations)]
        return float(
            sum(ended[line["step"]] - start for start, line in zip(starts, self.evaluations))
        )


def numbers(text: str) -> list[float]:
    """Parses a comma-separated list."""
    return sorted(set(map(float, text.split(","))))


def argument_parser(description: str, parts: list[str]) -> argparse.ArgumentParser:
    """The options that Study reads."""
    parser = argparse.ArgumentParser(
        description=description, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--program", required=True, type=pathlib.Path)
    parser.add_argument(
        "--folder", required=True, type=pathlib.Path, help="directory for runs and results.json"
    )
    parser.add_argument("--part", choices=parts, help="run only this part")
    parser.add_argument(
        "--rows",
        default="",
        metavar="REGEX",
        help="run only these rows; others come from the cache",
    )
    parser.add_argument(
        "--again", action="store_true", help="ignore cached results of the selected part and rows"
    )
    parser.add_argument("--seeds", type=int, default=3)
    parser.add_argument(
        "--rates", type=numbers, default="0.025,0.05,0.1", help="learning rates that tuning tries"
    )
    parser.add_argument("data", type=pathlib.Path, help="Fashion-MNIST as Lockstep imports it")
    return parser


class Study:
    """Runs trainings and caches their logs by settings. Another program or dataset needs another
    directory."""

    def __init__(self, options: argparse.Namespace) -> None:
        share_cores()
        self.options = options
        self.folder: pathlib.Path = options.folder.resolve()
        self.folder.mkdir(parents=True, exist_ok=True)
        self.file = self.folder / "results.json"
        self.cache = json.loads(self.file.read_text()) if self.file.exists() else {}
        self.failures = 0

    def run(self, part: str, row: str, settings: list[str]) -> Optional[Run]:
        """None if the run failed, or is neither selected nor cached."""
        key = " ".join([*TASK, *settings])
        selected = self.options.part in (None, part) and re.search(
            self.options.rows, row.replace("`", "")
        )
        if selected and (self.options.again or key not in self.cache):
            directory = self.folder / f"{part}-{hashlib.sha256(key.encode()).hexdigest()[:10]}"
            began = time.monotonic()
            code = self.train(directory, TASK + settings)
            if code in (0, DIVERGED):
                self.cache[key] = dataclasses.asdict(read_run(directory))
            else:
                self.cache.pop(key, None)
                self.failures += 1
            self.file.with_suffix(".new").write_text(json.dumps(self.cache))
            self.file.with_suffix(".new").replace(self.file)
            print(
                f"{row}: exit code {code} after {time.monotonic() - began:.1f} s, {directory}.log",
                file=sys.stderr,
            )
        return Run(**self.cache[key]) if key in self.cache else None

    def train(self, directory: pathlib.Path, settings: list[str]) -> int:
        """Returns the exit code."""
        shutil.rmtree(directory, ignore_errors=True)
        command = ["timeout", "--foreground", "--kill-after=10", str(TIMEOUT_S)]
        command += [
            "mpirun",
            "-n",
            str(RANKS),
            "--bind-to",
            "none",
            str(self.options.program.resolve()),
            "train",
        ]
        command += [str(ROOT / "configs/fashion_mlp.yaml"), "--run-dir", str(directory)]
        command += sets([f"data.files={self.options.data.resolve()}", *settings])
        with directory.with_suffix(".log").open("wb") as log:
            return subprocess.run(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, check=False
            ).returncode

    def tune(self, row: str, settings: list[str]) -> Optional[float]:
        """The learning rate with the fewest steps to the target; ties go to the higher accuracy."""
        runs = {
            rate: self.run("tune", row, settings + until_target(rate, TUNING_SEED))
            for rate in self.options.rates
        }
        scores = [
            (run.at_target("step"), -run.accuracy(), rate) for rate, run in runs.items() if run
        ]
        return min(scores)[-1] if len(scores) == len(self.options.rates) else None

    def time_to_target(self, rows: dict[str, list[str]], timing: list[str]) -> None:
        """Tunes and measures each row, and prints the table. Tuning omits `timing` where it cannot
        affect updates."""
        rates = {}
        for row, settings in rows.items():
            asynchronous = set(ASYNCHRONOUS) <= set(settings)
            if rate := self.tune(row, settings + timing if asynchronous else settings):
                rates[row] = rate
            elif self.options.part == "target":
                print(f"{row}: left out until it is tuned (--part tune)", file=sys.stderr)
        runs: dict[str, list[Run]] = {}
        for seed in range(1, self.options.seeds + 1):
            # rows alternate, so that drift affects all alike
            for row, rate in rates.items():
                if run := self.run("target", row, rows[row] + timing + until_target(rate, seed)):
                    runs.setdefault(row, []).append(run)
        order = sorted(
            runs, key=lambda row: statistics.median(run.at_target("elapsed_s") for run in runs[row])
        )
        print_table(
            "rule | learning rate | seeds at target | steps | wall time (s) | speed-up | training "
            "time (s) | speed-up",
            [
                [row, str(rates[row]), *target_cells(runs[row], runs.get("`bulk`", []))]
                for row in order
            ],
        )

    def finish(self) -> None:
        """Exits with an error if a run failed."""
        if self.failures:
            sys.exit(f"{self.failures} runs failed and are missing from the tables; see their logs")


def read_run(directory: pathlib.Path) -> Run:
    """Only asynchronous runs have arrivals."""
    file = directory / "arrivals.jsonl"
    lines = [json.loads(line) for line in file.read_text().splitlines()] if file.exists() else []
    arrivals = [line for line in lines if "group" in line or "barrier" in line]
    evaluations, steps, checkpoints = (
        lines_of(directory, event) for event in ("evaluation", "step", "checkpoint")
    )
    return Run(evaluations, steps, checkpoints, arrivals)


def until_target(rate: float, seed: int) -> list[str]:
    """Settings of a run that ends at the target."""
    return [f"rate.peak={rate}", f"run.seed={seed}", f"train.until.accuracy={TARGET}"]


def target_cells(runs: list[Run], bulk: list[Run]) -> list[str]:
    """A seed that misses the target counts as infinitely slow."""
    reached = sum(run.accuracy() >= TARGET for run in runs)
    cells = [f"{reached} of {len(runs)}"]
    if not reached:
        return [
            *cells,
            f"best: {100 * max(run.accuracy() for run in runs):.1f} %",
            "-",
            "-",
            "-",
            "-",
        ]
    cells.append(spread((run.at_target("step") for run in runs), 0))
    for own, baseline in (
        (
            [run.at_target("elapsed_s") for run in runs],
            [run.at_target("elapsed_s") for run in bulk],
        ),
        ([run.training_s() for run in runs], [run.training_s() for run in bulk]),
    ):
        cells += [spread(own, 1), ratio(baseline, own, 2)]
    return cells


def spread(values: Iterable[float], digits: int) -> str:
    """The median, and the range if there is one."""
    ordered = sorted(values)
    if not ordered:
        return "-"
    low, median, high = (
        f"{value:,.{digits}f}" if math.isfinite(value) else "missed"
        for value in (ordered[0], statistics.median(ordered), ordered[-1])
    )
    return median if low == high else f"{median} ({low} to {high})"


def ratio(numerators: list[float], denominators: list[float], digits: int) -> str:
    """The ratio of the medians."""
    value = (
        statistics.median(numerators) / statistics.median(denominators)
        if numerators and denominators
        else 0
    )
    return f"{value:.{digits}f}" if 0 < value < math.inf else "-"


def print_table(header: str, rows: list[list[str]]) -> None:
    """In Markdown; nothing if there are no rows."""
    if rows:
        print(f"\n| {header} |\n|{'---|' * len(rows[0])}")
        print("\n".join(f"| {' | '.join(row)} |" for row in rows), flush=True)
