"""Keeps the commands of several hosts in step, through a store that the first one serves."""

from __future__ import annotations

import contextlib
import json
import os
import socket
import subprocess
import time
from collections.abc import Iterator
from datetime import timedelta
from typing import Any

from torch.distributed import TCPStore  # type: ignore[attr-defined]

from ..._base.library import COMMUNICATION, LockstepError
from ..distributed.rendezvous import _choose_gloo_interface
from ..hosts.arrival import SAME_COMMAND, client_of, is_loopback, peek, reach
from .request import Request

LOOPBACK = "127.0.0.1"
POLL_S = 0.1
GRACE_S = 30  # for a host that first has to end its ranks


def _first_slurm_node() -> str:
    command = ["scontrol", "show", "hostnames", os.environ.get("SLURM_STEP_NODELIST", "")]
    try:
        return subprocess.check_output(command, text=True).split()[0]
    except (OSError, subprocess.CalledProcessError, IndexError) as error:
        problem = f"cannot find the first node of the job step: {error}"
        raise LockstepError(problem, "pass it with --master-addr") from None


def _free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("", 0))
        return int(probe.getsockname()[1])


class Hosts:
    """The hosts of the benchmark. A single one needs no store."""

    def __init__(self, request: Request) -> None:
        """Collective. Raises LockstepError if a host does not arrive within --timeout."""
        self.count, self.number, self.timeout_s = request.hosts, request.host, request.timeout_s
        self.address = LOOPBACK
        self.gathers = 0
        self.server: object = None
        self.store: Any = None
        if self.count > 1:
            self.address = request.address or _first_slurm_node()
            self._connect(request.port)

    @property
    def is_first(self) -> bool:
        return self.number == 0

    def _connect(self, port: int) -> None:
        if self.is_first:
            self._serve(port)
        deadline = time.monotonic() + self.timeout_s
        while (ends := reach(self.address, port)) is None:
            if time.monotonic() > deadline:
                problem = f"the first host has not answered at {self.address}:{port}"
                raise LockstepError(problem, SAME_COMMAND, COMMUNICATION)
            time.sleep(POLL_S)
        with self._using_store():
            self.store = client_of(self.address, port)
        # The first host may reach itself through the loopback, so the last one names its address.
        _, first_address = self.gather(ends, self.timeout_s)[-1]
        own_address = first_address if self.is_first else ends[0]
        if not is_loopback(own_address):
            _choose_gloo_interface(own_address)

    def _serve(self, port: int) -> None:
        timeout = timedelta(seconds=self.timeout_s)
        try:
            self.server = TCPStore(
                self.address, port, is_master=True, timeout=timeout, wait_for_workers=False
            )
        except RuntimeError as error:
            problem = f"cannot serve at {self.address}:{port}: {str(error).splitlines()[0]}"
            hint = "--master-addr must name this host, and --master-port a free port"
            raise LockstepError(problem, hint, COMMUNICATION) from None

    @contextlib.contextmanager
    def _using_store(self) -> Iterator[None]:
        try:
            yield
        except LockstepError:
            raise
        except RuntimeError:
            problem = "the connection to the first host is lost"
            raise LockstepError(problem, "see the output on that host", COMMUNICATION) from None

    def gather(self, value: Any, timeout_s: float | None = None) -> list[Any]:
        """Collective. Returns the value of each host, which must suit JSON."""
        if self.store is None:
            return [value]
        self.gathers += 1
        deadline = time.monotonic() + (timeout_s or self.timeout_s + GRACE_S)
        entries = []
        with self._using_store():
            self.store.set(f"{self.gathers}/{self.number}", json.dumps([value]))
            for host in range(self.count):
                while (entry := peek(self.store, f"{self.gathers}/{host}")) is None:
                    if time.monotonic() > deadline:
                        problem = f"host {host} of {self.count} has not answered"
                        raise LockstepError(problem, SAME_COMMAND, COMMUNICATION)
                    time.sleep(POLL_S)
                entries += entry
        return entries

    def choose_port(self) -> int:
        """Collective. Returns a free port of the first host."""
        return int(self.gather(_free_port())[0])

    def announce_failure(self, row: str) -> None:
        if self.store is not None:
            with self._using_store():
                self.store.add(f"failed/{row}", 1)

    def has_failed(self, row: str) -> bool:
        """Returns whether another host has announced that this row has failed."""
        with self._using_store():
            return self.store is not None and self.store.add(f"failed/{row}", 0) > 0

    def leave(self) -> None:
        """Collective. Keeps the store until the other hosts have read their last values."""
        if self.store is None:
            return
        deadline = time.monotonic() + GRACE_S
        with contextlib.suppress(RuntimeError):  # the store may end before it replies
            self.store.add("left", 1)
            while self.is_first and self.store.add("left", 0) < self.count:
                if time.monotonic() > deadline:
                    return
                time.sleep(POLL_S)
