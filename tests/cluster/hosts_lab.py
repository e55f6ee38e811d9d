"""Starts a script on the two hosts of slow_link.sh, in each way that torchrun does. The hosts have
separate disks at one path, and their processes get none of the lab's variables for MPI."""

import itertools
import os
import shlex
import shutil
import signal
import site
import subprocess
import sys
import tempfile
import time
from pathlib import Path

HOSTS = "n1", "n2"
WAYS = "agent", "torchrun", "platform"
HUNG_S = 600
ports = itertools.count(29600)


def on(host, command, **options):
    return subprocess.Popen(["on", host, command], stdin=subprocess.DEVNULL, **options)


def wait_until(condition, what):
    deadline = time.monotonic() + HUNG_S
    while not condition():
        assert time.monotonic() < deadline, f"still waiting for {what}"
        time.sleep(0.05)


class Lab:
    def __init__(self, program, *files):
        """`program` may also be a wheel among those of its dependencies, which needs root."""
        self.program, self.python, self.as_user = Path(program).absolute(), sys.executable, []
        self.root = Path(tempfile.mkdtemp(prefix="hosts-"))
        self.work = self.root / "work"
        self.work.mkdir()
        self.disks = [self.root / host for host in HOSTS]
        for host, disk in zip(HOSTS, self.disks):
            disk.mkdir()
            for file in files:
                shutil.copy(file, disk)
            assert on(host, f"mount --bind {disk} {self.work}").wait() == 0
        self.environment = {
            name: value for name, value in os.environ.items() if not name.startswith("OMPI_")
        }
        self.environment["OMP_NUM_THREADS"] = "1"
        if self.program.suffix == ".whl":
            self.install_wheel()
        if (package := self.program.parent / "share/lockstep/python").exists():
            self.environment["PYTHONPATH"] = os.pathsep.join(
                filter(None, [str(package), os.environ.get("PYTHONPATH")])
            )

    def install_wheel(self):
        """Hides the system's MPI on the hosts. An ordinary user installs, and runs all jobs."""
        system = [*Path("/usr/bin").glob("mpi*"), *Path("/usr/lib").glob("*/libmpi*")]
        for host, file in itertools.product(HOSTS, {each.resolve() for each in system}):
            assert on(host, f"mount --bind /dev/null {file}").wait() == 0
        venv = self.root / "venv"
        wheels = [shutil.copy(each, self.root) for each in self.program.parent.glob("*.whl")]
        self.program, self.python = venv / "bin/lockstep", str(venv / "bin/python3")
        self.as_user = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"]
        self.environment.update(HOME=str(self.root), PATH=f"{venv}/bin:{os.environ['PATH']}")
        subprocess.run(["chown", "-R", "65534:65534", self.root], check=True)
        # This interpreter may be in root's home directory.
        python = (
            shutil.which(f"python3.{sys.version_info.minor}", path="/usr/bin") or sys.executable
        )
        for command in (
            [python, "-m", "venv", venv],
            [self.python, "-m", "pip", "install", "-q", "--no-index", *wheels],
        ):
            subprocess.run([*self.as_user, *command], check=True, env=self.environment)
        packages = next(venv.glob("lib/python3*/site-packages"))
        (packages / "outer.pth").write_text("\n".join(site.getsitepackages()))  # for PyTorch

    def commands(self, way, node, per_host, port, launcher=()):
        """Returns the words before the options of `lockstep run`, for each process of a host."""
        meeting = ["--nnodes=2", f"--node-rank={node}", "--master-addr=n1", f"--master-port={port}"]
        torchrun = [self.python, "-m", "torch.distributed.run", f"--nproc-per-node={per_host}"]
        run = [str(self.program), "run"]
        if way == "platform":
            common = ["env", f"WORLD_SIZE={2 * per_host}", "MASTER_ADDR=n1", f"MASTER_PORT={port}"]
            return [[*common, f"RANK={node * per_host + each}", *run] for each in range(per_host)]
        variables = ["PET_NNODES=2", f"PET_NODE_RANK={node}", f"PET_NPROC_PER_NODE={per_host}"]
        variables += ["PET_MASTER_ADDR=n1", f"PET_MASTER_PORT={port}", "RANK=0", "WORLD_SIZE=2"]
        c10d = ["--nnodes=2", "--rdzv-backend=c10d", f"--rdzv-endpoint=n1:{port}"]
        elastic = ["--nnodes=1:2", "--rdzv-backend=c10d", "--rdzv-conf=last_call_timeout=15"]
        return [
            {
                "plain": [*torchrun, *meeting],
                "agent": [*run, *meeting, "-n", str(per_host)],
                "c10d": [*run, *c10d, f"--nproc-per-node={per_host}"],
                "elastic": [*run, *elastic, f"--rdzv-endpoint=n2:{port}", "-n", str(per_host)],
                "variables": ["env", *variables, *run],
                "torchrun": [*torchrun, *meeting, *launcher, "-m", "lockstep", "run"],
            }[way]
        ]

    def start(self, way, *arguments, per_host=2, launcher=(), nodes=(0, 1), port=None):
        port = port or next(ports)
        job = Job(port)
        for node in nodes:
            for words in self.commands(way, node, per_host, port, launcher):
                joined = shlex.join([*self.as_user, *words, *map(str, arguments)])
                command = f"cd {self.work} && exec {joined}"
                log = self.root / f"log-{next(ports)}"
                with log.open("w") as output:
                    options = dict(stdout=output, stderr=output, env=self.environment)
                    job.processes.append((node, on(HOSTS[node], command, **options), log))
        return job

    def run(self, way, *arguments, code=0, **options):
        job = self.start(way, *arguments, **options)
        job.finish(code)
        return job

    def mpirun(self, *arguments, per_host=2):
        """Returns the output of the same job under mpirun, which gets one shared directory."""
        ranks = ["mpirun", "-n", str(2 * per_host), "--map-by", f"ppr:{per_host}:node"]
        command = [*ranks, "-x", "PATH", self.program, "run", *map(str, arguments)]
        done = subprocess.run(command, cwd=self.disks[0], capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout


class Job:
    def __init__(self, port):
        self.port = port
        self.processes = []  # the node, the process and the log of each

    def log(self, node=None):
        return "".join(log.read_text() for at, _, log in self.processes if node in (None, at))

    def process(self, node):
        return next(process for at, process, _ in self.processes if at == node)

    def is_running(self):
        return any(process.poll() is None for _, process, _ in self.processes)

    def await_text(self, text, count=1):
        wait_until(lambda: self.log().count(text) >= count or not self.is_running(), text)
        assert self.log().count(text) >= count, self.log()

    def finish(self, *codes):
        """Waits for the job, and requires one of these exit codes from each process."""
        try:
            found = [process.wait(HUNG_S) for _, process, _ in self.processes]
        except subprocess.TimeoutExpired:
            self.kill()
            raise AssertionError("the job hangs:\n" + self.log()) from None
        assert set(found) <= set(codes), f"exit codes {found}:\n{self.log()}"

    def kill(self):
        for _, process, _ in self.processes:
            process.send_signal(signal.SIGKILL)
            process.wait()
