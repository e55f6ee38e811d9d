"""Finds and loads liblockstep, and translates its errors."""

from __future__ import annotations

import contextlib
import ctypes
import functools
import json
import os
from pathlib import Path
from typing import Any

LIBRARY = "lib/liblockstep.so.1"
# The binary wheel has one library per MPI ABI, and this loader chooses among them.
LOADER = "lib/lockstep/liblockstep_loader.so"
# These exit codes are those of include/lockstep/status.h.
CONFIG, DATA, COMMUNICATION, DEVICE, CHECKPOINT, DIVERGED = 2, 3, 4, 5, 6, 7
STOPPED, UNFIT = 75, 77

_command = ""


class LockstepError(RuntimeError):
    """The error that Lockstep raises, for example after a timeout or when the ranks call different
    collectives.

    Its text is the message followed by the hint. Many errors about an invalid argument are also a
    `ValueError`, as in Horovod.
    """

    def __init__(self, message: str, hint: str = "", status: int = CONFIG) -> None:
        super().__init__(message, hint, status)
        self.message = message
        """A description of the problem."""
        self.hint = hint
        """Advice on how to fix the problem. It may be empty."""
        self.status = status
        """The exit code that the `lockstep` command has for this kind of error."""

    def __str__(self) -> str:
        return f"{self.message}\n  hint: {self.hint}" if self.hint else self.message


class ArgumentError(LockstepError, ValueError):
    """Horovod scripts expect a ValueError for an invalid argument."""


def find_library() -> Path | None:
    """Returns the library or the loader in the nearest directory above this file, or None."""
    candidates = (
        parent / name
        for parent in Path(os.path.abspath(__file__)).parents
        for name in (LIBRARY, LOADER)
    )
    return next(filter(Path.exists, candidates), None)


def preload_runtime() -> None:
    """Loads the build's own libstdc++ and OpenSSL, before other modules load the system's older
    ones."""
    path = find_library()
    if path is None:
        return
    # Other builds have no list. If a dependency is missing, library() reports it.
    with contextlib.suppress(OSError):
        for dependency in path.with_name("lockstep-preload.txt").read_text().splitlines():
            try:
                ctypes.CDLL(os.path.basename(dependency), os.RTLD_NOLOAD)  # never a second copy
            except OSError:
                ctypes.CDLL(str(path.parent / dependency))


preload_runtime()


def set_command(name: str) -> None:
    """Records the `lockstep` command of this process, by which the CUDA wheel chooses its library.
    Call it before library()."""
    global _command
    _command = name


def load_mpi(loader: Path) -> str:
    """Lets the loader choose and load an MPI library, and returns the path of the liblockstep for
    its ABI."""
    # packaging/wheel/loader.cpp explains why the loader needs RTLD_GLOBAL.
    load = ctypes.CDLL(str(loader), os.RTLD_GLOBAL).lockstep_private_load
    load.restype = ctypes.c_char_p
    problem, hint = ctypes.c_char_p(), ctypes.c_char_p()
    path = load(os.fsencode(_command), True, ctypes.byref(problem), ctypes.byref(hint))
    if path is None:
        raise LockstepError(os.fsdecode(problem.value or b""), os.fsdecode(hint.value or b""))
    return os.fsdecode(path)


@functools.lru_cache(maxsize=None)
def library() -> ctypes.CDLL:
    """Loads liblockstep once, with RTLD_LOCAL so that its HDF5 and oneDNN do not clash with those
    of Python packages."""
    path = find_library()
    if path is None:
        hint = (
            "install Lockstep with pip, or add share/lockstep/python of its prefix or build "
            "directory to PYTHONPATH"
        )
        raise LockstepError(
            f"there is no {LIBRARY} in any parent directory of '{Path(__file__).parent}'", hint
        )
    try:
        loaded = ctypes.CDLL(load_mpi(path) if path.match(LOADER) else str(path))
    except OSError as error:
        hint = (
            "import lockstep before other packages, or build Lockstep in this Python environment, "
            "with no newer libstdc++, CUDA or cuDNN than PyTorch loads"
        )
        raise LockstepError(f"cannot load '{path}': {error}", hint) from None
    for function in (
        loaded.lockstep_version,
        loaded.lockstep_error_message,
        loaded.lockstep_error_hint,
    ):
        function.restype = ctypes.c_char_p
    return loaded


def check(status: int) -> None:
    """Raises the error of a library function that did not return LOCKSTEP_OK."""
    if status != 0:
        message = library().lockstep_error_message().decode(errors="replace")
        raise LockstepError(
            message, library().lockstep_error_hint().decode(errors="replace"), status
        )


def call_private(function: str, *arguments: object) -> None:
    """Calls lockstep_private_FUNCTION(), and raises its error if it fails."""
    check(getattr(library(), "lockstep_private_" + function)(*arguments))


def ask_private(function: str, *arguments: object) -> dict[str, Any]:
    """Like call_private(), but returns the JSON reply that a further, last argument receives."""
    reply = ctypes.c_char_p()
    call_private(function, *arguments, ctypes.byref(reply))
    return dict(json.loads(reply.value or b"{}"))
