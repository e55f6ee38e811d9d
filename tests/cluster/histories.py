#!/usr/bin/env python3
"""histories.py LOCKSTEP FIRST-LAST...: drawn histories of jobs on hosts with separate disks.

    tests/cluster/slow_link.sh --hosts 3 --mbit 0 -- tests/cluster/histories.py LOCKSTEP 0-199

The checks know only what the script has printed, and the bytes on the disks:

- In each launch, every rank loads its own part of one save.
- That save is not older than one that the disks certainly have in full.
- No content that the script has kept vanishes from all disks, and no file of the script changes.
- The job ends with the weights of torchrun on a shared disk, and its last save on the first host.
"""

import collections
import functools
import hashlib
import importlib.util
import json
import random
import re
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from disks_lab import HERE, Host, Launch
from hosts_lab import ports

SCRIPT = HERE / "histories_script.py"
FORMS = "path name date shards last dcp same inplace stages link best".split()
SEARCHES = "name", "date", "link", "stages"
FAULTS = "SIGKILL", "SIGKILL", "in a save", "in a save", "in a copy", "SIGTERM", "pause"
CHANGES = "same", "replaced", "replaced", "swapped", "full", "run directories lost"
STEPS = 60
PAUSE_S = 2


def events_in(log):
    return [json.loads(each) for each in re.findall(r"^event (.*})$", log, re.M)]


def digest(path):
    return hashlib.sha256(path.read_bytes()).hexdigest()


def contents_of(hosts):
    """Returns the hashes of the files, except unfinished copies, which have no suffix yet."""
    return {digest(each) for host in hosts for each in host.files() if "." in each.name}


@functools.cache
def torchrun_weights(python, form, ranks):
    with tempfile.TemporaryDirectory() as shared:
        words = ["--nproc-per-node", str(ranks), f"--master-port={next(ports)}", "--no-python"]
        words += [python, str(SCRIPT), form, str(STEPS), "none"]
        torchrun = f"import torch.distributed.run as run; run.main({words})"
        command = [python, "-c", torchrun]
        output = subprocess.check_output(command, cwd=shared, text=True, stderr=subprocess.STDOUT)
    return next(each["weights"] for each in events_in(output) if "weights" in each)


class Save:
    """What all ranks have written after one step of one launch."""

    def __init__(self):
        self.hashes, self.finished, self.disks = set(), set(), []
        self.is_agreed = False  # all hosts have learnt of it, at a stop or at a resume


