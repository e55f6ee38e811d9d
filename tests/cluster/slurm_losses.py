#!/usr/bin/env python3
"""slurm_losses.py LOCKSTEP: a job with three nodes and a spare loses nodes at random moments, on
the Slurm of slurm.sh.

Prints the steps lost and the seconds from each fault to the next step. Fails if a loss exceeds the
limits, if the job is requeued, or if its final hashes differ from those of an undisturbed run. The
batch host is spared, and a lost node is repaired once training continues.

    tests/cluster/slurm.sh --nodes 4 --default-timers -- \\
        tests/cluster/slurm_losses.py build/release/lockstep
"""

import argparse
import json
import random
import re
import statistics
import sys
import time

from slurm_rows import MINE, Job, prepare, submit, until, user

FAULTS = {  # the commands that cause and repair each
    "processes killed": ("kill_node {}", "power_on {}"),
    "link cut": ("set_link {} down", "set_link {} up"),
    "power off": ("power_off {}", "power_on {}"),
}
REPRODUCIBLE = (
    "--set train.reproducible=true --set batch.global=12 --set batch.microbatch=1 --set "
    "checkpoint.every_minutes=10"
)


def relaunches(job: Job) -> list[str]:
    """The node list of each relaunch."""
    return re.findall(r"relaunch \d+ on (\S+):", job.log())


def step_lines(job: Job) -> set[tuple[int, str]]:
    """A repeated step has another line, because its times differ."""
    lines = (job.run / "metrics.jsonl").read_text().split("\n")[:-1]
    return {(json.loads(line)["step"], line) for line in lines if '"event":"step"' in line}


def await_recovery(job: Job, relaunch: int) -> int:
    """Waits for the first step of that relaunch. Returns the steps lost, counting the one that the
    fault interrupted."""
    old: set[tuple[int, str]] = set()

    def relaunched() -> bool:
        old.update(step_lines(job))
        return len(relaunches(job)) >= relaunch

    until("a relaunch", relaunched)
    until("a step after the relaunch", lambda: step_lines(job) - old)
    return max(old)[0] + 2 - min(step_lines(job) - old)[0]


def finish_and_compare(job: Job) -> str:
    """Stops the job, and trains as many steps without faults. The learning rate is constant."""
    assert job.show("Restarts") == "0", "the job was requeued"
    user(f"scancel {job.number}")
    until("the final checkpoint", lambda: "exited with code 75" in job.log())
    ours = json.loads((job.run / "summary.json").read_text())
    ranks = re.findall(r"(?m)^ranks +(\d+) using", job.log())[0]
    reference = submit(
        "srun", f"--nodes 1 --nodelist n1 --ranks-per-node {ranks} {REPRODUCIBLE}", ours["steps"]
    )
    until("the undisturbed run", lambda: "exited with code 0" in reference.log(), 300)
    undisturbed = json.loads((reference.run / "summary.json").read_text())
    for key in ("parameter_hash", "state_hash"):
        assert ours[key] == undisturbed[key], (
            f"{key} is {ours[key]}, but {undisturbed[key]} in the undisturbed run"
        )
    return (
        f"not requeued; hash {ours['parameter_hash']} after {ours['steps']} steps, as in the "
        "undisturbed run"
    )


def measure(job: Job, arguments: argparse.Namespace) -> None:
    choice = random.Random(arguments.seed)
    results = []
    job.at_work()
    print(
        "loss | node | fault | steps lost, including the interrupted one | seconds to the next step"
    )
    for loss in range(arguments.losses):
        time.sleep(choice.uniform(0.5, 4))
        earlier = relaunches(job)
        nodes = user(f"scontrol show hostnames '{earlier[-1] if earlier else 'n[1-3]'}'").split()
        node = choice.choice([each for each in nodes if each != "n1"])
        name, (cause, repair) = list(FAULTS.items())[loss % len(FAULTS)]
        begun = time.monotonic()
        user(cause.format(node), root=True)
        results.append((await_recovery(job, len(earlier) + 1), time.monotonic() - begun))
        print(f"{loss + 1} | {node} | {name} | {results[-1][0]} | {results[-1][1]:.1f}", flush=True)
        if loss + 1 < arguments.losses:
            user(repair.format(node), root=True)
    if arguments.outlast:
        until("Slurm removes the node", lambda: job.show("NumNodes") == "3", 600)
        done = job.steps()
        until("further steps", lambda: job.steps() > done + 20)
        print("training continued when Slurm removed the last lost node from the job")
    assert len(relaunches(job)) == arguments.losses, "there were more relaunches than faults"
    print(finish_and_compare(job))
    steps, seconds = zip(*results)
    print(
        f"at most {max(steps)} step(s) lost; median {statistics.median(seconds):.1f} s, at most "
        f"{max(seconds):.1f} s"
    )
    assert max(steps) <= 1 and max(seconds) <= 30, "the limits are 1 step and 30 s"


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("lockstep")
    parser.add_argument("--losses", type=int, default=20)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--launcher", default="srun")
    parser.add_argument("--options", default="", help="further options for `lockstep slurm`")
    parser.add_argument(
        "--outlast", action="store_true", help="train on until Slurm notices the last loss"
    )
    arguments = parser.parse_args()
    prepare(arguments.lockstep)
    MINE.jobs = []
    job = submit(
        arguments.launcher,
        f"--nodes 3 --spare-nodes 1 --time 60 {REPRODUCIBLE} --set debug.step_ms=500 "
        f"{arguments.options}",
    )
    try:
        measure(job, arguments)
    except AssertionError as error:
        print(f"{job.log()}\nFAILED: {error}")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
