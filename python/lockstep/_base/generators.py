"""Finds and reseeds the random number generators of PyTorch, Python and NumPy."""

from __future__ import annotations

import random
import sys
from pathlib import Path
from typing import Any

import torch

from .search import Find, Search


def numpy_random() -> Any:
    return sys.modules["numpy"].random if "numpy" in sys.modules else None


def global_generators() -> list[Any]:
    numpy = numpy_random()
    return [
        torch.default_generator,
        vars(random)["_inst"],
        *([numpy.mtrand._rand] if numpy else []),
    ]


def find_generators(home: Path, *, libraries: bool = True, **roots: Any) -> list[Find]:
    """All except the global ones, in an order that is the same in every process. The arguments are
    those of Search."""
    numpy = numpy_random()
    kinds = (
        torch.Generator,
        random.Random,
        *((numpy.Generator, numpy.RandomState) if numpy else ()),
    )
    finds = Search(str(home), libraries=libraries).find(kinds, roots, skip=global_generators())
    return [each for each in finds if not isinstance(each.value, random.SystemRandom)]


def reseed(generator: Any, seed: int) -> None:
    if isinstance(generator, torch.Generator):
        generator.manual_seed(seed)
    elif isinstance(generator, random.Random):
        generator.seed(seed)
    elif hasattr(generator, "bit_generator"):
        generator.bit_generator.state = type(generator.bit_generator)(seed).state
    elif type(generator._bit_generator).__name__ == "MT19937":
        generator.seed(divmod(seed, 2**32))
    else:
        generator.set_state(type(generator._bit_generator)(seed).state)
