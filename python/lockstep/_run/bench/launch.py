"""Runs the nodes of one row on this host, until they end, fail or stop making progress.

torchrun starts the ranks of every row, so that only the setting differs, and no mpirun is needed.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from ..check.descendants import kill_descendants
from .hosts import POLL_S, Hosts
from .layout import Layout
from .request import Request
from .rows import BF16_HOOK, Row

WORKLOAD = "workload"
RUN_DIRECTORY = "run"
# The causes that a log may name, with the most specific first. A rank that is killed leaves no
# error of its own, whereas its peers report a lost connection.
CAUSES = (
    re.compile(r"Signal \d+ \((?!SIGTERM|SIGABRT)SIG\w+\) received by PID \d+"),
    re.compile(r"(?<=^lockstep: )\w+ error\b.*", re.MULTILINE),
    re.compile(r"(?<![\w.])(?![\w.]*ChildFailedError)[\w.]*(Error|Exception): .+"),
    re.compile(r"Signal \d+ \(SIG\w+\) received by PID \d+"),
)
LOST_PEER = re.compile(r"(closed|reset) by (remote )?peer|remote process exited|Broken pipe")
LONGEST_CAUSE = 300  # characters
REPORT_WITHIN_S = 5  # after one torchrun has failed, for the others to log how their ranks ended


def copy_workload(directory: Path) -> None:
    """Copies the script out of this package, so that `lockstep run` takes it for a user's code."""
    (directory / WORKLOAD).mkdir()
    for module in Path(__file__).with_name(WORKLOAD).glob("*.py"):
        shutil.copyfile(module, directory / WORKLOAD / module.name)


def find_cause(log: str) -> str:
    """Returns the line of a log that best explains a failure, or "" if there is none."""
    lines = [found[0] for pattern in CAUSES for found in pattern.finditer(log)]
    # A lost connection is usually the consequence of another rank's error.
    causes = [line for line in lines if not LOST_PEER.search(line)] or lines
    return causes[0][:LONGEST_CAUSE] if causes else ""


def _await_reports(agents: Sequence[subprocess.Popen[bytes]]) -> None:
    deadline = time.monotonic() + REPORT_WITHIN_S
    while time.monotonic() < deadline and any(agent.poll() is None for agent in agents):
        time.sleep(POLL_S)


class Launch:
    """The processes and files of one row. `root` has the copy of the workload."""

    def __init__(self, request: Request, layout: Layout, row: Row, root: Path) -> None:
        self.request, self.layout, self.row, self.root = request, layout, row, root
        self.directory = root / row.name.replace(":", "-")
        self.directory.mkdir()
        self.nodes = layout.nodes_of(request.host)

    def run(self, hosts: Hosts) -> str:
        """Collective. Returns why the row has failed on this host, or "" if it has not."""
        port = hosts.choose_port()
        agents: list[subprocess.Popen[bytes]] = []
        try:
            for node in self.nodes:
                agents.append(self._start(node, hosts.address, port))
            failure = self._watch(agents, hosts)
            if failure:
                hosts.announce_failure(self.row.name)
            return failure
        finally:
            for agent in agents:
                agent.kill()
                agent.wait()
            kill_descendants(spared=set())

    def read_logs(self) -> str:
        return "\n".join(self._log_of(node).read_text(errors="replace") for node in self.nodes)

    def _log_of(self, node: int) -> Path:
        return self.directory / f"node-{node}.log"

    def _rank_command(self) -> list[str]:
        """Returns the arguments of torchrun that say what each rank runs."""
        request, variant = self.request, self.row.variant
        script = ["-m", f"{WORKLOAD}.train", self.row.style, str(self.directory)]
        script += [f"--device={self.layout.device}", f"--model={request.model}"]
        script += [f"--untimed={request.warmup}", f"--timed={request.steps}"]
        if variant == BF16_HOOK:
            script.append("--bf16-hook")
        if not variant.setting:
            return script
        options = [f"--python={sys.executable}", f"--set={variant.setting}"]
        options.append(f"--run-dir={self.directory / RUN_DIRECTORY}")
        return ["--no-python", request.program, "run", *options, *script]

    def _variables(self, node: int) -> dict[str, str]:
        variables = {"OMP_NUM_THREADS": "1", **os.environ, **self.layout.variables_of(node)}
        if path := variables.get("PYTHONPATH"):  # the ranks have another working directory
            variables["PYTHONPATH"] = os.pathsep.join(map(os.path.abspath, path.split(os.pathsep)))
        return variables

    def _start(self, node: int, address: str, port: int) -> subprocess.Popen[bytes]:
        torchrun = [
            *(sys.executable, "-m", "torch.distributed.run"),
            f"--nnodes={self.layout.nodes}",
            f"--node-rank={node}",
            f"--nproc-per-node={self.layout.ranks_per_node}",
            f"--master-addr={address}",
            f"--master-port={port}",
        ]
        with self._log_of(node).open("wb") as log:
            return subprocess.Popen(
                [*torchrun, *self._rank_command()],
                cwd=self.root,
                env=self._variables(node),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,  # Ctrl-C is for this process, which then ends the ranks
            )

    def _completed_steps(self) -> int:
        """Returns the steps of this host's first rank, which appends one byte for each."""
        progress = self.directory / f"progress-{self.nodes[0] * self.layout.ranks_per_node}"
        return progress.stat().st_size if progress.exists() else 0

    def _watch(self, agents: Sequence[subprocess.Popen[bytes]], hosts: Hosts) -> str:
        steps, last_progress = 0, time.monotonic()
        while not hosts.has_failed(self.row.name):
            codes = [agent.poll() for agent in agents]
            if failed := [code for code in codes if code]:
                _await_reports(agents)
                return find_cause(self.read_logs()) or f"torchrun exited with code {failed[0]}"
            if None not in codes:
                return ""
            if (completed := self._completed_steps()) > steps:
                steps, last_progress = completed, time.monotonic()
            if time.monotonic() - last_progress > self.request.timeout_s:
                moment = f"after step {steps}" if steps else "before the end of step 1"
                return f"no progress for {self.request.timeout_s:g} s {moment}"
            time.sleep(POLL_S)
        _await_reports(agents)
        return find_cause(self.read_logs())
