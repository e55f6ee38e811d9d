#!/usr/bin/env python3
"""How right `lockstep forecast` is: trains a perceptron of 1.6 million parameters on emulated hosts and prints measured and
forecast step times as a table in Markdown. The forecast knows sums between four hosts and what ranks compute without
exchange; trainings, and sums between eight hosts, are left to it.

  lockstep data import idx --input FASHION_MNIST --output fashion.h5
  bench/forecast_accuracy.py --program build/release/lockstep --data fashion.h5

Needs what tests/cluster/slow_link.sh needs. Emulated hosts share this machine's processors, which real ones don't: so computing is
measured on as many ranks at once, and links are slow enough for TCP to need little of a processor.
"""
import argparse
import concurrent.futures
import json
import os
import pathlib
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator

from trainings import lines_of, sets

ROOT = pathlib.Path(__file__).resolve().parent.parent
RECIPE = str(ROOT / "configs/fashion_mlp.yaml")
LOAD = ["model.mlp.hidden=[2048]", "batch.per_rank=4", "batch.global=0", "batch.microbatch=4"]
HOSTS = (2, 4, 8)
EXCHANGES = {"`ring`": ["allreduce.name=ring"], "`halving_doubling`": ["allreduce.name=halving_doubling"],
             "`ring`, `int8`": ["allreduce.name=ring", "compress.name=int8"]}
WARM_UP, STEPS = 2, 7
ALONE_STEPS = 100


class Lab:
    """Runs the program, alone or on emulated hosts."""

    def __init__(self, program: str, data: str, folder: str) -> None:
        self.program, self.data, self.folder = program, data, pathlib.Path(folder)

    def run(self, words: list[str], hosts: int = 1, mbit: int = 0) -> str:
        """What `lockstep WORDS` prints on so many hosts."""
        command = [self.program, *words]
        if hosts > 1:
            link = [str(ROOT / "tests/cluster/slow_link.sh"), "--hosts", str(hosts), "--mbit", str(mbit), "--"]
            command = [*link, "mpirun", "-n", str(hosts), *command]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            sys.exit(f"{' '.join(command)}\n{done.stdout}{done.stderr}")
        return done.stdout

    def train(self, settings: list[str], steps: int, hosts: int = 1, mbit: int = 0) -> float:
        """The median step of a short training, in milliseconds."""
        run = pathlib.Path(tempfile.mkdtemp(dir=self.folder))
        length = [f"train.steps={WARM_UP + steps}", "train.epochs=0", "run.log_every=1", "eval.every_steps=0",
                  "eval.microbatches=1", "checkpoint.best=false", "compress.exact_steps=0", f"data.files={self.data}"]
        self.run(["train", RECIPE, "--run-dir", str(run), *sets([*LOAD, *length, *settings])], hosts, mbit)
        return float(statistics.median([line["step_ms"] for line in lines_of(run, "step")][WARM_UP:]))

    def compute_ms(self, settings: list[str], ranks: int) -> float:
        """A step without exchange, compression included, while so many ranks compute."""
        with concurrent.futures.ThreadPoolExecutor(ranks) as pool:
            return statistics.median(pool.map(lambda _: self.train(settings, ALONE_STEPS), range(ranks)))

    def link(self, mbit: int) -> str:
        """The file of a measurement between four hosts: short messages, and some that the link does not let pass in a burst."""
        file = str(self.folder / f"link-{mbit}.json")
        self.run(["bench", "allreduce", "--min", "2K", "--max", "4M", "--factor", "2048", "--iterations", "3", "--warmup", "1",
                  "--schedule", "ring,halving_doubling,two_shot", "--json", file], 4, mbit)
        return file

    def forecast(self, settings: list[str], hosts: int, compute_ms: float, link: str) -> float:
        """Milliseconds a step."""
        file = self.folder / "forecast.json"
        schedule = settings[0].removeprefix("allreduce.name=")
        self.run(["forecast", RECIPE, *sets([*LOAD, *settings]), "--ranks", str(hosts), "--schedule", schedule,
                  "--compute-ms", str(compute_ms), "--measured", link, "--json", str(file)])
        return float(json.loads(file.read_text())["rows"][0]["step_ms"])


def compare(lab: Lab, speeds: list[int]) -> Iterator[tuple[str, int, int, float, float]]:
    """Exchange, Mbit/s, hosts, measured and forecast milliseconds."""
    links = {mbit: lab.link(mbit) for mbit in speeds}
    for name, settings in EXCHANGES.items():
        for hosts in HOSTS:
            compute_ms = lab.compute_ms(settings, hosts)
            for mbit in speeds:
                measured = lab.train(settings, STEPS, hosts, mbit)
                yield name, mbit, hosts, measured, lab.forecast(settings, hosts, compute_ms, links[mbit])


def main() -> None:
    """Prints the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--program", required=True)
    parser.add_argument("--data", required=True)
    parser.add_argument("--mbit", type=int, nargs="+", default=[25, 50, 100], help="link bandwidths in Mbit/s; 0: unlimited")
    words = parser.parse_args()
    os.environ.update(OMPI_ALLOW_RUN_AS_ROOT="1", OMPI_ALLOW_RUN_AS_ROOT_CONFIRM="1", OMP_NUM_THREADS="1")
    errors = []
    print("| exchange | Mbit/s | hosts | measured (ms) | forecast (ms) | error |\n|---|---|---|---|---|---|")
    with tempfile.TemporaryDirectory() as folder:
        for name, mbit, hosts, measured, expected in compare(Lab(os.path.abspath(words.program), os.path.abspath(words.data), folder), words.mbit):
            errors.append(expected / measured - 1)
            print(f"| {name} | {mbit} | {hosts} | {measured:.1f} | {expected:.1f} | {100 * errors[-1]:+.0f} % |", flush=True)
    near = sum(abs(error) <= 0.1 for error in errors)
    print(f"\nWithin 10 %: {near} of {len(errors)}; median error {100 * statistics.median(map(abs, errors)):.0f} %")


if __name__ == "__main__":
    main()
