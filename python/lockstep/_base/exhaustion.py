"""Recognises the errors of an exhausted resource: memory, a worker that was killed, or a full disk.

PyTorch's own messages name neither the cause nor a remedy. This module collects the facts, and
liblockstep words them.
"""

from __future__ import annotations

import contextlib
import errno
import gc
import json
import os
import re
import shutil
import signal
import sys
import tempfile
import traceback
from collections.abc import Iterable, Iterator
from ctypes import byref, c_char_p
from typing import Any

import torch

from .library import DEVICE, LockstepError, call_private
from .stepping import parameters_of
from .torch_private import own_buffers, own_parameters

KILLED = 128 + signal.SIGKILL  # the exit code of a killed rank, after which a job relaunches
KILLED_WORKER = re.compile(r"DataLoader worker \(pid (\d+)\) is killed by signal: Killed")
# Without its handler of SIGCHLD, as on another thread or under a framework, a DataLoader does not
# know the signal.
LOST_WORKER = re.compile(r"DataLoader worker \(pid\(s\) (\d+)[\d, ]*\) exited unexpectedly")
SHARED_MEMORY = re.compile(
    r"out of shared memory|unable to (allocate shared memory|write to file </torch_)"
)
GPU_MEMORY = re.compile(r"CUDA (error: )?out of memory|CUBLAS_STATUS_ALLOC_FAILED")
# torch.save() reports a failed write with these messages, which lack the errno.
FAILED_WRITE = re.compile(r"unexpected pos \d+ vs \d+|PytorchStreamWriter failed")
SIZE = r"([\d.]+) (bytes|KiB|MiB|GiB)"
UNITS = {"bytes": 1, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30}
DISK_NOTE = "lockstep_disk"  # note_failed_save() stores its text in this attribute of the error
MOST_CAUSES = 8

is_script = False  # True under `lockstep run`, whose hints must not name training settings
save_places: list[str] = []  # where the script is known to save
_first_step = sys.maxsize  # the step before the first one that this launch has completed
# For each GPU, these are PyTorch's bytes between two steps: early in the launch, and most recently.
_in_use: dict[int, list[int]] = {}


def _explain(**facts: object) -> str:
    """Returns the library's hint for these facts, or an empty string if it has none."""
    text = c_char_p()
    with contextlib.suppress(LockstepError):
        call_private("explain", json.dumps(facts).encode(), byref(text))
    return (text.value or b"").decode(errors="replace")


def _causes(error: BaseException | None) -> Iterator[BaseException]:
    """Yields an error and the chain of its causes.

    Frameworks wrap errors, and torch.save() fails again while it cleans up.
    """
    for _ in range(MOST_CAUSES):
        if error is None:
            return
        yield error
        error = error.__cause__ or error.__context__


def classify(raised: BaseException) -> tuple[int | None, str] | None:
    """Returns the exit code and the hint for the error of an exhausted resource, or else None.

    The exit code is None if the usual one applies.
    """
    causes = list(_causes(raised))
    if any(each is not None and _is_gpu_memory(each) for each in (raised, raised.__cause__)):
        return DEVICE, _gpu_hint(next(filter(_is_gpu_memory, causes)))
    if isinstance(raised, MemoryError) or "can't allocate memory" in str(raised).partition("\n")[0]:
        return DEVICE, _smaller_batch()
    texts = "\n".join(map(str, causes))
    if found := KILLED_WORKER.search(texts):
        return KILLED if is_script else None, killed_worker_hint(int(found[1]))
    if SHARED_MEMORY.search(texts):
        state = full_disk("/dev/shm") or "shared memory, in /dev/shm, has probably run out"
        return (
            None,
            f"{state}; enlarge it (docker run --shm-size), or lower num_workers or prefetch_factor",
        )
    if found := LOST_WORKER.search(texts):
        hint = _explain(worker=int(found[1]))
        return (KILLED if is_script and hint.startswith("the kernel has killed") else None), hint
    if disk := next(filter(None, map(_disk_of, causes)), ""):
        return None, f"{disk}; free some space there, or save elsewhere"
    return None


def _smaller_batch() -> str:
    """Returns the general advice for a lack of memory."""
    if is_script:
        return "lower the batch size, or shard the model with FSDP2"
    return "lower batch.microbatch, or set model.recompute=blocks"


def killed_worker_hint(process: int) -> str:
    """Returns the hint for a killed data worker, with the node's last memory sample if there is
    one."""
    return _explain(worker=process) or "the node may have run out of memory: use fewer workers"


def full_disk(path: str, number: int = 0) -> str:
    """Returns a description of the file system of `path` if it is full or over quota, or else an
    empty string. `number` is the errno, if it is known."""
    return _explain(path=os.fsencode(path).decode(errors="replace"), errno=number)


def note_failed_save(error: Exception, destination: object) -> str:
    """Attaches the result of full_disk() to the error of a save, and returns it.

    Call it at once, because the script may remove the partial file. `destination` is a path or a
    file.
    """
    path = (
        destination
        if isinstance(destination, (str, os.PathLike))
        else getattr(destination, "name", None)
    )
    if not isinstance(path, (str, os.PathLike)) or not isinstance(error, (OSError, RuntimeError)):
        return ""
    text = full_disk(os.fsdecode(path), next(filter(None, map(_disk_errno, _causes(error))), 0))
    vars(error)[DISK_NOTE] = text
    return text