class Job:
    """One job, and the truth about its saves."""

    def __init__(self, form, traits):
        self.form, self.words = form, "+".join([form, *traits])
        name = "".join(each.removeprefix("job_") + "-" for each in traits if "job_" in each)
        place = f"ckpt/{name}*" if name or "pattern" in traits else "ckpt"
        self.options = [f"--checkpoints={place}", f"--run-dir=run{name}"]
        self.options += ["--on-restart={checkpoint}"] * (form not in SEARCHES)
        self.saves = collections.defaultdict(Save)  # by launch and step
        self.kept = {}  # the hash of what the script has last written, by disk and path
        self.launches, self.start, self.reached, self.result = 0, 0, 0, None
        # Only the script knows that its first save is finished, until a step or a stop follows it.
        self.has_passed_a_save = False

    def certain_step(self, hosts):
        """Returns the latest step that these disks have in full, and know to be finished."""
        present, disks = contents_of(hosts), [host.identity for host in hosts]
        steps = [0]
        for (launch, step), save in self.saves.items():
            is_known = save.is_agreed or (set(save.disks) <= set(disks) and launch == self.launches)
            is_kept = save.hashes <= present and save.hashes <= set(self.kept.values())
            if len(save.finished) == len(hosts) and is_kept and is_known and step <= self.reached:
                steps.append(step)
        return max(steps)

    def begin(self, program, hosts, fault):
        self.certain, self.before = self.certain_step(hosts), set(self.kept.values())
        self.before &= contents_of(Host.everyone)
        self.launch = Launch(program, hosts, *self.options, SCRIPT, self.words, STEPS, fault)

    def drop(self, host, path):
        """Forgets a file that the script removes. It may stand for the original of a lost disk."""
        others = [each.identity for each in Host.everyone if each is not host]
        self.kept = {k: v for k, v in self.kept.items() if k[1] != path or k[0] in others}

    def note(self, hosts, logs):
        """Adds the events of a launch. Returns the step at which each rank has begun."""
        events = [(host, each) for host, log in zip(hosts, logs) for each in events_in(log)]
        begun = [each["begins"] for _, each in events if "begins" in each]
        if begun:
            self.launches, self.start = self.launches + 1, begun[0]
        for host, event in events:
            assert event.get("loads", event["rank"]) == event["rank"], "a rank has another's part"
            if path := event.get("drops"):
                self.drop(host, path)
            if path := event.get("wrote"):
                self.kept[host.identity, path] = event["hash"]
                self.saves[self.launches, event["step"]].hashes.add(event["hash"])
            self.has_passed_a_save |= "passed" in event and event["rank"] == 0
            if step := event.get("saved"):
                save = self.saves[self.launches, step]
                save.finished.add(event["rank"])
                save.disks = [each.identity for each in hosts]
        return begun

    def note_agreement(self, begun, codes):
        own = [step for launch, step in self.saves if launch == self.launches]
        self.reached = max([self.start, *own])
        if own and set(codes) == {75}:
            self.has_passed_a_save = True
            self.saves[self.launches, max(own)].is_agreed = True
        earlier = [key for key in self.saves if key[1] == self.start and key[0] < self.launches]
        if begun and earlier:
            self.saves[max(earlier)].is_agreed = True

    def check_files(self, logs):
        dropped = {each["drops"] for log in logs for each in events_in(log) if "drops" in each}
        # The script may also remove a file through its copy on another host.
        kept = {value for (_, path), value in self.kept.items() if path not in dropped}
        assert self.before & kept <= contents_of(Host.everyone), "a kept file has vanished"
        for host in Host.everyone:
            for (disk, path), value in self.kept.items():
                assert disk != host.identity or digest(host.disk / path) == value, path

    def check_refusal(self, log):
        # A script that searches must not find a broken save, even if an older one is whole.
        may_refuse = not (self.certain and self.has_passed_a_save) or self.form in SEARCHES
        assert may_refuse, f"step {self.certain} was whole"
        assert "--start-from" in log or "omit --checkpoints" in log, "no option"
        self.result = "refused"

    def check(self, hosts, kind, change, codes, logs):
        begun = self.note(hosts, logs)
        self.note_agreement(begun, codes)
        self.check_files(logs)
        assert len(set(begun)) <= 1, "the ranks have begun at different steps"
        assert not begun or begun[0] >= self.certain, f"step {self.certain} was whole"
        if set(codes) == {0}:
            self.result = {e["weights"] for log in logs for e in events_in(log) if "weights" in e}
            is_whole = self.saves[self.launches, STEPS].hashes <= contents_of(hosts[:1])
            assert is_whole or change == "full", "the first host lacks a part of the last save"
        elif change != "full" and 6 in codes and not begun:
            self.check_refusal(logs[0])
        elif change != "full":
            assert kind not in ("pause", "none"), "it has failed without a fault"
            assert set(codes) <= ({75} if kind == "SIGTERM" else {0, 4, 137, -9}), "exit code"
            assert len(begun) == len(hosts) or kind == "in a copy", "a rank has not begun"


def fault_of(draw, kind, start, ranks):
    step, rank = start + draw.randint(1, 14), draw.randrange(ranks)
    if kind == "in a save":
        return f"SIGKILL:{step - step % 5 + 5}:{rank}:{draw.randrange(4)}"
    return "none" if kind in ("none", "in a copy") else f"{kind}:{step}:{rank}"


def disturb(draw, kind, fault, hosts, launch):
    """Causes the faults that the script cannot cause itself."""
    if kind == "pause":
        port = hosts[int(fault[-1])].port
        launch.await_text("is due")
        subprocess.run(["ip", "link", "set", port, "nomaster"], check=True)
        time.sleep(PAUSE_S)
        subprocess.run(["ip", "link", "set", port, "master", "switch"], check=True)
    elif kind == "in a copy":
        # A launch copies for some milliseconds, and replicas follow each save.
        text, delay_s = draw.choice([("copying the checkpoint", 0.03), ('"saved"', 1.0)])
        delay_s, rank = draw.uniform(0, delay_s), draw.randrange(len(hosts))
        launch.await_text(text, '"saved"')
        time.sleep(delay_s)
        launch.kill(rank)


