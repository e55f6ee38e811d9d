"""Connects the ranks that attach. If one is absent or cannot connect, all train without Lockstep.

The script's store only introduces them. Lockstep then uses a store of its own, because the script
may destroy its process group, and create another one at the same port.
"""

from __future__ import annotations

import contextlib
import dataclasses
import json
import os
import socket
from collections.abc import Callable
from datetime import timedelta
from typing import TYPE_CHECKING, Any

import torch.distributed as dist

from ..._base import job
from ..._base.library import COMMUNICATION, LockstepError
from ..._base.run_files import ATTACHED_RUN_PREFIX
from ..._base.settings import VARIABLE
from ..._base.torch_private_dispatch import default_store
from ..options import Options
from .roll_call import RollCall

if TYPE_CHECKING:
    from ..hosts.connection import Hosts
    from .rank import AttachedRank

# How long to wait for the other ranks, if they have just waited for each other, and otherwise.
AFTER_MEETING_S, APART_S = 5, 60
CONNECTED_WITHIN_S = 180
HOW_TO_PASS = (
    f"set {VARIABLE} for the command on each host, with `mpirun -x {VARIABLE}`, or in "
    ".deepspeed_env, and install Lockstep on each host"
)


def _waits_at_creation() -> bool:
    """Returns whether the default group has connected its ranks. NCCL does so at its first call,
    unless the group has a device."""
    return "gloo" in dist.get_backend_config() or bool(
        getattr(dist.group.WORLD, "bound_device_id", None)
    )


def _own_addresses(store: Any) -> list[str]:
    """Returns the names by which the other ranks may reach rank 0, the most likely first."""
    while hasattr(store, "underlying_store"):
        store = store.underlying_store
    names = getattr(store, "host", ""), os.environ.get("MASTER_ADDR"), socket.gethostname()
    return list(dict.fromkeys(filter(None, names)))


def _run_directory() -> str:
    """Returns the run directory, or "" for the usual, numbered one."""
    if parent := os.environ.get("LOCKSTEP_RUN_DIR"):
        return os.path.join(parent, f"{ATTACHED_RUN_PREFIX}{os.getpid()}")
    return ""


def _connect(options: Options, store: Any) -> tuple[Hosts, str]:
    """Collective. Returns the connection and the run directory, or raises an error."""
    from ..hosts.arrival import Meeting, reach, serve
    from ..hosts.connection import Hosts

    rank, server = dist.get_rank(), None
    if rank == 0:
        server = serve("127.0.0.1", 0)
        store.set("invitation", json.dumps([_own_addresses(store), server.port, _run_directory()]))
    store.wait(["invitation"], timedelta(seconds=APART_S))
    addresses, port, directory = json.loads(store.get("invitation"))
    address = next((each for each in addresses if reach(each, port)), None)
    if address is None:
        problem = f"rank {rank} cannot reach rank 0 at {', '.join(addresses)}, port {port}"
        raise LockstepError(problem, "allow TCP between the hosts on all ports", COMMUNICATION)
    return Hosts(
        options, Meeting(rank, dist.get_world_size(), address, port, server, APART_S)
    ), directory


def _connect_all(
    options: Options, store: Any, connected: RollCall, warn: Callable[[str], None]
) -> tuple[Hosts, str] | None:
    """Collective. Returns the result of _connect() if all ranks have one."""
    try:
        result = _connect(options, store)
    except (RuntimeError, OSError) as error:
        connected.close()
        warn(f"{VARIABLE} has no effect, and the job trains exactly, because {error}")
        return None
    connected.answer()
    if connected.is_complete(CONNECTED_WITHIN_S):
        return result
    if connected.has_closed:
        warn(f"{VARIABLE} has no effect, and the job trains exactly: a rank has not connected")
    return None


def join(options: Options, have_just_met: bool, warn: Callable[[str], None]) -> AttachedRank | None:
    """Collective over the ranks that have the variable. Returns None unless all have attached."""
    ranks = dist.get_world_size()
    store = default_store("lockstep")
    arrived, connected = RollCall(store, "arrived", ranks), RollCall(store, "connected", ranks)
    result = None
    # The store ends with the rank that serves it, which may not wait for this one.
    with contextlib.suppress(RuntimeError):
        arrived.answer()
        is_close = have_just_met and _waits_at_creation()
        if arrived.is_complete(AFTER_MEETING_S if is_close else APART_S):
            result = _connect_all(options, store, connected, warn)
    if result is None:
        job.hosts = None
        if arrived.has_closed or not arrived.has_result:
            warn(
                f"{VARIABLE} has reached only some of the {ranks} ranks, so the job trains "
                f"exactly\n  hint: {HOW_TO_PASS}"
            )
        return None
    if store.add("left", 1) == ranks:
        arrived.forget()
        connected.forget()
        with contextlib.suppress(RuntimeError):
            store.delete_key("invitation")
            store.delete_key("left")
    from .rank import AttachedRank

    hosts, directory = result
    return AttachedRank(dataclasses.replace(options, run_directory=directory), hosts.world())