def _disk_errno(error: BaseException) -> int:
    """Returns ENOSPC or EDQUOT if the error's text mentions it, or else 0.

    Libraries such as safetensors keep only the system's text, and not the errno.
    """
    return next(
        (each for each in (errno.ENOSPC, errno.EDQUOT) if os.strerror(each) in str(error)), 0
    )


def _disk_of(error: BaseException) -> str:
    """Returns a description of the full disk that has caused an error, or an empty string."""
    if DISK_NOTE in vars(error):
        return str(vars(error)[DISK_NOTE])
    number = _disk_errno(error)
    if not number and not FAILED_WRITE.search(str(error)):
        return ""
    path = (error.filename2 or error.filename) if isinstance(error, OSError) else None
    if isinstance(path, (str, os.PathLike)):
        return full_disk(os.fsdecode(path), number)
    # A failed write does not name its file, and the partial file may be gone.
    places = list(
        dict.fromkeys([*save_places, ".", tempfile.tempdir or os.environ.get("TMPDIR", "/tmp")])
    )
    found = next(filter(None, map(full_disk, places)), "")
    if found or not number:
        return found
    free = ", ".join(
        f"'{each}' has {shutil.disk_usage(each).free >> 20} MiB"
        for each in filter(os.path.isdir, places)
    )
    problem = "exceeded your disk quota" if number == errno.EDQUOT else "run out of disk space"
    return f"a write has {problem}; {free} free now"


def _is_gpu_memory(error: BaseException) -> bool:
    return isinstance(error, torch.cuda.OutOfMemoryError) or bool(
        GPU_MEMORY.search(str(error).partition("\n")[0])
    )


def between_steps(completed: int) -> None:
    """Records PyTorch's GPU memory after 2, 4, 8, ... steps of this launch, to recognise a leak
    later."""
    global _first_step
    _first_step = min(_first_step, completed - 1)
    steps = completed - _first_step
    if steps >= 2 and steps & (steps - 1) == 0 and torch.cuda.is_initialized():
        device = torch.cuda.current_device()
        _in_use[device] = [*_in_use.get(device, [])[:1], torch.cuda.memory_allocated(device)]


def _size_in(text: str, pattern: str) -> int | None:
    """Returns the size in bytes that stands for "{}" in the pattern, or None if the text lacks
    it."""
    found = re.search(pattern.format(SIZE), text)
    return int(float(found[1]) * UNITS[found[2]]) if found else None


def _bytes_of(tensors: Iterable[Any], device: torch.device, seen: set[int]) -> int:
    """Returns the bytes of the tensors' storages on the device, except those whose address is
    `seen`.

    Storages that cannot be resized belong to liblockstep, which counts them itself.
    """
    total = 0
    for tensor in tensors:
        # An entry may not be a tensor, or may have no storage.
        with contextlib.suppress(RuntimeError, AttributeError):
            local = tensor.to_local() if hasattr(type(tensor), "to_local") else tensor
            storage = local.untyped_storage()
            if storage.device == device and storage.resizable() and storage.data_ptr() not in seen:
                seen.add(storage.data_ptr())
                total += storage.nbytes()
    return total


def _model_state(device: torch.device) -> list[int]:
    """Returns the bytes of this process's weights, gradients and optimizer states on the device."""
    parameters, buffers, states = list[Any](), list[Any](), list[Any]()
    for each in gc.get_objects():
        # The attributes "training" and "state" exist once the constructor has run.
        if issubclass(type(each), torch.nn.Module) and "training" in vars(each):
            parameters += own_parameters(each).values()
            buffers += own_buffers(each).values()
        elif issubclass(type(each), torch.optim.Optimizer) and "state" in vars(each):
            parameters += parameters_of(each)
            states += [
                value
                for state in each.state.values()
                if isinstance(state, dict)
                for value in state.values()
            ]
    gradients = [each.grad for each in parameters if each is not None and each.is_leaf]
    seen: set[int] = set()
    with torch.no_grad():
        return [
            _bytes_of(tensors, device, seen)
            for tensors in (parameters + buffers, gradients, states)
        ]


def _gpu_hint(error: BaseException) -> str:
    """Returns the hint for a GPU out-of-memory error, from what occupies the memory.

    It uses the reserved memory, because some tensors were freed while the error was raised.
    """
    if not torch.cuda.is_initialized():
        return _smaller_batch()
    text = str(error)
    found = re.search(r"GPU (\d+)[ ;]", text)
    index = int(found[1]) if found else torch.cuda.current_device()
    try:
        free, total = torch.cuda.mem_get_info(index)
        reserved = torch.cuda.memory_reserved(index)
        state = _model_state(torch.device("cuda", index))
    except (RuntimeError, AttributeError, TypeError):  # there may be no room even for a context
        return (
            "check with nvidia-smi that no other process fills the GPU; otherwise "
            f"{_smaller_batch()}"
        )
    modules = {
        frame.f_globals.get("__name__", "") for frame, _ in traceback.walk_tb(error.__traceback__)
    }
    # A closure runs the passes inside the optimizer's step, which is then not the cause.
    in_pass = bool(modules & {"torch.nn.modules.module", "torch.autograd"})
    in_use = _in_use.get(index, [0])
    hint = _explain(
        device=index,
        total=total,
        free=free,
        requested=_size_in(text, "Tried to allocate {}") or 0,
        of_torch=[*state, max(reserved - sum(state), 0)],
        in_optimizer="torch.optim.optimizer" in modules and not in_pass,
        unusable=_size_in(text, "{} is reserved by PyTorch but unallocated") or 0,
        leaked=in_use[-1] - in_use[0],
        is_script=is_script,
    )
    return hint or _smaller_batch()
