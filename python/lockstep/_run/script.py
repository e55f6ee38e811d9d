"""Executes the script as Python would, and classifies its errors."""

from __future__ import annotations

import builtins
import importlib.machinery
import io
import os
import re
import runpy
import sys
import traceback
import types

from .._base.library import COMMUNICATION, CONFIG, LockstepError
from .._base.messages import with_traceback
from .._base.own_compressor import CompressorError
from .._base.torch_private import nccl_has_failed
from .exits import status_of

# PyTorch's distributed exceptions. Gloo, the NCCL backend of 2.16 and older releases raise plain
# RuntimeErrors instead.
COMMUNICATION_TYPES = {"DistBackendError", "DistNetworkError", "DistStoreError"}
COMMUNICATION_TEXT = re.compile(
    r"gloo/transport/|Connection closed by peer|NCCL (error|communicator|operation|[\w ]+ "
    r"failed)|monitoredBarrier|Socket Timeout|Operation timed out!"
)
# NCCL's texts for a wrong call. Such an error is the script's, and a retry would fail again.
USAGE_TEXT = re.compile(
    r"ncclInvalid(Usage|Argument)|NCCL.*\binvalid (usage|argument)|Duplicate GPU"
)
# The batch scripts of releases 0.4 and 0.5 search outcome.json for these words.
OWN_EXIT = "the script exited"


class Ended(SystemExit):
    """Ends the script after a step. Like sys.exit(), it passes `except Exception` and runs
    `finally` blocks."""


def execute(command: list[str]) -> None:
    """Runs `SCRIPT ARGS` or `-m MODULE ARGS` as the main module.

    Unlike runpy.run_path(), this leaves __main__ in place afterwards, because exit handlers and
    workers may still unpickle from it.
    """
    main = sys.modules["__main__"] = types.ModuleType("__main__")
    vars(main)["__builtins__"] = builtins
    run_as_main = vars(runpy)["_run_module_as_main"]  # what the interpreter itself calls
    if command[0] == "-m":
        sys.argv = ["-m", *command[2:]]
        sys.path.insert(0, os.getcwd())
        run_as_main(command[1])
        return
    sys.argv = list(command)
    path = os.path.abspath(command[0])
    if os.path.isdir(path) or path.endswith((".zip", ".pyz")):
        sys.path.insert(0, path)
        run_as_main("__main__", False)
        return
    sys.path.insert(0, os.path.dirname(os.path.realpath(path)))
    main.__file__ = path
    main.__loader__ = loader = importlib.machinery.SourceFileLoader("__main__", path)
    with io.open_code(path) as file:
        source = file.read()
    exec(loader.source_to_code(source, path), vars(main))


def _is_communication(error: BaseException | None, depth: int = 0) -> bool:
    """Returns whether the error, or a cause that a framework has wrapped, is one of
    communication."""
    if error is None or depth > 8 or USAGE_TEXT.search(str(error)):
        return False
    if isinstance(error, LockstepError):
        return error.status == COMMUNICATION
    if type(error).__name__ in COMMUNICATION_TYPES:
        return True
    is_plain = isinstance(error, RuntimeError) or type(error).__name__ == "CheckpointException"
    if is_plain and (nccl_has_failed() or COMMUNICATION_TEXT.search(str(error))):
        return True
    return _is_communication(error.__cause__, depth + 1)


def describe(raised: BaseException, backend_failure: LockstepError | None) -> LockstepError:
    """Returns the error to report for an exception of the script, with the job's exit code.

    The exit code matters: a Slurm job tries again only after COMMUNICATION, UNFIT or a lost CUDA
    context. `backend_failure` is the first error of Lockstep's own backend, if any.
    """
    if isinstance(raised, SystemExit):
        if isinstance(raised.code, int):
            status = status_of(raised) or 1
            return LockstepError(f"{OWN_EXIT} with status {raised.code}", status=status)
        return LockstepError(f"{OWN_EXIT}: {raised.code}", status=1)
    if isinstance(raised, CompressorError):
        return raised
    if isinstance(raised, LockstepError) and not _passed_through_script(raised):
        return raised
    # PyTorch's futures turn the backend's error into a RuntimeError that only quotes it.
    quoted = backend_failure.message.partition("\n")[0] if backend_failure else None
    is_from_backend = quoted is not None and quoted in str(raised)
    if is_from_backend or _is_communication(raised):
        return with_traceback(raised, COMMUNICATION)
    return with_traceback(raised, raised.status if isinstance(raised, LockstepError) else CONFIG)


def _passed_through_script(error: BaseException) -> bool:
    """Returns whether the error was raised while the script was running."""
    frames = traceback.walk_tb(error.__traceback__)
    return any(frame.f_code is execute.__code__ for frame, _ in frames)
