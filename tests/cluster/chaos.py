#!/usr/bin/env python3
"""chaos.py LOCKSTEP [--faults N] [--seed S]: breaks trainings on four emulated hosts at random
moments, and resumes them as a user would.

Ranks, hosts and the launcher are killed or stopped, links cut, the disk filled, checkpoints
damaged. Every run must end or continue by itself within its deadline, resume from the newest
complete checkpoint, and end with the parameters of an undisturbed run; after a lost host the
training continues without it. Prints a table; ends with 1 when a promise was broken, with 77 where
slow_link.sh cannot work.

    tests/cluster/chaos.py build/release/lockstep --faults 50

The control, `--faults 4 --keepalive no`: mpirun waits for a host behind a cut link, and the table
says that it hangs.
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
from dataclasses import dataclass, field
from pathlib import Path

from chaos_faults import FAULTS, Fault
from chaos_lab import OUTSIDE, Lab, Process, kept_step, namespaces

STEPS = 600
EVERY = 50  # steps between checkpoints
DEADLINE_S = 10
SLACK_S = 10  # what saving, ending and a busy machine may add
LATEST_S = 5  # a fault strikes at most so long after the ranks are there
DISK_MIB = 16
RECIPE = f"""model: {{name: gpt2, gpt2: {{layers: 1, heads: 2, width: 32, dropout: 0.1}}}}
data: {{files: [text.h5], context: 32}}
batch: {{global: 16, microbatch: 4}}
train: {{steps: {STEPS}, reproducible: true}}
optimizer: adamw
rate: {{peak: 0.003}}
run: {{log_every: 1, deadline_s: {DEADLINE_S}}}
checkpoint: {{every_steps: {EVERY}, keep: 3}}
"""
# mpirun notices a cut link before the ranks' deadline. Else it waits for the daemon behind that
# link to end its ranks.
KEEPALIVE = {"time": "3", "intvl": "1", "probes": "4"}
# What tells a user why the run ended, the most telling first.
MESSAGES = [
    re.compile(each, re.MULTILINE)
    for each in (
        r"^lockstep: (.*)",
        r"ORTE (?:has lost|was unable).*",
        r"noticed that (process.*)",
        r"asked to stop by [^;]*",
        r"^done after \d+ steps",
    )
]


@dataclass
class Life:
    """One start of a training, until it ends."""

    run: Path
    ranks: int
    log: Path
    process: subprocess.Popen[bytes]
    began: int  # the newest whole checkpoint before it
    written: int = 0
    written_s: float = field(default_factory=time.monotonic)

    def text(self) -> str:
        return self.log.read_text(errors="replace")

    def steps(self) -> list[int]:
        return [int(each) for each in re.findall(r"^step +(\d+)/", self.text(), re.MULTILINE)]

    def last_step(self) -> int:
        return max(self.steps(), default=self.began)

    def silence_s(self) -> float:
        """Seconds since it wrote to the terminal."""
        if (written := self.log.stat().st_size) != self.written:
            self.written, self.written_s = written, time.monotonic()
        return time.monotonic() - self.written_s

    def is_done(self) -> bool:
        outcome = self.run / "outcome.json"
        return outcome.exists() and json.loads(outcome.read_text())["status"] == "done"

    def message(self) -> str:
        found = next(filter(None, (each.search(self.text()) for each in MESSAGES)), None)
        killed = "Killed" if self.process.returncode == -signal.SIGKILL else "nothing was said"
        return found[found.re.groups].replace(f"{self.run}", "RUN") if found else killed


@dataclass
class Strike:
    """What happened to a life."""

    fault: Fault
    place: str
    step: int
    time_s: float

    def must_be_outlived(self, last_step: int) -> bool:
        """On a full disk a run neither begins nor is done."""
        return self.fault.brief and not (self.fault.fills and last_step in (0, STEPS))


def log_faults(file: Path, starts: set[int]) -> list[str]:
    """Returns the problems in the metrics.jsonl of a finished training, which must have each step
    once. A killed run may have saved its last step without logging it, so the steps from which runs
    resumed may be missing."""
    steps = []
    for line in file.read_text().splitlines():
        try:
            event = json.loads(line)
        except ValueError:
            return [f"a line of {file.name} is torn: {line[:80]}"]
        if event["event"] == "step":
            steps.append(event["step"])
    missing = sorted(set(range(1, STEPS + 1)) - set(steps) - starts)
    twice = len(steps) - len(set(steps))
    return (
        [f"{file.name} has {twice} steps twice, and lacks {missing[:5]}"]
        if missing or twice
        else []
    )


def judge(life: Life, strike: Strike | None, whole: str, starts: set[int]) -> list[str]:
    """Which promises the run broke."""
    wrong, steps, last, saved = [], life.steps(), life.last_step(), kept_step(life.run)
    if steps and steps[0] != life.began + 1:
        wrong.append(f"it went on from step {steps[0] - 1}, not {life.began}")
    if life.is_done():
        ended = json.loads((life.run / "summary.json").read_text())["parameter_hash"]
        if ended != whole:
            wrong.append(f"its parameters are {ended}, not {whole}")
        wrong += log_faults(life.run / "metrics.jsonl", starts)
    elif not strike or strike.must_be_outlived(max(steps, default=0)):
        wrong.append("it did not outlive that")
    unsaved = last - strike.step if strike and strike.fault.fills else 0
    if last - saved > 2 * EVERY + unsaved:  # training goes on while a checkpoint is written
        wrong.append(f"step {last} was done, only step {saved} is saved")
    return wrong


class Bench:
    """The lab, the program, and the hosts that are left."""

    def __init__(self, program: str, folder: Path) -> None:
        self.lab, self.program, self.folder = Lab(folder / "disk"), program, folder
        self.starts, self.hosts = 0, sorted(self.lab.hosts.values())

    def start(self, run: Path) -> Life:
        """On four hosts, or on two when one was lost."""
        if len(self.hosts) < 2:
            self.repair()
        self.starts += 1
        ranks = 4 if len(self.hosts) == 4 else 2
        log = self.folder / f"start-{self.starts}.log"
        command = [
            "mpirun",
            "-n",
            str(ranks),
            "--host",
            ",".join(self.hosts[:ranks]),
            self.program,
            "train",
            "recipe.yaml",
            "--run-dir",
            str(run),
            "--resume",
        ]
        with log.open("wb") as out:
            process = subprocess.Popen(
                command,
                stdout=out,
                stderr=subprocess.STDOUT,
                cwd=self.folder,
                start_new_session=True,
            )
        return Life(run, ranks, log, process, kept_step(run))

    def repair(self) -> None:
        self.lab.repair_links()
        self.hosts = sorted(self.lab.hosts.values())

    def disturb(self, life: Life, fault: Fault, chance: random.Random) -> Strike | None:
        """Strikes at a random moment after all ranks are there; none when the run is done
        before."""
        wait_s, since_s = chance.uniform(0, LATEST_S), time.monotonic()
        while (
            life.process.poll() is None
            and life.silence_s() < DEADLINE_S
            and time.monotonic() < since_s + wait_s
        ):
            if len(self.lab.ranks()) < life.ranks:
                since_s = time.monotonic()
            time.sleep(0.01)
        step = life.last_step()
        if len(self.lab.ranks()) < life.ranks or step == STEPS:
            return None
        time_s = time.monotonic()
        strike = Strike(fault, fault.strike(self.lab, chance), step, time_s)
        if fault.loses_host:
            self.hosts.remove(strike.place)
        return strike

    def left(self) -> list[Process]:
        """What is left of a run. Open MPI's own daemon behind a cut link holds up nobody."""
        return [
            each
            for each in self.lab.processes()
            if each.program != "orted" or each.host in self.hosts
        ]

    def outlast(self, life: Life) -> list[str]:
        """Waits until nothing of the run is left."""
        wrong = []
        while life.process.poll() is None or self.left():
            if life.silence_s() > DEADLINE_S + SLACK_S:
                wrong = [
                    "it hangs: "
                    + ", ".join(f"{each.program} on {each.host}" for each in self.lab.processes())
                ]
                self.lab.clear()
            time.sleep(0.02)
        self.lab.clear()
        self.lab.empty_disk()
        return wrong


