#!/usr/bin/env python3
"""hosts.py LOCKSTEP [CASE...]: scripts on two hosts without MPI, ssh or a shared disk.

    tests/cluster/slow_link.sh --ranks-per-host 2 --mbit 0 -- tests/cluster/hosts.py LOCKSTEP

LOCKSTEP is the program, or a wheel that an ordinary user installs.
Without a case, it runs all but `faults`, which takes its number of draws from LOCKSTEP_DRAWS (20).
"""

import json
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

from hosts_lab import WAYS, Lab, on

try:
    import torch
except ImportError:
    sys.exit(77)

ROOT = Path(__file__).resolve().parents[2]
SCRIPT = "hosts_script.py"
FILES = f"tests/cluster/{SCRIPT}", "tests/torch/scripts/frameworks.py", "bench/traffic/char_gpt.py"
RESUMING = "--checkpoints=ckpt", "--on-restart=--resume {checkpoint}"
ENDLESS = SCRIPT, "--steps=100000", "--pause=0.02"


def weights(lab, name, ranks=4):
    files = [lab.disks[rank * 2 // ranks] / f"{name}.{rank}" for rank in range(ranks)]
    return [each for file in files for each in torch.load(file)["weights"].values()]


def are_equal(first, second):
    return all(torch.equal(*pair) for pair in zip(first, second, strict=True))


def read(lab, run, name):
    return json.loads((lab.disks[0] / run / name).read_text())


def process_of(job, rank):
    return int(re.findall(rf"rank {rank} begins at step \d+ in process (\d+)\.", job.log())[-1])


def starts(job):
    return [int(each) for each in re.findall(r"rank 0 begins at step (\d+)", job.log())]


def forget_checkpoints(lab):
    for disk in lab.disks:
        shutil.rmtree(disk / "ckpt", ignore_errors=True)


def set_link(state):
    subprocess.run(["ip", "link", "set", "port2", state], check=True)


def parity(lab):
    """Each way gives torchrun's weights, bit for bit. A compressor does not."""
    lab.run("plain", SCRIPT, "--out=theirs")
    for way in *WAYS, "c10d", "variables":
        lab.run(way, SCRIPT, f"--out={way}")
        assert are_equal(weights(lab, way), weights(lab, "theirs")), way
    lab.run("agent", "--set=compress.name=int8", SCRIPT, "--out=lossy")
    assert not are_equal(weights(lab, "lossy"), weights(lab, "theirs"))


def frameworks(lab):
    for framework in "trainer", "lightning":
        for way in "plain", *WAYS:
            lab.run(way, "frameworks.py", way, framework)
            assert are_equal(weights(lab, way), weights(lab, "plain")), (framework, way)


def link_bytes(lab):
    """The kernel counts the bytes of mpirun at the link, and far more without a setting."""

    def counted(output):
        return float(re.search(r'"bytes_per_parameter": ([\d.]+)', output)[1])

    script = "char_gpt.py", "char_gpt.py", "--width=256", "--batch=1", "--steps=24"
    plain = counted(lab.run("agent", *script).log())
    settings = "compress.name=int4", "preset=across_sites", "fsdp.within_nodes=true"
    for way, setting in zip(WAYS, settings):
        arguments = f"--set={setting}", *script, *["--method=fsdp"] * setting.startswith("fsdp")
        ours, theirs = counted(lab.run(way, *arguments).log()), counted(lab.mpirun(*arguments))
        print(
            f"  {setting}: {ours:.3f} bytes per parameter, {theirs:.3f} under mpirun, {plain:.3f} without"
        )
        assert abs(ours / theirs - 1) < 0.02 and ours < 0.75 * plain


def auto_and_watch(lab):
    """`auto` decides and is audited, and the first host has the verdict."""
    job = lab.run("agent", "--run-dir=auto", "--set=compress.name=auto", SCRIPT, "--steps=150")
    assert "verdict:" in job.log(0) and "compress.name=auto" in job.log(0), job.log()
    assert read(lab, "auto", "summary.json")["audit"]["steps"] > 0
    watch = on("n1", f"cd {lab.work} && {lab.program} watch auto --once", stdout=subprocess.PIPE)
    assert b"150" in watch.communicate()[0] and watch.returncode == 0


def stop_and_resume(lab):
    """A signal to either host saves and stops both, and the same command resumes exactly."""
    lab.run("plain", SCRIPT, "--steps=300", "--out=whole", per_host=1)
    for way, node, number in ("agent", 1, signal.SIGUSR1), ("platform", 0, signal.SIGTERM):
        forget_checkpoints(lab)
        arguments = "--max-restarts=1", *RESUMING, SCRIPT, "--steps=300", "--pause=0.02"
        job = lab.start(way, *arguments, per_host=1)
        job.await_text("step 5 is done")
        job.process(node).send_signal(number)
        job.finish(75)
        assert "restart 1 of" not in job.log(), job.log()
        assert starts(lab.run(way, *arguments, per_host=1))[0] > 5
        assert are_equal(weights(lab, "weights", 2), weights(lab, "whole", 2))


def errors(lab):
    """Each host's terminal gets the one report, and each host the same exit code."""
    job = lab.run("agent", "--run-dir=raised", SCRIPT, "--fault=raise", code=2)
    for node in 0, 1:
        assert job.log(node).count("lockstep: script error [rank 3 on n2]") == 1, job.log()
    assert "planted fault" in read(lab, "raised", "outcome.json")["error"]
    job = lab.run("agent", "--max-restarts=1", SCRIPT, "--fault=nan", code=7)
    assert re.search(r"NaN.*rank 3|rank 3.*NaN", job.log(0)) and starts(job) == [0], job.log()


def losses(lab):
    """A lost rank and a lost link are named. A rank that is only slow is no loss."""
    lab.environment["LOCKSTEP_HEARTBEAT_TIMEOUT"] = "3"
    job = lab.start("agent", "--run-dir=lost", *ENDLESS)
    job.await_text("step 5 is done")
    os.kill(process_of(job, 2), signal.SIGSTOP)
    time.sleep(6)
    assert job.is_running() and "error" not in job.log(), job.log()
    os.kill(process_of(job, 2), signal.SIGKILL)
    job.finish(137)
    assert all("rank 2 was lost" in job.log(node) for node in (0, 1)), job.log()
    assert read(lab, "lost", "outcome.json")["failed_host"] == "n2"
    job = lab.start("platform", "--set=compress.name=int4", *ENDLESS, per_host=1)
    job.await_text("step 5 is done")
    set_link("down")
    job.finish(4)
    set_link("up")
    assert "host n2 with rank 1 has not responded" in job.log(0), job.log()
    del lab.environment["LOCKSTEP_HEARTBEAT_TIMEOUT"]


def stop_in_a_pause(lab):
    """By default, a silent host is only reported, and a signal still ends the job."""
    job = lab.start("platform", *ENDLESS, per_host=1)
    job.await_text("step 5 is done")
    set_link("down")
    job.await_text("has not responded for 15 s; waiting", 2)
    for node in 0, 1:
        job.process(node).send_signal(signal.SIGTERM)
    job.finish(75)
    set_link("up")


def restarts(lab):
    """Lockstep's --max-restarts and torchrun's resume from the latest save."""
    for way in WAYS:
        forget_checkpoints(lab)
        option = ["--max-restarts=1"]
        own, launcher = ([], option) if way == "torchrun" else (option, [])
        script = SCRIPT, "--steps=100", "--pause=0.02", "--save-every=10"
        job = lab.start(way, *own, *RESUMING, *script, launcher=launcher, per_host=1)
        job.await_text("step 25 is done")
        os.kill(process_of(job, 1), signal.SIGKILL)
        began = time.monotonic()
        job.finish(0)
        assert len(starts(job)) == 2 and starts(job)[1] >= 20, job.log()
        print(
            f"  {way}: resumed at step {starts(job)[1]}, done {time.monotonic() - began:.0f} s after the kill"
        )


def spot(lab):
    """A host joins, and the one that saves leaves. No step is lost, and no restart is needed."""
    forget_checkpoints(lab)
    arguments = *RESUMING, *ENDLESS
    job = lab.start("elastic", *arguments, per_host=1, nodes=[1])
    job.await_text("step 5 is done")
    for _ in range(2):  # n1 sorts first, so it gets rank 0
        launches = len(starts(job))
        other = lab.start("elastic", *arguments, per_host=1, nodes=[0], port=job.port)
        other.await_text(" is done")
        assert starts(other) == [last_step(job)], job.log() + other.log()
        other.process(0).send_signal(signal.SIGTERM)
        other.finish(75)
        job.await_text("rank 0 begins", launches + 1)
        assert starts(job)[-1] == last_step(other), job.log() + other.log()
        job.await_text(f"step {starts(job)[-1] + 1} is done")
    job.process(1).send_signal(signal.SIGUSR1)
    job.finish(75)


def last_step(job):
    return int(re.findall(r"step (\d+) is done", job.log())[-1])


def absent_hosts(lab):
    for way, node, text in (
        ("agent", 0, "node 1 of 2 has not joined n1"),
        ("agent", 1, "the first host has not answered at n1:"),
        ("platform", 0, "rank 1 of 2 has not joined n1"),
    ):
        job = lab.run(way, "--set=run.deadline_s=3", SCRIPT, nodes=[node], per_host=1, code=4)
        assert text in job.log(), job.log()


def faults(lab):
    """Kills a rank or an agent, or cuts the link, at drawn moments."""
    lab.environment["LOCKSTEP_HEARTBEAT_TIMEOUT"] = "3"
    script = SCRIPT, "--steps=120", "--pause=0.01", "--save-every=7"
    lab.run("plain", *script, "--out=whole", per_host=1)
    for seed in range(int(os.environ.get("LOCKSTEP_DRAWS", 20))):
        draw = random.Random(seed)
        kind, node = ("rank", "agent", "link")[seed % 3], draw.randrange(2)
        forget_checkpoints(lab)
        arguments = "--max-restarts=3", f"--run-dir=fault-{seed}", *RESUMING, *script
        job = lab.start("agent", *arguments, per_host=1)
        job.await_text(" begins at step 0", 2)
        job.await_text(f"step {draw.randrange(1, 100)} is done")
        time.sleep(draw.random() * 0.02)
        began = time.monotonic()
        if kind == "link":
            set_link("down")
        else:
            victim = process_of(job, node) if kind == "rank" else job.process(node).pid
            os.kill(victim, signal.SIGKILL)
        job.await_text("restart 1 of", 1 if kind == "agent" else 2)
        ended_s = time.monotonic() - began
        latest = max([0, *complete_saves(lab)])
        set_link("up")
        if kind == "agent":  # the platform or the user starts it again
            job.processes.pop(node)[1].wait()
            again = lab.start("agent", *arguments, per_host=1, nodes=[node], port=job.port)
            job.processes += again.processes
        job.finish(0)
        print(
            f"  {kind} of node {node}: ended in {ended_s:.1f} s, resumed at step {starts(job)[-1]}"
        )
        assert starts(job)[-1] == latest, job.log()
        assert are_equal(weights(lab, "weights", 2), weights(lab, "whole", 2))


def complete_saves(lab):
    for file in (lab.disks[0] / "ckpt").glob("step-*.pt"):
        try:
            yield torch.load(file)["step"]
        except (RuntimeError, EOFError, OSError):
            continue


CASES = [parity, frameworks, link_bytes, auto_and_watch, stop_and_resume, errors, losses, restarts]
CASES += [stop_in_a_pause, spot, absent_hosts]

if __name__ == "__main__":
    lab = Lab(sys.argv[1], *(ROOT / each for each in FILES))
    for case in [globals()[name] for name in sys.argv[2:]] or CASES:
        began = time.monotonic()
        case(lab)
        print(f"passed: {case.__name__} in {time.monotonic() - began:.0f} s", flush=True)
    shutil.rmtree(lab.root)
