"""Notes for the log, and Python exceptions as Lockstep errors."""

from __future__ import annotations

import ast
import contextlib
import functools
import linecache
import os
import re
import sys
import sysconfig
import traceback
from collections.abc import Callable, Iterable
from types import FrameType
from typing import Any, Literal

from .library import COMMUNICATION, CONFIG, DEVICE, UNFIT, LockstepError, library
from .user_code import is_users_code

# The messages of kHardwareFaults in core/cuda/check.cpp. Older releases of PyTorch do not expose
# the error code.
HARDWARE_FAULT = re.compile(
    r"CUDA error: (uncorrectable (ECC|NVLink)|.*busy or unavailable|.*valid Grid license"
    r"|system not yet initialized|system has unsupported display driver|unknown error)"
)
# These two patterns match the messages of kPeerFailure and kContextLosses in the same file.
PEER_FAILURE = re.compile(r"CUDA error: Invalid access of peer GPU memory")
CONTEXT_LOSS = re.compile(
    r"CUDA error: (an illegal (memory access|instruction)|unspecified launch failure|the launch "
    r"timed out|hardware stack error|misaligned address|operation not supported on "
    r"global/shared|invalid program counter)"
)
OWN_FILES = os.path.dirname(os.path.dirname(__file__)) + "/"
PYTHON_AND_LOCKSTEP = (sysconfig.get_path("stdlib") + "/", OWN_FILES, "<")
WRAPPERS = (
    "torch/_compile.py",
    "torch/_dynamo/eval_frame.py",
)  # they keep Lockstep's code uncompiled

notes: list[str] = []
# These entries appear in the start-up summary; see Workload::recipe() in trainer/run/workload.h.
recipe: dict[str, str] = {}
# These are the results of the checks before step 1, which `lockstep check` prints.
findings: list[dict[str, str]] = []
earlier_steps = 0  # those of the training before this launch; `lockstep run` sets it on a resume


def training_step(step: int) -> int:
    """Returns the number that messages give to a step of this launch. It counts from the start of
    the training."""
    return earlier_steps + step


def note(text: str) -> None:
    if text not in notes:
        notes.append(text)


def warn(text: str) -> None:
    """Logs a warning, for something that probably makes the result differ from the user's own
    loop."""
    note("warning: " + text)


@functools.cache
def warn_at_once(text: str) -> None:
    """Prints a warning during training, when the log takes no more notes. Each process prints a
    text once."""
    print(f"warning: {text}", file=sys.stderr)


def finding(topic: str, level: Literal["ok", "skipped", "corrected", "warning"], text: str) -> None:
    """Records the result of a check, and logs it if Lockstep or the user has to act on it."""
    if (entry := {"topic": topic, "level": level, "text": text}) not in findings:
        findings.append(entry)
    if level == "warning":
        warn(text)
    elif level == "corrected" or (level, topic) == ("skipped", "loss"):
        note(text)


def chosen(text: str) -> str:
    """Marks an entry of `recipe` that neither the file nor the config has set."""
    return text + " (chosen by Lockstep)"


def listing(names: Iterable[str]) -> str:
    """Returns the first four names in quotes, and the number of the others."""
    quoted = [f"'{name}'" for name in names]
    return ", ".join(quoted[:4]) + (f" and {len(quoted) - 4} more" if len(quoted) > 4 else "")


def percent(fraction: float) -> str:
    """Returns a relative difference as text, with at least two significant digits."""
    if fraction < 0.1:
        return f"{100 * fraction:.2g} %"
    return f"{100 * fraction:.0f} %" if fraction < 100 else "orders of magnitude"


def running_statement(frame: FrameType) -> str:
    """Returns the source line of a frame. If that has several statements, and Python knows their
    columns, it returns only the one that is running."""
    line = linecache.getline(frame.f_code.co_filename, frame.f_lineno or 0)
    text = line.strip()
    if ";" not in text or sys.version_info < (3, 11):
        return text
    column = list(frame.f_code.co_positions())[frame.f_lasti // 2][2] or 0
    indent = len(line) - len(line.lstrip())
    with contextlib.suppress(SyntaxError):  # the line is part of a longer statement
        for each in ast.parse(text).body:
            if each.col_offset <= column - indent < (each.end_col_offset or 0):
                return ast.get_source_segment(text, each) or text
    return text


def line_of(stack: traceback.StackSummary, home: str) -> str:
    """Returns the innermost line of the user's code, and the library function that it has
    called."""
    own = [each for each in stack if is_users_code(each.filename, home)]
    outside = [each for each in stack if not each.filename.startswith(PYTHON_AND_LOCKSTEP)]
    outside = [each for each in outside if not each.filename.endswith(WRAPPERS)] or list(stack)
    frame = (own or outside)[-1]
    inner = outside[-1]
    text = f"{frame.filename}:{frame.lineno}: {frame.line}"
    if inner is frame:
        return text
    file = inner.filename.rpartition("-packages/")[2]  # relative to site-packages
    return f"{text} (in {inner.name}() at {file}:{inner.lineno})"


def current_line() -> str:
    """Returns the line of the user's code that has led to this call."""
    return line_of(traceback.extract_stack(), sys.path[0]).partition(" (in ")[0]


def as_error(error: BaseException, status: int = CONFIG, context: str = "") -> LockstepError:
    return error if isinstance(error, LockstepError) else with_traceback(error, status, context)


def with_traceback(error: BaseException, status: int, context: str = "") -> LockstepError:
    """Converts an exception to a LockstepError, with a hint and status for known GPU and resource
    errors. The message keeps the traceback from the first frame outside this package."""
    from . import exhaustion  # imported late, because a login node may lack PyTorch

    frames = error.__traceback__
    while frames and frames.tb_next and frames.tb_frame.f_code.co_filename.startswith(OWN_FILES):
        frames = frames.tb_next
    text = "".join(traceback.format_exception(type(error), error, frames)).rstrip()
    summary = ": ".join([type(error).__name__, *str(error).splitlines()[:1]])
    hint = ""
    if exhausted := exhaustion.classify(error):
        status, hint = exhausted[0] or status, exhausted[1]
    elif HARDWARE_FAULT.search(summary):
        status = UNFIT
        hint = "the GPU is faulty or unavailable: check nvidia-smi, or exclude this node"
    elif PEER_FAILURE.search(summary):
        status = COMMUNICATION
        hint = "another GPU has probably failed: check nvidia-smi, then resume the run"
    elif CONTEXT_LOSS.search(summary):
        summary += " (the CUDA context is lost)"  # a Slurm job relaunches once
        status = DEVICE
        hint = "resume the run; if the error recurs, find the kernel with CUDA_LAUNCH_BLOCKING=1"
    return LockstepError(f"{context}{summary}\n{text}", hint, status)


def with_status(function: Callable[..., object]) -> Callable[..., int]:
    """Makes a C callback of `function`. Without this, ctypes would print an exception and carry
    on."""

    @functools.wraps(function)
    def callback(*arguments: Any) -> int:
        try:
            function(*arguments)
        except BaseException as raised:
            error = as_error(raised)
            texts = (text.encode(errors="replace") for text in (error.message, error.hint))
            return int(library().lockstep_fail(error.status, *texts))
        return 0

    return callback
