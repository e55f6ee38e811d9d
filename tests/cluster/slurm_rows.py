#!/usr/bin/env python3
"""slurm_rows.py LOCKSTEP [--groups G,...]: what people expect of a training that runs as a job, on
the Slurm of slurm.sh.

Every job is written and submitted by `lockstep slurm`, unchanged, as an ordinary user, with srun
and with mpirun. Prints a table of what was expected and what happened; ends with 1 when they
differ.

    tests/cluster/slurm.sh -- tests/cluster/slurm_rows.py build/release/lockstep
"""

import argparse
import json
import os
import random
import re
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

LAB = Path(os.environ["SLURM_LAB"])
HOME = LAB / "home"
LAUNCHERS = ("srun", "mpirun")
TOGETHER = threading.Barrier(len(LAUNCHERS))  # for one event that both jobs meet
MINE = threading.local()  # the jobs of this thread
PATIENCE_S = 100  # for anything that should happen soon; the machine may be busy
RECIPE = """model: {name: gpt2, gpt2: {layers: 1, heads: 2, width: 32}}
data: {files: [text.h5], context: 32}
batch: {global: 32, microbatch: 16}
train: {steps: 1000000}
rate: {peak: 0.003}
run: {log_every: 1}
checkpoint: {every_minutes: 0.05}
"""


def user(command: str, root: bool = False) -> str:
    """What a command prints, in the ordinary user's home directory."""
    shell = ["bash", "-c"] if root else ["user"]
    ran = subprocess.run(
        [*shell, command],
        cwd=HOME,
        capture_output=True,
        text=True,
        timeout=3 * PATIENCE_S,
        check=False,
    )
    if ran.returncode != 0:
        raise AssertionError(f"`{command}` ended with {ran.returncode}: {ran.stdout}{ran.stderr}")
    return ran.stdout


def until(what: str, true: Callable[[], object], patience_s: float = PATIENCE_S) -> None:
    deadline = time.monotonic() + patience_s
    while not true():
        if time.monotonic() > deadline:
            raise AssertionError(f"not within {patience_s:g} s: {what}")
        time.sleep(0.1)


@dataclass
class Job:
    """A submitted training."""

    number: str
    folder: str = ""

    @property
    def run(self) -> Path:
        return HOME / f"runs/q-{self.number}" / self.folder

    def show(self, key: str) -> str:
        text = user(f"scontrol -o show job {self.number}")
        found = re.search(rf"\b{key}=(\S+)", text)
        return found[1] if found else ""

    def log(self) -> str:
        file = HOME / f"q-{self.number}.out"
        lines = file.read_text(errors="replace").splitlines() if file.exists() else []
        return "\n".join(line for line in lines if not line.startswith("step "))

    def steps(self) -> int:
        """The last step that was logged."""
        log = self.run / "metrics.jsonl"
        return max(
            map(
                int,
                re.findall(
                    r'"event":"step",.*?"step":(\d+)', log.read_text() if log.exists() else ""
                ),
            ),
            default=0,
        )

    def saved(self) -> int:
        latest = self.run / "checkpoints/latest"
        return int(os.readlink(latest).rpartition("-")[2]) if latest.is_symlink() else 0

    def at_work(self) -> None:
        until("the first steps", lambda: self.steps() > 2)

    def goes_on(self, least: int) -> str:
        """Waits for the restarted job to train on from a checkpoint of step `least` or later."""
        until("a restart", lambda: "restart 1" in self.log())
        found = re.search(r"restart 1: \S+ from step-(\d+)", self.log())
        begun = int(found[1]) if found else 0
        assert begun >= least, f"it went on from step {begun}, but had done {least}"
        until("steps after the restart", lambda: self.steps() > begun + 2)
        code = re.search(r"exited with code (\d+)", self.log())
        return f"{f'ended with {code[1]}, ' if code else ''}went on from step {begun}"


def submit(launcher: str, options: str = "", steps: int = 0) -> Job:
    limit = f" --set train.steps={steps}" if steps else ""
    said = user(
        f"./lockstep slurm q.yaml --nodes 2 --launcher {launcher} {options}{limit} --submit"
    )
    found = re.search(r"submitted job (\d+)", said)
    assert found, said
    MINE.jobs.append(Job(found[1]))
    return MINE.jobs[-1]


