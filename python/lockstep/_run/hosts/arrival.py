"""Waits in PyTorch's store until all ranks have arrived, and compares what they were started with.

Each rank leaves a *card* that describes it. torchrun keeps its store when it restarts the ranks, so
the keys of a launch begin with a random ID, which rank 0 announces. A rank may first read that of
an earlier launch, whose list of cards then lacks its own.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import socket
import sys
import time
import uuid
from datetime import timedelta
from typing import Any, NamedTuple

import torch
from torch.distributed import PrefixStore, TCPStore  # type: ignore[attr-defined]

from ..._base.library import COMMUNICATION, STOPPED, LockstepError, library
from ..options import Options
from . import sockets

AGENT_STORE = "TORCHELASTIC_USE_AGENT_STORE"
# Builds without libuv need this option. From 2.16 on, it is ignored with a warning.
CLIENT_OPTIONS: dict[str, Any] = {"use_libuv": False} if torch.__version__ < "2.16.0.dev0" else {}
STORE_TIMEOUT = timedelta(seconds=30)
DEFAULT_PORT = 29500  # torchrun's
ARRIVE_WITHIN_S = 900  # torchrun's
WARN_AFTER_S = 20
STOP_SIGNALS = {signal.SIGINT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2}
PROBE_S = 5  # the timeout of one attempt to connect
STOP_GRACE_S = 5  # ranks that all arrive within this time handle a stop signal together
SAME_COMMAND = "start the same command on each host, with its own number and the first's address"
COMPARED = "steps", "cpu_backend", "measures", "on_nonfinite", "memory_stop", "on_restart"


def peek(store: Any, key: str) -> Any:
    """Returns the JSON value of a key, or None if it is not set yet.

    Older releases of PyTorch have no Store.check(), and their compare_set() corrupts Python's heap,
    because it allocates its result without the GIL.
    """
    store.append(key, "")
    return json.loads(store.get(key) or "null")


def reach(address: str, port: int) -> tuple[str, str] | None:
    """Connects to a port, and returns the local and the remote address, or None on failure."""
    try:
        with socket.create_connection((address, port), PROBE_S) as connection:
            return connection.getsockname()[0], connection.getpeername()[0]
    except OSError:
        return None


def client_of(address: str, port: int) -> Any:
    with sockets.kept_alive():
        return TCPStore(address, port, timeout=STORE_TIMEOUT, **CLIENT_OPTIONS)


class Patience:
    """The wait for the other hosts. It names those that are missing."""

    def __init__(self, options: Options, warns: bool, default_s: float = ARRIVE_WITHIN_S) -> None:
        self.limit_s = options.deadline_s if "run.deadline_s" in options.settings else default_s
        self.began = time.monotonic()
        self.warns = warns

    @property
    def waited_s(self) -> float:
        return time.monotonic() - self.began

    def pause(self, missing: str, hint: str = SAME_COMMAND) -> None:
        """Sleeps briefly, or after the time limit raises LockstepError with the text `missing`."""
        waited_s = self.waited_s
        if waited_s > self.limit_s:
            raise LockstepError(f"{missing} within {self.limit_s:g} s", hint, COMMUNICATION)
        if self.warns and waited_s > WARN_AFTER_S:
            self.warns = False
            sys.stderr.write(f"lockstep: warning: {missing} so far\n  hint: {hint}\n")
        time.sleep(min(0.01 + waited_s / 20, 1))  # backs off to 5 % of the wait so far

    def connect(self, address: str, port: int) -> tuple[Any, tuple[str, str]]:
        """Returns a client of the store once it answers, and the result of reach()."""
        while (ends := reach(address, port)) is None:
            self.pause(f"the first host has not answered at {address}:{port}")
        return client_of(address, port), ends


def absent(kind: str, hosts: list[str | None]) -> str:
    """Describes the ranks or nodes (`kind`) whose entry in `hosts` is still None."""
    missing = [str(index) for index, host in enumerate(hosts) if host is None]
    if not missing:
        return f"another process has this {kind}'s number, and has not left"
    kind, verb = (kind, "has") if len(missing) == 1 else (kind + "s", "have")
    present = ", ".join(dict.fromkeys(filter(None, hosts)))
    return f"{kind} {', '.join(missing)} of {len(hosts)} {verb} not joined {present}"


class RankPatience(Patience):
    def pause(self, missing: str, hint: str = SAME_COMMAND) -> None:
        """Also exits after the grace period if a stop signal is pending; cli/run.cpp blocks it."""
        if self.waited_s > STOP_GRACE_S and signal.sigpending() & STOP_SIGNALS:
            sys.exit(STOPPED)
        super().pause(missing, hint)


def _number(name: str, default: int | None = None) -> int:
    text = os.environ.get(name) or str(default)
    if not text.isdecimal():
        raise LockstepError(f"{name} must be a number, not '{text}'", "check the job's environment")
    return int(text)


def serve(address: str, port: int) -> Any:
    """Returns the store of rank 0, as init_process_group() would start it."""
    shared: dict[str, Any] = dict(is_master=True, wait_for_workers=False, multi_tenant=True)
    try:
        with contextlib.suppress(RuntimeError):  # for example, in a build without libuv
            return TCPStore(address, port, timeout=STORE_TIMEOUT, **shared)
        return TCPStore(address, port, timeout=STORE_TIMEOUT, **shared, **CLIENT_OPTIONS)
    except RuntimeError as error:
        hint = "MASTER_ADDR must name the host of rank 0, and MASTER_PORT a free port"
        problem = f"rank 0 cannot serve at {address}:{port}: {str(error).splitlines()[0]}"
        raise LockstepError(problem, hint, COMMUNICATION) from None


class Meeting(NamedTuple):
    """This rank's place, and the store in which the ranks meet."""

    rank: int
    size: int
    address: str
    port: int
    server: Any  # on the rank that serves the store
    within_s: float = ARRIVE_WITHIN_S

    @staticmethod
    def from_variables() -> Meeting:
        """Reads torchrun's variables. Rank 0 serves the store, unless an agent does."""
        rank, size = _number("RANK"), _number("WORLD_SIZE")
        if rank >= size:
            raise LockstepError(f"RANK is {rank}, but WORLD_SIZE is {size}", "ranks count from 0")
        address, port = os.environ["MASTER_ADDR"], _number("MASTER_PORT", DEFAULT_PORT)
        serves = rank == 0 and os.environ.get(AGENT_STORE) != "True"
        return Meeting(rank, size, address, port, serve(address, port) if serves else None)


