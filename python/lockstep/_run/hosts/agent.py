"""The process that the user starts on each host. It runs torchrun's agent, or the one rank that a
platform has asked for, and starts that again after a failure.

If one rank fails, all exit (lifeline.py). The agents then agree on one exit code, and on whether to
restart (ending.py). Each attempt has a new process, and so a new store if this host serves it. A
*token* tells these stores apart.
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
import time
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NoReturn

from ..._base.library import CHECKPOINT, COMMUNICATION, CONFIG, DIVERGED, STOPPED, LockstepError
from ..check.descendants import children
from ..options import Options
from . import sockets
from .arrival import STOP_SIGNALS, Patience, absent, client_of, peek, reach
from .ending import KILL_AFTER_S, Ending, Report

VARIABLE = "LOCKSTEP_AGENT"  # names the file in which the ranks leave facts for their agent
RELAUNCH = "LOCKSTEP_RELAUNCH"
FINAL = 0, STOPPED, CHECKPOINT, DIVERGED  # a restart would not change these results
DEPARTURES = signal.SIGTERM, signal.SIGHUP  # an elastic job continues without the signalled host
C10D_PORT, JOIN_WITHIN_S = 29400, 600  # the defaults of --rdzv-backend=c10d
TOKEN = "lockstep/token"
LOOK_EVERY_S, TOKEN_LOOKS = 0.25, 20  # the agent that serves a store may connect after the others
WATCH_TOKEN_EVERY_S = 2


class HostsChanged(Exception):
    """torchrun's agent has stopped the ranks, because a new host is waiting."""


def _print(text: str) -> None:
    sys.stderr.write(f"lockstep: {text}\n")


def _print_failure(text: str) -> None:
    _print(f"communication error [on {socket.gethostname()}]: {text}")


def facts_in(file: Path) -> dict[str, Any]:
    """Returns the JSON lines that an agent and its ranks have left in its file, merged."""
    with contextlib.suppress(OSError):
        lines = file.read_text().split("\n")[:-1]  # a rank may still be writing the last one
        return {key: value for line in lines for key, value in json.loads(line).items()}
    return {}


def _signal_ranks(number: int) -> bool:
    """Sends a signal to this host's ranks, and returns whether there are any."""
    ranks = children()
    for rank in ranks:
        with contextlib.suppress(ProcessLookupError):
            os.kill(rank, number)
    return bool(ranks)