def ranks_of(job: Job) -> list[int]:
    """Process numbers of the ranks."""
    mark = f"--run-dir\0{job.run.relative_to(HOME)}\0".encode()
    found = []
    for each in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            line = each.read_bytes()
        except OSError:
            continue
        if line.split(b"\0")[0].endswith(b"lockstep") and mark in line:
            found.append(int(each.parent.name))
    return sorted(found)


def time_limit(launcher: str) -> str:
    job = submit(launcher, "--time 1")
    job.at_work()
    until("the warning", lambda: "exited with code" in job.log())
    return job.goes_on(job.saved())


def overrun(launcher: str) -> str:
    """Checks that a job continues after an unexpected time limit. The limit is lowered during
    training, so neither the program nor the script knows it. Slurm sends TERM several times, and
    KILL after KillWait."""
    job = submit(launcher, "--time 5 --signal=B:CONT@1")
    job.at_work()
    user(f"scontrol update jobid={job.number} timelimit=1")
    until("the limit", lambda: "DUE TO TIME LIMIT" in job.log(), 2 * PATIENCE_S)
    done = job.steps()
    return job.goes_on(done)


def torch_overrun(launcher: str) -> str:
    """Repeats overrun() with a PyTorch model, so that TERM also reaches the data workers. Root
    submits the job, because its Python and build tree may be private."""
    if not user(
        'cd / && python3 -c \'import importlib.util as u; print(u.find_spec("torch") or "")\'',
        root=True,
    ).strip():
        return "SKIPPED: python3 has no PyTorch"
    options = f"--nodes 2 --launcher {launcher} --time 5 --signal=B:CONT@1 --submit --parsable"
    job = Job(user(f"torch/lockstep slurm torch/q.yaml {options}", root=True).strip())
    MINE.jobs.append(job)
    until("the first steps", lambda: job.steps() > 2, 2 * PATIENCE_S)
    user(f"scontrol update jobid={job.number} timelimit=1", root=True)
    settings = (
        "--set model.torch.args.pause_s=0 --set model.torch.workers=0 --set device.auto.threads=1"
    )
    user(
        f"srun --mpi=pmix --nodes 2 torch/lockstep train torch/q.yaml {settings} --run-dir "
        "unbroken",
        root=True,
    )
    until("the limit", lambda: "DUE TO TIME LIMIT" in job.log(), 2 * PATIENCE_S)
    until("the end", lambda: "exited with code 0" in job.log(), 2 * PATIENCE_S)
    resumed = re.search(r"restart 1: \S+ from step-(\d+)", job.log())
    assert resumed and 2 < int(resumed[1]) < 150, "it did not resume within the first epoch"
    ours, unbroken = (
        json.loads((run / "summary.json").read_text()) for run in (job.run, HOME / "unbroken")
    )
    for key in ("steps", "parameter_hash", "state_hash"):
        assert ours[key] == unbroken[key], (
            f"{key} is {ours[key]}, but {unbroken[key]} in the unbroken run"
        )
    return (
        f"resumed from step {resumed[1]}, ended with {ours['parameter_hash']} and "
        f"{ours['state_hash']}"
    )


def killed_rank(launcher: str) -> str:
    job = submit(
        launcher,
        "--ranks-per-node 2 --set batch.microbatch=8 --set debug.step_ms=300 --set "
        "checkpoint.every_minutes=10",
    )
    job.at_work()
    done = job.steps()
    os.kill(ranks_of(job)[-1], 9)
    until("steps after a relaunch", lambda: "relaunch 1" in job.log() and job.steps() > done + 5)
    found = re.search(r"relaunch 1 on .* from step-(\d+)", job.log())
    assert found and int(found[1]) >= done and job.show("Restarts") == "0", f"step {done} was done"
    return found[0]


