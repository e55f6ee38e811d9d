"""Temporarily replaces an attribute of a module, a class or an object."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

_MISSING = object()


@contextlib.contextmanager
def replaced(owner: object, name: str, value: object) -> Iterator[None]:
    """Sets an attribute inside the block, for all threads. An inherited one is inherited again
    afterwards."""
    before = vars(owner).get(name, _MISSING)
    setattr(owner, name, value)
    try:
        yield
    finally:
        if before is _MISSING:
            delattr(owner, name)
        else:
            setattr(owner, name, before)
