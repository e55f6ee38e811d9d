"""Keeps the user's script or model file from changing the user's files.

The preloaded library of analysis/check/redirect redirects all file functions of the C library. For
code that makes its own system calls, Landlock (Linux 5.19) denies writing anywhere else. Without
Landlock, analysis/check/report.cpp prints a note.
"""

from __future__ import annotations

import contextlib
import ctypes
import functools
import importlib
import os
import struct
import sys
from pathlib import Path
from typing import Any

from ..._base.library import LockstepError

DIRECTORY_VARIABLE = "LOCKSTEP_CHECK_DIRECTORY"
NODE_VARIABLE = "LOCKSTEP_CHECK_NODE_DIRECTORY"
JOURNAL_VARIABLE = "LOCKSTEP_CHECK_JOURNAL"
PATH_MAX = 4096

# These constants are from linux/landlock.h and linux/prctl.h. The numbers of these system calls are
# equal on all architectures.
CREATE_RULESET, ADD_RULE, RESTRICT_SELF = 444, 445, 446
QUERY_VERSION = 1
RULE_PATH_BENEATH = 1
SET_NO_NEW_PRIVS = 38
WRITE_ACCESS = 0b11_1111_1111_0010  # writing, removing, creating and moving
TRUNCATE_ACCESS = 1 << 14  # from version 3 on
# Landlock keeps a rank from reading the memory of another, which MPI libraries do for large
# messages.
WITHOUT_CROSS_MEMORY_ATTACH = {
    "MPIR_CVAR_CH4_CMA_ENABLE": "0",
    "MPICH_SMP_SINGLE_COPY_MODE": "NONE",  # Cray
    "OMPI_MCA_btl_vader_single_copy_mechanism": "none",  # Open MPI 4
    "OMPI_MCA_smsc": "^cma",  # Open MPI 5
    "FI_SHM_DISABLE_CMA": "1",
    "UCX_TLS": "^cma",
    "UCX_POSIX_USE_PROC_LINK": "n",  # it would open the other rank's shared memory through /proc
}

libc = ctypes.CDLL(None, use_errno=True)


def redirect() -> None:
    """Redirects the later changes of files by this process and its children into the directory of
    DIRECTORY_VARIABLE."""
    if not hasattr(libc, "lockstep_redirect_start") or not libc.lockstep_redirect_start():
        raise LockstepError(
            "your code was not started, because its output cannot be redirected",
            "use a dynamically linked Python, and a TMPDIR without blanks",
        )
    _redirect_safetensors()


def confine(directory: str) -> None:
    """Redirects all later changes of files into `directory`, and denies those that escape.

    This applies to the calling thread, and to the threads and processes that it starts.
    """
    redirect()
    os.environ.update(WITHOUT_CROSS_MEMORY_ATTACH)
    try:
        _deny_writes_outside([directory, "/dev", "/proc"])
    except OSError as error:
        problem = f"your code was not started, because Landlock has failed: {error.strerror}"
        raise LockstepError(problem, "set TMPDIR to a directory on a local file system") from None


def journal_to(path: Path) -> None:
    """Makes the preloaded library append each file access of this process and its children to
    `path`."""
    os.environ[JOURNAL_VARIABLE] = str(path)
    libc.lockstep_redirect_start()


def _redirect_safetensors() -> None:
    """Makes safetensors save to the redirected path.

    That package renames its temporary file with a direct system call, which is not redirected.
    """
    try:
        serialize = importlib.import_module("safetensors").serialize_file
    except (ImportError, AttributeError):
        return

    @functools.wraps(serialize)
    def serialize_redirected(tensors: Any, filename: Any, *arguments: Any, **options: Any) -> Any:
        real = ctypes.create_string_buffer(PATH_MAX)
        if libc.lockstep_redirect_output(os.fsencode(filename), real) >= 0:
            filename = os.fsdecode(real.value)
        return serialize(tensors, filename, *arguments, **options)

    for name, module in list(sys.modules.items()):
        is_in_package = name.partition(".")[0] == "safetensors"
        if is_in_package and vars(module).get("serialize_file") is serialize:
            vars(module)["serialize_file"] = serialize_redirected


def _system_call(*arguments: int | bytes) -> int:
    converted = (each if isinstance(each, bytes) else ctypes.c_long(each) for each in arguments)
    return int(libc.syscall(*converted))


def _checked(result: int) -> int:
    """Returns the result of a system call, or raises its error as an OSError."""
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def _deny_writes_outside(directories: list[str]) -> None:
    """Lets this thread write only below `directories`, if the kernel has Landlock version 2 or
    later."""
    # Setuid programs must not gain privileges, because they would then ignore LD_PRELOAD.
    libc.prctl(*map(ctypes.c_ulong, (SET_NO_NEW_PRIVS, 1, 0, 0, 0)))
    version = _system_call(CREATE_RULESET, 0, 0, QUERY_VERSION)
    if version < 2:  # version 1 forbids every move between directories
        return
    access = WRITE_ACCESS | (TRUNCATE_ACCESS if version >= 3 else 0)
    ruleset = _checked(_system_call(CREATE_RULESET, struct.pack("=Q", access), 8, 0))
    with contextlib.ExitStack() as opened:
        opened.callback(os.close, ruleset)
        for directory in directories:
            descriptor = os.open(directory, os.O_PATH)
            opened.callback(os.close, descriptor)
            rule = struct.pack("=Qi", access, descriptor)
            _checked(_system_call(ADD_RULE, ruleset, RULE_PATH_BENEATH, rule, 0))
        _checked(_system_call(RESTRICT_SELF, ruleset, 0))
