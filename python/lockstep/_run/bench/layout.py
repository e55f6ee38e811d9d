"""Decides where the ranks run.

A *host* is a machine, and a *node* is the ranks of one torchrun. They are the same, unless the only
host has one GPU or none. Then each rank is a node of its own, so that the ranks communicate through
loopback sockets, and Lockstep treats them as it would on a network.
"""

from __future__ import annotations

from dataclasses import dataclass

import torch

from ..._base.library import DEVICE, LockstepError
from .request import Request

FEWEST_RANKS = 2  # one rank would have nothing to send


@dataclass(frozen=True)
class Layout:
    device: str  # "cpu" or "cuda"
    hosts: int
    nodes: int
    ranks_per_node: int

    @property
    def ranks(self) -> int:
        return self.nodes * self.ranks_per_node

    @property
    def is_emulated(self) -> bool:
        """Returns whether the nodes share one host."""
        return self.nodes > self.hosts

    def nodes_of(self, host: int) -> range:
        return range(self.nodes) if self.is_emulated else range(host, host + 1)

    def describe(self) -> str:
        if self.is_emulated:
            shared = "one GPU" if self.device == "cuda" else "one host"
            return f"{self.ranks} ranks share {shared}, as nodes connected by loopback sockets"
        return f"{self.ranks} ranks on {self.hosts} host(s)"

    def variables_of(self, node: int) -> dict[str, str]:
        """Returns the environment variables that the ranks of a node need."""
        if self.device == "cpu":
            return {"CUDA_VISIBLE_DEVICES": ""}
        if not self.is_emulated:
            return {}
        # NCCL rejects two ranks on one GPU, unless it takes them for ranks of different hosts.
        return {"NCCL_HOSTID": f"node-{node}", "NCCL_NET": "Socket", "NCCL_SOCKET_IFNAME": "lo"}


def usable_gpus(device: str) -> int:
    """Returns the number of GPUs that --device permits on this host."""
    gpus = torch.cuda.device_count() if device != "cpu" and torch.cuda.is_available() else 0
    if device == "cuda" and gpus == 0:
        hint = "check nvidia-smi, CUDA_VISIBLE_DEVICES and `torch.version.cuda`"
        raise LockstepError("PyTorch finds no GPU", hint, DEVICE)
    return gpus


def plan_layout(request: Request, gpus: int) -> Layout:
    """Returns the layout for hosts that have this many GPUs each."""
    device = "cuda" if gpus else "cpu"
    is_emulated = request.hosts == 1 and gpus <= 1
    ranks = request.ranks_per_host or (FEWEST_RANKS if is_emulated else max(gpus, 1))
    if ranks * request.hosts < FEWEST_RANKS:
        raise LockstepError("one rank has no communication to measure", "omit -n, or pass -n 2")
    if is_emulated:
        return Layout(device, hosts=1, nodes=ranks, ranks_per_node=1)
    if 0 < gpus < ranks:
        raise LockstepError(
            f"{ranks} ranks per host are too many for {gpus} GPU(s)",
            "omit -n; ranks share a GPU only if it is the only one that the job sees",
        )
    return Layout(device, request.hosts, nodes=request.hosts, ranks_per_node=ranks)
