#!/usr/bin/env python3
"""Compares jobs of `lockstep slurm` with plain batch scripts that start torchrun, on a real Slurm
with synthetic nodes.

Each rank must see at least the GPUs of the plain job, and the ranks together must have at least its
CPUs and memory: at the first launch, after a relaunch and after a requeue. A shell script replaces
Python and torchrun. Needs root.

    tests/cluster/slurm_plain.py build/release/lockstep --seeds 0-99 [--release build/slurm-24.11]
"""

import argparse
import os
import re
import shlex
import subprocess
import sys
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from dataclasses import astuple, dataclass
from pathlib import Path

from slurm_draws import FAR_GPUS, NODES, OVERLAPPING, PLACES, SAMPLES, drawn

PATIENCE_S = 240
# This rank records its environment, and exits with the code that the test then writes.
RANK = """#!/bin/bash
launch=${0%/*}/$SLURM_JOB_ID-${SLURM_RESTART_COUNT:-0}-${LOCKSTEP_RELAUNCH:-0}
rank=${OMPI_COMM_WORLD_RANK:-$SLURM_PROCID}
{ env; echo "HOST=$(uname -n)"; } >"$launch.$rank.new" && mv "$launch.$rank.new" "$launch.$rank.rank"
until [ -s "$launch.code" ]; do sleep 0.5; done
exit "$(<"$launch.code")"
"""
# This table maps "restart-relaunch" to the name of a launch and the exit code that leads to the
# next launch.
LAUNCHES = {"0-0": ("first launch", 4), "0-1": ("relaunch", 75), "1-0": ("requeue", 2)}


def run(command, directory="."):
    done = subprocess.run(
        ["bash", "-c", command],
        cwd=directory,
        capture_output=True,
        text=True,
        stdin=subprocess.DEVNULL,
    )
    assert done.returncode == 0, f"`{command}` failed: {done.stdout}{done.stderr}"
    return done.stdout


def until(what, condition, patience_s=PATIENCE_S):
    deadline = time.monotonic() + patience_s
    while not (result := condition()):
        assert time.monotonic() < deadline, f"not within {patience_s} s: {what}"
        time.sleep(0.3)
    return result


@dataclass(frozen=True)
class Resources:
    gpus: int
    cpus: int
    memory_mib: int


def memory_per_node(rank):
    """Returns the MiB per node of the rank's Slurm step. The batch script and the steps of an
    external launcher have the memory of the job."""
    job, step = rank["SLURM_JOB_ID"], rank.get("SLURM_STEP_ID")
    texts = [run(f"scontrol -o show step {job}.{step}")] if step else []
    for text in [*texts, run(f"scontrol -o show job {job}")]:
        if found := re.search(r" (?:Alloc)?TRES=\S*mem=([\d.]+)([MG]),node=(\d+)", text):
            return float(found[1]) * (1024 if found[2] == "G" else 1) / int(found[3])
    raise AssertionError(f"Slurm shows no memory of job {job}")


def local_rank(rank):
    return int(rank.get("OMPI_COMM_WORLD_LOCAL_RANK") or rank["SLURM_LOCALID"])


def cpu_mask(rank):
    """Returns 0 if the rank may use all CPUs of its step."""
    masks = rank.get("SLURM_CPU_BIND_LIST", "").split(",")
    if "OMPI_COMM_WORLD_RANK" in rank:
        assert "OMPI_MCA_orte_bound_at_launch" not in rank, "mpirun has bound a rank"
    elif "SLURM_STEP_ID" in rank and masks[0].startswith("0x"):
        return int(masks[local_rank(rank) % len(masks)], 16)
    return 0


def resources_of(ranks):
    nodes = defaultdict(list)
    for rank in ranks:
        nodes[rank["HOST"]].append(rank)
    gpus = cpus = memory = 0
    for host, local in nodes.items():
        visible = {rank.get("CUDA_VISIBLE_DEVICES", "") for rank in local}
        assert len(visible) == 1, f"the ranks on {host} see different GPUs: {visible}"
        count = len(re.findall(r"\d+", visible.pop()))
        assert count >= len(local), f"{len(local)} ranks on {host} see {count} GPUs"
        union = 0
        for rank in local:
            union |= cpu_mask(rank)
        gpus += count
        cpus += bin(union).count("1") or int(local[0]["SLURM_CPUS_ON_NODE"])
        memory += memory_per_node(local[0])
    return Resources(gpus, cpus, round(memory))


