"""Finds and loads liblockstep, and translates its errors."""

from __future__ import annotations

import ctypes
import functools
import os
from pathlib import Path

LIBRARY = "lib/liblockstep.so.1"
CONFIG, DATA, DEVICE, CHECKPOINT, UNFIT = 2, 3, 5, 6, 77  # include/lockstep/status.h


class LockstepError(RuntimeError):
    """An error with a hint on how to fix it. `status` is the exit code that the command would have."""

    def __init__(self, message: str, hint: str = "", status: int = CONFIG) -> None:
        super().__init__(message, hint, status)
        self.message, self.hint, self.status = message, hint, status

    def __str__(self) -> str:
        return f"{self.message}\n  hint: {self.hint}" if self.hint else self.message


@functools.lru_cache(maxsize=None)
def library() -> ctypes.CDLL:
    """Loads it with RTLD_LOCAL, so that its HDF5 and oneDNN do not clash with those of Python packages."""
    here = Path(os.path.abspath(__file__))
    path = next((parent / LIBRARY for parent in here.parents if (parent / LIBRARY).exists()), None)
    if path is None:
        hint = "install Lockstep with pip, or add share/lockstep/python of its prefix or build directory to PYTHONPATH"
        raise LockstepError(f"there is no {LIBRARY} in any parent directory of '{here.parent}'", hint)
    try:
        loaded = ctypes.CDLL(str(path))
    except OSError as error:
        hint = "build Lockstep in this Python environment, with no newer libstdc++, NCCL or cuDNN than PyTorch loads"
        raise LockstepError(f"cannot load '{path}': {error}", hint) from None
    for function in loaded.lockstep_version, loaded.lockstep_error_message, loaded.lockstep_error_hint:
        function.restype = ctypes.c_char_p
    return loaded


def check(status: int) -> None:
    """Raises the error of a library function that did not return LOCKSTEP_OK."""
    if status != 0:
        message, hint = library().lockstep_error_message(), library().lockstep_error_hint()
        raise LockstepError(message.decode(errors="replace"), hint.decode(errors="replace"), status)
