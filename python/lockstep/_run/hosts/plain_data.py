"""A pickle for the objects that Lockstep exchanges. It loads only plain data, so that nothing that
another host sends is executed."""

from __future__ import annotations

import collections
import dataclasses
import enum
import io
import pickle
import sys
from pathlib import PurePath
from typing import Any

import torch
from torch import save  # not the patched one, which would take this for a checkpoint

from ..._base.library import COMMUNICATION, LockstepError


def load_tensor(saved: bytes) -> Any:
    return torch.load(io.BytesIO(saved), weights_only=True)


ALLOWED = load_tensor, collections.OrderedDict, collections.Counter, range, slice, torch.Size


class Pickler(pickle.Pickler):
    def reducer_override(self, value: object) -> Any:
        if not isinstance(value, torch.Tensor):
            return NotImplemented
        # PyTorch's own pickle of a tensor contains another, which it loads without restriction.
        saved = io.BytesIO()
        save(value, saved)
        return load_tensor, (saved.getvalue(),)


class Unpickler(pickle.Unpickler):
    def find_class(self, module: str, name: str) -> Any:
        """Returns Lockstep's record types, paths, dtypes and ALLOWED, and rejects all else."""
        found: Any = getattr(sys.modules.get(module), name, None)
        is_class = isinstance(found, type)
        if is_class and module.startswith("lockstep."):
            if dataclasses.is_dataclass(found) or issubclass(found, (tuple, enum.Enum, Exception)):
                return found
        is_allowed = any(found is each for each in ALLOWED) or isinstance(found, torch.dtype)
        if is_allowed or (is_class and issubclass(found, PurePath)):
            return found
        raise LockstepError(f"another rank has sent a {module}.{name}", status=COMMUNICATION)


def dumps(value: object) -> bytes:
    pickled = io.BytesIO()
    Pickler(pickled).dump(value)
    return pickled.getvalue()


def loads(pickled: Any) -> Any:
    return Unpickler(io.BytesIO(pickled)).load()
