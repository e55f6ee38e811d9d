"""The main path of `lockstep bench training`. It runs on every host, and the first one reports."""

from __future__ import annotations

import dataclasses
import json
import os
import platform
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path
from typing import Any, NoReturn

import torch

from ..._base.library import UNFIT, LockstepError, library
from ..check.descendants import adopt_orphans
from . import rows, table
from .hosts import Hosts
from .launch import Launch, copy_workload
from .layout import plan_layout, usable_gpus
from .request import Request
from .results import Result, compare, read_result
from .rows import Row

SAME_ON_ALL_HOSTS = "rows", "ranks_per_host", "model", "warmup", "steps"


def _exit_on_signal(number: int, _frame: object) -> NoReturn:
    """Unwinds the stack, which ends the ranks and writes the rows that are known."""
    sys.exit(128 + number)


def _require_equal_hosts(request: Request, hosts: Hosts, gpus: int) -> None:
    """Collective. Raises LockstepError unless all hosts would run the same rows."""
    own = {name: getattr(request, name) for name in SAME_ON_ALL_HOSTS}
    first, *others = hosts.gather({"the number of GPUs": gpus, **own})
    for number, other in enumerate(others, 1):
        for name in first:
            if other[name] != first[name]:
                hosts.leave()
                raise LockstepError(
                    f"the hosts differ: {name} is {first[name]} on host 0, but {other[name]} on "
                    f"host {number}",
                    "pass the same options on all hosts, and give them the same number of GPUs",
                )


def _new_directory(parent: str) -> Path:
    """Returns an empty directory, because `auto` would continue from the files of another run."""
    try:
        if parent:
            os.makedirs(parent, exist_ok=True)
        return Path(tempfile.mkdtemp(prefix="lockstep-bench-", dir=parent or None)).absolute()
    except OSError as error:
        problem = f"cannot create a directory for the logs: {error}"
        raise LockstepError(problem, "choose another path with --logs") from None


class Bench:
    """The rows of one command, and their results so far."""

    def __init__(self, request: Request) -> None:
        """Collective. Connects the hosts, and decides which rows run where."""
        selected = rows.select(request.rows)
        gpus = usable_gpus(request.device)
        self.layout = plan_layout(request, gpus)
        self.hosts = Hosts(request)
        _require_equal_hosts(request, self.hosts, gpus)
        if request.model == "auto":
            request = dataclasses.replace(request, model="large" if gpus else "small")
        self.request = request
        self.skipped: dict[str, str] = {}  # the reason for each style
        for missing in self.hosts.gather(rows.missing_software()):
            self.skipped.update({e.style: missing[e.style] for e in selected if e.style in missing})
        self.rows = [row for row in selected if row.style not in self.skipped]
        if not self.rows:
            self.hosts.leave()
            problem = f"no selected row can run: {'; '.join(self.skipped.values())}"
            raise LockstepError(problem, "install what is missing, or select others with --rows")
        self.results: dict[Row, Result] = {}
        self.facts = self._find_facts()

    def _find_facts(self) -> dict[str, Any]:
        """Returns the fields of the JSON file that describe the machines and the measurement."""
        is_gpu = self.layout.device == "cuda"
        return {
            # By this first key, data/hdf5/output_file.cpp knows that the file may be overwritten.
            "ranks": self.layout.ranks,
            "lockstep": library().lockstep_version().decode(),
            "pytorch": str(torch.__version__),
            "device_name": torch.cuda.get_device_name(0) if is_gpu else f"{platform.machine()} CPU",
            **dataclasses.asdict(self.layout),
            "model": self.request.model,
            "warmup": self.request.warmup,
            "steps": self.request.steps,
        }

    def print(self, text: str) -> None:
        if self.hosts.is_first:
            print(text, flush=True)

    def run(self) -> int:
        """Collective. Measures and prints all rows, and returns the exit code."""
        began = time.monotonic()
        directory = _new_directory(self.request.logs)
        copy_workload(directory)
        self._print_header()
        try:
            for row in self.rows:
                self.results[row] = self._measure(row, directory)
                self.print(table.row(self.results[row]))
        finally:
            self._write_json()
            self._keep_or_remove(directory)
        self.hosts.leave()
        self.print("\n" + table.legend(list(self.results.values()), self.layout.device))
        completed = len(self.rows) - len(self.failed)
        self.print(
            f"{completed} of {len(self.rows)} rows passed in {time.monotonic() - began:.0f} s"
        )
        return UNFIT if self.failed else 0

    @property
    def failed(self) -> list[Row]:
        return [row for row, result in self.results.items() if result.failure]

    def _print_header(self) -> None:
        self.print("Lockstep {lockstep}, PyTorch {pytorch}, {device_name}".format(**self.facts))
        self.print(self.layout.describe())
        self.print("{model} model, {steps} timed steps after {warmup} untimed".format(**self.facts))
        for style, reason in self.skipped.items():
            self.print(f"{style} is skipped: {reason}")
        self.print("\n" + table.header())

    def _measure(self, row: Row, directory: Path) -> Result:
        """Collective. Launches a row, and returns its result on all hosts."""
        began = time.monotonic()
        launch = Launch(self.request, self.layout, row, directory)
        failures = self.hosts.gather(launch.run(self.hosts))
        if self.hosts.count > 1:
            failures = [each and f"host {host}: {each}" for host, each in enumerate(failures)]
        result = Result(row.style, row.variant.name, "; ".join(filter(None, failures)))
        if self.hosts.is_first and not result.failure:
            result = read_result(launch)
            compare(row, result, self.results.get(row.baseline, result))
        result.launch_s = time.monotonic() - began
        return Result(**self.hosts.gather(dataclasses.asdict(result))[0])

    def _write_json(self) -> None:
        path = self.request.json_file
        if not (path and self.hosts.is_first):
            return
        results = [dataclasses.asdict(each) for each in self.results.values()]
        text = json.dumps({**self.facts, "skipped": self.skipped, "rows": results}, indent=2)
        try:
            Path(path).write_text(text + "\n")
        except OSError as error:
            raise LockstepError(f"cannot write '{path}': {error}", "choose another path") from None

    def _keep_or_remove(self, directory: Path) -> None:
        if self.request.logs or self.failed:
            print(f"lockstep: the logs are in {platform.node()}:{directory}", file=sys.stderr)
        else:
            shutil.rmtree(directory, ignore_errors=True)


def bench_training(text: str) -> int:
    """Runs the command whose options are the JSON `text`, and returns its exit code."""
    adopt_orphans()
    for number in signal.SIGINT, signal.SIGTERM, signal.SIGHUP:
        if signal.getsignal(number) != signal.SIG_IGN:  # as under nohup
            signal.signal(number, _exit_on_signal)
    return Bench(Request(**json.loads(text))).run()
