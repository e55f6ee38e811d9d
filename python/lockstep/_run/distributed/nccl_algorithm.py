"""Makes NCCL process groups follow allreduce.name, through the variable NCCL_ALGO."""

from __future__ import annotations

import contextlib
import ctypes
import os

import torch
import torch.distributed as dist

VARIABLE = "NCCL_ALGO"
ALGORITHMS = {"ring": "ring", "tree": "tree", "double_tree": "tree"}  # NCCL's tree is a double one
# From this release on, the variable can name a collective, and must do so: a broadcast has no tree,
# and no longer falls back to the ring. See "NCCL_ALGO" in the NCCL user guide.
NAMES_COLLECTIVES = 22400

_value = ""  # what select() has set


def _version() -> int:
    """Returns the version of the NCCL that PyTorch has loaded, such as 22403. It starts no CUDA."""
    with contextlib.suppress(OSError, AttributeError):
        version = ctypes.c_int()
        ctypes.CDLL("libnccl.so.2", os.RTLD_NOLOAD).ncclGetVersion(ctypes.byref(version))
        return version.value
    major, minor, patch, *_ = torch.cuda.nccl.version()  # PyTorch is linked statically with it
    return int(10_000 * major + 100 * minor + patch)


def value_for(algorithm: str, version: int, previous: str) -> str:
    """Returns the variable's value for this release. It keeps the user's for other collectives."""
    if version < NAMES_COLLECTIVES:
        return algorithm.capitalize()
    return ";".join(filter(None, [previous, f"allreduce:{algorithm}"]))


def select(name: str) -> None:
    """Sets the variable if NCCL has the algorithm. Call it before the script creates a group."""
    global _value
    if name in ALGORITHMS and dist.is_nccl_available():
        _value = value_for(ALGORITHMS[name], _version(), os.environ.get(VARIABLE, ""))
        os.environ[VARIABLE] = _value


def uses_nccl() -> bool:
    """Returns whether the script has started CUDA, and has a process group with NCCL."""
    has_started = torch.cuda.is_initialized() and dist.is_initialized()
    return bool(has_started and "nccl" in dist.get_backend_config())


def effect() -> str:
    """Returns a note on the selection if the script uses NCCL, and otherwise an empty string."""
    if not (_value and uses_nccl()):
        return ""
    if os.environ.get(VARIABLE) != _value:
        return f"warning: allreduce.name has no effect on NCCL, because the script sets {VARIABLE}"
    return f"NCCL's all-reduces follow allreduce.name, with {VARIABLE}={_value}"
