#!/usr/bin/env python3
"""What `kill -9` of a rank costs under compression and relaxed synchronisation. Needs Open MPI 4.

  source cmake/mpi_environment.sh && bench/goodput/kills.py LOCKSTEP [--model pytorch]

Each setting is trained undisturbed with three seeds. The seed with the median test loss is then
trained again, while the ranks are killed in turn at random moments and the run is resumed.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from goodput import kill

RANKS, PERIOD = 3, 16
SETTINGS = {
    "`powersgd`": ["compress.name=powersgd"],
    "`topk`": ["compress.name=topk"],
    "`local_sgd`": [f"sync={{name: local_sgd, period: {PERIOD}}}"],
    "`diloco`, `int8`": [
        f"sync={{name: diloco, period: {PERIOD}, diloco: {{momentum: 0.5}}}}",
        "compress.name=int8",
    ],
    "`gossip`": ["sync.name=gossip"],
    "asynchronous `hybrid`": ["sync={name: hybrid, hybrid: {asynchronous: true, groups: 3}}"],
}
RECIPE: dict[str, object] = {
    "data": {"files": ["weather.h5"]},
    "batch": {"global": 24},
    "optimizer": "adamw",
    "rate": {"peak": 0.003},
    "rate_shape": "cosine",
    "compress": {"min_elements": 256},
    "run": {"log_every": 1},
}
NET = """from torch import nn
def model(task):
    hidden = nn.Linear(task.input[0] * 64, 64)
    return nn.Sequential(nn.Flatten(), hidden, nn.ReLU(), nn.Linear(64, task.classes))
"""


def start(program: str, run: str, settings: list[str]) -> subprocess.Popen[bytes]:
    command = [
        "mpirun",
        "--bind-to",
        "none",
        "--enable-recovery",
        "-n",
        str(RANKS),
        program,
        "train",
        "recipe.yaml",
    ]
    command += ["--run-dir", run, "--resume", *(f"--set={each}" for each in settings)]
    with open(f"{run}.log", "w") as log:
        environment = {**os.environ, "TRAINER": os.path.abspath(run), "OMP_NUM_THREADS": "1"}
        return subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment
        )


def logged_step(run: str) -> int:
    return max(
        map(int, re.findall(r"^step +(\d+)/", Path(f"{run}.log").read_text(), re.MULTILINE)),
        default=0,
    )


def final_loss(program: str, run: str, settings: list[str], steps: int) -> float:
    start(program, run, settings).wait()
    if logged_step(run) != steps:
        sys.exit(Path(f"{run}.log").read_text()[-3000:])
    return float(json.loads(Path(run, "summary.json").read_text())["eval"]["loss"])


def kill_after(program: str, run: str, settings: list[str], step: int, rank: int) -> int:
    """Returns how many of the steps that rank 0 had logged are not in the checkpoint."""
    job = start(program, run, [*settings, "debug.step_ms=10"])
    while logged_step(run) < step and job.poll() is None:
        time.sleep(0.02)
    kill(os.path.abspath(run), f"PMIX_RANK={rank}")
    job.wait()
    saved = max((int(each.name[5:]) for each in Path(run).glob("checkpoints/step-*")), default=0)
    return max(logged_step(run) - saved, 0)


def measure(program: str, name: str, kills: int, steps: int) -> str:
    stem = re.sub(r"\W", "", name)
    seeds = {
        seed: [*SETTINGS[name], f"run.seed={seed}", f"train.steps={steps}"] for seed in (1, 2, 3)
    }
    calm = sorted(
        (final_loss(program, f"{stem}-{seed}", each, steps), seed) for seed, each in seeds.items()
    )
    settings, draws, stretch = seeds[calm[1][1]], random.Random(name), steps * 9 // 10 // kills
    lost = [
        kill_after(program, stem, settings, i * stretch + draws.randrange(1, stretch), i % RANKS)
        for i in range(kills)
    ]
    losses = ", ".join(f"{loss:.3f}" for loss, _ in calm)
    disturbed = final_loss(program, stem, settings, steps)
    return f"| {name} | {sum(lost) / kills:.1f}, {max(lost)} | {disturbed:.3f} | {losses} |"


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("program", type=os.path.abspath)
    parser.add_argument("--model", choices=["built-in", "pytorch"], default="built-in")
    parser.add_argument(
        "--python", default=sys.executable, help="the interpreter of the PyTorch model"
    )
    parser.add_argument("--kills", type=int, default=10)
    parser.add_argument("--steps", type=int, default=800)
    parser.add_argument(
        "--only", default="", help="measure the settings whose name contains this text"
    )
    args = parser.parse_args()
    models = {
        "built-in": {"name": "mlp", "mlp": {"hidden": [64]}},
        "pytorch": {"name": "torch", "torch": {"file": "net.py", "python": args.python}},
    }
    with tempfile.TemporaryDirectory() as directory:
        os.chdir(directory)
        Path("net.py").write_text(NET)
        Path("recipe.yaml").write_text(json.dumps(RECIPE | {"model": models[args.model]}))
        generate = [
            args.program,
            "data",
            "generate",
            "weather",
            "--side=8",
            "--train=20000",
            "--test=2000",
        ]
        subprocess.run(
            [*generate, "--compression=0", "--output=weather.h5"], check=True, capture_output=True
        )
        print(
            f"| setting | repeated steps: mean, most | loss after {args.kills} kills | "
            "undisturbed |\n|---|--:|--:|--:|"
        )
        for name in SETTINGS:
            if args.only in name:
                print(measure(args.program, name, args.kills, args.steps), flush=True)


if __name__ == "__main__":
    main()