def missed_rank(launcher: str) -> str:
    """Typed plainly: srun leaves the others alone when a rank is killed."""
    start = {"srun": "srun --mpi=pmix --kill-on-bad-exit=0", "mpirun": "mpirun"}[launcher]
    train = (
        f"{start} ./lockstep train q.yaml --set batch.microbatch=8 --run-dir runs/q-$SLURM_JOB_ID"
    )
    job = Job(
        user(f"sbatch --parsable --nodes 2 --ntasks 4 --output q-%j.out --wrap '{train}'").strip()
    )
    MINE.jobs.append(job)
    job.at_work()
    victim, begun = ranks_of(job)[-1], time.monotonic()
    os.kill(victim, 9)
    until("the end of the other ranks", lambda: not ranks_of(job), 20)
    took = time.monotonic() - begun
    until("the launcher's output", lambda: "was lost" in job.log(), 10)
    said = re.search(
        rf"rank \d+ was lost: its process {victim} on n\d terminated unexpectedly", job.log()
    )
    assert said, f"nobody tells of process {victim}"
    return f"ended after {took:.1f} s; {said[0]}"


def cancelled(launcher: str) -> str:
    # With sharding and slow steps, no rank can save alone, or before mpirun kills it.
    job = submit(launcher, "--set debug.step_ms=3000 --set optimizer.shard=true")
    job.at_work()
    user(f"scancel {job.number}")
    done = job.steps()
    until("the end", lambda: not ranks_of(job) and job.show("JobState") == "CANCELLED")
    assert job.saved() >= done, f"step {done} was done, step {job.saved()} is saved"
    time.sleep(3)
    assert job.show("JobState") == "CANCELLED", "it came back"
    return f"saved step {job.saved()}, stays cancelled"


def signalled(launcher: str) -> str:
    """USR1 to the script and the ranks while they start, USR2 while they work."""
    job = submit(launcher)
    until("the start", lambda: "restart 0" in job.log())
    time.sleep(random.random())
    user(f"scancel --full --signal=USR1 {job.number}")
    until("a restart", lambda: "restart 1" in job.log())
    until("steps", lambda: job.steps() > 2)
    done = job.steps()
    user(f"scancel --batch --signal=USR2 {job.number}")
    until("another restart", lambda: "restart 2" in job.log())
    found = re.search(r"restart 2: \S+ from step-(\d+)", job.log())
    assert found and int(found[1]) >= done, f"step {done} was done: {job.log()}"
    return f"restarted, then went on from step {found[1]}"


def requeued(launcher: str) -> str:
    job = submit(launcher)
    job.at_work()
    done = job.steps()
    user(f"scontrol requeue {job.number}")
    return job.goes_on(done)


def swept(launcher: str) -> str:
    job = submit(launcher, "--array rate.peak=0.001,0.01", steps=30)
    folders = [Job(job.number, f"rate.peak={rate}") for rate in ("0.001", "0.01")]
    until("both summaries", lambda: all((each.run / "summary.json").exists() for each in folders))
    return " and ".join(str(each.run.relative_to(HOME)) for each in folders)


def resubmitted(launcher: str) -> str:
    """Checks that a resubmitted job keeps its recipe and options, although the recipe is edited
    while the job is queued and SBATCH_* variables contradict the typed options."""
    slurm = (
        f"SBATCH_PARTITION=urgent SBATCH_TIMELIMIT=3 ./lockstep slurm {launcher}.yaml -J q "
        "--submit --parsable"
    )
    user(f"cp q.yaml {launcher}.yaml")
    first = Job(
        user(f"{slurm} -N2 -p debug -t 30 --launcher {launcher} --set train.steps=3 --hold").strip()
    )
    MINE.jobs.append(first)
    user(f"sed -i s/0.003/0.5/ {launcher}.yaml; scontrol release {first.number}")
    until("the first job", lambda: "exited with code 0" in first.log())
    run = HOME / f"runs/{launcher}-{first.number}"
    second = Job(user(f"{slurm} --run-dir {run} --set train.steps=6").strip())
    MINE.jobs.append(second)
    until("the second job", lambda: "exited with code 0" in second.log())
    # While a job is completing, NumNodes counts only the nodes that have not finished.
    until(
        "the end of both", lambda: first.show("JobState") == second.show("JobState") == "COMPLETED"
    )
    for job in (first, second):
        granted = [job.show(key) for key in ("NumNodes", "Partition", "TimeLimit")]
        assert granted == ["2", "debug", "00:30:00"], f"job {job.number} got {granted}"
    assert "peak: 0.003 " in (run / "config.yaml").read_text(), "the edited recipe was trained"
    return "2 nodes, debug, 30 minutes and rate.peak 0.003 in both jobs"


