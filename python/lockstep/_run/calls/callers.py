"""Finds the code that is calling a collective."""

from __future__ import annotations

import functools
import os
import re
import sys
from collections.abc import Iterator
from types import CodeType, FrameType

from ..._base.messages import OWN_FILES

# These files lie between the caller of a ProcessGroup's method and Lockstep's kernel.
DISPATCH = re.compile(r"/torch/(_[a-z]|utils/_python_dispatch)")
# The line of a call is also outside these, and outside functions that only pass it on.
PLUMBING = re.compile(
    r"/(functools|contextlib)\.py|/torch/(autograd/|utils/|nn/|distributed/(.*c10d|_func))"
)
PASSING_ON = re.compile(
    r"_?(all_?reduce|reduce_scatter|all_?gather|broadcast)(_\w*(single|tensor|base|fn))?|.*wrap.*"
)

# Users know the calls of these modules by a name. The first matching prefix applies.
ZERO, ZERO_3, FSDP = "ZeRO", "ZeRO-3", "FSDP"
OWNERS = {
    "deepspeed.runtime.zero.stage3": ZERO_3,
    "deepspeed.runtime.zero.partition": ZERO_3,
    "deepspeed.runtime.zero.stage_1_and_2": ZERO,
    "torch.distributed.fsdp": FSDP,
    "torch.distributed.optim.zero_redundancy_optimizer": "ZeroRedundancyOptimizer",
}


@functools.cache
def _is_dispatch(code: CodeType) -> bool:
    return bool(code.co_filename.startswith(OWN_FILES) or DISPATCH.search(code.co_filename))


@functools.cache
def _is_plumbing(code: CodeType) -> bool:
    is_internal = _is_dispatch(code) or PLUMBING.search(code.co_filename)
    return bool(is_internal or PASSING_ON.fullmatch(code.co_name))


def callers() -> Iterator[FrameType]:
    """Yields the frames of the script and its libraries, from the innermost one outwards."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        if not _is_plumbing(frame.f_code):
            yield frame
        frame = frame.f_back


def calling_line() -> str:
    """Returns the line of the script or the library that is calling, such as "train.py:52"."""
    frame = next(callers(), None)
    if frame is None:  # a GPU's backward pass has its own thread
        return "the backward pass"
    return f"{os.path.basename(frame.f_code.co_filename)}:{frame.f_lineno}"


def calling_owner() -> str:
    """Returns the name of the component that is calling, such as "ZeRO-3", or "". A script's own
    call has none, even from within that component's forward pass."""
    package = None
    for frame in callers():
        module = str(frame.f_globals.get("__name__"))
        package = package or module.partition(".")[0] + "."
        if not module.startswith(package):
            break
        for prefix, owner in OWNERS.items():
            if module.startswith(prefix):
                return owner
    return ""


def direct_caller() -> FrameType | None:
    """Returns the last Python frame before PyTorch's C++ code. A thread of C++ has none."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and _is_dispatch(frame.f_code):
        frame = frame.f_back
    return frame


def is_autograd(frame: FrameType | None) -> bool:
    """Returns whether this direct_caller() runs a backward pass, whose C++ code is then calling."""
    return frame is not None and frame.f_globals.get("__name__", "").startswith("torch.autograd")
