#!/usr/bin/env python3
"""replicas.py LOCKSTEP FIRST-LAST|cost: three hosts train FSDP2, and save every minute.

    tests/cluster/slow_link.sh --hosts 3 --mbit 40 -- tests/cluster/replicas.py LOCKSTEP 0-9

That link carries one host's shard in 2 s. In each trial, a drawn host is killed with its disk, at a
drawn moment after the first replication. The job must resume with each rank's saved weights, no
earlier than `lockstep watch` has promised, and lose at most two intervals.

`cost` instead times the steps of four minutes with replicas and without, twice each.
"""

import importlib.util
import random
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from disks_lab import HERE, Host, Launch
from hosts_lab import wait_until

SCRIPT = HERE / "replicas_script.py"
OPTIONS = "--run-dir=run", "--checkpoints=ckpt", "--on-restart={checkpoint}"
INTERVAL_S = 60
TEXT = dict(capture_output=True, text=True, stdin=subprocess.DEVNULL)


def promised_step(program, host):
    watch = ["on", host.name, f"cd {host.work} && {program} watch --once run"]
    found = re.search(r"return the job to step (\d+)", subprocess.run(watch, **TEXT).stdout)
    return int(found[1]) if found else 0


def trial(seed, program, hosts):
    draw = random.Random(seed)
    launch = Launch(program, hosts, *OPTIONS, SCRIPT, INTERVAL_S, 99)
    launch.await_text("saved step")
    wait_until(lambda: time.sleep(1) or promised_step(program, hosts[0]), "the first replication")
    time.sleep(draw.uniform(0, 2.2 * INTERVAL_S))
    lost, promised = draw.randrange(len(hosts)), promised_step(program, hosts[0])
    launch.kill(lost)
    killed_at = time.time()
    _, before = launch.finish()
    hosts[lost].replace()
    codes, after = Launch(program, hosts, *OPTIONS, SCRIPT, INTERVAL_S, 0).finish()
    assert set(codes) == {0}, after
    resumed = [re.search(r"begins at (step (\d+) with \S+)", each) for each in after]
    saves = [re.search(rf"saved {re.escape(a[1])} at (\S+)", b) for a, b in zip(resumed, before)]
    assert all(saves), (before, after)
    lost_s, step = killed_at - float(saves[0][1]), int(resumed[0][2])
    print(f"{seed}: {hosts[lost].name} lost; step {step}, {lost_s:.0f} s earlier", flush=True)
    assert lost_s <= 2 * INTERVAL_S and step >= promised, (promised, before, after)


def step_s(program, hosts, options):
    codes, logs = Launch(program, hosts, *options, SCRIPT, INTERVAL_S, 3).finish()
    assert set(codes) == {0}, logs
    return float(re.search(r"(\S+) s per step", logs[0])[1])


def main():
    if importlib.util.find_spec("torch") is None:
        sys.exit(77)
    program = Path(sys.argv[1]).absolute()
    with tempfile.TemporaryDirectory() as root:
        (work := Path(root, "work")).mkdir()
        hosts = [Host(number, work, program, size="200m") for number in (1, 2, 3)]
        for host in hosts:
            host.connect()
        first, last = (0, 3) if sys.argv[2] == "cost" else map(int, sys.argv[2].split("-"))
        for seed in range(first, last + 1):
            for host in hosts:
                host.replace()
            if sys.argv[2] != "cost":
                trial(seed, program, hosts)
                continue
            name, options = ("with", OPTIONS) if seed % 2 else ("without", OPTIONS[:1])
            print(f"{name} replicas: {step_s(program, hosts, options)} s per step", flush=True)
        for host in hosts:
            host.server.communicate("\n")


if __name__ == "__main__":
    main()
