"""Gives the script torchrun's environment. Rank 0 serves the store on a free port, and MPI carries
its address."""

from __future__ import annotations

import contextlib
import fcntl
import functools
import inspect
import os
import shlex
import socket
import struct
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import torch
from torch.distributed import PrefixStore, Store as Store, TCPStore  # type: ignore[attr-defined]

from ..._base import job
from ..._base.group import Group
from ..._base.library import COMMUNICATION, LockstepError
from ..._base.messages import OWN_FILES
from ..._base.settings import VARIABLE
from ..._base.torch_private import STORE_FACTORY
from .. import patches
from ..hosts.arrival import AGENT_STORE, CLIENT_OPTIONS, STORE_TIMEOUT, Arrival, reach
from ..hosts.arrival import peek as peek
from ..observers import Observer
from ..options import Options
from ..run_directory import RunDirectory
from . import gpu_setup
from .accelerators import has_usable_accelerator
from .groups import Groups

SIOCGIFADDR = 0x8915
TRACE_SIZE = "TORCH_FR_BUFFER_SIZE"
OLD_TRACE_SIZE = "TORCH_NCCL_TRACE_BUFFER_SIZE"
# In these releases, libuv's server logs an error if it gets an existing socket.
LIBUV_REFUSES_SOCKETS = ("2.4.", "2.5.", "2.6.", "2.7.")


class Rendezvous(Observer):
    """The store's server on rank 0, and a client for each supervising thread."""

    def __init__(self, address: str, port: int, server: object, prefix: str = "lockstep") -> None:
        self.prefix = prefix
        self.address = address
        self.port = port
        self.server = server
        self.clients = threading.local()
        self.closed = False

    @contextlib.contextmanager
    def connection(self) -> Iterator[Store | None]:
        """Yields this thread's client of the store, or None.

        Errors of the store are ignored, because MPI reports the loss of rank 0.
        """
        if self.closed:
            yield None
            return
        if getattr(self.clients, "store", None) is None:
            self.clients.store = None
            with contextlib.suppress(RuntimeError, OSError):
                client = TCPStore(self.address, self.port, timeout=STORE_TIMEOUT, **CLIENT_OPTIONS)
                self.clients.store = PrefixStore(self.prefix, client)
        try:
            yield self.clients.store
        except RuntimeError:
            self.clients.store = None

    def after_final_report(self) -> None:
        """Asks the other ranks to leave the store, whose loss would make each print a C++ stack
        trace."""
        if self.server is not None:
            with self.connection() as store:
                if store is not None:
                    store.add("ending", 1)

    def is_ending(self, store: Store) -> bool:
        """Returns whether the store is about to end. If so, connection() yields None from now
        on."""
        self.closed = store.add("ending", 0) > 0
        return self.closed


def _interfaces() -> dict[str, str]:
    """Returns the names of this node's interfaces by IPv4 address, without the loopback."""
    found = {}
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        for _, name in socket.if_nameindex():
            with contextlib.suppress(OSError):  # it has no address
                reply = fcntl.ioctl(probe, SIOCGIFADDR, struct.pack("256s", name.encode()))
                found[socket.inet_ntoa(reply[20:24])] = name
    return {address: name for address, name in found.items() if not address.startswith("127.")}


def _listen(everywhere: bool) -> socket.socket:
    """Returns a socket that listens on a free port, on all interfaces or only on the loopback."""
    if everywhere and socket.has_dualstack_ipv6():
        return socket.create_server(
            ("", 0), family=socket.AF_INET6, backlog=65535, dualstack_ipv6=True
        )
    return socket.create_server(("" if everywhere else "127.0.0.1", 0), backlog=65535)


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
    """Collective. Returns the first name or address of rank 0 that all nodes can reach.

    Host names do not resolve at all sites.
    """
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
            everyone = world.allgather_object(reach(address, port) if rank == prober else None)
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
    """Directs Gloo to the interface with this address if the host name maps to the loopback.

    Gloo listens on the address of the host name, and Debian maps that name to 127.0.1.1.
    """
    with contextlib.suppress(OSError):
        if not socket.gethostbyname(socket.gethostname()).startswith("127."):
            return
    if name := _interfaces().get(own_address):
        os.environ.setdefault("GLOO_SOCKET_IFNAME", name)


def _start_server(address: str, port: int, listener: socket.socket) -> object:
    """Returns a store that serves on `listener`.

    The store's own socket would accept connections from other nodes, even in a job on one node.
    """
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
    """Collective. Starts the store on rank 0, and returns its address to all ranks."""
    several = len(set(hosts)) > 1
    address = _choose_address(world, hosts) if several else "127.0.0.1"
    port = 0
    server = None
    if world.place.rank == 0:
        listener = _listen(several)
        port = listener.getsockname()[1]
        server = _start_server(address, port, listener)
    return Rendezvous(address, world.gather_integers(port, "the port of the store")[0], server)


def _adopt(arrival: Arrival) -> Rendezvous:
    """Returns the store in which the ranks have met."""

    def without_old_keys(create: Callable[..., Store], *arguments: Any, **keywords: Any) -> Store:
        return PrefixStore(arrival.launch, create(*arguments, **keywords))

    if arrival.is_store_reused:  # Gloo would connect to the ranks of the earlier launch
        patches.wrap(f"torch.distributed.rendezvous.{STORE_FACTORY}", without_old_keys)
    if len(set(arrival.nodes)) > 1:
        _choose_gloo_interface(arrival.own_address())
    prefix = f"lockstep/{arrival.launch}/supervision"
    return Rendezvous(arrival.address, arrival.port, arrival.server, prefix)


