#!/usr/bin/env python3
"""survivors.py LOCKSTEP [--kills N]: the heartbeat and the rescue checkpoint.
Run it under `slow_link.sh --hosts 2 --ranks-per-host 2`.

An outage of the heartbeat's connections alone must not end a job. After a killed rank or a cut
link, a survivor must save the last step, and the resumed run must end with the parameters of an
undisturbed one.
"""

import argparse
import json
import os
import random
import re
import signal
import subprocess
import tempfile
import time
from pathlib import Path

TIMEOUT_S = 3
RECIPE = """model: {name: mlp}
data: {files: [weather.h5], generate: weather}
batch: {global: 16, microbatch: 4}
train: {steps: 1000000, reproducible: true}
rate: {peak: 0.001}
eval: {microbatches: 1}
run: {log_every: 1}
"""


def on(host, command):
    return subprocess.run(["on", host, command], check=True, capture_output=True, text=True).stdout


def wait_for(condition, what):
    end = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < end, (
            f"timed out waiting for {what}:\n{Path('log').read_text()[-3000:]}"
        )
        time.sleep(0.02)


class Launch:
    def __init__(self, program, *settings, run="run", timeout=TIMEOUT_S):
        self.run = Path(run)
        command = [
            "mpirun",
            "--enable-recovery",
            "-n",
            "4",
            "-x",
            f"LOCKSTEP_HEARTBEAT_TIMEOUT={timeout}",
            program,
        ]
        command += [
            "train",
            "recipe.yaml",
            "--run-dir",
            run,
            "--resume",
            *(f"--set={each}" for each in settings),
        ]
        with open("log", "w") as log:
            self.process = subprocess.Popen(
                command, stdout=log, stderr=subprocess.STDOUT, stdin=subprocess.DEVNULL
            )

    def step(self):
        return max(
            map(int, re.findall(r"^step +(\d+)/", Path("log").read_text(), re.MULTILINE)), default=0
        )

    def advance(self):
        for _ in range(3):
            last = self.step()
            wait_for(lambda before=last: self.step() > before, "the next step")

    def ranks(self):
        found = {}
        for process in Path("/proc").glob("[0-9]*"):
            try:
                rank = re.search(rb"OMPI_COMM_WORLD_RANK=(\d+)", (process / "environ").read_bytes())
            except OSError:
                continue
            if rank:
                found[int(rank[1])] = int(process.name)
        return found

    def expect_rescue(self, what, hosts):
        wait_for(lambda: not self.ranks(), "the survivors to exit")
        self.process.kill()
        self.process.wait()
        outcome = json.loads((self.run / "outcome.json").read_text())
        saved = max((int(each.name[5:]) for each in self.run.glob("checkpoints/step-*")), default=0)
        print(f"{what}: step {self.step()} logged, {saved} saved; {outcome['reason']}", flush=True)
        assert saved >= self.step() - 1 and outcome["exit_code"] == 4, Path("log").read_text()[
            -3000:
        ]
        assert outcome["failed_host"] in hosts and not list(self.run.glob(".rescue-*")), outcome

    def summary(self):
        self.process.wait(300)
        return json.loads((self.run / "summary.json").read_text())


def heartbeat_ports(host):
    """MPI's connections have no keepalive timer."""
    lines = [
        line.split()
        for line in on(host, "ss -Htnpo").splitlines()
        if "lockstep" in line and "keepalive" in line
    ]
    return [line[3].split(":")[1] for line in lines if not line[3].startswith("127.")]


def outage_then_cut(program):
    launch = Launch(program, "debug.step_ms=100")
    launch.advance()
    ports = heartbeat_ports("n2")
    assert len(ports) == 2, ports
    for verb in ("add", "del"):  # a rank pauses during the outage, and again after it
        for port in ports:
            on("n2", f"ip rule {verb} ipproto tcp sport {port} blackhole")
        time.sleep(TIMEOUT_S + 2)
        paused = launch.ranks()[3]
        os.kill(paused, signal.SIGSTOP)
        time.sleep(TIMEOUT_S + 2)
        os.kill(paused, signal.SIGCONT)
        launch.advance()
    print("heartbeat outage and paused rank: training continues", flush=True)
    subprocess.run(["ip", "link", "set", "port2", "down"], check=True)
    launch.expect_rescue("link cut", ("n1", "n2"))  # each side reports the other
    subprocess.run(["ip", "link", "set", "port2", "up"], check=True)
    return launch.step()


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=os.path.abspath)
    parser.add_argument("--kills", type=int, default=2)
    args = parser.parse_args()
    if not os.environ.get("LOCKSTEP_SLOW_LINK"):
        parser.error("this test kills processes and cuts links, so it runs only under slow_link.sh")
    chance = random.Random(1)
    with tempfile.TemporaryDirectory() as directory:
        os.chdir(directory)
        Path("recipe.yaml").write_text(RECIPE)
        for kill in range(args.kills):
            launch, rank = Launch(args.program), -kill % 4
            launch.advance()
            time.sleep(chance.uniform(0, 0.1))
            os.kill(launch.ranks()[rank], signal.SIGKILL)
            launch.expect_rescue(f"rank {rank} killed", (f"n{rank // 2 + 1}",))
        steps = f"train.steps={outage_then_cut(args.program) + 40}"
        launch = Launch(args.program, steps, "debug.step_ms=50", timeout=0)
        launch.advance()
        assert not heartbeat_ports("n2"), "the heartbeat is off"
        summary, calm = launch.summary(), Launch(args.program, steps, run="calm").summary()
        print(
            {key: summary[key] for key in ("restarts", "lost_steps", "goodput", "parameter_hash")}
        )
        assert summary["parameter_hash"] == calm["parameter_hash"]
        assert (
            summary["lost_steps"] <= summary["restarts"] == args.kills + 1 and calm["restarts"] == 0
        )


if __name__ == "__main__":
    main()
