"""Gives the script torchrun's environment. Rank 0 serves the store on a free port, and MPI carries
its address."""

from __future__ import annotations

import contextlib
import fcntl
import functools
import json
import os
import socket
import struct
import threading
from collections.abc import Callable, Iterator
from datetime import timedelta
from typing import Any

import torch
from torch.distributed import PrefixStore, Store as Store, TCPStore  # type: ignore[attr-defined]

from ..._base.group import Group
from ..._base.library import COMMUNICATION, LockstepError
from ..._base.torch_private import STORE_FACTORY
from .. import patches
from ..options import Options
from ..run_directory import RunDirectory
from . import gpu_setup
from .accelerators import has_usable_accelerator
from .groups import Groups

SIOCGIFADDR = 0x8915
PROBE_S = 5
STORE_TIMEOUT = timedelta(seconds=30)
AGENT_STORE = "TORCHELASTIC_USE_AGENT_STORE"
TRACE_SIZE = "TORCH_FR_BUFFER_SIZE"
OLD_TRACE_SIZE = "TORCH_NCCL_TRACE_BUFFER_SIZE"
# Builds without libuv need this. From 2.16 on, it is ignored with a warning.
CLIENT_OPTIONS: dict[str, Any] = {"use_libuv": False} if torch.__version__ < "2.16.0.dev0" else {}
# and these releases would log an error for the attempt
LIBUV_REFUSES_SOCKETS = ("2.4.", "2.5.", "2.6.", "2.7.")


class Rendezvous:
    """The store's server on rank 0, and a client for each supervising thread."""

    def __init__(self, address: str, port: int, server: object) -> None:
        self.address = address
        self.port = port
        self.server = server
        self.clients = threading.local()
        self.closed = False

    @contextlib.contextmanager
    def connection(self) -> Iterator[Store | None]:
        """Ignores the store's errors: if rank 0 is lost, MPI reports that."""
        if self.closed:
            yield None
            return
        if getattr(self.clients, "store", None) is None:
            self.clients.store = None
            with contextlib.suppress(RuntimeError, OSError):
                client = TCPStore(self.address, self.port, timeout=STORE_TIMEOUT, **CLIENT_OPTIONS)
                self.clients.store = PrefixStore("lockstep", client)
        try:
            yield self.clients.store
        except RuntimeError:
            self.clients.store = None

    def announce_end(self) -> None:
        """Before this process exits. PyTorch prints a C++ stack trace on each rank that then uses
        its server."""
        if self.server is not None:
            with self.connection() as store:
                if store is not None:
                    store.add("ending", 1)

    def is_ending(self, store: Store) -> bool:
        """Once it is, there are no further connections."""
        self.closed = store.add("ending", 0) > 0
        return self.closed


def peek(store: Store, key: str) -> Any:
    """The JSON value of a key, or None if it is not set yet. Older releases of PyTorch have no
    Store.check(), and their compare_set() corrupts Python's heap, because it allocates its result
    without the GIL."""
    store.append(key, "")  # type: ignore[attr-defined]
    return json.loads(store.get(key) or "null")


def _interfaces() -> dict[str, str]:
    """The names of this node's interfaces by their IPv4 addresses, without the loopback."""
    found = {}
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        for _, name in socket.if_nameindex():
            with contextlib.suppress(OSError):  # it has no address
                reply = fcntl.ioctl(probe, SIOCGIFADDR, struct.pack("256s", name.encode()))
                found[socket.inet_ntoa(reply[20:24])] = name
    return {address: name for address, name in found.items() if not address.startswith("127.")}


def _listen(everywhere: bool) -> socket.socket:
    if everywhere and socket.has_dualstack_ipv6():
        return socket.create_server(
            ("", 0), family=socket.AF_INET6, backlog=65535, dualstack_ipv6=True
        )
    return socket.create_server(("" if everywhere else "127.0.0.1", 0), backlog=65535)


def _reach(address: str, port: int) -> tuple[str, str] | None:
    """The addresses of both ends of a connection."""
    try:
        with socket.create_connection((address, port), PROBE_S) as connection:
            return connection.getsockname()[0], connection.getpeername()[0]
    except OSError:
        return None


@contextlib.contextmanager
def _serving_probes() -> Iterator[int]:
    """Yields a port that closes each connection at once, because the kernel queues only a few."""

    def close_connections() -> None:
        with contextlib.suppress(OSError):  # raised by the shutdown
            while True:
                with contextlib.suppress(ConnectionAbortedError):
                    listener.accept()[0].close()

    with _listen(everywhere=True) as listener:
        thread = threading.Thread(target=close_connections, name="lockstep probes", daemon=True)
        thread.start()
        try:
            yield listener.getsockname()[1]
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            thread.join()


def _choose_address(world: Group, hosts: list[str]) -> str:
    """Collective. The first name or address of rank 0 that all nodes reach. Host names do not
    resolve at all sites."""
    rank = world.place.rank
    prober = hosts.index(hosts[rank])  # the rank that connects for this node
    with _serving_probes() if rank == 0 else contextlib.nullcontext(0) as port:
        names = [
            *filter(None, [os.environ.get("MASTER_ADDR")]),
            socket.gethostname(),
            *_interfaces(),
        ]
        port, candidates = world.allgather_object((port, names if rank == 0 else []))[0]
        for address in candidates:
            everyone = world.allgather_object(_reach(address, port) if rank == prober else None)
            ends = {host: each for host, each in zip(hosts, everyone) if each}
            if len(ends) == len(set(hosts)):
                remote = next(each[1] for host, each in ends.items() if host != hosts[0])
                _choose_gloo_interface(remote if prober == 0 else ends[hosts[rank]][0])
                return address
    hint = (
        "allow TCP connections between the nodes, or set MASTER_ADDR to an address of rank 0's node"
    )
    raise LockstepError(
        f"not all nodes can reach rank 0 at {', '.join(candidates)}", hint, COMMUNICATION
    )


