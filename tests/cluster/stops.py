#!/usr/bin/env python3
"""stops.py LOCKSTEP [--stops N] [--seed S]: asks runs to stop in every way that is known, at random
moments.

Start-up and saving are among them. Each run must leave a checkpoint of its newest step, or, when it
was killed, one that is no older than `checkpoint.every_minutes`; what it says must name that
checkpoint; and the resumed run must end with the parameters of an undisturbed one.
"""

import argparse
import json
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

EVERY_S = 1.2  # checkpoint.every_minutes of these runs
SLACK_S = 3.0  # what saving, a step and a busy machine may add
LIMIT_S = 120.0
RECIPE = """model: {{name: gpt2, gpt2: {{layers: 1, heads: 2, width: 32, dropout: 0.1}}}}
data: {{files: [{data}], context: 32}}
batch: {{global: {batch}, microbatch: 8}}
train: {{steps: {steps}}}
optimizer: adamw
rate: {{peak: 0.003}}
eval: {{split: validation, every_steps: 150, microbatches: 2}}
run: {{log_every: 1}}
checkpoint: {{every_minutes: {minutes}}}
"""


@dataclass
class Job:
    """One training that is to be disturbed."""

    command: list[str]
    place: Path
    log: Path
    process: subprocess.Popen[bytes] | None = None
    ended_s: float = 0

    def start(self) -> None:
        with self.log.open("wb") as out:
            self.process = subprocess.Popen(
                self.command, stdout=out, stderr=subprocess.STDOUT, start_new_session=True
            )

    def send(self, *signals: signal.Signals, pause_s: float = 0.02) -> None:
        assert self.process is not None
        for number in signals:
            self.process.send_signal(number)
            time.sleep(pause_s)

    def wait(self) -> int:
        assert self.process is not None
        code = self.process.wait(LIMIT_S)
        self.ended_s = time.time()
        return code

    def newest(self) -> int:
        """The step of the newest checkpoint, 0 without one."""
        return max(
            (int(each.name[5:]) for each in self.place.glob("checkpoints/step-*")), default=0
        )

    def logged(self) -> int:
        """The last step that was logged."""
        log = self.place / "metrics.jsonl"
        return max(
            map(
                int,
                re.findall(r'"event":"step","step":(\d+)', log.read_text() if log.exists() else ""),
            ),
            default=0,
        )


@dataclass
class Way:
    """A way to end a run. `gently`: the run has the time to save; else it may lose what a guard
    bridges."""

    name: str
    act: Callable[[Job], None]
    ranks: int = 1
    gently: bool = True
    silent: bool = False  # nobody is left to say what is kept
    long_steps: bool = False
    saving: bool = False  # the moment is while a checkpoint is being written
    terminal: bool = False


def press_ctrl_c(job: Job) -> None:
    subprocess.run(
        ["tmux", "-L", job.place.name, "send-keys", "-t", "stops", "C-c"],
        check=False,
        stderr=subprocess.DEVNULL,
    )


def signals(*numbers: signal.Signals, pause_s: float = 0.02) -> Callable[[Job], None]:
    return lambda job: job.send(*numbers, pause_s=pause_s)


TERM, INT, HUP, USR1, USR2, KILL = (
    signal.SIGTERM,
    signal.SIGINT,
    signal.SIGHUP,
    signal.SIGUSR1,
    signal.SIGUSR2,
    signal.SIGKILL,
)
WAYS = [
    Way("TERM twice, 20 ms apart", signals(TERM, TERM)),
    Way("TERM, then INT", signals(TERM, INT, pause_s=0.1)),
    Way("USR2", signals(USR2)),
    Way("TERM to mpirun", signals(TERM), ranks=2, gently=False),
    Way("kill -9", signals(KILL), gently=False, silent=True),
    Way("HUP", signals(HUP)),
    Way("TERM twice while saving", signals(TERM, TERM), saving=True),
    Way("USR1, then TERM twice", signals(USR1, TERM, TERM)),
    Way("USR2 to mpirun", signals(USR2), ranks=2),
    Way("TERM to mpirun, long steps", signals(TERM), ranks=2, gently=False, long_steps=True),
    Way("Ctrl-C in a terminal", press_ctrl_c, terminal=True),
    Way("Ctrl-C to mpirun in a terminal", press_ctrl_c, ranks=2, gently=False, terminal=True),
]


@dataclass
class Bench:
    """The program, its data, and what undisturbed runs end with."""

    program: str
    folder: Path
    hashes: dict[tuple[int, bool], str] = field(default_factory=dict)
    lasts_s: dict[tuple[int, bool], float] = field(default_factory=dict)

    def __post_init__(self) -> None:
        text = self.folder / "text.txt"
        choice = random.Random(7)
        text.write_text(
            "".join(choice.choice("to be or not that is the question\n") for _ in range(300_000))
        )
        data = self.folder / "text.h5"
        subprocess.run(
            [self.program, "data", "import", "text", "--input", text, "--output", data],
            check=True,
            stdout=subprocess.DEVNULL,
        )
        for name, batch, steps in (("short", 16, 400), ("long", 4096, 6)):
            recipe = RECIPE.format(data=data, batch=batch, steps=steps, minutes=EVERY_S / 60)
            (self.folder / f"{name}.yaml").write_text(recipe)

    def command(self, ranks: int, long_steps: bool, place: Path) -> list[str]:
        launcher = (
            ["mpirun", "-n", str(ranks), "--oversubscribe", "--bind-to", "none"]
            if ranks > 1
            else []
        )
        recipe = self.folder / ("long.yaml" if long_steps else "short.yaml")
        return [*launcher, self.program, "train", str(recipe), "--run-dir", str(place)]

    def undisturbed(self, ranks: int, long_steps: bool) -> str:
        """The hash that a whole run ends with."""
        key = (ranks, long_steps)
        if key not in self.hashes:
            place = self.folder / f"whole-{ranks}-{long_steps}"
            begun = time.time()
            subprocess.run(
                self.command(ranks, long_steps, place),
                check=True,
                stdout=subprocess.DEVNULL,
                timeout=LIMIT_S,
            )
            self.lasts_s[key] = time.time() - begun
            self.hashes[key] = hash_of(place)
        return self.hashes[key]


