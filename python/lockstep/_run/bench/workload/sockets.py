"""Asks the kernel how many bytes this process has sent over TCP.

Unlike the counter of a network interface, that excludes other programs and the packets' headers.
"""

from __future__ import annotations

import contextlib
import os
import socket
import struct

DESCRIPTORS = "/proc/self/fd"
# struct tcp_info of linux/tcp.h, up to its field tcpi_bytes_acked.
BYTES_ACKED = struct.Struct("=120xQ")


def _bytes_acknowledged(descriptor: int) -> int:
    """Returns the count of a TCP socket. Raises OSError or struct.error for any other."""
    connection = socket.socket(fileno=descriptor)
    try:
        info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, BYTES_ACKED.size)
    finally:
        connection.detach()  # the descriptor belongs to a library
    return int(BYTES_ACKED.unpack(info)[0])


class SocketCounter:
    """Counts the bytes that are sent after its creation, on sockets that stay open."""

    def __init__(self) -> None:
        self.initial = self._counts()

    @staticmethod
    def _counts() -> dict[str, int]:
        """Returns the count of each TCP socket by its name, which has its inode."""
        counts = {}
        for descriptor in os.listdir(DESCRIPTORS):
            with contextlib.suppress(OSError, struct.error):
                name = os.readlink(f"{DESCRIPTORS}/{descriptor}")
                if name.startswith("socket:"):
                    counts[name] = _bytes_acknowledged(int(descriptor))
        return counts

    def bytes_sent(self) -> int:
        return sum(count - self.initial.get(name, 0) for name, count in self._counts().items())
