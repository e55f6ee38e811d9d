"""What chaos.py breaks on the emulated hosts of slow_link.sh: processes, links, the disk of the run
directory, checkpoints.

A process or a link is touched only inside the lab, whose namespaces differ from those of the
machine.
"""

import errno
import json
import os
import random
import shutil
import signal
import socket
import subprocess
import time
import zlib
from dataclasses import dataclass
from pathlib import Path

# This variable names the machine's own namespaces, so that the lab can check that it is in others.
OUTSIDE = "LOCKSTEP_CHAOS_OUTSIDE"
PROGRAMS = ("lockstep", "orted", "mpirun")  # what their names begin with


def namespaces() -> str:
    return " ".join(os.readlink(f"/proc/self/ns/{kind}") for kind in ("net", "pid", "mnt"))


@dataclass(frozen=True)
class Process:
    number: int
    program: str
    host: str

    def send(self, signal_number: signal.Signals) -> None:
        try:
            os.kill(self.number, signal_number)
        except ProcessLookupError:
            pass


class Lab:
    """Four hosts, n1 to n4, and a disk that all of them see."""

    def __init__(self, disk: Path) -> None:
        outside = os.environ.get(OUTSIDE, "").split()
        if len(outside) != 3 or set(outside) & set(namespaces().split()):
            raise SystemExit(
                "chaos_lab.py: these are the namespaces of the machine itself, where nothing may "
                "be broken"
            )
        self.disk = disk
        self.ballast = disk / "ballast"
        holders = Path(shutil.which("on") or "").parent.glob("n*.pid")
        self.hosts = {
            os.readlink(f"/proc/{file.read_text().strip()}/ns/net"): file.stem for file in holders
        }

    def processes(self) -> list[Process]:
        """What belongs to a training, the launcher included."""
        found = []
        for each in Path("/proc").glob("[0-9]*"):
            try:
                program = (each / "comm").read_text().strip()
                if (
                    program.startswith(PROGRAMS)
                    and (each / "stat").read_text().rpartition(")")[2].split()[0] != "Z"
                ):
                    found.append(
                        Process(
                            int(each.name),
                            program,
                            self.hosts.get(os.readlink(each / "ns/net"), "login"),
                        )
                    )
            except OSError:  # it has ended
                continue
        return sorted(found, key=lambda process: process.host)

    def ranks(self) -> list[Process]:
        return [each for each in self.processes() if each.program.startswith("lockstep")]

    def clear(self) -> None:
        """Ends what hangs."""
        while left := self.processes():
            for process in left:
                process.send(signal.SIGKILL)
            time.sleep(0.05)

    def link(self, host: str, state: str) -> None:
        subprocess.run(["ip", "link", "set", f"port{host[1:]}", state], check=True)

    def fill(self) -> None:
        with self.ballast.open("wb", buffering=0) as file:
            try:
                while True:
                    file.write(bytes(4096))
            except OSError:  # full
                pass

    def is_reached(self, host: str) -> bool:
        """By the refusal of a port where nobody listens."""
        with socket.socket() as call:
            call.settimeout(0.5)
            return call.connect_ex((host, 9)) == errno.ECONNREFUSED

    def empty_disk(self) -> None:
        self.ballast.unlink(missing_ok=True)

    def repair_links(self) -> None:
        for host in self.hosts.values():
            self.link(host, "up")
            while not self.is_reached(host):
                time.sleep(0.05)


def is_whole(checkpoint: Path) -> bool:
    """By the sizes and checksums of its manifest, read here without the program's help."""
    try:
        for part in json.loads((checkpoint / "manifest.json").read_text())["files"]:
            content = (checkpoint / part["file"]).read_bytes()
            if len(content) != part["bytes"] or zlib.crc32(content) != part["crc32"]:
                return False
        return True
    except (OSError, ValueError):
        return False


def whole_checkpoints(run: Path) -> list[Path]:
    """The newest first."""
    return [
        each
        for each in sorted(run.glob("checkpoints/step-*"), key=step_of, reverse=True)
        if is_whole(each)
    ]


def step_of(checkpoint: Path) -> int:
    return int(checkpoint.name.removeprefix("step-"))


def kept_step(run: Path) -> int:
    """The step of the newest whole checkpoint, 0 without one."""
    return next(map(step_of, whole_checkpoints(run)), 0)


def damage(run: Path, chance: random.Random, short: bool) -> str:
    """Cuts a file of the newest checkpoint short, or flips a bit of it; says which. The last whole
    one is spared."""
    whole = whole_checkpoints(run)
    if len(whole) < 2:
        return "spared"
    file = chance.choice(
        [whole[0] / "shared.h5", whole[0] / "manifest.json", *sorted(whole[0].glob("rank-*.h5"))]
    )
    content = bytearray(file.read_bytes())
    place = chance.randrange(len(content))
    if short:
        content = content[:place]
    else:
        content[place] ^= 1 << chance.randrange(8)
    file.write_bytes(content)
    return f"{whole[0].name}/{file.name}"