def hash_of(place: Path) -> str:
    return str(json.loads((place / "summary.json").read_text())["parameter_hash"])


def in_terminal(job: Job) -> None:
    """Lets the job run in a terminal of tmux, where keys can be pressed."""
    code = job.place.parent / f"{job.place.name}.code"
    words = " ".join(job.command)
    line = f"trap : INT; {words} >{job.log} 2>&1; echo $? >{code}"
    job.command = [
        "bash",
        "-c",
        f"""tmux -L {job.place.name} new-session -d -s stops bash -c '{line}'
        while [ ! -s {code} ]; do sleep 0.05; done; exit $(cat {code})""",
    ]


def wait_for_moment(way: Way, job: Job, moment_s: float) -> None:
    begun = time.time()
    while time.time() - begun < (LIMIT_S if way.saving else moment_s):
        if way.saving and any(job.place.glob("checkpoints/.writing-*")):
            return
        time.sleep(0.001 if way.saving else 0.005)


def faults(way: Way, job: Job, code: int) -> list[str]:
    """What is wrong with the run as it was left."""
    newest, logged, said = job.newest(), job.logged(), job.log.read_text(errors="replace")
    if not job.place.exists():  # it ended before it was one
        return []
    found = []
    if way.gently and code not in (0, 75):
        found.append(f"ended with {code}")
    if newest < logged:
        written_s = (
            (job.place / f"checkpoints/step-{newest}/manifest.json").stat().st_mtime
            if newest
            else None
        )
        age_s = job.ended_s - written_s if written_s else 0
        if way.gently or way.long_steps or age_s > EVERY_S + SLACK_S:
            found.append(f"keeps step {newest} of {logged}, {age_s:.1f} s old")
    if newest and not way.silent and f"checkpoints/step-{newest}" not in said:
        found.append(f"does not say that it keeps step {newest}")
    return found


def disturb(bench: Bench, way: Way, number: int, chance: random.Random) -> bool:
    """One stop and what becomes of it; prints a line. True when all is well."""
    whole = bench.undisturbed(way.ranks, way.long_steps)
    place = bench.folder / f"run-{number}"
    command = bench.command(way.ranks, way.long_steps, place)
    job = Job(command, place, bench.folder / f"run-{number}.log")
    if way.terminal:
        in_terminal(job)
    moment_s = chance.uniform(0, 0.9 * bench.lasts_s[way.ranks, way.long_steps])
    job.start()
    wait_for_moment(way, job, moment_s)
    moment_s = moment_s if not way.saving else -1
    way.act(job)
    code = job.wait()
    found = faults(way, job, code)
    kept = job.newest()
    rest = subprocess.run(
        [*command, "--resume"], capture_output=True, text=True, timeout=LIMIT_S, check=False
    )
    if rest.returncode != 0:
        found.append(
            f"resumed run ended with {rest.returncode}: {rest.stdout[-300:]}{rest.stderr[-300:]}"
        )
    elif hash_of(place) != whole:
        found.append(f"resumed run ended with parameters {hash_of(place)}, not {whole}")
    when = "while saving" if way.saving else f"after {moment_s:.2f} s"
    print(
        f"{number:3} {way.name:31} {when:14} exit {code:3}  keeps step {kept:3}  "
        f"{'; '.join(found) or 'resumed alike'}",
        flush=True,
    )
    return not found


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("program")
    parser.add_argument("--stops", type=int, default=30)
    parser.add_argument("--seed", type=int, default=1)
    words = parser.parse_args()
    os.environ.update(
        OMPI_ALLOW_RUN_AS_ROOT="1",
        OMPI_ALLOW_RUN_AS_ROOT_CONFIRM="1",
        OMPI_MCA_mpi_yield_when_idle="1",
    )
    ways = [way for way in WAYS if not way.terminal or shutil.which("tmux")]
    if len(ways) < len(WAYS):
        print("tmux is missing: nobody presses Ctrl-C")
    chance = random.Random(words.seed)
    with tempfile.TemporaryDirectory() as folder:
        bench = Bench(str(Path(words.program).resolve()), Path(folder))
        well = [disturb(bench, ways[i % len(ways)], i + 1, chance) for i in range(words.stops)]
    print(f"{sum(well)} of {len(well)} stops lost nothing")
    return 0 if all(well) else 1


if __name__ == "__main__":
    sys.exit(main())
