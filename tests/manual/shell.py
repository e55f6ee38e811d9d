"""The shell of an ordinary user, on this machine or on the login host of a Slurm cluster of its
own."""

from __future__ import annotations

import os
import select
import shlex
import subprocess
import tempfile
import time
from pathlib import Path
from typing import TextIO

from pages import PageError

ROOT = Path(__file__).resolve().parents[2]
NOBODY = 65534
# This cluster has the job IDs and the node names of the manual. Its GPUs are only names that Slurm
# hands out.
CLUSTER = [
    str(ROOT / "tests/cluster/slurm.sh"),
    "--nodes",
    "4",
    "--gpus",
    "4",
    "--set",
    "FirstJobId=17",
]
CLUSTER += ["--partition", "MaxTime=48:00:00", "--partition", "DefaultTime=60"]
SHOWN_LINES = 40


def give_to_user(path: Path) -> Path:
    os.chown(path, NOBODY, NOBODY)
    return path


class Shell:
    """Runs one command at a time, so that variables and the directory carry over as in a
    terminal."""

    def __init__(
        self, environment: dict[str, str], directory: Path, scratch: Path, log: TextIO, slurm: bool
    ) -> None:
        self.log = log
        self.timeout_s = 1800.0  # only against hangs
        self.scratch = give_to_user(Path(tempfile.mkdtemp(dir=scratch)))
        # Each cluster has the same host names and process IDs, from which Open MPI names its
        # temporary files.
        variables = {**environment, "TMPDIR": tempfile.mkdtemp(dir=scratch)}
        give_to_user(Path(variables["TMPDIR"]))
        user = ["setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"]
        user += [
            "env",
            "--default-signal",
            "-i",
            "-C",
            str(directory),
            *map("=".join, variables.items()),
        ]
        login = [
            "sh",
            "-c",
            'exec "$@" ${SLURM_LAB:+"SLURM_CONF=$SLURM_CONF"} setsid -w bash',
            "sh",
            *user,
        ]
        command = [*CLUSTER, "--", *login] if slurm else login
        self.process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        self.run("trap : INT; set -o pipefail", "starting the shell")

    def __enter__(self) -> Shell:
        return self

    def __exit__(self, *error: object) -> None:
        try:
            self.process.communicate(timeout=30)
        except subprocess.TimeoutExpired:
            self.process.kill()

    def file(self, name: str, text: str) -> str:
        """Returns its quoted path."""
        (self.scratch / name).write_text(text)
        return shlex.quote(str(self.scratch / name))

    def status(self, command: str) -> tuple[int | None, str]:
        """Runs `command` and returns its exit code and output. The code is None if the command did
        not end in time."""
        assert self.process.stdin and self.process.stdout
        output = self.scratch / "output"
        output.unlink(missing_ok=True)
        redirections = f"</dev/null >{shlex.quote(str(output))} 2>&1"
        try:
            print(
                f"source {self.file('command', command)} {redirections}; echo $?",
                file=self.process.stdin,
                flush=True,
            )
        except BrokenPipeError:
            return None, "the shell has ended"
        answered = select.select([self.process.stdout], [], [], self.timeout_s)[0]
        code = self.process.stdout.readline() if answered else ""
        return int(code) if code else None, output.read_text(
            errors="replace"
        ) if output.exists() else ""

    def run(self, command: str, place: str, expected: int = 0) -> str:
        """Returns the output. Raises PageError for another exit code."""
        began = time.monotonic()
        print(f"$ {command.rstrip()}", file=self.log, flush=True)
        code, output = self.status(command)
        print(
            f"{output}[{place}: exit code {code}, {time.monotonic() - began:.1f} s]\n",
            file=self.log,
            flush=True,
        )
        if code != expected:
            result = (
                "did not return"
                if code is None
                else f"exited with code {code} instead of {expected}"
            )
            raise PageError(
                "\n".join(
                    [f"{place}: `{command.strip()}` {result}", *output.splitlines()[-SHOWN_LINES:]]
                )
            )
        return output

    def environment(self) -> dict[str, str]:
        entries = self.status("env -0")[1].split("\0")
        return dict(each.split("=", 1) for each in entries if each)