@dataclass
class Table:
    """A row for each fault, and totals."""

    rows: int = 0
    broken: int = 0
    lost: int = 0
    longest_s: float = 0

    def add(self, life: Life, strike: Strike | None, took_s: float, wrong: list[str]) -> None:
        lost, code = max(0, life.last_step() - kept_step(life.run)), life.process.returncode
        self.rows += strike is not None
        self.broken += bool(wrong)
        self.lost += lost
        self.longest_s = max(self.longest_s, took_s)
        fault = (
            f"{strike.fault.name}{strike.place and f' ({strike.place})'} | step {strike.step}"
            if strike
            else "none | "
        )
        print(
            f"{self.rows:2} | {fault} | {code if code >= 0 else 128 - code} | "
            f"{life.message()[:120]} | {lost} | {took_s:.1f} | {'; '.join(wrong) or 'right'}",
            flush=True,
        )
        if wrong:
            print(
                "".join(
                    f"     {line}\n"
                    for line in life.text().splitlines()
                    if not line.startswith("step ")
                )[-3000:],
                flush=True,
            )


def training(
    bench: Bench, run: Path, whole: str, faults: list[Fault], seed: int, table: Table
) -> None:
    """Disturbs and resumes one training until it is done. Removes each fault that struck from
    `faults`."""
    done, starts = False, set[int]()
    while not done:
        # Each start has its own seed, so a fault that came too late gets another moment.
        life, chance = bench.start(run), random.Random(f"{seed} {bench.starts}")
        strike = bench.disturb(life, faults[0], chance) if faults else None
        wrong = bench.outlast(life)
        took_s = time.monotonic() - (strike.time_s if strike else life.written_s)
        starts |= {life.began - 1, life.began}  # two steps can be in flight
        wrong += judge(life, strike, whole, starts)
        done = life.is_done() or strike is None
        if strike and strike.fault.after and not done:
            strike.place += ", " + strike.fault.after(run, chance)
        if strike or wrong:
            table.add(life, strike, took_s, wrong)
        if strike:
            faults.pop(0)