def replace(host):
    host.replace()
    host.identity = object()


def change_hosts(draw, hosts):
    """Returns the next launch's hosts, and a word for what has happened."""
    change, index = draw.choice(CHANGES), draw.randrange(len(hosts))
    spare = [each for each in Host.everyone if each not in hosts]
    if change == "replaced":
        replace(hosts[index])
    elif change == "full":
        hosts[index].fill()
    elif change == "run directories lost":
        for each in (run for host in hosts for run in host.disk.glob("run*")):
            shutil.rmtree(each)
    elif change == "swapped" and spare:  # the other host may return later, with its old disk
        hosts = [*hosts[:index], spare[0], *hosts[index + 1 :]]
    return draw.sample(hosts, len(hosts)), change


def drawn_jobs(draw, form):
    traits = ["dated"] * (form != "date" and draw.random() < 0.3)
    traits += ["pattern"] * (form != "stages" and draw.random() < 0.3)
    traits += ["patient"] * (draw.random() < 0.7)
    is_pair = form in ("path", "shards", "same") and draw.random() < 0.4
    return [Job(form, traits + each) for each in ([["job_a"], ["job_b"]] if is_pair else [[]])]


def verdict(job, hosts, story):
    if job.result == "refused":
        return "refused"
    words = re.sub(r"\+(dated|pattern|patient)", "", job.words)
    is_right = job.result == {torchrun_weights(hosts[0].python, words, len(hosts))}
    assert is_right, "\n".join([*story, "the weights are not torchrun's"])
    return "torchrun's weights"


def check_all(jobs, ends, story, *circumstances):
    for job, (codes, logs) in zip(jobs, ends):
        try:
            job.check(*circumstances, codes, logs)
        except (AssertionError, OSError) as error:
            raise AssertionError("\n".join([*logs, *story, repr(error)])) from None


def history(seed, program):
    """Runs one history, and returns its description."""
    draw = random.Random(seed)
    hosts, change = Host.everyone[: draw.choice([2, 3])], "new"
    jobs = drawn_jobs(draw, FORMS[seed % len(FORMS)])
    story = [f"{seed} {'+'.join(job.words for job in jobs)}"]
    for host in Host.everyone:
        replace(host)
    faults = draw.randint(3, 5)
    while running := [job for job in jobs if job.result is None]:
        kind = draw.choice(FAULTS) if len(story) <= faults else "none"
        fault = fault_of(draw, kind, running[0].reached, len(hosts))
        for job in running:
            job.begin(program, hosts, fault)
        disturb(draw, kind, fault, hosts, running[0].launch)
        ends = [job.launch.finish() for job in running]
        names = "+".join(each.name for each in hosts)
        story.append(f"{change} {names} {kind} {fault} {ends[0][0]}")
        check_all(running, ends, story, hosts, kind, change)
        if change == "full":
            for host in hosts:
                (host.disk / "ballast").unlink(missing_ok=True)
            change = "freed"
        elif any(job.result is None for job in jobs):
            hosts, change = change_hosts(draw, hosts)
    return f"{'; '.join(story)}: {', '.join(verdict(job, hosts, story) for job in jobs)}"


def main():
    if importlib.util.find_spec("torch") is None:
        sys.exit(77)
    program, failures = Path(sys.argv[1]).absolute(), 0
    ranges = [[int(each) for each in text.split("-")] for text in sys.argv[2:]]
    with tempfile.TemporaryDirectory() as root:
        (work := Path(root, "work")).mkdir()
        Host.everyone = [Host(number, work, program) for number in (1, 2, 3)]
        for host in Host.everyone:
            host.connect()
        for seed in (seed for each in ranges for seed in range(each[0], each[-1] + 1)):
            try:
                print(history(seed, program), flush=True)
            except AssertionError as error:
                failures += 1
                print(f"{error}\nFAILED: seed {seed}", flush=True)
        for host in Host.everyone:
            host.server.communicate("\n")
    sys.exit(min(failures, 1))


if __name__ == "__main__":
    main()
