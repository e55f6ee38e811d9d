"""Defaults for NCCL's sockets between hosts, so that a limit of those is not taken for one of the
link. They follow src/transport/net_socket.cc and src/graph/paths.cc of NCCL 2.30."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path

TUNED_VENDORS = {"0x1d0f", "0x1ae0"}  # NCCL has defaults for the network cards of AWS and GCP
FEWEST_CORES = 4  # per rank, because the helper threads spin
THREADS = {"NCCL_SOCKET_NTHREADS": "2", "NCCL_NSOCKS_PERTHREAD": "4"}
ADVICE = f"if NCCL's sockets stay below the link's rate, raise {' and '.join(THREADS)}"


def set_defaults(hosts: Sequence[str]) -> None:
    """Sets the variables that the user has not. Call it before the script creates a group."""
    # A variable would override these files.
    files = os.environ.get("NCCL_CONF_FILE", "~/.nccl.conf"), "/etc/nccl.conf"
    if len(set(hosts)) == 1 or any(os.path.exists(os.path.expanduser(each)) for each in files):
        return
    if len(hosts) == 2:  # sends would have one channel, and so half of the ring's connections
        os.environ.setdefault("NCCL_NCHANNELS_PER_NET_PEER", "2")
    vendors = {each.read_text().strip() for each in Path("/sys/class/net").glob("*/device/vendor")}
    cores = len(os.sched_getaffinity(0))
    is_tuned = vendors & TUNED_VENDORS or THREADS.keys() & os.environ.keys()
    if not is_tuned and cores >= FEWEST_CORES:
        os.environ.update(THREADS)