def _allow_own_port(port: int) -> None:
    """Lets a script that chooses a port other than the job's serve a store of its own."""

    def choose_store(hostname: str, wanted: int, *_: object, **__: object) -> None:
        os.environ[AGENT_STORE] = str(int(wanted) == port)

    patches.precede(f"torch.distributed.rendezvous.{STORE_FACTORY}", choose_store)


def _run_worker(port: int, function: Callable[..., object], *arguments: object) -> None:
    _allow_own_port(port)
    function(*arguments)


def _allow_own_workers(port: int, directory: RunDirectory, options: Options) -> None:
    """Lets the workers of torch.multiprocessing choose a store too."""

    def start_own_processes(start: Any, fn: Any, *arguments: Any, **keywords: Any) -> Any:
        given = inspect.signature(start).bind(fn, *arguments, **keywords).arguments
        if options.inherited and given.get("start_method") == "fork":
            directory.note(
                "warning: the script forks its own ranks, which do not get the settings. Start it "
                f"with `{VARIABLE}={shlex.quote(options.inherited)} python` instead"
            )
        return start(functools.partial(_run_worker, port, fn), *arguments, **keywords)

    patches.wrap("torch.multiprocessing.start_processes", start_own_processes)


def _pass_on_settings(options: Options) -> None:
    """Lets the ranks that the script may start attach, also if Lockstep is not installed in this
    Python."""

    def create_group(create: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Any:
        """A rank of a larger group starts only helpers, which may have process groups too."""
        result = create(*arguments, **keywords)
        if torch.distributed.get_world_size() > 1:
            os.environ.pop(VARIABLE, None)
        return result

    if not options.inherited:
        return
    with patches.also_where_imported():
        patches.wrap(patches.CREATE_GROUP, create_group)
    os.environ[VARIABLE] = options.inherited
    packages = str(Path(OWN_FILES).parent)
    paths = [*filter(None, [os.environ.get("PYTHONPATH")]), packages]
    os.environ["PYTHONPATH"] = os.pathsep.join(paths)


def _let_accelerate_use_cpus() -> None:
    """Without this variable, each rank of Accelerate silently trains alone on a CPU. With it,
    Accelerate would silently ignore a config of DeepSpeed, which has its own support for CPUs."""

    def leave_to_deepspeed(*_: object, **__: object) -> None:
        if os.environ.get("ACCELERATE_USE_DEEPSPEED", "").lower() == "true":
            os.environ.pop("ACCELERATE_USE_CPU", None)

    if "ACCELERATE_USE_CPU" not in os.environ:
        os.environ["ACCELERATE_USE_CPU"] = "true"
        patch = functools.partial(patches.precede, patches.ACCELERATE_STATE, leave_to_deepspeed)
        patches.after_import("accelerate.state", patch)


def _prepare_devices(options: Options) -> None:
    """Sets default variables for NCCL and Accelerate, depending on whether there is a GPU."""
    prefix = "" if torch.__version__.startswith("2.1.") else "TORCH_"
    os.environ.setdefault(prefix + "NCCL_ASYNC_ERROR_HANDLING", "1")
    if not (options.accelerator and has_usable_accelerator()):
        _let_accelerate_use_cpus()
    elif not os.environ.keys() & {TRACE_SIZE, OLD_TRACE_SIZE}:
        # Older releases record no NCCL calls for hangs.py by default, and newer ones warn about the
        # old name.
        os.environ[OLD_TRACE_SIZE if torch.__version__ < "2.8" else TRACE_SIZE] = "2000"


def prepare(options: Options, groups: Groups, directory: RunDirectory) -> Rendezvous:
    """Collective. Starts the store, sets torchrun's variables, and returns the store.

    The variables are those of torch/distributed/elastic/agent/server/local_elastic_agent.py.
    """
    place = groups.world.place
    store = _adopt(job.hosts.arrival) if job.hosts else _serve(groups.world, groups.hosts)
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
        # With this variable, Lightning starts no processes and ignores Slurm's variables.
        "TORCHELASTIC_RUN_ID": directory.launch,
        AGENT_STORE: True,
        "LOCKSTEP_RUN_DIR": directory.path,
    }
    if job.hosts:  # torchrun or the platform has set some of them
        if os.environ.get("LOCKSTEP_MAX_RESTARTS", "0") != "0":
            os.environ.pop("TORCHELASTIC_RESTART_COUNT", None)
            os.environ.pop("TORCHELASTIC_MAX_RESTARTS", None)
        variables = {name: os.environ.get(name, value) for name, value in variables.items()}
        variables[AGENT_STORE] = True
    os.environ.update({name: str(value) for name, value in variables.items()})
    _prepare_devices(options)
    gpu_setup.install(groups, directory)
    if place.local_size > 1 and "OMP_NUM_THREADS" not in os.environ:
        # _launch.py sets this earlier, unless it does not recognise the launcher.
        os.environ["OMP_NUM_THREADS"] = "1"
        torch.set_num_threads(1)
    _allow_own_port(store.port)
    _allow_own_workers(store.port, directory, options)
    _pass_on_settings(options)
    return store
