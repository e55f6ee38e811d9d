#!/usr/bin/env python3
"""slurm_elastic.py LOCKSTEP [ROW...]: jobs that lose nodes, with srun and mpirun at once. Checks
outcomes; slurm_losses.py measures times.

tests/cluster/slurm.sh --gpus 4 -- tests/cluster/slurm_elastic.py build/release/lockstep
"""

import re
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from slurm_losses import REPRODUCIBLE, await_recovery, finish_and_compare, relaunches
from slurm_rows import (
    HOME,
    LAUNCHERS,
    MINE,
    TOGETHER,
    Job,
    Row,
    judge,
    prepare,
    submit,
    until,
    user,
)

PACED = f"{REPRODUCIBLE} --set debug.step_ms=300"
# This script replaces the program on one node, and reports a GPU fault as the trainer does. The
# fourth argument is the run directory.
BROKEN_GPU = r"""#!/bin/sh
[ "$(uname -n)" = n1 ] || exec ./lockstep "$@"
echo '{"status": "failed", "exit_code": 77, "failed_host": "n1"}' >"$4/outcome.json"
exit 77
"""


def once(command: str) -> None:
    """One fault for the jobs of both launchers."""
    if TOGETHER.wait() == 0:
        user(command, root=True)


def submit_with(program: str, launcher: str, options: str) -> Job:
    """A job whose ranks run the shell script `program`."""
    (HOME / f"{launcher}-rank").write_text(program)
    script = user(
        f"./lockstep slurm q.yaml --launcher {launcher} {PACED} --setup 'export "
        f"XDG_STATE_HOME=$PWD/state' {options}"
    )
    (HOME / f"{launcher}.sh").write_text(
        re.sub(r"(?m)^program=.*", f"program=(sh {launcher}-rank)", script)
    )
    MINE.jobs.append(Job(user(f"sbatch --parsable {launcher}.sh").strip()))
    return MINE.jobs[-1]


def shrinks(launcher: str) -> str:
    job = submit(
        launcher,
        f"--nodes 1-2 --spare-nodes 1 --gpus-per-node 2 --cpus-per-rank 1 --set device=cpu {PACED}",
    )
    job.at_work()
    for relaunch, (fault, nodes) in enumerate(
        [("power_off n2", "n[1,3]"), ("kill_node n3", "n1")], 1
    ):
        once(fault)
        lost = await_recovery(job, relaunch)
        assert lost <= 1 and relaunches(job)[-1] == nodes, (
            f"{fault}: {lost} steps lost, relaunched on {relaunches(job)}"
        )
    return finish_and_compare(job)


def starting(launcher: str) -> str:
    slow = '[ "$(uname -n)" != n2 ] || { touch "$4/waiting"; sleep 600; }; exec ./lockstep "$@"'
    job = submit_with(slow, launcher, "--nodes 2 --spare-nodes 1")
    until("the launch", (job.run / "waiting").exists)
    once("power_off n2")
    job.at_work()
    assert relaunches(job) == ["n[1,3]"]
    return finish_and_compare(job)


def broken_gpu(launcher: str) -> str:
    spare, alone = (
        submit_with(BROKEN_GPU, launcher, f"--nodes 2 --spare-nodes {count}") for count in (1, 0)
    )
    spare.at_work()
    assert relaunches(spare) == ["n[2-3]"] and spare.show("Restarts") == "0"
    assert (HOME / "state/lockstep/bad-nodes").read_text().startswith("n1 ")
    alone.at_work()
    assert "too few healthy nodes" in alone.log() and alone.show("NodeList") == "n[2-3]"
    return "replaced by the spare; without one, requeued on other nodes"


def batch_host(launcher: str) -> str:
    job = submit(launcher, f"--nodes 1-2 {PACED} --setup 'export LOCKSTEP_PROBE_S=1'")
    job.at_work()
    once("power_off n1")
    until("the requeue", lambda: job.show("Restarts") == "1")
    return job.goes_on(2)


def checked(launcher: str) -> str:
    options = (
        "--doctor --export=NONE --setup 'export DATA=text.h5' --set 'data.files=[$DATA]' "
        "--spare-nodes 1"
    )
    job = submit(launcher, options, steps=3)
    until("the end", lambda: job.show("JobState") in ("COMPLETED", "FAILED"))
    assert job.show("ExitCode") == "0:0" and "passed: ready to run a job" in job.log()
    return "trained"


def rejected(launcher: str) -> str:
    """Checks that a config error ends the job with exit code 2 and no relaunch. The launchers that
    tolerate failures lose the exit code, and the error precedes outcome.json."""
    job = submit_with('exec ./lockstep "$@" --set rate.peek=1', launcher, "--nodes 2")
    until("the end", lambda: job.show("JobState") in ("COMPLETED", "FAILED"))
    assert job.show("ExitCode") == "2:0" and not relaunches(job) and "rate.peak" in job.log()
    return "exit code 2"


ROWS = [
    Row("doctor", "doctor and slurm.setup with --export=NONE", checked),
    Row("error", "config error: no relaunch", rejected),
    Row("shrinks", "lost nodes: the spare is used, then the job shrinks", shrinks),
    Row("starting", "node lost during MPI_Init: the spare is used", starting),
    Row("gpu", "GPU fault on the batch host: the node is retired", broken_gpu),
    Row("batch", "lost batch host: requeued", batch_host),
]


def main() -> int:
    prepare(sys.argv[1])
    right: list[bool] = []
    for row in ROWS:
        if sys.argv[2:] and row.group not in sys.argv[2:]:
            continue
        TOGETHER.reset()
        user('for n in n1 n2 n3; do pgrep -xf "slurmd -D -N $n" || power_on $n; done', root=True)
        until(
            "three idle nodes",
            lambda: user("sinfo --noheader --partition debug --format '%D %t'") == "3 idle\n",
        )
        with ThreadPoolExecutor() as pool:
            right += pool.map(partial(judge, row), LAUNCHERS)
    return 0 if right and all(right) else 1


if __name__ == "__main__":
    sys.exit(main())