class Agent:
    """One launch of this host's ranks."""

    def __init__(self, options: Options) -> None:
        assert options.agent is not None
        self.options = options
        self.torchrun: list[str] = options.agent["torchrun"]  # empty: start a single rank
        self.command: list[str] = options.agent["command"]
        self.max_restarts: int = options.agent["max_restarts"]
        self.was_signalled = False
        self.is_leaving = False  # the signal concerns only this host of an elastic job
        self.has_killed = False  # this host's ranks have outlived a failure on another host
        self.ending: Ending | None = None  # None until the hosts have met, and for a single one
        self.is_elastic = False  # the job continues if hosts come or go
        # A restart replaces this process, so what outlives it is in the environment.
        self.restarts = int(os.environ.get(RELAUNCH) or 0) if VARIABLE in os.environ else 0
        if VARIABLE not in os.environ:
            descriptor, os.environ[VARIABLE] = tempfile.mkstemp(prefix="lockstep-")
            os.close(descriptor)
        self.file = Path(os.environ[VARIABLE])
        os.environ[RELAUNCH] = str(self.restarts)
        os.environ["LOCKSTEP_MAX_RESTARTS"] = str(self.max_restarts)
        self.earlier = self._facts()  # those that the previous attempt has passed on
        self.file.write_text("")
        self.endpoint: tuple[str, int] | None = None  # of the store, unless that is etcd's
        self.token = ""  # empty if no agent serves the store
        self.serves = False
        self.is_outdated = False  # this host has joined a store that another has replaced
        self.close_rendezvous: Callable[[], object] = lambda: None

    def _facts(self) -> dict[str, Any]:
        return facts_in(self.file)

    def _write_facts(self, **facts: object) -> None:
        self.file.write_text(json.dumps(facts) + "\n")

    def run(self) -> NoReturn:
        """Runs this host's ranks once, and then restarts this process or exits, as all hosts do."""
        if self.earlier.get("run") and not self.options.run_directory:
            self.command.insert(2, f"--run-dir={self.earlier['run']}")
        threading.Thread(target=self._forward_signals, daemon=True).start()
        code = self._run_torchrun() if self.torchrun else self._run_rank()
        if self.is_outdated and not (self.was_signalled or self._has_met()):
            _print("the first host has restarted; repeating the rendezvous")
            self._restart(self.restarts)
        if code < 0:
            _print(f"a rank on {socket.gethostname()} was killed by {signal.Signals(-code).name}")
            code = 128 - code  # as a shell reports a signal
        code, is_stopped, is_last = self._agree(code)
        if not is_stopped and self._have_hosts_changed(code):
            _print("the hosts have changed; repeating the rendezvous")
            self._restart(self.restarts)
        # A stop for lack of memory has the code of any stop, but a restart frees that memory.
        needs_memory = self._facts().get("needs_memory") == self.restarts
        is_final = code in FINAL and not needs_memory
        if is_final or is_stopped or is_last:
            # torchrun too leaves the rendezvous open after a signal, for the same command.
            self._leave(code, may_continue_later=code == STOPPED or is_stopped)
        _print(f"exited with code {code}; restart {self.restarts + 1} of {self.max_restarts}")
        self._restart(self.restarts + 1)

    def _leave(self, code: int, may_continue_later: bool) -> NoReturn:
        """Exits, after closing the rendezvous if the job is over."""
        owns_rendezvous = self.serves or not self.token
        if owns_rendezvous and not may_continue_later:
            with contextlib.suppress(Exception):
                self.close_rendezvous()
        is_waiting = self.ending is not None and self.ending.thread.is_alive()
        self._exit(code, is_regular=code == 0 and not is_waiting)

    def _begin_ending(self, node: int, nodes: int) -> None:
        """Prepares the agreement with the other agents. It must precede the start of the ranks."""
        if nodes > 1:
            self.ending = Ending(node, nodes, lambda: self._facts().get("agents"), self._kill_ranks)
            if self.ending.server is not None:
                self._write_facts(port=self.ending.server.port)

    def _kill_ranks(self) -> None:
        _print(f"killing the ranks, which still run {KILL_AFTER_S} s after another host has failed")
        self.has_killed = True
        _signal_ranks(signal.SIGKILL)

    def _agree(self, code: int) -> tuple[int, bool, bool]:
        """Returns the job's exit code, given that of this host's ranks; whether a signal forbids a
        restart; and whether the restarts are used up. All hosts that stay get the same result."""
        is_last = self.restarts >= self.max_restarts
        if self.ending is None:
            return code, self.was_signalled, is_last
        own = Report(self.ending.node, socket.gethostname(), code, self.was_signalled, is_last)
        if self.is_leaving:
            own = own._replace(code=None, is_signalled=False, is_last=False)
        verdict = self.ending.agree(own._replace(code=None) if self.has_killed else own)
        if verdict is None or verdict.code is None or self.is_leaving:
            return code, self.was_signalled, is_last
        if verdict.code == 0 and code != 0:  # the others have taken this host for lost, and left
            return code, self.was_signalled, True
        if verdict.code != code:
            where = f"node {verdict.node} ({verdict.host})"
            _print(f"the job's exit code is {verdict.code}, which comes from {where}")
        if verdict.is_last and not is_last and verdict.code not in FINAL:
            _print("another host has used up its --max-restarts")
        return verdict.code, verdict.is_signalled or self.was_signalled, verdict.is_last

    def _have_hosts_changed(self, code: int) -> bool:
        """Returns whether the attempt has ended without a failure, and so costs no restart."""
        facts = self._facts()
        if code == STOPPED:  # only the host that gets SIGTERM leaves, whereas SIGUSR1 stops the job
            return self.is_elastic and facts.get("reason") == "SIGTERM"
        lacks_rendezvous = code == COMMUNICATION and not self._has_met()
        may_restart = self.is_elastic or self.max_restarts > 0
        if not (lacks_rendezvous and may_restart):
            return False
        # A new token shows that this host had joined the store of an attempt that was ending.
        return bool(self.token) and not self.serves and self._read_token() != self.token

    def _has_met(self) -> bool:
        """Returns whether this host has taken part in the same attempt as the others."""
        has_verdict = self.ending is not None and self.ending.verdict is not None
        return has_verdict or "run" in self._facts()

    def _read_token(self) -> str:
        """Returns the token of the store, or "" if it has none or does not answer."""
        with contextlib.suppress(RuntimeError):
            if self.endpoint and reach(*self.endpoint):
                return peek(client_of(*self.endpoint), TOKEN) or ""
        return ""

    def _restart(self, restarts: int) -> NoReturn:
        """Replaces this process. The next one keeps the run directory, and waits until the store
        that is `ending` has gone."""
        run = self._facts().get("run") or self.earlier.get("run")
        self._write_facts(run=run, ending=self.token if self._has_met() and not self.serves else "")
        os.environ[RELAUNCH] = str(restarts)
        # The store's port must be free afterwards, but its thread aborts if it loses a descriptor.
        for descriptor in map(int, os.listdir("/proc/self/fd")):
            with contextlib.suppress(OSError):
                os.set_inheritable(descriptor, descriptor <= 2)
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
            self.is_leaving = self.is_elastic and number in DEPARTURES
            self.was_signalled = True
            if _signal_ranks(number):
                continue
            if self.ending is None or not self.ending.interrupt(self.is_leaving):
                self._exit(STOPPED)

    def _run_rank(self) -> int:
        place = [os.environ.get(name, "") for name in ("RANK", "WORLD_SIZE")]
        if all(each.isdecimal() for each in place):  # otherwise the rank reports the error
            self._begin_ending(*map(int, place))
        return subprocess.call(self.command, start_new_session=True)

    def _run_torchrun(self) -> int:
        """Returns the exit code of the rank that has failed first, or 0."""
        from torch.distributed import run
        from torch.distributed.elastic.multiprocessing.errors import ChildFailedError
        from torch.distributed.elastic.rendezvous import RendezvousClosedError, registry
        from torch.distributed.elastic.utils import store

        # The ranks report their own errors.
        logging.getLogger("torch.distributed.elastic.multiprocessing.api").disabled = True
        # argparse would take some of the command's options for abbreviations of its own.
        parsed = run.parse_args([*self.torchrun, "--max-restarts=0", "--no-python", "lockstep"])
        parsed.training_script, *parsed.training_script_args = self.command
        self.is_elastic = ":" in parsed.nnodes
        create = registry.get_rendezvous_handler
        vars(registry)["get_rendezvous_handler"] = lambda each: self._adapt(parsed, create, each)
        vars(store)["barrier"] = lambda *_, **__: None  # the exit barrier, which Ending replaces
        try:
            run.run(parsed)
        except HostsChanged:
            self.is_elastic = True
            self._write_facts(**{**self._facts(), "reason": "SIGTERM"})
            return STOPPED
        except ChildFailedError as failed:
            codes = [each.exitcode for each in failed.failures.values()]
            # The agent sends SIGTERM to the others, which may end one that is still starting.
            return int(min(codes, key=lambda code: (code in (-signal.SIGTERM, STOPPED), code)))
        except (AssertionError, ValueError) as error:
            _print(f"config error: torchrun rejects its options: {error}")
            self._exit(CONFIG)
        except RendezvousClosedError:
            _print_failure("a job with this --rdzv-id has ended; choose another for a new job")
            self._exit(COMMUNICATION)
        except Exception as error:
            summary = str(error).partition("\n")[0] or type(error).__name__
            _print_failure(f"the rendezvous of the hosts has failed: {summary}")
            return COMMUNICATION
        return 0

    def _adapt(self, parsed: Any, create: Callable[[Any], Any], parameters: Any) -> Any:
        """Returns torchrun's handler of the rendezvous, changed so that this agent decides when the
        ranks end, when they start again, and when the rendezvous is closed."""
        if parameters.backend in ("static", "c10d"):
            self._find_store(parsed, parameters)
        with sockets.kept_alive():
            handler = create(parameters)
        meet, count_waiting = handler.next_rendezvous, handler.num_nodes_waiting

        def refuse() -> NoReturn:
            raise HostsChanged

        def meet_once() -> Any:  # torchrun's agent asks again only if the hosts have changed
            handler.next_rendezvous = refuse
            with sockets.kept_alive():
                met = meet()
            # Before PyTorch 2.4, the result is a tuple that begins with the store.
            self._begin_ending(*met[1:] if isinstance(met, tuple) else (met.rank, met.world_size))
            return met

        def count_while_running() -> int:
            """Returns the number of waiting hosts, or 0 once the ranks are ending anyway."""
            try:
                return 0 if "reason" in self._facts() else int(count_waiting())
            except Exception:  # the ranks notice a lost host, and agree on their exit code
                handler.num_nodes_waiting = lambda: 0
                return 0

        self.close_rendezvous, handler.shutdown = handler.shutdown, lambda: True
        handler.next_rendezvous, handler.num_nodes_waiting = meet_once, count_while_running
        return handler

    def _find_store(self, parsed: Any, parameters: Any) -> None:
        """Waits until the store of the last attempt is replaced, and starts the roll call."""
        from torch.distributed.elastic.rendezvous.utils import parse_rendezvous_endpoint

        self.endpoint = address, port = parse_rendezvous_endpoint(parameters.endpoint, C10D_PORT)
        limit_s = parameters.get_as_int("timeout")
        if parameters.backend == "c10d":
            limit_s = parameters.get_as_int("join_timeout", JOIN_WITHIN_S)
        patience = Patience(self.options, warns=True, default_s=limit_s)
        with self._ending_on_error():
            while self.earlier.get("ending") and self._read_token() in ("", self.earlier["ending"]):
                patience.pause(f"the first host has not restarted at {address}:{port}")
                time.sleep(LOOK_EVERY_S)
        roll = patience, parameters, parsed.node_rank
        threading.Thread(target=self._call_roll, args=roll, daemon=True).start()

    @contextlib.contextmanager
    def _ending_on_error(self) -> Iterator[None]:
        try:
            yield
        except LockstepError as error:
            _print_failure(str(error))
            self._exit(error.status)

    def _call_roll(self, patience: Patience, parameters: Any, number: int) -> None:
        """Reports the hosts that do not arrive, for which torchrun's agent waits in silence. It
        also sets or reads the store's token. `number` is this host's --node-rank."""
        assert self.endpoint is not None
        # The agent reports a lost store.
        with contextlib.suppress(RuntimeError), self._ending_on_error():
            store, _ = patience.connect(*self.endpoint)
            self.serves = self.endpoint[1] in sockets.listening(sockets.descriptors())
            if self.serves:
                store.set(TOKEN, json.dumps(uuid.uuid4().hex))
            prefix = f"lockstep/{parameters.run_id}/node"
            node = number if parameters.backend == "static" else store.add(prefix, 1) - 1
            store.set(f"{prefix} {node}", json.dumps(socket.gethostname()))
            nodes = range(parameters.min_nodes)
            while not all(hosts := [peek(store, f"{prefix} {each}") for each in nodes]):
                patience.pause(absent("node", hosts))
            for _ in range(TOKEN_LOOKS):
                self.token = self.token or peek(store, TOKEN) or ""
                time.sleep(LOOK_EVERY_S)
        self._watch_token()

    def _watch_token(self) -> None:
        """Kills the ranks if the store is replaced before they have met the others. A host that
        replaces a dead one may join the attempt that is ending, and would wait for it in vain."""
        while self.token and not self.serves and not self._has_met():
            self.is_outdated = self.is_outdated or self._read_token() not in ("", self.token)
            if self.is_outdated and not self._has_met() and _signal_ranks(signal.SIGKILL):
                return
            time.sleep(WATCH_TOKEN_EVERY_S)