def ranged(launcher: str) -> str:
    """Submitted within another job, whose count of ranks sbatch hands on."""
    script = f"{launcher}.sbatch"
    user(
        f"./lockstep slurm q.yaml --ranks-per-node 2 --launcher {launcher} --set batch.global=96 "
        f"--set train.steps=3 -o {script}"
    )
    job = Job(user(f"SLURM_NTASKS=1 SLURM_NPROCS=1 sbatch --parsable --nodes 2-3 {script}").strip())
    MINE.jobs.append(job)
    until("the summary", (job.run / "summary.json").exists)
    ranks = json.loads((job.run / "summary.json").read_text())["ranks"]
    assert ranks == 2 * int(job.show("NumNodes")), f"{ranks} ranks on {job.show('NodeList')}"
    return f"{ranks} ranks on {job.show('NodeList')}"


def preempted(launcher: str) -> str:
    job = submit(launcher)
    job.at_work()
    if TOGETHER.wait() == 0:
        user("sbatch --partition urgent --nodes 3 --exclusive --output /dev/null --wrap 'sleep 1'")
    return job.goes_on(job.steps())


def revived_node(launcher: str) -> str:
    """The job can only go on where it died."""
    return dead_node(launcher, "--exclude n3")


def dead_node(launcher: str, options: str = "") -> str:
    job = submit(launcher, options)
    until("a checkpoint", job.saved)
    assert job.show("NodeList") == "n[1-2]"
    saved = job.saved()
    if TOGETHER.wait() == 0:
        subprocess.run(["power_off", "n2"], check=True)
        until("the loss", lambda: "down" in user("sinfo --noheader --nodes n2 --format %T"))
        if options:
            subprocess.run(["power_on", "n2"], check=True)
    begun = time.monotonic()
    until("a restart", lambda: "restart 1" in job.log())
    return (
        f"restarted on {job.show('NodeList')} after {time.monotonic() - begun:.0f} s; "
        + job.goes_on(saved)
    )


def cores(launcher: str) -> str:
    promised = os.cpu_count() or 1
    if launcher == "mpirun" and promised > 1:
        # As a control, a plain mpirun must give a rank only one of the promised cores.
        user(
            f"sbatch --wait --output plain.out -c {promised} --wrap 'mpirun grep "
            "Cpus_allowed_list /proc/self/status'"
        )
        plain = (HOME / "plain.out").read_text().split()
        assert plain[-1].isdigit(), f"the control has more than one core: {plain}"
    job = submit(launcher, f"--nodes 1 --cpus-per-rank {promised}")
    job.at_work()
    allowed = [len(os.sched_getaffinity(rank)) for rank in ranks_of(job)]
    assert allowed == [promised], f"of {promised} cores it may use {allowed}"
    threads = re.search(
        r"--set\0(device\.\w+\.threads=\d+)", Path(f"/proc/{ranks_of(job)[0]}/cmdline").read_text()
    )
    assert threads and threads[1].endswith(f"={promised}"), "the recipe is not told"
    return f"{promised} cores, {threads[1]}"


def studied(launcher: str) -> str:
    study = (
        f"./lockstep scale q.yaml --nodes 1,2 --repeat 1 --steps 30 --launcher {launcher} "
        f"--output {launcher}"
    )
    said = user(f"salloc --quiet -N 2 -n 2 {study}")
    assert "Strong scaling: 2 ranks reach" in said, said
    assert "2 ranks on 2 nodes" in (HOME / launcher / "report.html").read_text()
    return next(line for line in said.splitlines() if line.startswith("Strong scaling: 2 ranks"))