def inside(program: str, folder: Path, count: int, seed: int) -> int:
    """In the lab: first an undisturbed training, then the others."""
    bench, table = Bench(program, folder), Table()
    choice = random.Random(7)
    (folder / "text.txt").write_text(
        "".join(choice.choice("to be or not that is the question\n") for _ in range(100_000))
    )
    (folder / "recipe.yaml").write_text(RECIPE)
    making = [program, "data", "import", "text", "--input", "text.txt", "--output", "text.h5"]
    subprocess.run(making, cwd=folder, check=True, stdout=subprocess.DEVNULL)
    calm = bench.start(folder / "disk/calm")
    bench.outlast(calm)
    whole = json.loads((calm.run / "summary.json").read_text())["parameter_hash"]
    faults = [FAULTS[i % len(FAULTS)] for i in range(count)]
    random.Random(seed).shuffle(faults)
    print(
        "no | fault | when | exit code | message | steps lost | seconds until the end | verdict",
        flush=True,
    )
    trainings = 0
    while faults:
        trainings += 1
        bench.repair()
        training(bench, folder / f"disk/{trainings}", whole, faults, seed, table)
        shutil.rmtree(folder / f"disk/{trainings}")
    print(
        f"{table.rows} faults in {trainings} trainings with {bench.starts - 1} starts: "
        f"{table.lost} steps lost, the longest end took {table.longest_s:.1f} s, {table.broken} "
        "broke a promise"
    )
    return 1 if table.broken else 0


def enter(folder: str) -> int:
    """Runs this script in the lab, with a small disk that all its hosts see."""
    slow_link = str(Path(__file__).with_name("slow_link.sh"))
    if (code := subprocess.run([slow_link, "--check"], check=False).returncode) != 0:
        return code
    os.environ[OUTSIDE] = namespaces()
    mount = f'mount -t tmpfs -o size={DISK_MIB}m tmpfs {folder}/disk && exec "$@"'
    lab = [
        slow_link,
        "--hosts",
        "4",
        "--mbit",
        "0",
        "--",
        sys.executable,
        *sys.argv,
        "--folder",
        folder,
    ]
    return subprocess.run(
        ["unshare", "--mount", "bash", "-c", mount, "chaos", *lab], check=False
    ).returncode


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("program")
    parser.add_argument("--faults", type=int, default=50)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--keepalive", choices=["yes", "no"], default="yes")
    parser.add_argument("--folder", type=Path, help=argparse.SUPPRESS)
    words = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # ends the lab too
    if words.folder:
        if words.keepalive == "yes":
            os.environ.update(
                {f"OMPI_MCA_oob_tcp_keepalive_{key}": value for key, value in KEEPALIVE.items()}
            )
        return inside(str(Path(words.program).resolve()), words.folder, words.faults, words.seed)
    with tempfile.TemporaryDirectory() as folder:
        (Path(folder) / "disk").mkdir()
        return enter(folder)


if __name__ == "__main__":
    sys.exit(main())
