#!/usr/bin/env python3
"""histories.py LOCKSTEP FIRST-LAST: drawn histories of jobs on hosts with separate disks.

    tests/cluster/slow_link.sh --hosts 3 --mbit 0 -- tests/cluster/histories.py LOCKSTEP 0-59

A history must end with the weights of torchrun on a shared disk. Each launch must begin at the
latest step that the disks of its hosts have in full, and must not change the script's files.
"""

import hashlib
import os
import random
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from hosts_lab import HUNG_S, on, ports, wait_until

try:
    import torch
except ImportError:
    sys.exit(77)

HERE = Path(__file__).resolve().parent
SCRIPT = HERE / "histories_script.py"
FORMS = "path", "name", "date", "shards", "last", "dcp"
STEPS = 60
PAUSE_S = 2
SERVER = (
    "import fork_server, os, sys, torch.distributed.checkpoint\n"
    "with fork_server.running('fork') as python:\n"
    "    print(os.getpid(), python, flush=True); os.read(0, 1)"
)


class Host:
    """A host with a small disk, and with a Python that has already imported PyTorch."""

    def __init__(self, number, work, program):
        self.name, self.port, self.work = f"n{number}", f"port{number}", work
        variables = f"LOCKSTEP_PROGRAM={program} OMP_NUM_THREADS=1"
        serve = (
            f"cd {HERE.parent}/torch && {variables} exec {sys.executable} -c {shlex.quote(SERVER)}"
        )
        command = f"mount -t tmpfs -o size=4m tmpfs {work} && {serve}"
        pipes = dict(stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.server = subprocess.Popen(["on", self.name, command], **pipes)

    def connect(self):
        process, self.python = self.server.stdout.readline().split()
        self.disk = Path(f"/proc/{process}/root{self.work}")

    def replace(self):
        self.written = {}  # the hash of each file that the script has written here
        for each in self.disk.iterdir():
            shutil.rmtree(each) if each.is_dir() else each.unlink()

    def fill(self):
        """Leaves room for the records of a launch, but not for a checkpoint."""
        (self.disk / "ballast").write_bytes(bytes(max(0, shutil.disk_usage(self.disk).free - 8192)))

    def files(self):
        return [each for each in self.disk.rglob("*") if "ckpt" in each.parts and each.is_file()]


def latest_step(form, hosts):
    """Returns the latest step whose files are all on these hosts, or 0."""
    files = [each for host in hosts for each in host.files()]
    if form not in ("shards", "dcp"):
        return max((torch.load(each)["step"] for each in files), default=0)
    names = {(int(each.parent.name.removeprefix("step-")), each.name) for each in files}
    ranks = range(len(hosts))
    parts = [f"rank-{rank}.pt" if form == "shards" else f"__{rank}_0.distcp" for rank in ranks]
    parts += [".metadata"] * (form == "dcp")
    return max((step for step, _ in names if all((step, e) in names for e in parts)), default=0)


def torchrun_weights(host, form, ranks):
    with tempfile.TemporaryDirectory() as shared:
        words = ["--nproc-per-node", str(ranks), f"--master-port={next(ports)}", "--no-python"]
        words += [host.python, str(SCRIPT), form, str(STEPS), "none"]
        torchrun = f"import torch.distributed.run as run; run.main({words})"
        command = [host.python, "-c", torchrun]
        output = subprocess.check_output(command, cwd=shared, text=True, stderr=subprocess.STDOUT)
    return re.search(rf"ends at step {STEPS} with (\w{{64}})", output)[1]


def launch(program, hosts, options, *script):
    """Returns the exit codes and the output of the hosts. The script's last argument is a fault."""
    fault = script[-1]
    meeting = f"WORLD_SIZE={len(hosts)} MASTER_ADDR={hosts[0].name} MASTER_PORT={next(ports)}"
    environment = {k: v for k, v in os.environ.items() if not k.startswith("OMPI_")}
    processes, logs = [], [Path(f"{host.work}-{host.name}.log") for host in hosts]
    for rank, (host, log) in enumerate(zip(hosts, logs)):
        words = [program, "run", "--python", host.python, *options, *script]
        command = f"cd {host.work} && RANK={rank} {meeting} exec {shlex.join(map(str, words))}"
        with log.open("w") as output:
            processes.append(on(host.name, command, stdout=output, stderr=output, env=environment))
    if fault.startswith("pause"):
        rank = int(fault[-1])
        wait_until(
            lambda: "is due" in logs[rank].read_text() or processes[rank].poll() is not None, fault
        )
        subprocess.run(["ip", "link", "set", hosts[rank].port, "nomaster"], check=True)
        time.sleep(PAUSE_S)
        subprocess.run(["ip", "link", "set", hosts[rank].port, "master", "switch"], check=True)
    return [each.wait(HUNG_S) for each in processes], [each.read_text() for each in logs]


def check_files(hosts, logs):
    for host, log in zip(hosts, logs):
        for path, digest in host.written.items():
            # A kill may come between a save and its report, but then the launch has begun.
            may_be_new = "begins at" in log and path not in re.findall(r"wrote (\S+)", log)
            found = hashlib.sha256((host.disk / path).read_bytes()).hexdigest()
            is_reported = f"wrote {path} {found}" in log
            assert found == digest or is_reported or (may_be_new and is_own(host, path)), path
        host.written.update(re.findall(r"wrote (\S+) (\w{64})", log))
        assert not list(host.disk.rglob(".lockstep-copy")), host.name


def is_own(host, path):
    """Returns whether a file was written in the last launch. A copy has an earlier time."""
    is_new = (host.disk / path).stat().st_mtime > host.launched_at
    host.written[path] = hashlib.sha256((host.disk / path).read_bytes()).hexdigest()
    return is_new


def change_hosts(draw, hosts, everyone):
    """Returns the next launch's hosts, and a word for what has happened."""
    event, index = (
        draw.choice(["same", "replaced", "replaced", "swapped", "full"]),
        draw.randrange(len(hosts)),
    )
    spare = [each for each in everyone if each not in hosts]
    if event == "replaced":
        hosts[index].replace()
    elif event == "full":
        hosts[index].fill()
    elif event == "swapped" and spare:  # the other host may return later, with its old disk
        hosts = [*hosts[:index], spare[0], *hosts[index + 1 :]]
    return draw.sample(hosts, len(hosts)), event


def history(seed, program, everyone):
    """Returns the events, and the final weights or None if the only copy of a shard was lost."""
    draw, form = random.Random(seed), FORMS[seed % len(FORMS)]
    hosts, events = everyone[: draw.choice([2, 3])], []
    options = ["--checkpoints=ckpt", "--run-dir=run"]
    options += ["--on-restart={checkpoint}"] * (form not in ("name", "date"))
    for host in everyone:
        host.replace()
    faults, event = draw.randint(3, 5), "new"
    while True:
        start = latest_step(form, hosts)
        kind = (
            draw.choice(["SIGKILL", "SIGKILL", "SIGTERM", "pause"])
            if len(events) < faults
            else "none"
        )
        fault = f"{kind}:{start + draw.randint(6, 12)}:{draw.randrange(len(hosts))}"
        for host in hosts:
            host.launched_at = time.time()
        codes, logs = launch(program, hosts, options, SCRIPT, form, STEPS, fault)
        events.append(
            f"{event} {'+'.join(each.name for each in hosts)} from {start} {fault} {codes}"
        )
        context = "\n".join([f"seed {seed}, {form}", *events, *logs])
        try:
            check_files(hosts, logs)
        except (AssertionError, OSError) as error:
            raise AssertionError(f"a file is wrong: {error}\n{context}") from None
        begun = [re.findall(r"begins at step (\d+)\.", each) for each in logs]
        if form in ("shards", "dcp") and start == 0 and event != "full" and not all(begun):
            assert set(codes) == {6} and "wrote" not in "".join(logs), context
            return form, len(hosts), events, None
        assert all(each in ([], [str(start)]) for each in begun), context
        if set(codes) == {0}:
            return form, len(hosts), events, set(re.findall(r"with (\w{64})", "".join(logs)))
        if event == "full":
            assert latest_step(form, hosts) >= start, context
            for host in hosts:
                (host.disk / "ballast").unlink(missing_ok=True)
            event = "freed"
            continue
        assert all(begun), context
        assert kind != "pause" and set(codes) <= ({75} if kind == "SIGTERM" else {4, 137}), context
        assert kind != "none", context
        hosts, event = change_hosts(draw, hosts, everyone)


def main():
    program, (first, last) = Path(sys.argv[1]).absolute(), map(int, sys.argv[2].split("-"))
    with tempfile.TemporaryDirectory() as root:
        (work := Path(root, "work")).mkdir()
        everyone, expected = [Host(number, work, program) for number in (1, 2, 3)], {}
        for host in everyone:
            host.connect()
        for seed in range(first, last + 1):
            form, ranks, events, weights = history(seed, program, everyone)
            # The other forms differ only in their files.
            key = form if form in ("shards", "dcp") else "path", ranks
            if weights is not None and key not in expected:
                expected[key] = torchrun_weights(everyone[0], *key)
            assert weights is None or weights == {expected[key]}, (seed, events)
            result = "a shard was lost" if weights is None else "torchrun's weights"
            print(f"{seed} {form}: {result} after {'; '.join(events)}", flush=True)
        for host in everyone:
            host.server.communicate("\n")


if __name__ == "__main__":
    main()
