"""Finds and reseeds the random number generators of PyTorch, Python and NumPy."""

from __future__ import annotations

import random
import sys
from pathlib import Path
from typing import Any

import torch

from .search import Find, Search


def numpy_random() -> Any:
    """Returns numpy.random if NumPy has been imported, or else None."""
    return sys.modules["numpy"].random if "numpy" in sys.modules else None


def global_generators() -> list[Any]:
    """Returns the default generators of PyTorch on the CPU, of `random`, and of NumPy if
    imported."""
    numpy = numpy_random()
    return [
        torch.default_generator,
        vars(random)["_inst"],
        *([numpy.mtrand._rand] if numpy else []),
    ]


def find_generators(home: Path, *, libraries: bool = True, **roots: Any) -> list[Find]:
    """Returns the generators that the roots refer to, except the global ones.

    Their order is the same in every process. The arguments are those of Search.
    """
    numpy = numpy_random()
    kinds = (
        torch.Generator,
        random.Random,
        *((numpy.Generator, numpy.RandomState) if numpy else ()),
    )
    finds = Search(str(home), libraries=libraries).find(kinds, roots, skip=global_generators())
    return [each for each in finds if not isinstance(each.value, random.SystemRandom)]


def reseed(generator: Any, seed: int) -> None:
    """Seeds a generator of PyTorch, Python or NumPy in place."""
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
