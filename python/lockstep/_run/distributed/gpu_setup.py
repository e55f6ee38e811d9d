"""Explains faults of a GPU job: GPUs that are missing or chosen too late, and the wrong network."""

from __future__ import annotations

import contextlib
import ctypes
import os
import re

import torch

from ..._base.group import Place
from ..._base.library import LockstepError, library
from .. import patches
from ..run_directory import RunDirectory
from .groups import Groups
from .nccl_algorithm import uses_nccl

# The CUDA driver reads these variables only once, when it starts.
GPU_CHOICES = ("CUDA_VISIBLE_DEVICES", "CUDA_DEVICE_ORDER")
NCCL_LOG_SETTINGS = ("NCCL_DEBUG", "NCCL_CONF_FILE")  # prefixes
CONNECTED_BY_STEP = 2
INVALID_ORDINAL = re.compile(r"invalid device (ordinal|id)", re.IGNORECASE)
ABOUT_GPUS = re.compile(r"\bcuda|\bgpu|device.index", re.IGNORECASE)

_network_reporter: RunDirectory | None = None  # on the rank that watches NCCL


def _has_driver_started() -> bool:
    """Returns whether cuInit() has been called. Until then, each function of the driver fails."""
    with contextlib.suppress(OSError, AttributeError):
        driver = ctypes.CDLL("libcuda.so.1", os.RTLD_NOLOAD)
        return bool(driver.cuDeviceGetCount(ctypes.byref(ctypes.c_int())) == 0)
    return False


def install(groups: Groups, directory: RunDirectory) -> None:
    """Watches the script's changes to GPU variables, and on rank 0 the network that NCCL chooses.

    Call it after MPI has started, and before the script.
    """
    global _network_reporter
    fixed = {name: os.environ.get(name) for name in GPU_CHOICES} if _has_driver_started() else {}
    if directory.rank == 0 and len(set(groups.hosts)) > 1:
        _network_reporter = directory
        library().lockstep_private_watch_nccl()

    def before_putenv(key: bytes, value: bytes, /) -> None:
        name, text = os.fsdecode(key), os.fsdecode(value)
        if _network_reporter is not None and name.startswith(NCCL_LOG_SETTINGS):
            library().lockstep_private_release_nccl_log()
        if fixed.get(name, text) != text:
            del fixed[name]
            directory.note(
                f"warning: the script sets {name}={text}, but that has no effect, because the "
                "MPI library has already started CUDA; set it before `lockstep run`, or call "
                "torch.cuda.set_device()"
            )

    if fixed or _network_reporter is not None:
        patches.precede("os.putenv", before_putenv)


def explain(error: LockstepError, place: Place) -> LockstepError:
    """Returns the error, with a hint if it may come from a GPU that this rank does not see."""
    summary = error.message.partition("\n")[0]
    is_ordinal = INVALID_ORDINAL.search(summary)
    if error.hint or not (is_ordinal or ABOUT_GPUS.search(summary)):
        return error
    gpus = torch.cuda.device_count()
    lacks_own_gpu = 0 < gpus <= place.local_rank
    if not (is_ordinal or lacks_own_gpu):
        return error
    visible = os.environ.get("CUDA_VISIBLE_DEVICES")
    variable = "CUDA_VISIBLE_DEVICES" + (" is not set" if visible is None else f"={visible}")
    remedy = "choose the GPU by LOCAL_RANK, not by RANK or a fixed index"
    if gpus <= place.local_rank:
        remedy = (
            "start at most one rank per GPU, and let each rank see all GPUs of its node: use "
            "--gpus-per-node without --gpus-per-task or --gpu-bind, or list them all in "
            "CUDA_VISIBLE_DEVICES"
        )
    hint = (
        f"this rank sees {gpus} GPU(s) ({variable}), its node has {place.local_size} rank(s), "
        f"and its LOCAL_RANK is {place.local_rank}; {remedy}"
    )
    return LockstepError(error.message, hint, error.status)


def after_step(step: int) -> None:
    """Warns if NCCL has chosen a slow network, once it must have connected."""
    if _network_reporter is None or step != CONNECTED_BY_STEP:
        return
    if uses_nccl():
        library().lockstep_private_nccl_warning.restype = ctypes.c_char_p
        if warning := os.fsdecode(library().lockstep_private_nccl_warning()):
            _network_reporter.note(f"warning: {warning}")
    library().lockstep_private_release_nccl_log()