def _choose_gloo_interface(own_address: str) -> None:
    """Gloo listens on the address of the host name, which Debian maps to the loopback."""
    with contextlib.suppress(OSError):
        if not socket.gethostbyname(socket.gethostname()).startswith("127."):
            return
    if name := _interfaces().get(own_address):
        os.environ.setdefault("GLOO_SOCKET_IFNAME", name)


def _start_server(address: str, port: int, listener: socket.socket) -> object:
    """The store's own socket would accept connections from other nodes, also in a job on one
    node."""
    start = functools.partial(
        TCPStore,
        address,
        port,
        is_master=True,
        wait_for_workers=False,
        master_listen_fd=listener.detach(),
    )
    if not torch.__version__.startswith(LIBUV_REFUSES_SOCKETS):
        with contextlib.suppress(RuntimeError):  # for example, in a build without libuv
            return start()
    return start(use_libuv=False)


def _serve(world: Group, hosts: list[str]) -> Rendezvous:
    """Collective."""
    several = len(set(hosts)) > 1
    address = _choose_address(world, hosts) if several else "127.0.0.1"
    port = 0
    server = None
    if world.place.rank == 0:
        listener = _listen(several)
        port = listener.getsockname()[1]
        server = _start_server(address, port, listener)
    return Rendezvous(address, world.gather_integers(port, "the port of the store")[0], server)


def _allow_own_port(port: int) -> None:
    """A script that chooses a port other than that of the job's store must serve a store itself."""
    name = f"torch.distributed.rendezvous.{STORE_FACTORY}"
    create_store = patches.attribute(name)

    @functools.wraps(create_store)
    def create_own_store(hostname: str, wanted: int, *arguments: Any, **options: Any) -> Any:
        os.environ[AGENT_STORE] = str(int(wanted) == port)
        return create_store(hostname, wanted, *arguments, **options)

    patches.assign(name, create_own_store)


def _run_worker(port: int, function: Callable[..., object], *arguments: object) -> None:
    _allow_own_port(port)
    function(*arguments)


def _allow_own_workers(port: int, directory: RunDirectory, ranks: int) -> None:
    """The workers of torch.multiprocessing may use either store too."""
    start_processes = vars(torch.multiprocessing)["start_processes"]

    @functools.wraps(start_processes)
    def start_own_processes(fn: Callable[..., object], *arguments: Any, **options: Any) -> Any:
        copies = f", and each of the {ranks} ranks starts its own" if ranks > 1 else ""
        directory.note(
            "warning: the script starts processes with torch.multiprocessing. They are not "
            f"supervised{copies}; to train with them as ranks, call the worker function directly "
            "with the variables RANK and WORLD_SIZE"
        )
        return start_processes(functools.partial(_run_worker, port, fn), *arguments, **options)

    for module in "torch.multiprocessing", "torch.multiprocessing.spawn":
        patches.assign(f"{module}.start_processes", start_own_processes)


def _prepare_devices(options: Options) -> None:
    prefix = "" if torch.__version__.startswith("2.1.") else "TORCH_"
    os.environ.setdefault(prefix + "NCCL_ASYNC_ERROR_HANDLING", "1")
    if not (options.accelerator and has_usable_accelerator()):
        # otherwise each rank of Accelerate silently trains alone
        os.environ.setdefault("ACCELERATE_USE_CPU", "true")
    elif not os.environ.keys() & {TRACE_SIZE, OLD_TRACE_SIZE}:
        # Older releases record no NCCL calls for hangs.py by default, and newer ones warn about the
        # old name.
        os.environ[OLD_TRACE_SIZE if torch.__version__ < "2.8" else TRACE_SIZE] = "2000"


def prepare(options: Options, groups: Groups, directory: RunDirectory) -> Rendezvous:
    """Collective. The variables are those of
    torch/distributed/elastic/agent/server/local_elastic_agent.py."""
    place = groups.world.place
    store = _serve(groups.world, groups.hosts)
    nodes = list(dict.fromkeys(groups.hosts))
    restarts = sum(
        int(os.environ.get(name) or 0) for name in ("SLURM_RESTART_COUNT", "LOCKSTEP_RELAUNCH")
    )
    variables = {
        "RANK": place.rank,
        "WORLD_SIZE": place.size,
        "LOCAL_RANK": place.local_rank,
        "LOCAL_WORLD_SIZE": place.local_size,
        "GROUP_RANK": nodes.index(groups.hosts[place.rank]),
        "GROUP_WORLD_SIZE": len(nodes),
        "ROLE_NAME": "default",
        "ROLE_RANK": place.rank,
        "ROLE_WORLD_SIZE": place.size,
        "MASTER_ADDR": store.address,
        "MASTER_PORT": store.port,
        "TORCHELASTIC_RESTART_COUNT": restarts,
        "TORCHELASTIC_MAX_RESTARTS": os.environ.get("LOCKSTEP_MAX_RESTARTS", 0),
        # Lightning then starts no processes and ignores Slurm's variables
        "TORCHELASTIC_RUN_ID": directory.launch,
        AGENT_STORE: True,
        "LOCKSTEP_RUN_DIR": directory.path,
    }
    os.environ.update({name: str(value) for name, value in variables.items()})
    _prepare_devices(options)
    gpu_setup.install(groups, directory)
    if place.local_size > 1 and "OMP_NUM_THREADS" not in os.environ:
        # _launch.py did not recognise the launcher
        os.environ["OMP_NUM_THREADS"] = "1"
        torch.set_num_threads(1)
    _allow_own_port(store.port)
    _allow_own_workers(store.port, directory, place.size)
    return store
