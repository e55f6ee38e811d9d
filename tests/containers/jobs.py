"""jobs.py IMAGES PYTHON: an ordinary user's commands in the images of prepare.sh. run.sh starts it
under slurm.sh.

PYTHON is the host's interpreter with the images' PyTorch, for the native runs. The group `start`
only measures.
"""

import argparse
import re
import shutil
import statistics
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import torch
from slurm_rows import HOME, LAB, MINE, PATIENCE_S, Job, Row, judge, until, user
from slurm_scripts import ROOT, as_root, await_training, reach_time_limit

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("images", type=Path)
parser.add_argument("python")
parser.add_argument(
    "--groups", default="submission,commands,start,faults", help="faults must be the last"
)
parser.add_argument("--only", default="", help="rows whose name or container has this text")
ARGUMENTS = parser.parse_args()
STEPS = 900  # at one step per second, more than the faults take
SURVIVORS = (
    "apptainer plain",
    "apptainer foreign",
    "apptainer linked",
    "charliecloud plain",
    "charliecloud foreign",
)


def options_of(container: str) -> str:
    if container == "native":
        return f"--python {ARGUMENTS.python}"
    runtime, name = container.split()
    image = ARGUMENTS.images / name
    if runtime == "apptainer":
        return f"--apptainer {image}"
    return f"--container-command 'ch-run --write --set-env --bind={{mount}} {image} --'"


def in_project(command: str) -> str:
    """Runs `command` in the project directory and returns its output. The run directories (behind a
    link) and the checkpoints are outside that directory."""
    return user(f"cd project && {command} 2>&1")


def script(out: str, steps: int = STEPS) -> str:
    return f"paced_script.py ddp.py --out ../out/{out} --steps {steps}"


def weights(out: str) -> dict[str, bytes]:
    return {
        key: value.numpy().tobytes()
        for key, value in torch.load(HOME / "out" / out / "last.pt")["model"].items()
    }


def train(container: str, ranks: int, steps: int, prefix: str = "") -> str:
    """Returns the name of the run."""
    name = f"{container.replace(' ', '-')}-{time.monotonic_ns()}"
    options = (
        f"-n {ranks} {options_of(container)} --run-dir runs/{name} --checkpoints ../out/{name}"
    )
    in_project(f"{prefix} lockstep run {options} {script(name, steps)}")
    return name


def rejected(expected: str, container: str) -> str:
    printed = in_project(
        f"! lockstep slurm {options_of(container)} --checkpoints out --submit -- ddp.py"
    )
    assert expected in printed and not user("squeue --noheader"), printed
    return printed.strip().splitlines()[0]


def equals_native(prefix: str, container: str) -> str:
    ours, native = (train(each, 4, 20, prefix) for each in (container, "native"))
    assert weights(ours) == weights(native), "the weights differ"
    return "equal weights"


def with_mpich(container: str) -> str:
    options = f"-N 2 --ranks-per-node 2 --doctor {options_of(container)} --checkpoints ../out/mpich"
    in_project(
        f"{LAB.parent}/mpich/bin/lockstep slurm {options} --output=mpich.out --submit --wait -- "
        f"{script('mpich', 20)}"
    )
    log = (HOME / "project/mpich.out").read_text()
    assert "/.lockstep/lib/libmpi.so.12" in log and "passed: ready" in log, log
    # The order of summation depends on the placement, and `-n 4` would put three ranks on one node.
    native = train("native", 4, 20, "salloc -Q -N 2 --ntasks-per-node 2")
    assert weights("mpich") == weights(native), "the weights differ"
    return "equal weights"


def prints(command: str, expected: str, container: str) -> str:
    printed = in_project(command.format(options_of(container)))
    assert re.search(expected, printed), printed
    return printed.strip().splitlines()[-1]


def stops(container: str) -> str:
    name = container.replace(" ", "-") + "-stopped"
    command = (
        f"lockstep run -n 2 {options_of(container)} --run-dir runs/{name} --checkpoints "
        f"../out/{name} {script(name, 10**7)}"
    )
    (HOME / "project/foreground.sh").write_text(f"echo $$ >pid && exec {command}")
    wait = f"until [ -e ../out/{name}/last.pt ] || ! kill -0 $!; do sleep 0.1; done"
    in_terminal = "script -qec 'exec sh foreground.sh' /dev/null"
    printed = in_project(
        f"{{ {in_terminal} & {wait}; kill -USR1 $(cat pid); wait $!; echo code $?; }}"
    )
    assert "code 75" in printed, printed
    return "saved, and exited with code 75"


