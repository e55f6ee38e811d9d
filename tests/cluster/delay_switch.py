#!/usr/bin/env python3
"""An Ethernet switch with latency for slow_link.sh, which works on kernels without netem.

delay_switch.py LATENCY_MS MBIT PORT... creates a tap device for each port, then continues in the
background. A frame queues for the sender's link, travels for the latency, and queues for the
receiver's link (cut-through switching). Unlike a token bucket, an idle link earns no burst, so
small and rare messages also take their full time.
"""

import contextlib
import fcntl
import heapq
import itertools
import os
import select
import struct
import sys
import time

TUNSETIFF, IFF_TAP, IFF_NO_PI = 0x400454CA, 0x0002, 0x1000  # linux/if_tun.h


def open_tap(name: str) -> int:
    """Creates a device that exists as long as the returned descriptor."""
    port = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(port, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TAP | IFF_NO_PI))
    return port


class Switch:
    """Queues are unbounded, so no frame is lost; socket buffers limit their length."""

    def __init__(self, ports: list[int], latency_s: float, byte_s: float) -> None:
        self.ports, self.latency_s, self.byte_s = ports, latency_s, byte_s
        self.port_of: dict[bytes, int] = {}  # by MAC address
        self.sends_until = dict.fromkeys(ports, 0.0)
        self.receives_until = dict.fromkeys(ports, 0.0)
        # A heap of (time, order, receiver, frame, whether it is the last byte that arrives, or the
        # first).
        self.events: list[tuple[float, int, int, bytes, bool]] = []
        self.order = itertools.count()

    def accept(self, sender: int) -> None:
        """Reads a frame and schedules the arrival of its first byte."""
        frame = os.read(sender, 65536)
        destination, source = frame[:6], frame[6:12]
        self.port_of[source] = sender
        start = max(time.monotonic(), self.sends_until[sender])
        self.sends_until[sender] = start + len(frame) * self.byte_s
        for receiver in [self.port_of[destination]] if destination in self.port_of else self.ports:
            if receiver != sender:
                heapq.heappush(
                    self.events, (start + self.latency_s, next(self.order), receiver, frame, False)
                )

    def deliver(self) -> None:
        """Handles the events that are due."""
        while self.events and self.events[0][0] <= time.monotonic():
            due, order, receiver, frame, complete = heapq.heappop(self.events)
            if complete:
                with contextlib.suppress(OSError):  # the port is down
                    os.write(receiver, frame)
            else:
                self.receives_until[receiver] = (
                    max(due, self.receives_until[receiver]) + len(frame) * self.byte_s
                )
                heapq.heappush(
                    self.events, (self.receives_until[receiver], order, receiver, frame, True)
                )

    def run(self) -> None:
        """Uses select(), because poll() rounds timeouts to milliseconds."""
        while True:
            timeout_s = max(0.0, self.events[0][0] - time.monotonic()) if self.events else None
            for sender in select.select(self.ports, [], [], timeout_s)[0]:
                self.accept(sender)
            self.deliver()


def main() -> None:
    latency_ms, mbit = map(float, sys.argv[1:3])
    switch = Switch(
        [open_tap(name) for name in sys.argv[3:]], latency_ms / 1e3, 8e-6 / mbit if mbit else 0
    )
    try:
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    except PermissionError:
        print(
            "delay_switch.py: no real-time priority; latency will grow when the CPUs are busy",
            file=sys.stderr,
        )
    if os.fork() == 0:
        switch.run()


if __name__ == "__main__":
    main()
