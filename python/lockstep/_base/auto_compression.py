"""compress.name=auto for scripts and own loops: times the candidates on the job's own link.

It has the candidates and the threshold of `lockstep train`, in comm/compress/trial.cpp.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import AbstractContextManager

import torch

from .group import Group

CANDIDATES = "none", "bf16", "int8"  # these need neither error feedback nor other learning rates
WORTHWHILE = 0.9  # a compressor must take at most this share of the uncompressed time
ROUNDS = 3  # the first one allocates and connects, so it is rarely the fastest

# Given a compressor's name, this provides a function that makes one exchange.
Trial = Callable[[str], AbstractContextManager[Callable[[], object]]]


def _seconds(exchange: Callable[[], object], group: Group, device: torch.device) -> float:
    """Collective. Returns the time of one exchange on the slowest rank."""

    def slowest_ns(since_ns: int) -> int:
        if device.type == "cuda":
            torch.cuda.synchronize(device)
        return max(group.gather_integers(time.monotonic_ns() - since_ns, "compress.name=auto"))

    slowest_ns(0)  # all ranks begin together
    began_ns = time.monotonic_ns()
    exchange()
    return slowest_ns(began_ns) / 1e9


def choose_compressor(trial: Trial, group: Group, device: torch.device) -> tuple[str, str]:
    """Collective. Returns the same compressor on all ranks, or "none", and a sentence for the
    log."""
    seconds = {}
    for name in CANDIDATES:
        with trial(name) as exchange:
            seconds[name] = min(_seconds(exchange, group, device) for _ in range(ROUNDS))
    best = min(seconds, key=seconds.__getitem__)
    if seconds[best] > WORTHWHILE * seconds["none"]:
        best = "none"
    times = ", ".join(f"{1e3 * each:.2f} ms with {name}" for name, each in seconds.items())
    return best, f"compress.name=auto selects {best}: an exchange takes {times}"