def check_sockets(draw, ranks):
    """Ranks that have all GPUs and CPUs of a node must be on the sockets of their GPUs."""
    node = draw.node
    per_socket = node.cpus // node.sockets
    for rank in ranks:
        has_node = int(rank["SLURM_CPUS_ON_NODE"]) == node.cpus and len(ranks) % node.gpus == 0
        if has_node and len(ranks) == node.gpus * int(rank["SLURM_JOB_NUM_NODES"]):
            socket = local_rank(rank) * node.sockets // node.gpus
            near = (2**per_socket - 1) << (socket * per_socket)
            assert cpu_mask(rank) & ~near == 0, (
                f"local rank {local_rank(rank)} has the CPUs {cpu_mask(rank):#x}"
            )


class Trial:
    """One draw on a partition of two nodes."""

    def __init__(self, draw, partition, nodes, number):
        self.draw, self.partition, self.nodes = draw, partition, nodes
        self.directory = Path(os.environ["SLURM_LAB"]) / "home" / str(number)
        for side in "plain", "ours":
            (self.directory / side).mkdir(parents=True)
            self.write_script(f"{side}/rank.sh", RANK)
        (self.directory / "train.py").touch()
        run(f"chown -R 65534:65534 {self.directory}")

    def write_script(self, name, text):
        (self.directory / name).write_text(text)
        (self.directory / name).chmod(0o755)

    def as_user(self, command):
        return run(f"user {shlex.quote(f'cd {self.directory} && {command}')}")

    def prepare_site(self):
        draw = self.draw
        settings = (
            f"{draw.default_memory} OverSubscribe={'EXCLUSIVE' if draw.whole_nodes else 'NO'}"
        )
        if draw.default_cpus:
            settings += f" JobDefaults=DefCpuPerGPU={draw.default_cpus}"
        run(
            f"scontrol create PartitionName={self.partition} Nodes={','.join(self.nodes)} "
            f"{settings}"
        )
        if not draw.taken_half:
            return
        hold = (
            f"sbatch --parsable -p {self.partition} -J other -N2 -c{draw.node.cpus // 2} --mem=1G "
            "-m '*:block' -o /dev/null"
        )
        halves = {}
        for half in "first", "last":
            halves[half] = self.as_user(f"{hold} --wrap 'sleep 3000'").strip()
            until("the other job", lambda: len(self.jobs("other", "running")) == len(halves))
        del halves[draw.taken_half]
        run(f"scancel {halves.popitem()[1]}")
        until("the end of a job", lambda: len(self.jobs("other")) == 1)

    def jobs(self, name="", state=""):
        filters = f"--name={name} " * bool(name) + f"--states={state}" * bool(state)
        return run(f"squeue --noheader --format=%A --partition={self.partition} {filters}").split()

    def complete_launch(self, side, seen):
        """Returns the name and the ranks of a new launch whose ranks have all started, or None."""
        launches = defaultdict(list)
        for file in (self.directory / side).glob("*.rank"):
            if (launch := file.name.partition(".")[0]) not in seen:
                launches[launch].append(
                    dict(line.partition("=")[::2] for line in file.read_text().splitlines())
                )
        for launch, ranks in sorted(launches.items()):
            if len(ranks) == int(
                ranks[0].get("OMPI_COMM_WORLD_SIZE") or ranks[0].get("SLURM_STEP_NUM_TASKS", 1)
            ):
                return launch, ranks
        return None

    def run_plain(self):
        draw = self.draw
        command = shlex.quote(f"{draw.plain_step} {self.directory}/plain/rank.sh")
        self.as_user(
            f"sbatch -p {self.partition} -J plain -o plain.log {draw.plain} --wrap {command}"
        )
        state = f"squeue --noheader --format=%T,%r --partition={self.partition} --name=plain"
        if (
            until("the scheduler", lambda: re.search("RUNNING|Resources", run(state)))[0]
            == "Resources"
        ):
            # Some requests need the cores near their GPUs, so the other job must free them.
            run(f"scancel --partition={self.partition} --name=other")
        launch, ranks = until("the plain job", lambda: self.complete_launch("plain", ()))
        resources = resources_of(ranks)
        (self.directory / f"plain/{launch}.code").write_text("0")
        until("the end of the plain job", lambda: not self.jobs("plain"))
        return resources

    def submit(self):
        draw = self.draw
        options = (
            f"-p {self.partition} -J ours -o job.sh --output=job-%j.log --launcher "
            f"{draw.launcher} {draw.ours}"
        )
        options += f" --python {self.directory}/ours/rank.sh --freeze off --checkpoints out"
        options += " --setup 'export LOCKSTEP_PROBE_S=60'"  # the machine is busy
        script = "train.py {lr} {run}" if draw.array else "train.py"
        if draw.array:
            options = options.replace("--checkpoints out", "--array lr=1,2")
        command = f"../lockstep slurm {options} {'' if draw.by_sbatch else '--submit'} -- {script}"
        self.write_script(
            "submit.sh", f"#!/bin/bash\n{command}{' && sbatch job.sh' * draw.by_sbatch}\n"
        )
        self.as_user(PLACES[draw.place].format("./submit.sh"))

    def logs(self):
        return "".join(
            file.read_text(errors="replace") for file in sorted(self.directory.glob("*.log"))
        )

    def next_launch(self, seen):
        launch = self.complete_launch("ours", seen)
        assert launch or self.jobs("ours"), "the job has ended"
        return launch

    def compare(self):
        self.prepare_site()
        plain = self.run_plain()
        self.submit()
        seen = set()
        while len(seen) < len(LAUNCHES) * (2 if self.draw.array else 1):
            launch, ranks = until("the next launch", lambda: self.next_launch(seen))
            seen.add(launch)
            name, code = LAUNCHES.get(launch.partition("-")[2], (None, 0))
            assert name, f"the job has an unexpected launch {launch}"
            ours = resources_of(ranks)
            assert len(ranks) == self.draw.ranks, (
                f"{name}: {len(ranks)} ranks instead of {self.draw.ranks}"
            )
            assert all(a >= b for a, b in zip(astuple(ours), astuple(plain))), (
                f"{name}: {ours}, but {plain} in the plain job"
            )
            check_sockets(self.draw, ranks)
            (self.directory / f"ours/{launch}.code").write_text(str(code))
        assert not re.search("no response|too few|the ranks on", self.logs()), (
            "the job reports a fault"
        )
        return f"{astuple(ours)} >= {astuple(plain)}"

    def verdict(self):
        try:
            return "right", self.compare()
        except AssertionError as error:
            return "WORSE", f"{error}\n{self.draw}\n{self.logs()[-3000:]}"
        finally:
            run(f"scancel --partition={self.partition}")
            until("the end of all jobs", lambda: not self.jobs())
            run(f"scontrol delete PartitionName={self.partition}")


