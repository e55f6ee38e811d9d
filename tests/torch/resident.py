"""Ranks that run one `lockstep` command after another, because starting them takes longer than a
small run.

This file is also their script. Each command imports net.py anew. After a failure, new ranks replace
them.
"""

import contextlib
import os
import subprocess
import sys
import tempfile
from multiprocessing.connection import Client, Listener

from conftest import PROGRAM
from harness import Project

TIMEOUT_S = 1800


def serve(address):
    from mpi4py import MPI  # initialises MPI, which the commands then use and leave running

    from lockstep._base import messages
    from lockstep._train.frontend import run_command

    with Client(address) as test, contextlib.suppress(EOFError):
        while True:
            directory, arguments = test.recv()
            os.chdir(directory)
            with open("output.log", "a") as log:
                for stream in 1, 2:
                    os.dup2(log.fileno(), stream)
            for each in messages.notes, messages.findings, messages.recipe:
                each.clear()
            messages.warn_at_once.cache_clear()
            test.send(run_command(arguments))
    MPI.Finalize()


class Residents:
    """One job for each number of ranks, started when it is first needed."""

    def __init__(self, python):
        self.python, self.jobs = python, {}

    def start(self, ranks):
        path = os.pathsep.join(
            filter(None, [str(PROGRAM.parent / "share/lockstep/python"), os.getenv("PYTHONPATH")])
        )
        environment = {
            **os.environ,
            "PYTHONPATH": f"{os.path.dirname(__file__)}:{path}",
            "OMP_NUM_THREADS": "1",
        }
        with (
            tempfile.TemporaryDirectory() as directory,
            Listener(f"{directory}/socket", backlog=ranks) as listener,
        ):
            command = [
                "mpirun",
                "--bind-to",
                "none",
                "-n",
                str(ranks),
                self.python,
                __file__,
                listener.address,
            ]
            process = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL)
            listener._listener._socket.settimeout(TIMEOUT_S)
            self.jobs[ranks] = process, [listener.accept() for _ in range(ranks)]

    def run(self, directory, arguments, ranks):
        """Returns whether the command has succeeded on all ranks."""
        if ranks not in self.jobs:
            self.start(ranks)
        connections = self.jobs[ranks][1]
        for each in connections:
            each.send((directory, [str(PROGRAM), *map(str, arguments)]))
        with contextlib.suppress(EOFError, ConnectionError):
            if all(each.poll(TIMEOUT_S) and each.recv() == 0 for each in connections):
                return True
        with contextlib.suppress(subprocess.TimeoutExpired):  # a failed command aborts the job
            self.jobs[ranks][0].wait(5)
        self.jobs[ranks][0].terminate()
        self.stop(ranks)
        return False

    def stop(self, ranks):
        process, connections = self.jobs.pop(ranks)
        for each in connections:
            each.close()
        process.wait(TIMEOUT_S)

    def close(self):
        for ranks in list(self.jobs):
            self.stop(ranks)


class ResidentProject(Project):
    def __init__(self, path, python, residents):
        super().__init__(path, python)
        self.residents = residents

    def __call__(self, *arguments, ranks=1):
        (log := self.path / "output.log").write_text("")
        succeeded = self.residents.run(self.path, arguments, ranks)
        self.log = log.read_text()
        assert succeeded, self.log
        return self.log


class PartlyResidentProject(ResidentProject):
    """Uses the residents for trainings and exports that must succeed.

    A resume never gets ranks that the test has used, because their memory could hide what a
    checkpoint lacks. `lockstep eval` needs a new process, because it would take the batch size of
    the process's last training.
    """

    def __init__(self, path, python, residents):
        super().__init__(path, python, residents)
        self.used_jobs = set()

    def __call__(self, *arguments, **options):
        command, ranks = arguments[0], options.get("ranks", 1)
        is_plain = command in ("train", "export") and options.keys() <= {"ranks"}
        if not is_plain or ("--resume" in arguments and ranks in self.used_jobs):
            return Project.__call__(self, *arguments, **options)
        self.used_jobs.add(ranks)
        return super().__call__(*arguments, ranks=ranks)


if __name__ == "__main__":
    serve(sys.argv[1])
    sys.exit(0)
