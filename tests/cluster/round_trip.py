#!/usr/bin/env python3
"""Prints the minimum, median and p95 round-trip time in microseconds between the hosts n1 and n2 of
slow_link.sh.

slow_link.sh --latency-ms 1 -- tests/cluster/round_trip.py
"""

import os
import socket
import sys
import time

SAMPLES = 40


def round_trip_us(address: str) -> int:
    """Returns the round-trip time to `address` in microseconds. The peer's kernel refuses a
    connection to a closed port after one round trip, so no server is needed."""
    with socket.socket() as probe:
        probe.settimeout(10)
        began = time.monotonic()
        try:
            probe.connect((address, 1))
        except ConnectionRefusedError:
            pass
        return round((time.monotonic() - began) * 1e6)


def main() -> None:
    if "LOCKSTEP_SLOW_LINK" not in os.environ:
        sys.exit("round_trip.py runs only under slow_link.sh")
    if sys.argv[1:] != ["--on-host"]:
        os.execvp("ip", ["ip", "netns", "exec", "n1", sys.executable, __file__, "--on-host"])
    address = socket.gethostbyname("n2")
    times = sorted(round_trip_us(address) for _ in range(SAMPLES))
    print(times[0], times[SAMPLES // 2], times[SAMPLES * 95 // 100 - 1])


if __name__ == "__main__":
    main()
