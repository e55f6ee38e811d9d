#!/usr/bin/env python3
"""slurm_sites.py LOCKSTEP: every way of stopping a job costs no step, whatever the site's settings.

The jobs save only when they are stopped. CMakeLists.txt runs this with several settings of
slurm.sh:

    tests/cluster/slurm.sh --partition GraceTime=0 -- \\
        python3 tests/cluster/slurm_sites.py build/release/lockstep
"""

import argparse
import contextlib
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from slurm_rows import (
    HOME,
    LAB,
    MINE,
    PATIENCE_S,
    Job,
    Row,
    judge,
    prepare,
    ranks_of,
    submit,
    until,
    user,
)

SLOW = "--set debug.step_ms=500 --set checkpoint.every_minutes=10"
# It neither replaces itself with the command nor passes signals on.
APPTAINER = """#!/bin/bash
shift
while [[ $1 == -* ]]; do [ "$1" != --bind ] || shift; shift; done
shift
"$@"
exit $?
"""
# This stand-in for the srun of Pyxis runs the job step without the container.
PYXIS_SRUN = """#!/bin/bash
for word; do [[ $word == --container-* ]] || words+=("$word"); done
PATH=${PATH#*:} exec srun "${words[@]}"
"""
SCRIPT = """import signal, sys, time
from pathlib import Path
import torch, torch.distributed as dist

dist.init_process_group("gloo")
weight = torch.zeros(1, requires_grad=True)
optimizer = torch.optim.SGD([weight], lr=1)
stops = []
signal.signal(signal.SIGTERM, lambda *_: stops.append(1))
step = 0
while not stops:
    dist.barrier()
    time.sleep(0.5)
    optimizer.step()
    step += 1
    Path(sys.argv[1], "done.log").write_text(str(step))
Path(sys.argv[1], f"saved-{dist.get_rank()}.pt").write_text(str(step))
"""

Event = Callable[[Job], object]
Check = Callable[[Event, str], str]
Submit = Callable[[str, str], Job]


def scancel(options: str) -> Event:
    return lambda job: user(f"scancel {options} {job.number}", root=True)


def preemption(jobs: int) -> Event:
    together = threading.Barrier(jobs)

    def event(job: Job) -> None:
        if together.wait(2 * PATIENCE_S) == 0:
            user(
                "sbatch --partition urgent --nodes 3 --exclusive --output /dev/null --wrap 'sleep "
                "1'"
            )

    return event


def stop(job: Job, event: Event) -> float:
    """Returns how long the ranks took. Waiting for the end of the grace time would take 20 s."""
    event(job)
    begun = time.monotonic()
    until("a clean stop", lambda: "exited with code 75" in job.log(), 18)
    return time.monotonic() - begun


def submit_from_image(launcher: str, options: str) -> Job:
    """Submits a batch script that was written by a lockstep that does not exist on the nodes, and
    returns the job."""
    script = HOME / f"image-{threading.get_ident()}.sh"
    text = user(f"./lockstep slurm q.yaml --nodes 2 --launcher {launcher} {options}")
    script.write_text(text.replace(f"({HOME}/lockstep)", "(/only/in/the/image)"))
    assert "supervisor=(/only/in/the/image)" in script.read_text()
    MINE.jobs.append(Job(user(f"sbatch --parsable {script}").strip()))
    return MINE.jobs[-1]


def trains(
    event: Event, launcher: str, options: str = "", requeued: bool = True, start: Submit = submit
) -> str:
    job = start(launcher, f"{SLOW} {options}")
    job.at_work()
    took = stop(job, event)
    done = job.steps()
    assert job.saved() == done, f"step {done} was done, step {job.saved()} is saved"
    return f"saved step {done} after {took:.0f} s" + ("; " + job.goes_on(done) if requeued else "")


def runs_script(lockstep: Path, event: Event, launcher: str, options: str = "") -> str:
    """The job is root's, whose Python may be private."""
    out = HOME / f"script-{threading.get_ident()}-{time.monotonic_ns()}"
    out.mkdir()
    options += f" --nodes 2 --launcher {launcher} -J q --checkpoints {out} --submit --parsable"
    job = Job(user(f"{lockstep} slurm {options} -- script.py {out}", root=True).strip())
    MINE.jobs.append(job)
    until("the first steps", (out / "done.log").exists, 2 * PATIENCE_S)
    took = stop(job, event)
    done, *saved = (path.read_text() for path in sorted(out.iterdir()))
    assert saved == [done] * 2, f"step {done} was done, the ranks saved {saved}"
    until("the requeue", lambda: job.show("Restarts") == "1")
    return f"saved step {done} after {took:.0f} s"


def not_requeued(launcher: str) -> str:
    said = trains(scancel("--signal=USR1"), launcher, "--no-requeue --doctor", requeued=False)
    job = MINE.jobs[-1]
    until("the end", lambda: job.show("ExitCode") == "75:0")
    assert "the job has Requeue=0" in job.log(), "lockstep doctor did not report it"
    assert f"lockstep slurm --run-dir runs/q-{job.number} --submit" in job.log(), (
        "the log has no remedy"
    )
    return said


