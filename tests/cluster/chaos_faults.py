"""The faults that chaos.py lets happen. Each returns where it struck, and for how long."""

import random
import signal
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from chaos_lab import Lab, damage


@dataclass(frozen=True)
class Fault:
    name: str
    strike: Callable[[Lab, random.Random], str]
    brief: bool = False  # the run must outlive it
    fills: bool = False  # no checkpoint can be written
    loses_host: bool = False  # the training goes on without it
    # This function changes the files of the run after the run has ended.
    after: Callable[[Path, random.Random], str] | None = None


def kill_rank(lab: Lab, chance: random.Random) -> str:
    rank = chance.choice(lab.ranks())
    rank.send(signal.SIGKILL)
    return rank.host


def kill_launcher(lab: Lab, _: random.Random) -> str:
    for process in lab.processes():
        if process.program == "mpirun":
            process.send(signal.SIGKILL)
    return ""


def kill_host(lab: Lab, chance: random.Random) -> str:
    host = chance.choice(lab.ranks()).host
    for process in lab.processes():
        if process.host == host:
            process.send(signal.SIGKILL)
    return host


def pause_rank(lab: Lab, chance: random.Random) -> str:
    rank, seconds = chance.choice(lab.ranks()), chance.uniform(0.5, 5)
    rank.send(signal.SIGSTOP)
    time.sleep(seconds)
    rank.send(signal.SIGCONT)
    return f"{rank.host}, {seconds:.1f} s"


def stop_rank(lab: Lab, chance: random.Random) -> str:
    rank = chance.choice(lab.ranks())
    rank.send(signal.SIGSTOP)
    return rank.host


def cut_link(lab: Lab, chance: random.Random) -> str:
    host = chance.choice(lab.ranks()).host
    lab.link(host, "down")
    return host


def cut_link_briefly(lab: Lab, chance: random.Random) -> str:
    host, seconds = cut_link(lab, chance), chance.uniform(0.2, 3)
    time.sleep(seconds)
    lab.link(host, "up")
    return f"{host}, {seconds:.1f} s"


def fill_disk(lab: Lab, _: random.Random) -> str:
    lab.fill()
    return ""


def fill_disk_briefly(lab: Lab, chance: random.Random) -> str:
    seconds = chance.uniform(0.5, 2)
    lab.fill()
    time.sleep(seconds)
    lab.empty_disk()
    return f"{seconds:.1f} s"


FAULTS = [  # the first five are what a short run tries
    Fault("rank killed", kill_rank),
    Fault("launcher killed", kill_launcher),
    Fault("host lost", kill_host, loses_host=True),
    Fault("link cut for good", cut_link, loses_host=True),
    Fault(
        "killed, newest checkpoint cut short",
        kill_rank,
        after=lambda run, chance: damage(run, chance, short=True),
    ),
    Fault(
        "killed, newest checkpoint with a flipped bit",
        kill_rank,
        after=lambda run, chance: damage(run, chance, short=False),
    ),
    Fault("disk full until the end", fill_disk, fills=True),
    Fault("disk full for a while", fill_disk_briefly, brief=True, fills=True),
    Fault("link cut for a while", cut_link_briefly, brief=True),
    Fault("rank paused for a while", pause_rank, brief=True),
    Fault("rank stopped for good", stop_rank),
]
