#!/usr/bin/env python3
"""Accuracy of `lockstep forecast` on emulated hosts: runs a study on 1, 2 and 4 hosts, and compares
its forecast for 8 and 16 hosts with training runs that the forecast does not see. Prints a Markdown
table.

  bench/forecast_accuracy.py --program build/release/lockstep --output runs/forecast-accuracy

Measurements are kept in --output and are not repeated, so a changed forecast model is evaluated in
seconds. Needs what tests/cluster/slow_link.sh needs. The hosts share this machine's cores.
Therefore ranks sleep instead of computing (debug.step_ms, debug.sample_ms), the model is tiny, and
the links are much slower than the delays of a busy scheduler.
"""

import argparse
import itertools
import json
import os
import pathlib
import shutil
import statistics
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

from trainings import lines_of, sets, share_cores

SLOW_LINK = pathlib.Path(__file__).resolve().parent.parent / "tests/cluster/slow_link.sh"
BATCH, PERIOD, WARM_UP, STEPS = 64, 4, 4, 12
CONFIG = f"""model: {{name: mlp, mlp: {{hidden: [48, 48, 48]}}}}
data: {{files: [noise.h5]}}
batch: {{global: {BATCH}}}
train: {{steps: {WARM_UP + STEPS}}}
rate: {{peak: 0.001}}
run: {{log_every: 1}}
eval: {{microbatches: 1}}
compress: {{exact_steps: 0}}
debug: {{step_ms: 40, sample_ms: 4}}
"""
LINKS = [(2, 25), (5, 60)]  # Mbit/s, ms
RULES = {
    "bulk": [],
    "int8": ["compress.name=int8"],
    "diloco": ["sync.name=diloco", f"sync.period={PERIOD}"],
    "hybrid": ["sync.name=hybrid", "sync.hybrid.groups=2"],
}
MODES, HOSTS = ("weak", "strong"), (8, 16)


class Case:
    """One synchronisation rule or compressor on one link."""

    def __init__(self, program: str, link: tuple[int, int], rule: str) -> None:
        self.program, self.link, self.rule = program, link, rule
        self.folder = pathlib.Path(f"{rule}-{link[0]}mbit-{link[1]}ms")

    def run(self, hosts: int, command: list[str]) -> None:
        """Runs a command on the login host of an emulated cluster."""
        cluster = [
            "--hosts",
            str(hosts),
            "--mbit",
            str(self.link[0]),
            "--latency-ms",
            str(self.link[1]),
        ]
        # A rank that yields whenever it polls loses its core to other programs for milliseconds.
        subprocess.run(
            [
                SLOW_LINK,
                *cluster,
                "--",
                "env",
                "OMPI_MCA_mpi_yield_when_idle=0",
                *command,
                *sets(RULES[self.rule]),
            ],
            check=True,
            stdout=sys.stderr,
        )

    def study(self) -> None:
        """Measures what the forecast starts from."""
        if not (self.folder / "study/report.html").exists():
            self.run(
                4,
                [
                    self.program,
                    "scale",
                    "mlp.yaml",
                    "--ranks",
                    "1,2,4",
                    "--mode",
                    "both",
                    "--repeat",
                    "1",
                    "--steps",
                    "30",
                    "--output",
                    str(self.folder / "study"),
                ],
            )

    def train(self) -> None:
        """Measures what the forecast is compared with."""
        for mode, hosts in itertools.product(MODES, HOSTS):
            run = self.folder / f"{mode}-{hosts}"
            if len(lines_of(run, "step")) < WARM_UP + STEPS:
                shutil.rmtree(run, ignore_errors=True)
                batch = BATCH * hosts if mode == "weak" else BATCH
                self.run(
                    hosts,
                    [
                        "mpirun",
                        "-n",
                        str(hosts),
                        self.program,
                        "train",
                        "mlp.yaml",
                        "--run-dir",
                        str(run),
                        "--set",
                        f"batch.global={batch}",
                    ],
                )

    def compare(self, mode: str, hosts: int) -> tuple[float, float, float, float]:
        """Returns the measured step time, and the forecast with its lower and upper bound, in
        ms."""
        steps = [line["step_ms"] for line in lines_of(self.folder / f"{mode}-{hosts}", "step")][
            WARM_UP:
        ]
        period = PERIOD if self.rule == "diloco" else 1
        measured = statistics.median(
            statistics.mean(steps[at : at + period]) for at in range(0, STEPS, period)
        )
        subprocess.run(
            [
                self.program,
                "forecast",
                self.folder / "study",
                "--mode",
                mode,
                "--ranks",
                str(hosts),
                "--json",
                "forecast.json",
            ],
            check=True,
            stdout=subprocess.DEVNULL,
        )
        row = json.loads(pathlib.Path("forecast.json").read_text())["rows"][0]
        work = row["step_ms"] * row["speedup"]
        return measured, row["step_ms"], work / row["speedup_high"], work / row["speedup_low"]


def report(cases: list[Case]) -> None:
    """Prints the table and its totals."""
    print(
        "| link | rule | scaling | hosts | measured (ms) | forecast (ms) | range (ms) | error |\n"
        + "|---" * 8
        + "|"
    )
    errors, inside = [], 0
    for case, mode, hosts in itertools.product(cases, MODES, HOSTS):
        measured, forecast, low, high = case.compare(mode, hosts)
        errors.append(forecast / measured - 1)
        if low <= measured <= high:
            inside += 1
        print(
            f"| {case.link[0]} Mbit/s, {case.link[1]} ms | `{case.rule}` | {mode} | {hosts} | "
            f"{measured:.1f} | {forecast:.1f} | {low:.1f} to {high:.1f} | {100 * errors[-1]:+.1f} "
            "% |"
        )
    print(
        f"\nWithin 10 %: {sum(abs(error) <= 0.1 for error in errors)} of {len(errors)}; within "
        f"the range: {inside}; median error {100 * statistics.median(map(abs, errors)):.1f} %"
    )


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--program", required=True, type=os.path.abspath)
    parser.add_argument("--output", required=True, type=pathlib.Path)
    arguments = parser.parse_args()
    share_cores()
    arguments.output.mkdir(parents=True, exist_ok=True)
    os.chdir(arguments.output)
    pathlib.Path("mlp.yaml").write_text(CONFIG)
    if not os.path.exists("noise.h5"):
        subprocess.run(
            [
                arguments.program,
                "data",
                "generate",
                "noise_images",
                "--train",
                "4096",
                "--test",
                "64",
                "--side",
                "5",
                "--classes",
                "10",
                "--output",
                "noise.h5",
            ],
            check=True,
            stdout=sys.stderr,
        )
    cases = [Case(arguments.program, link, rule) for link in LINKS for rule in RULES]
    for measure, at_once in ((Case.study, 8), (Case.train, 2)):
        with ThreadPoolExecutor(at_once) as pool:
            list(pool.map(measure, cases))
    report(cases)


if __name__ == "__main__":
    main()