def measure_start(container: str) -> str:
    """Measures the time from the start of a batch script to the first checkpoint of a one-step
    script, natively and in `container`. Returns the medians as text."""
    seconds: dict[str, list[float]] = {"native": [], container: []}
    for each in [*seconds] * 5:
        name = f"start-{time.monotonic_ns()}"
        stamp = f"--setup 'date +%s.%N >{name}' --output /dev/null --checkpoints ../out/{name}"
        in_project(f"lockstep slurm -N 2 {options_of(each)} {stamp} --submit -- {script(name, 1)}")
        # The queue is polled, because --wait would take 40 s to notice the end of the job.
        until("the end", lambda: not user("sleep 1; squeue --noheader"), PATIENCE_S)
        seconds[each].append(
            (HOME / "out" / name / "last.pt").stat().st_mtime
            - float((HOME / "project" / name).read_text())
        )
    medians = (
        f"{each} {statistics.median(times):.1f} s ({min(times):.1f} to {max(times):.1f})"
        for each, times in seconds.items()
    )
    return ", ".join(medians)


def survives(together: threading.Barrier, container: str) -> str:
    name = container.replace(" ", "-")
    options = (
        f"-N 2 --spare-nodes 1 --time 30 --lead-s 120 -J q --output {HOME}/q-%j.out "
        f"{options_of(container)}"
    )
    command = (
        f"lockstep slurm {options} --run-dir runs/{name} --checkpoints ../out/{name} --submit "
        "--parsable"
    )
    job = Job(in_project(f"{command} -- {script(name)}").split()[-1])
    MINE.jobs.append(job)
    (HOME / f"runs/q-{job.number}").symlink_to(name)  # Job.run
    await_training(job, "restart 0:")
    reach_time_limit(job, 1)
    await_training(job, "restart 1:")
    user(f"scancel --signal=USR1 {job.number}")
    await_training(job, "restart 2:")
    if together.wait(4 * PATIENCE_S) == 0:
        as_root("power_off n2")
        (HOME / "project/slow").unlink()
    until("the end", lambda: job.show("JobState") in ("COMPLETED", "FAILED"), 3 * PATIENCE_S)
    assert (
        job.show("ExitCode") == "0:0"
        and job.show("Restarts") == "2"
        and "relaunch 1 on n[1,3]:" in job.log()
    )
    log = (HOME / f"q-{job.number}.out").read_text()
    saved = [int(step) for step in re.findall(r"^step (\d+): loss", log, re.MULTILINE)][:2]
    assert 0 < saved[0] < saved[1] < STEPS and all(step % 100 for step in saved), (
        f"it saved {saved} at the stops"
    )
    assert weights(name) == weights("undisturbed"), "the weights differ"
    return f"stopped at steps {saved}, equal weights"


def rows() -> list[Row]:
    both = ("apptainer foreign", "charliecloud plain")
    survivors = tuple(each for each in SURVIVORS if ARGUMENTS.only in f"faults {each}")
    check = partial(
        prints, "lockstep check {} -- ddp.py --out checked", "verdict +no problem found"
    )
    doctor = partial(
        prints,
        "salloc -Q -N 2 lockstep doctor -n 2 --for-script {}",
        r"(?s)on 2 node.*/\.lockstep/lib/.*passed",
    )
    faults = partial(survives, threading.Barrier(max(len(survivors), 1)))
    return [
        Row(
            "submission",
            "no PyTorch",
            partial(rejected, "No module named 'torch'"),
            ("apptainer empty", "charliecloud empty"),
        ),
        Row(
            "submission",
            "not an image",
            partial(rejected, "the container does not start"),
            ("apptainer recipe",),
        ),
        Row("commands", "run -n 4", partial(equals_native, ""), (*both, "apptainer linked")),
        Row(
            "commands", "run -n 4 on two nodes", partial(equals_native, "salloc -Q -N 2 -n 4"), both
        ),
        Row("commands", "a stop signal to run, in a terminal", stops, both),
        Row("commands", "a job with MPICH and the doctor", with_mpich, ("apptainer foreign",)),
        Row("commands", "doctor on two nodes", doctor, both),
        Row("commands", "check", check, both),
        Row(
            "start",
            "time to the first checkpoint",
            measure_start,
            ("apptainer plain", "charliecloud plain"),
        ),
        Row("faults", "faults: a time limit, scancel --signal and a lost node", faults, survivors),
    ]


def main() -> int:
    user("mkdir project runs out && ln -s ../runs project/runs")
    for file in "examples/scripts/ddp.py", "tests/cluster/paced_script.py":
        shutil.copy(ROOT / file, HOME / "project")
    right = []
    for group in ARGUMENTS.groups.split(","):
        pairs = [(row, each) for row in rows() if row.group == group for each in row.launchers]
        pairs = [
            (row, each)
            for row, each in pairs
            if ARGUMENTS.only in f"{row.expected} {each}" or group == "faults"
        ]
        if group == "faults":
            (HOME / "out" / train("native", 2, STEPS, "salloc -Q -N 2")).rename(
                HOME / "out/undisturbed"
            )
            (HOME / "project/slow").touch()
        with ThreadPoolExecutor(len(SURVIVORS) if group == "faults" else 1) as pool:
            right += pool.map(lambda pair: judge(*pair), pairs)
    print(f"{sum(right)} of {len(right)} are right")
    return 0 if right and all(right) else 1


if __name__ == "__main__":
    sys.exit(main())
