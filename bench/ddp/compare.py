#!/usr/bin/env python3
"""Compares Lockstep with DistributedDataParallel (DDP) on the same PyTorch module, on two ranks
with one core each.

  compare.py LOCKSTEP              step time and peak memory
  compare.py LOCKSTEP --text FILE  the Llama's training time to a validation loss on a text

Run it under tests/cluster/slow_link.sh to put the ranks on two hosts. For step times, all variants
are alive at once and take turns, so that drift in the machine's speed affects them alike.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import re
import select
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
ON_LINK = "LOCKSTEP_SLOW_LINK" in os.environ
TURN = 5  # as in net.py
# These turns are not timed. They follow a first one, which covers Lockstep's trial passes and DDP's
# rebuilding of buckets.
WARM_UP = 1
MODELS = {"resnet18": (16, "sgd", 1e-5), "llama": (4, "adamw", 5e-4)}

# A dict configures ddp.py; a list has settings of Lockstep.
VARIANTS: dict[str, Any] = {
    "PyTorch, no exchange": {},
    "DDP, 25 MiB buckets": {"bucket": 25},
    "DDP, 4 MiB buckets": {"bucket": 4},
    "Lockstep": [],
}
if ON_LINK:
    VARIANTS |= {
        "DDP, fp16 hook": {"bucket": 4, "hook": "fp16"},
        # A single bucket keeps the hook's all-reduces in order.
        "DDP, PowerSGD hook": {"bucket": 100, "hook": "powersgd"},
        "Lockstep, int8": ["compress=int8"],
        "Lockstep, PowerSGD": [
            "compress=powersgd",
            "compress.powersgd.rank=4",
            "compress.exact_steps=2",
        ],
        "Lockstep, local SGD": ["sync=local_sgd", "sync.period=20", "sync.local_sgd.momentum=keep"],
    }
else:
    VARIANTS["Lockstep, no exchange"] = ["sync=local_sgd", "sync.period=100000"]


def command_of(program: str, variant: Any, job: dict[str, Any]) -> list[str]:
    batch, optimizer, rate = MODELS[job["args"]["model"]]
    batch = job.get("batch", batch)
    first_core = min(os.sched_getaffinity(0))
    pin = ["sh", "-c", f'exec taskset -c $(({first_core} + OMPI_COMM_WORLD_RANK)) "$@"', "sh"]
    launcher = ["mpirun", "-n", "2", "--bind-to", "none", "--mca", "mpi_yield_when_idle", "0", *pin]
    if isinstance(variant, dict):
        job = {**job, "variant": variant, "batch": batch, "optimizer": optimizer, "rate": rate}
        return [*launcher, sys.executable, str(HERE / "ddp.py"), json.dumps(job)]
    settings = [
        *(
            f"model.torch.python={sys.executable}",
            f"model.torch.args={json.dumps(job['args'])}",
            "device=cpu",
        ),
        *(
            f"batch.per_rank={batch}",
            f"optimizer={optimizer}",
            f"rate.peak={rate}",
            "data.shuffle=false",
        ),
        'optimizer.decays=["*=1"]',
        *(
            f"run.seed={job['seed']}",
            f"train.steps={job['steps']}",
            f"eval.every_steps={job['every']}",
        ),
        *(f"train.until.loss={job['target']}", *variant),
    ]
    options = [word for setting in settings for word in ("--set", setting)]
    return [
        *launcher,
        program,
        "train",
        str(HERE / "net.py"),
        "--run-dir",
        job["directory"] + "/run",
        *options,
    ]


class Job:
    """A training run that the class Turns of net.py controls through named pipes."""

    def __init__(
        self, stack: contextlib.ExitStack, program: str, variant: Any, model: str, steps: int
    ) -> None:
        directory = stack.enter_context(tempfile.TemporaryDirectory())
        self.pipes = {}
        for name in "go-0", "go-1", "report-0", "report-1":
            os.mkfifo(f"{directory}/{name}")
            self.pipes[name] = stack.enter_context(open(f"{directory}/{name}", "r+b", buffering=0))
        job = {"directory": directory, "args": {"model": model, "turns": directory}, "steps": steps}
        command = command_of(program, variant, {**job, "seed": 1, "every": 0, "target": 0})
        self.process = stack.enter_context(
            subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL)
        )
        stack.callback(self.process.terminate)
        self.times: list[float] = []
        self.ask(b"")

    def ask(self, word: bytes) -> list[Any]:
        for rank in range(2):
            self.pipes[f"go-{rank}"].write(word)
        for rank in range(2):
            while not select.select([self.pipes[f"report-{rank}"]], [], [], 1)[0]:
                if self.process.poll() is not None:
                    sys.exit(f"failed: {self.process.args!r}")
        return [json.loads(self.pipes[f"report-{rank}"].readline()) for rank in range(2)]

    def take_turn(self) -> None:
        """Times one turn. A step lasts as long as on its slower rank, and the first, with cold
        caches, is left out."""
        self.times.append(statistics.mean(list(map(max, *self.ask(b"go\n")))[1:]))


def compare_steps(program: str, variants: dict[str, Any], model: str, rounds: int) -> None:
    print(
        f"{model}: step time; its ratio to the first row, as median (quartiles) of {rounds} "
        "rounds; peak RSS"
    )
    with contextlib.ExitStack() as stack:
        steps = (1 + WARM_UP + rounds) * TURN + 1
        jobs = [Job(stack, program, variant, model, steps) for variant in variants.values()]
        for turn in range(WARM_UP + rounds):
            for job in jobs[turn % len(jobs) :] + jobs[: turn % len(jobs)]:
                job.take_turn()
        for name, job in zip(variants, jobs):
            peak, times = max(job.ask(b"finish\n")), job.times[WARM_UP:]
            job.process.wait()
            ratios = [own / first for own, first in zip(times, jobs[0].times[WARM_UP:])]
            low, middle, high = statistics.quantiles(ratios, method="inclusive")
            row = (
                f"{1e3 * statistics.median(times):7.1f} ms  {middle:.3f} ({low:.3f} to "
                f"{high:.3f})  {peak:5.0f} MiB"
            )
            print(f"  {name:26}{row}", flush=True)


def compare_training(options: argparse.Namespace, variants: dict[str, Any], seed: int) -> None:
    print(
        f"seed {seed}: time to a validation loss of {options.target}, without start-up, "
        "evaluation and saving"
    )
    files = {"model": "llama", "text": options.text}
    for name, variant in variants.items():
        with tempfile.TemporaryDirectory() as directory:
            job = {
                "directory": directory,
                "args": files,
                "seed": seed,
                "batch": options.batch,
                "steps": 400,
                "every": 20,
                "target": options.target,
            }
            subprocess.run(
                command_of(options.lockstep, variant, job), stdout=subprocess.DEVNULL, check=True
            )
            target = json.loads(Path(directory, "run/summary.json").read_text())["target"]
        if target["reached"]:
            print(
                f"  {name:26}{target['parts']['steps_s'] + target['parts']['data_s']:6.1f} s  "
                f"{target['step']} steps",
                flush=True,
            )
        else:
            print(f"  {name:26}not reached", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("lockstep", type=os.path.abspath)
    parser.add_argument(
        "--models", nargs="+", choices=["resnet18", "llama"], default=["resnet18", "llama"]
    )
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--only", default="", help="a regular expression that selects variants")
    parser.add_argument("--text", type=os.path.abspath)
    parser.add_argument("--batch", type=int, default=1, help="sequences per rank, with --text")
    parser.add_argument("--target", type=float, default=5.4)
    parser.add_argument("--seeds", nargs="+", type=int, default=[1])
    options = parser.parse_args()
    os.environ.update(
        OMP_NUM_THREADS="1", GLOO_SOCKET_IFNAME="eth0" if ON_LINK else "lo", PYTHONWARNINGS="ignore"
    )
    variants = {
        name: variant for name, variant in VARIANTS.items() if re.search(options.only, name)
    }
    if options.text:
        for seed in options.seeds:
            compare_training(
                options,
                {name: each for name, each in variants.items() if "no exchange" not in name},
                seed,
            )
    else:
        variants.pop("Lockstep, local SGD", None)  # its period is longer than a turn
        for model in options.models:
            compare_steps(options.lockstep, variants, model, options.rounds)


if __name__ == "__main__":
    main()
