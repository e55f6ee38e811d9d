"""Moves the messages of liblockstep with the sends and receives of Gloo
(comm/transport/carried.cpp)."""

from __future__ import annotations

import collections
import contextlib
import ctypes
import os
import time
from collections.abc import Callable, Sequence
from ctypes import POINTER, byref, c_char, c_double, c_int, c_int32, c_int64, c_void_p
from datetime import timedelta
from pathlib import Path
from typing import Any

import torch
from torch.distributed import PrefixStore  # type: ignore[attr-defined]

from ..._base import torch_private
from ..._base.library import call_private
from . import sockets

LONGEST_CONNECT = timedelta(days=20)  # the timeouts of sockets count milliseconds in 31 bits
LONGEST_WAIT = timedelta(days=36500)  # for a message
ERROR_BYTES = 1024  # equals kCarryErrorBytes


class Message(ctypes.Structure):
    """A CarriedMessage."""

    _fields_ = [("data", c_void_p), ("bytes", c_int64), ("peer", c_int32), ("is_send", c_int32)]


Carry = ctypes.CFUNCTYPE(c_int, POINTER(Message), c_int, c_int, c_double, c_void_p)


def calm_gloo_threads() -> None:
    """Keeps the threads that serve Gloo's sockets from preempting others.

    Such a thread spins while a sender holds the connection's lock. If it has taken the sender's
    core, that lasts for a whole time slice, which slows compressed steps on a busy machine.
    """
    for thread in Path("/proc/self/task").iterdir():
        with contextlib.suppress(OSError):
            if (thread / "comm").read_bytes().startswith(b"gloo_tcp_loop"):
                os.sched_setscheduler(int(thread.name), os.SCHED_BATCH, os.sched_param(0))


class Carrier:
    """A Gloo process group, and the lockstep_context on top of it."""

    def __init__(self, store: Any, device: Any, rank: int, nodes: Sequence[int]) -> None:
        """Collective. `nodes` has the node of each rank, and `store` has no keys yet."""
        self.store, self.device, self.rank, self.nodes = store, device, rank, nodes
        with sockets.kept_alive():
            self.gloo = torch_private.gloo_group(store, rank, len(nodes), device, LONGEST_CONNECT)
        self.subgroups: collections.Counter[tuple[int, ...]] = collections.Counter()
        self.callback = Carry(self._carry)
        self.context = c_void_p()
        placement = (c_int * len(nodes))(*nodes), len(nodes)
        call_private("init_carried", self.callback, rank, *placement, byref(self.context))

    def subgroup(self, ranks: Sequence[int]) -> Carrier:
        """Collective over `ranks` only. They get connections of their own, because a timeout
        closes all those of a Gloo group."""
        members = tuple(ranks)
        self.subgroups[members] += 1
        store = PrefixStore(f"group {hash(members)} {self.subgroups[members]}", self.store)
        nodes = [self.nodes[each] for each in members]
        return Carrier(store, self.device, members.index(self.rank), nodes)

    def _carry(self, messages: Any, count: int, tag: int, deadline_s: float, error: int) -> int:
        """Implements comm::Carry, on a thread of the library."""
        began, peer = time.monotonic(), -1
        try:
            works = []
            for each in messages[:count]:
                peer = each.peer
                data = (c_char * each.bytes).from_address(each.data)
                start: Callable[..., Any] = self.gloo.send if each.is_send else self.gloo.recv
                works.append((peer, start([torch.frombuffer(data, dtype=torch.uint8)], peer, tag)))
            limit = min(timedelta(seconds=deadline_s), LONGEST_WAIT)
            for peer, work in works:  # noqa: B007
                work.wait(limit)
        except Exception as raised:  # ctypes would only print it
            text = f"no answer from rank {peer} after {time.monotonic() - began:.0f} s: {raised}"
            reason = text.encode(errors="replace")[: ERROR_BYTES - 1]
            ctypes.memmove(error, reason, len(reason))
            return 1
        return 0