class Arrival:
    """The store of a launch, and the cards of all its ranks."""

    def __init__(self, options: Options, meeting: Meeting) -> None:
        """Collective. Raises LockstepError if a rank does not arrive, or if the ranks differ."""
        self.rank, self.size, self.address, self.port, self.server, within_s = meeting
        patience = RankPatience(options, os.environ.get("LOCAL_RANK", "0") == "0", within_s)
        client, ends = patience.connect(self.address, self.port)
        common = {
            "the version of Lockstep": library().lockstep_version().decode(),
            "the version of PyTorch": ".".join(torch.__version__.split(".")[:2]),
            "WORLD_SIZE": self.size,
            "the use of --stage": bool(options.stage),
            "the use of --checkpoints": bool(options.checkpoints),
            "--start-from": options.start_from if options.start_from in ("", "scratch") else "PATH",
            **{name: getattr(options, name) for name in COMPARED},
            **options.settings,
        }
        card = dict(id=uuid.uuid4().hex, host=socket.gethostname(), process=os.getpid())
        card.update(ends=list(ends), agent=os.environ.get("GROUP_RANK"), common=common)
        self.launch, self.cards = self._exchange(PrefixStore("lockstep", client), card, patience)
        self.store = PrefixStore(f"lockstep/{self.launch}", client)
        self.is_store_reused = self.cards[0]["is_reused"]
        self._compare()
        # Two machines may have the same name, and two agents the same machine.
        places = [(each["host"], each["ends"][0], each["agent"]) for each in self.cards]
        numbers = {place: node for node, place in enumerate(dict.fromkeys(places))}
        self.nodes = [numbers[place] for place in places]
        names = [place[0] for place in numbers]
        self.hosts = [
            names[node] if names.count(names[node]) == 1 else f"{names[node]} (node {node})"
            for node in self.nodes
        ]

    def _exchange(self, store: Any, card: dict[str, Any], patience: Patience) -> tuple[str, Any]:
        """Collective. Publishes this rank's card, and returns the launch's ID and all cards."""
        if self.rank == 0:
            card["is_reused"] = peek(store, "launch") is not None
            store.set("launch", json.dumps(card["id"]))
        while True:
            launch = peek(store, "launch")
            store.set(f"{launch}/card {self.rank}", json.dumps(card))
            cards = peek(store, f"{launch}/cards") or []
            if card in cards:
                return launch, cards
            # The others read all cards only to name a missing rank, because that loads the store.
            if self.rank == 0 or patience.waited_s > min(WARN_AFTER_S, patience.limit_s) / 2:
                cards = [peek(store, f"{launch}/card {rank}") for rank in range(self.size)]
            if self.rank == 0 and all(cards):
                store.set(f"{launch}/cards", json.dumps(cards))
                return launch, cards
            patience.pause(absent("rank", [each and each["host"] for each in cards]))

    def _compare(self) -> None:
        """Raises on all ranks unless their versions and settings are equal."""
        first = self.cards[0]
        for rank, card in enumerate(self.cards):
            for name in {**first["common"], **card["common"]}:
                ours, theirs = (each["common"].get(name, "not set") for each in (first, card))
                if ours == theirs:
                    continue
                # The store may end with rank 0, so that waits until all have read the cards.
                self.store.set(f"compared {self.rank}", "")
                with contextlib.suppress(RuntimeError):
                    self.store.wait([f"compared {each}" for each in range(self.size)])
                raise LockstepError(
                    f"the hosts differ: {name} is {ours!r} for rank 0 on {first['host']}, but "
                    f"{theirs!r} for rank {rank} on {card['host']}",
                    "install the same versions on all hosts, and pass them the same options",
                )

    def own_address(self) -> str:
        """Returns the address at which the other hosts reach this one.

        The first host may reach its own store through the loopback, so it asks the others. What
        they have connected to may be forwarded, and then the host's name decides, as in Gloo.
        """
        local = self.cards[self.rank]["ends"][0]
        outside = [each["ends"][1] for each in self.cards if not is_loopback(each["ends"][0])]
        if len({each["host"] for each in self.cards}) > 1:
            outside.append(socket.gethostname())
        for name in dict.fromkeys(outside) if is_loopback(local) else ():
            with contextlib.suppress(OSError):
                family, *_, address = socket.getaddrinfo(name, 0, type=socket.SOCK_STREAM)[0]
                socket.create_server(address, family=family).close()  # fails unless it is local
                return str(address[0])
        return str(local)


def is_loopback(address: str) -> bool:
    return address.startswith("127.") or address == "::1"
