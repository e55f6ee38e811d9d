"""The process that the user starts on each host. It runs torchrun's agent, or the one rank that a
platform has asked for, and starts that again after a failure.

All ranks of a job exit with the same code (lifeline.py), so all hosts decide alike.
"""

from __future__ import annotations

import contextlib
import json
import logging
import os
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from pathlib import Path
from typing import Any, NoReturn

from ..._base.library import CHECKPOINT, COMMUNICATION, CONFIG, DIVERGED, STOPPED, LockstepError
from ..check.descendants import children
from ..options import Options
from .arrival import DEFAULT_PORT, STOP_SIGNALS, Patience, absent, peek

VARIABLE = "LOCKSTEP_AGENT"  # names the file in which the ranks leave facts for their agent
RELAUNCH = "LOCKSTEP_RELAUNCH"
FINAL = 0, STOPPED, CHECKPOINT, DIVERGED  # a restart would not change these results
C10D_PORT = 29400  # the default of --rdzv-backend=c10d


def _print(text: str) -> None:
    sys.stderr.write(f"lockstep: {text}\n")


def _print_failure(text: str) -> None:
    _print(f"communication error [on {socket.gethostname()}]: {text}")


class Agent:
    """One launch of this host's ranks."""

    def __init__(self, options: Options) -> None:
        assert options.agent is not None
        self.options = options
        self.torchrun: list[str] = options.agent["torchrun"]  # empty: start a single rank
        self.command: list[str] = options.agent["command"]
        self.max_restarts: int = options.agent["max_restarts"]
        self.was_signalled = False
        # A restart replaces this process, so what outlives it is in the environment.
        self.restarts = int(os.environ.get(RELAUNCH) or 0) if VARIABLE in os.environ else 0
        if VARIABLE not in os.environ:
            descriptor, os.environ[VARIABLE] = tempfile.mkstemp(prefix="lockstep-")
            os.close(descriptor)
        self.file = Path(os.environ[VARIABLE])
        os.environ[RELAUNCH] = str(self.restarts)
        os.environ["LOCKSTEP_MAX_RESTARTS"] = str(self.max_restarts)

    def _facts(self) -> dict[str, Any]:
        lines = self.file.read_text().splitlines() if self.file.exists() else []
        return {key: value for line in lines for key, value in json.loads(line).items()}

    def run(self) -> NoReturn:
        if "run" in (facts := self._facts()) and not self.options.run_directory:
            self.command.insert(2, f"--run-dir={facts['run']}")
        threading.Thread(target=self._forward_signals, daemon=True).start()
        code = self._run_torchrun() if self.torchrun else self._run_rank()
        if code < 0:
            _print(f"a rank on {socket.gethostname()} was killed by {signal.Signals(-code).name}")
            code = 128 - code
        needs_memory = self._facts().get("needs_memory") == self.restarts
        is_final = (code in FINAL and not needs_memory) or self.was_signalled
        if is_final or self.restarts >= self.max_restarts:
            self._exit(code, is_regular=code == 0)
        _print(f"exited with code {code}; restart {self.restarts + 1} of {self.max_restarts}")
        os.environ[RELAUNCH] = str(self.restarts + 1)
        os.closerange(3, 4096)  # a new process serves a new store
        os.execv(sys.executable, [sys.executable, *sys.argv])

    def _exit(self, code: int, is_regular: bool = False) -> NoReturn:
        self.file.unlink(missing_ok=True)
        if is_regular:  # the other hosts still use the store while Python shuts down
            sys.exit(code)
        os._exit(code)  # a thread may wait for the store

    def _forward_signals(self) -> None:
        """Passes stop signals to the ranks. cli/run.cpp has blocked them, so torchrun's agent never
        sees one; it would kill the ranks 30 s later, and lose their exit code."""
        is_hangup_ignored = signal.getsignal(signal.SIGHUP) == signal.SIG_IGN
        while number := signal.sigwait(STOP_SIGNALS | {signal.SIGHUP}):
            if number == signal.SIGHUP and is_hangup_ignored:
                continue
            self.was_signalled = True
            if not (ranks := children()):
                self._exit(STOPPED)
            for rank in ranks:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(rank, number)

    def _run_rank(self) -> int:
        return subprocess.call(self.command, start_new_session=True)

    def _run_torchrun(self) -> int:
        """Returns the exit code of the rank that has failed first, or 0."""
        from torch.distributed import run
        from torch.distributed.elastic.multiprocessing.errors import ChildFailedError

        # The ranks report their own errors.
        logging.getLogger("torch.distributed.elastic.multiprocessing.api").disabled = True
        # argparse would take some of the command's options for abbreviations of its own.
        parsed = run.parse_args([*self.torchrun, "--max-restarts=0", "--no-python", "lockstep"])
        parsed.training_script, *parsed.training_script_args = self.command
        threading.Thread(target=self._call_roll, args=(parsed,), daemon=True).start()
        try:
            run.run(parsed)
        except ChildFailedError as failed:
            codes = [each.exitcode for each in failed.failures.values()]
            # The agent sends SIGTERM to the others, which may end one that is still starting.
            return int(min(codes, key=lambda code: (code in (-signal.SIGTERM, STOPPED), code)))
        except (AssertionError, ValueError) as error:
            _print(f"config error: torchrun rejects its options: {error}")
            self._exit(CONFIG)
        except Exception as error:
            summary = str(error).partition("\n")[0]
            _print_failure(f"the hosts cannot meet: {summary}")
            return COMMUNICATION
        return 0

    def _call_roll(self, parsed: Any) -> None:
        """Names the hosts that do not arrive, for which torchrun's agent waits in silence."""
        from torch.distributed.elastic.rendezvous.utils import parse_rendezvous_endpoint

        patience = Patience(self.options, warns=True)
        endpoint = (
            parsed.rdzv_endpoint or f"{parsed.master_addr}:{parsed.master_port or DEFAULT_PORT}"
        )
        try:
            if parsed.rdzv_backend not in ("static", "c10d"):
                return
            store, _ = patience.connect(*parse_rendezvous_endpoint(endpoint, C10D_PORT))
            prefix = f"lockstep/{parsed.rdzv_id}/node"
            is_numbered = parsed.rdzv_backend == "static"
            node = parsed.node_rank if is_numbered else store.add(prefix, 1) - 1
            store.set(f"{prefix} {node}", json.dumps(socket.gethostname()))
            nodes = range(int(parsed.nnodes.partition(":")[0]))
            while not all(hosts := [peek(store, f"{prefix} {each}") for each in nodes]):
                patience.pause(absent("node", hosts))
        except LockstepError as error:
            _print_failure(str(error))
            self._exit(error.status)
        except (RuntimeError, ValueError):  # the agent reports a lost store and a bad option
            pass