def add_worker(job: Job, rank: int) -> None:
    """Adds a large process to the rank's cgroup, like a data loader worker. Slurm waits a second
    for it to die."""
    for members in LAB.glob(f"cgroup/**/job_{job.number}/step_*/**/cgroup.procs"):
        with contextlib.suppress(FileNotFoundError):  # a step has ended
            if str(rank) in members.read_text().split():
                code = "import time; memory = b'x' * 2**28; print(flush=True); time.sleep(60)"
                worker = subprocess.Popen([sys.executable, "-c", code], stdout=subprocess.PIPE)
                worker.stdout.readline()
                members.write_text(str(worker.pid))
                return


def loses_ranks(victims: int, launcher: str) -> str:
    """Checks the relaunch after `victims` ranks are lost, with one rank per node. Between the
    exchanges of a local rule, a survivor notices the loss only after its step."""
    job = submit(
        launcher, f"{SLOW} --set debug.step_ms=3000 --set sync.name=local_sgd --set sync.period=50"
    )
    until("the first step", job.steps)
    ranks = ranks_of(job)
    add_worker(job, ranks[0])
    done = job.steps()
    until("the start of a step", lambda: job.steps() > done)
    for rank in ranks[:victims]:
        os.kill(rank, signal.SIGKILL)
    until("a relaunch", lambda: "relaunch 1" in job.log(), 30)
    said = next(line for line in job.log().splitlines() if "relaunch 1" in line)
    assert ("from step-" in said) == (victims == 1), said
    return said


def rows(lockstep: Path, with_scripts: bool) -> list[Row]:
    script = partial(runs_script, lockstep)
    container = f"--apptainer {HOME}/q.yaml --setup 'PATH={HOME}/bin:$PATH'"
    pyxis = f"--pyxis image --setup 'PATH={HOME}/pyxis:{HOME}/bin:$PATH'"
    in_image = partial(trains, start=submit_from_image)
    read_only = (
        f"--set allreduce.name=auto --set allreduce.auto.cache=true --setup 'export HOME={LAB}/log'"
    )
    usr1 = scancel("--signal=USR1")
    term = scancel("--full --signal=TERM")
    cancelled_in_image = partial(in_image, scancel(""), requeued=False)
    preempt = preemption(5 if with_scripts else 3)
    found = [
        Row("signals", f"scancel {options}", partial(trains, scancel(options)))
        for options in (
            "--signal=USR1",
            "--signal=TERM",
            "--signal=INT",
            "--full --signal=TERM",
            "--batch --signal=TERM",
        )
    ]
    found += [
        Row("signals", "scancel", partial(trains, scancel(""), requeued=False)),
        Row(
            "signals",
            "one node: mpirun starts no job step",
            partial(trains, usr1, options="--nodes 1"),
            ("mpirun",),
        ),
        Row(
            "signals", "a container that swallows signals", partial(trains, usr1, options=container)
        ),
        Row("images", "only in the image: Apptainer", partial(in_image, usr1, options=container)),
        Row(
            "images", "only in the image: pyxis", partial(in_image, usr1, options=pyxis), ("srun",)
        ),
        Row(
            "images",
            "only in the image: pyxis, TERM",
            partial(in_image, term, options=pyxis),
            ("srun",),
        ),
        Row(
            "images",
            "only in the image: pyxis, scancel",
            partial(cancelled_in_image, options=pyxis),
            ("srun",),
        ),
        Row("settings", "--export=NONE", partial(trains, usr1, options="--export=NONE")),
        Row("settings", "a read-only home", partial(trains, usr1, options=read_only), ("srun",)),
        Row("settings", "a job that must not be requeued", not_requeued, ("srun",)),
        Row("settings", "the only rank of a node is killed", partial(loses_ranks, 1)),
        Row("settings", "all ranks are killed", partial(loses_ranks, 2), ("srun",)),
        Row("preemption", "preemption", partial(trains, preempt)),
        Row(
            "preemption",
            "preemption in that container",
            partial(trains, preempt, options=container),
            ("srun",),
        ),
    ]
    if with_scripts:
        found.append(
            Row("preemption", "script with a SIGTERM handler: preemption", partial(script, preempt))
        )
        found.append(
            Row(
                "signals",
                "script with a SIGTERM handler: scancel --signal=USR1",
                partial(script, usr1),
            )
        )
    return found


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("lockstep", type=Path)
    parser.add_argument("--groups", default="signals,images,settings,preemption")
    parser.add_argument(
        "--only", default="", help="rows whose name has this text; not for preemption"
    )
    parser.add_argument("--scripts", action="store_true", help="also PyTorch scripts")
    arguments = parser.parse_args()
    prepare(str(arguments.lockstep))
    (HOME / "script.py").write_text(SCRIPT)
    (HOME / "bin").mkdir()
    (HOME / "bin/lockstep").symlink_to("../lockstep")
    (HOME / "pyxis").mkdir()
    for name, text in ("bin/apptainer", APPTAINER), ("pyxis/srun", PYXIS_SRUN):
        (HOME / name).write_text(text)
        (HOME / name).chmod(0o755)
    every = rows(arguments.lockstep.resolve(), arguments.scripts)
    right = []
    for group in arguments.groups.split(","):
        until("the end of all jobs", lambda: not user("squeue --noheader"))
        chosen = [row for row in every if row.group == group and arguments.only in row.expected]
        with ThreadPoolExecutor(5) as pool:
            right += pool.map(
                lambda pair: judge(*pair), [(row, each) for row in chosen for each in row.launchers]
            )
    print(f"{sum(right)} of {len(right)} are right")
    return 0 if right and all(right) else 1


if __name__ == "__main__":
    sys.exit(main())
