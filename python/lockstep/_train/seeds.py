"""Random numbers are a function of the run's seed and a position, so no generator state needs to be
saved."""

from __future__ import annotations

import hashlib
import random
import sys

import torch


def derive(*keys: int | str) -> int:
    return int.from_bytes(hashlib.blake2b(repr(keys).encode(), digest_size=8).digest(), "little")


def seed_host(seed: int) -> None:
    """Seeds PyTorch's CPU generator, `random` and NumPy. torch.manual_seed is too slow to call per
    sample."""
    torch.default_generator.manual_seed(seed)
    random.seed(seed)
    if "numpy" in sys.modules:
        sys.modules["numpy"].random.seed(seed % 2**32)


def seed_all(seed: int, device: torch.device) -> None:
    seed_host(seed)
    if device.type == "cuda":
        torch.cuda.default_generators[device.index].manual_seed(seed)
