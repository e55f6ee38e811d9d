"""Hosts of slow_link.sh with small disks of their own, and launches of a script on them."""

import os
import shlex
import shutil
import signal
import subprocess
import sys
from pathlib import Path

from hosts_lab import HUNG_S, on, ports, wait_until

HERE = Path(__file__).resolve().parent
SERVER = (
    "import fork_server, os, sys, torch.distributed.checkpoint\n"
    "with fork_server.running('fork') as python:\n"
    "    print(os.getpid(), python, flush=True); os.read(0, 1)"
)


class Host:
    """A host with a small disk, and with a Python that has already imported PyTorch."""

    def __init__(self, number, work, program, size="4m"):
        self.name, self.port, self.work = f"n{number}", f"port{number}", work
        variables = f"LOCKSTEP_PROGRAM={program} OMP_NUM_THREADS=1"
        serve = (
            f"cd {HERE.parent}/torch && {variables} exec {sys.executable} -c {shlex.quote(SERVER)}"
        )
        command = f"mount -t tmpfs -o size={size} tmpfs {work} && {serve}"
        pipes = dict(stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.server = subprocess.Popen(["on", self.name, command], **pipes)

    def connect(self):
        process, self.python = self.server.stdout.readline().split()
        self.disk = Path(f"/proc/{process}/root{self.work}")

    def replace(self):
        for each in self.disk.iterdir():
            shutil.rmtree(each) if each.is_dir() and not each.is_symlink() else each.unlink()

    def fill(self):
        """Leaves room for two blocks, but not for a checkpoint."""
        (self.disk / "ballast").write_bytes(bytes(max(0, shutil.disk_usage(self.disk).free - 8192)))

    def files(self):
        """Returns all files on the disk, wherever they are."""
        walk = os.walk(self.disk)
        paths = (Path(folder, name) for folder, _, names in walk for name in names)
        return [each for each in paths if not each.is_symlink()]


class Launch:
    """One rank on each host, in their order."""

    def __init__(self, program, hosts, *arguments):
        port = next(ports)
        meeting = f"WORLD_SIZE={len(hosts)} MASTER_ADDR={hosts[0].name} MASTER_PORT={port}"
        environment = {k: v for k, v in os.environ.items() if not k.startswith("OMPI_")}
        self.processes, self.files = [], [Path(f"{e.work}-{port}-{e.name}.log") for e in hosts]
        for rank, (host, log) in enumerate(zip(hosts, self.files)):
            words = shlex.join(map(str, [program, "run", "--python", host.python, *arguments]))
            command = f"cd {host.work} && RANK={rank} {meeting} exec {words}"
            with log.open("w") as output:
                options = dict(stdout=output, stderr=output, env=environment)
                self.processes.append(on(host.name, command, **options))

    def logs(self):
        return [each.read_text() for each in self.files]

    def has_ended(self):
        return any(each.poll() is not None for each in self.processes)

    def await_text(self, *texts):
        """Waits until a log has one of these texts, or a rank has ended."""

        def has_come():
            return self.has_ended() or any(e in log for log in self.logs() for e in texts)

        wait_until(has_come, texts[0])

    def ranks(self, rank):
        """Returns the processes of one rank. The fork server's child is no descendant of ours."""
        found = []
        for each in Path("/proc").glob("[0-9]*"):
            try:
                output = os.readlink(each / "fd/1")
            except OSError:
                continue
            if output == str(self.files[rank]):
                found.append(int(each.name))
        return found

    def kill(self, rank):
        for process in self.ranks(rank):
            try:
                os.kill(process, signal.SIGKILL)
            except ProcessLookupError:
                continue

    def finish(self):
        """Returns the exit codes and the output of the hosts."""
        try:
            return [each.wait(HUNG_S) for each in self.processes], self.logs()
        except subprocess.TimeoutExpired:
            raise AssertionError("the job hangs:\n" + "\n".join(self.logs())) from None
