"""Finds and configures the TCP sockets that PyTorch has opened in this process."""

from __future__ import annotations

import contextlib
import socket
import struct
from collections.abc import Iterable, Iterator
from pathlib import Path

PROBE_EVERY_S = 15  # far below the minutes after which firewalls forget an idle connection
MOST_PROBES = 127  # the kernel's limit; they last longer than PyTorch's default timeouts
LAST_ACK = struct.Struct("56xI")  # tcpi_last_ack_recv of linux/tcp.h, in milliseconds


def descriptors() -> set[int]:
    return {int(each.name) for each in Path("/proc/self/fd").iterdir() if each.is_socket()}


def _sockets(numbers: Iterable[int]) -> Iterator[socket.socket]:
    """Yields a temporary duplicate of each open socket. The family and type are placeholders."""
    for number in numbers:
        with contextlib.suppress(OSError), socket.fromfd(number, socket.AF_INET6, 1) as found:
            yield found


def listening(numbers: Iterable[int]) -> list[int]:
    """Returns the ports on which these descriptors listen."""
    ports = []
    for each in _sockets(numbers):
        with contextlib.suppress(OSError, IndexError):
            if each.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
                ports.append(each.getsockname()[1])
    return ports


def silences(numbers: Iterable[int]) -> dict[str, float]:
    """Returns the seconds since each connected address has last acknowledged anything."""
    found = {}
    for each in _sockets(numbers):
        with contextlib.suppress(OSError):
            state = each.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, LAST_ACK.size)
            found[each.getpeername()[0]] = LAST_ACK.unpack(state)[0] / 1000
    return found


@contextlib.contextmanager
def kept_alive(every_s: int = PROBE_EVERY_S, timeout_s: int = 0) -> Iterator[set[int]]:
    """Turns on keepalive for the connections that are opened in this context, and adds them to the
    yielded set. With a timeout, they fail once their other end has been silent for so long."""
    before, opened = descriptors(), set[int]()
    yield opened
    opened |= descriptors() - before
    for each in _sockets(opened):
        with contextlib.suppress(OSError):
            each.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, every_s)
            each.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, every_s)
            each.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, MOST_PROBES)
            each.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, timeout_s * 1000)
            each.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