def is_expected(draw, verdict, text):
    if draw is OVERLAPPING:  # the negative control, of which the job itself must warn
        return verdict == "WORSE" and "4 ranks on" in text and "see 2 of the job's 4 GPU(s)" in text
    return verdict == "right"


def run_lane(lane, draws):
    results = []
    for number, draw in draws:
        verdict, text = Trial(
            draw, f"site{number}", [f"n{2 * lane + 1}", f"n{2 * lane + 2}"], number
        ).verdict()
        results.append(is_expected(draw, verdict, text))
        if draw is OVERLAPPING and results[-1]:
            verdict, text = "right", "the negative control is worse, and the job has said so"
        print(
            f"{verdict} | {draw.name} | {draw.ours} | {draw.place} | {draw.launcher} | {text}",
            flush=True,
        )
    return results


def restart_on_a_cluster(lanes, words):
    """Runs this program again, on a cluster with two nodes for each lane and some for salloc."""
    command = [str(Path(__file__).with_name("slurm.sh"))]
    if words.release:
        command += ["--release", words.release]
    for node in [node for node in lanes for _ in range(2)] + [NODES[-1]] * words.lanes:
        command += ["--node", ",".join(map(str, astuple(node)))]
    for setting in "SelectTypeParameters=CR_Core_Memory", "SlurmdTimeout=300", "MessageTimeout=60":
        command += ["--set", setting]
    os.execv(command[0], [*command, "--", sys.executable, "-B", *sys.argv])


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("lockstep", type=Path)
    parser.add_argument("--seeds", default="0-7", help="of the drawn jobs, as FIRST-LAST")
    parser.add_argument(
        "--only-seeds",
        action="store_true",
        help="omit the centres' samples and the negative control",
    )
    parser.add_argument("--release", help="for slurm.sh")
    parser.add_argument("--lanes", type=int, default=2, help="jobs at a time for each kind of node")
    words = parser.parse_args()
    lanes = NODES * words.lanes
    if "SLURM_LAB" not in os.environ:
        restart_on_a_cluster(lanes, words)
    (Path(os.environ["SLURM_LAB"]) / "home/lockstep").symlink_to(words.lockstep.resolve())
    run(
        "scontrol create PartitionName=interactive "
        f"Nodes=n[{2 * len(lanes) + 1}-{2 * len(lanes) + words.lanes}]"
    )
    first, _, last = words.seeds.partition("-")
    draws = [drawn(seed) for seed in range(int(first), int(last or first) + 1)]
    draws += [] if words.only_seeds else [*SAMPLES, FAR_GPUS, OVERLAPPING]
    queues = [[] for _ in lanes]
    for number, draw in enumerate(draws):
        min((queue for queue, node in zip(queues, lanes) if node == draw.node), key=len).append(
            (number, draw)
        )
    with ThreadPoolExecutor(len(lanes)) as pool:
        results = [each for lane in pool.map(run_lane, range(len(lanes)), queues) for each in lane]
    print(f"{run('srun --version').strip()}: {sum(results)} of {len(results)} are right")
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