@dataclass
class Row:
    """An expectation. Rows of one group run at once."""

    group: str
    expected: str
    check: Callable[[str], str]
    launchers: tuple[str, ...] = LAUNCHERS


ROWS = [
    Row(
        "calm",
        "PyTorch, time limit in mid-epoch: the hashes of the unbroken run",
        torch_overrun,
        ("srun",),
    ),
    Row("calm", "time limit: saved before it, goes on by itself", time_limit),
    Row("calm", "time limit without a warning: saved, goes on", overrun),
    Row("calm", "killed rank: a survivor saves, relaunched in place", killed_rank),
    Row("calm", "killed rank, typed plainly: the others name it and end", missed_rank),
    Row("calm", "scancel: saved, and stays cancelled", cancelled),
    Row("calm", "USR1 during start-up, USR2 at work: goes on", signalled),
    Row("calm", "scontrol requeue: saved, goes on", requeued),
    Row("calm", "job array: folders named by key and value", swept),
    Row("calm", "resubmission: the submitted recipe, nodes and time limit", resubmitted),
    Row("calm", "a range of nodes: two ranks on each that it got", ranged),
    Row("preemption", "preemption with grace: saved, goes on", preempted),
    Row("node", "dead node: the job goes on elsewhere", dead_node),
    Row("revived", "node that was dead: the job goes on there", revived_node),
    Row("study", "a scaling study within an allocation", studied),
    Row("cores", "a rank gets the cores promised", cores),
]


def judge(row: Row, launcher: str) -> bool:
    MINE.jobs = []
    begun = time.monotonic()
    try:
        outcome, right = row.check(launcher), True
    except (
        AssertionError,
        subprocess.SubprocessError,
        OSError,
        threading.BrokenBarrierError,
    ) as error:
        logs = "".join(f"\n--- {job.number}\n{job.log()}" for job in MINE.jobs)
        outcome, right = f"{error}{logs}", False
        TOGETHER.abort()
    for job in MINE.jobs:
        subprocess.run(["scancel", job.number], check=False, timeout=PATIENCE_S)
    print(
        f"{'right' if right else 'WRONG'} | {row.expected} | {launcher} | {outcome} | "
        f"{time.monotonic() - begun:.0f} s",
        flush=True,
    )
    return right


def prepare(lockstep: str) -> None:
    """What the ordinary user has: the program, a recipe, data."""
    shutil.copy(lockstep, HOME / "lockstep")
    choice = random.Random(7)
    (HOME / "text.txt").write_text(
        "".join(choice.choice("to be or not that is the question\n") for _ in range(100_000))
    )
    (HOME / "q.yaml").write_text(RECIPE)
    user("./lockstep data import text --input text.txt --output text.h5")
    user("mkdir runs")  # before root's job does
    (HOME / "torch").mkdir()
    (HOME / "torch/lockstep").symlink_to(Path(lockstep).resolve())
    shutil.copy(Path(__file__).with_name("paced_net.yaml"), HOME / "torch/q.yaml")
    shutil.copy(Path(__file__).with_name("paced_net.py"), HOME)


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("lockstep")
    parser.add_argument(
        "--groups", default="calm,preemption,node,study", help="also: revived, cores"
    )
    parser.add_argument("--only", default="", help="rows whose expectation holds these words")
    parser.add_argument("--at-once", type=int, default=7, help="jobs that run at the same time")
    words = parser.parse_args()
    prepare(words.lockstep)
    print("| expected | launcher | outcome | time")
    right = []
    for group in words.groups.split(","):
        TOGETHER.reset()
        until("the end of all jobs", lambda: not user("squeue --noheader"))
        with ThreadPoolExecutor(words.at_once) as pool:
            pairs = [
                (row, launcher)
                for row in ROWS
                if row.group == group and words.only in row.expected
                for launcher in row.launchers
            ]
            right += pool.map(lambda pair: judge(*pair), pairs)
    print(f"{sum(right)} of {len(right)} are right")
    return 0 if right and all(right) else 1


if __name__ == "__main__":
    sys.exit(main())
