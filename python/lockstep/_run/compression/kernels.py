"""Runs the integer formats as the fused kernels of comm/compress/cuda/script_kernels.cuh.

The NVRTC library that comes with PyTorch compiles them for the GPU at hand, and the driver launches
them on PyTorch's current stream. So they need neither a CUDA build of Lockstep nor a compiler.
"""

from __future__ import annotations

import array
import ctypes
import functools
import itertools
import math
import os
from collections.abc import Sequence
from pathlib import Path

import torch
from torch import Tensor

from ..._base import torch_private
from .encoding import BLOCK, Operations, Padded, Residual, State
from .host_kernels import HostKernels
from .normalised import FILL_BITS, Squares
from .rotation import SIDE

SOURCE = "comm/compress/cuda/script_kernels.cuh"
PRELUDE = "comm/compress/cuda/nvrtc_prelude.h"
REPLACED = ("algorithm", "bit", "cstdint", "cuda_fp16.h")  # by PRELUDE
OPTIONS = ("-std=c++17", "-default-device", "-fmad=false")  # PyTorch rounds each product too
# These mirror Element, kMostPieces and Job in SOURCE.
ELEMENTS = {torch.float32: 0, torch.float16: 1, torch.bfloat16: 2}
MOST_PIECES = 128
JOB_BYTES = 8 * (16 + 3 * MOST_PIECES)  # 16 fields of 8 bytes, and 3 for each piece
THREADS = 256  # per thread block


def _source_root() -> Path:
    """Returns the directory that has SOURCE, in the nearest checkout or installation."""
    for parent in Path(__file__).resolve().parents:
        for root in parent, parent / "share/lockstep/kernels":
            if (root / SOURCE).exists():
                return root
    raise OSError(f"the installation lacks {SOURCE}")


def load_nvrtc(major: str, packages: Path) -> ctypes.CDLL:
    """Returns the NVRTC of a CUDA version from the Python packages, or else from the system."""
    for path in packages.glob(f"nvidia/*/lib/libnvrtc.so.{major}*"):
        # NVRTC opens its built-ins by name, and some releases have no RUNPATH to find them.
        for builtins in path.parent.glob(f"libnvrtc-builtins.so.{major}.*"):
            ctypes.CDLL(str(builtins))
        return ctypes.CDLL(str(path))
    return ctypes.CDLL("libnvrtc.so." + ("11.2" if major == "11" else major))


def _strings(texts: Sequence[str]) -> ctypes.Array[ctypes.c_char_p]:
    return (ctypes.c_char_p * len(texts))(*map(os.fsencode, texts))


def compile_kernels(nvrtc: ctypes.CDLL, architecture: str) -> bytes:
    """Returns machine code. PTX would need a driver that is as new as NVRTC."""
    program, size = ctypes.c_void_p(), ctypes.c_size_t()
    source = f'#include "{PRELUDE}"\n#include "{SOURCE}"'.encode()
    empty_headers = len(REPLACED), _strings([""] * len(REPLACED)), _strings(REPLACED)
    nvrtc.nvrtcCreateProgram(ctypes.byref(program), source, b"lockstep.cu", *empty_headers)
    options = [f"-arch={architecture}", f"-I{_source_root()}", *OPTIONS]
    has_failed = nvrtc.nvrtcCompileProgram(program, len(options), _strings(options))
    getter = "nvrtcGetProgramLog" if has_failed else "nvrtcGetCUBIN"
    nvrtc[f"{getter}Size"](program, ctypes.byref(size))
    output = ctypes.create_string_buffer(size.value)
    nvrtc[getter](program, output)
    nvrtc.nvrtcDestroyProgram(ctypes.byref(program))
    if has_failed:
        raise OSError(f"NVRTC cannot compile for {architecture}: {os.fsdecode(output.value)}")
    return output.raw


_driver = functools.lru_cache(maxsize=None)(functools.partial(ctypes.CDLL, "libcuda.so.1"))


def _call(function: str, *arguments: object) -> None:
    if status := getattr(_driver(), function)(*arguments):
        raise OSError(f"{function} has failed with CUDA error {status}")


@functools.lru_cache(maxsize=None)
def _load(device: torch.device) -> dict[str, ctypes.c_void_p]:
    """Returns the kernels by name, compiled and loaded for the current device."""
    nvrtc = load_nvrtc(str(torch.version.cuda).partition(".")[0], Path(torch.__file__).parents[1])
    major, minor = torch.cuda.get_device_capability(device)
    try:
        code = compile_kernels(nvrtc, f"sm_{major}{minor}")
    except OSError:  # NVRTC may be older than the GPU, which also runs the code of its family
        code = compile_kernels(nvrtc, f"sm_{major}0")
    names = "encode", "decode", "encode_normalised", "decode_normalised"
    module, kernels = ctypes.c_void_p(), {name: ctypes.c_void_p() for name in names}
    torch.cuda.current_stream(device).query()  # makes the GPU's context current
    _call("cuModuleLoadData", ctypes.byref(module), code)
    for name, kernel in kernels.items():
        _call("cuModuleGetFunction", ctypes.byref(kernel), module, f"lockstep_{name}".encode())
    return kernels


def _pieces(values: Padded) -> list[int]:
    """Returns the last fields of Job, or none if a kernel cannot access the tensors in place."""
    tensors = values.tensors
    is_dense = all(each.is_contiguous() for each in tensors)
    if not is_dense or len(tensors) > MOST_PIECES or tensors[0].dtype not in ELEMENTS:
        return []
    fields = [ELEMENTS[tensors[0].dtype], len(tensors)]
    for tensor, first in zip(tensors, itertools.accumulate(values.sizes, initial=0)):
        fields += tensor.data_ptr(), first, tensor.numel()
    return fields


class Kernels(Operations):
    """Each operation is one kernel. `device` must be the current one."""

    def __init__(self, name: str, rotates: bool, device: torch.device) -> None:
        super().__init__(name, rotates)
        self.device = device
        self.kernels = _load(device)

    def encode(self, values: Padded, state: State, divisor: int = 1) -> Tensor:
        if not (pieces := _pieces(values)):
            return self.encode(Padded([values.flat().float()], [sum(values.sizes)]), state, divisor)
        return self._encode(sum(values.sizes) // BLOCK, divisor, state, None, [0, *pieces])

    def encode_sum(self, rows: Tensor, copies: int, divisor: int, state: State) -> Tensor:
        return self._encode(len(rows) // copies, divisor, state, rows, [copies])

    def decode(self, received: Tensor, copies: int, values: Padded, state: State = None) -> None:
        if not (pieces := _pieces(values)):
            flat = received.new_empty(sum(values.sizes), dtype=torch.float32)
            self.decode(received, copies, Padded([flat], [len(flat)]), state)
            return values.assign(flat)
        self._launch("decode", len(received) // copies, [0, 0], state, received, [copies, *pieces])

    def _encode(
        self, blocks: int, divisor: int, state: State, rows: Tensor | None, inputs: list[int]
    ) -> Tensor:
        # A block of 256 values has 32 bytes for each bit of its codes, and 2 for its scale.
        row_bytes = 32 * state.bits + 2 if isinstance(state, Squares) else self.row_bytes
        payload = torch.empty(blocks, row_bytes, dtype=torch.int8, device=self.device)
        self._launch("encode", blocks, [payload.data_ptr(), divisor], state, rows, inputs)
        return payload

    def _launch(
        self,
        name: str,
        blocks: int,
        outputs: list[int],
        state: State,
        rows: Tensor | None,
        inputs: list[int],
    ) -> None:
        """Enqueues a kernel. `inputs` are the fields of Job from `copies` on, or fewer."""
        address, bits = (0, 0) if rows is None else (rows.data_ptr(), rows.shape[1] * 8 // BLOCK)
        residual = [each.data_ptr() for each in state] if isinstance(state, Residual) else [0] * 3
        squares = [0] * 4
        if isinstance(state, Squares):
            name, kept = f"{name}_normalised", 0 if state.rows is None else state.rows.data_ptr()
            squares = [kept, state.bits, bits, state.age]
        header = [blocks, self.levels, self.rotates, *squares]
        job = array.array("q", [*header, *outputs, *residual, address, *inputs]).tobytes()
        arguments = (ctypes.c_char_p * 1)(job.ljust(JOB_BYTES, b"\0"))
        stream = ctypes.c_void_p(torch.cuda.current_stream(self.device).cuda_stream)
        shape = math.ceil(blocks * SIDE / THREADS), 1, 1, THREADS, 1, 1
        _call("cuLaunchKernel", self.kernels[name], *shape, 0, stream, arguments, None)


def _sample_results(operations: Operations, device: torch.device) -> Tensor:
    """Returns the bytes of all results for a self-test. Its values are small integers, whose sums
    are exact. Both tensors end within a block, so that it also tests the padding."""
    results = []
    for dtype in ELEMENTS:
        sample = (torch.arange(1400, device="cpu") ** 2 % 199 - 99).to(device, dtype)
        values = Padded([sample[:300], sample[300:]], [320, 6 * BLOCK - 320])
        rows = torch.zeros(6, 2, BLOCK + 2, dtype=torch.int8, device=device)
        first, second = torch.arange(2, device=device).split(1)
        payload = operations.encode(values, Residual(rows, first, second))
        mean = operations.encode_sum(payload, 2, 3, Residual(rows[:3], second, first))
        operations.decode(payload, 1, values)
        results += [each.view(torch.int8).view(-1) for each in (payload, mean, rows, sample)]
    squares = torch.zeros(6, BLOCK, dtype=torch.int16, device=device)
    values = Padded([sample[:300].float(), sample[300:].float()], values.sizes)
    for bits, age in (FILL_BITS, 0), (2, 20), (4, 21):
        payload = operations.encode(values, Squares(squares, bits, age))
        operations.decode(payload, 1, values, Squares(squares, bits, age))
    results += [each.view(torch.int8).view(-1) for each in (payload, squares, *values.tensors)]
    return torch.cat(results)


@functools.lru_cache(maxsize=None)
def fastest(name: str, rotates: bool, device: torch.device) -> tuple[Operations, list[str]]:
    """Returns the kernels if they work here. Otherwise it returns the PyTorch operations, and a
    note if that is unexpected.

    Each rank decides alone, because both have the same payloads and decode them to the same bits.
    """
    if device.type == "cpu":
        return HostKernels(name, rotates), []
    operations = Operations(name, rotates)
    if operations.half or device.type != "cuda" or torch.version.cuda is None:
        return operations, []
    try:
        with torch.cuda.device(device), torch_private.without_autocast():
            kernels = Kernels(name, rotates, device)
            expected = _sample_results(operations, torch.device("cpu")).to(device)
            if not (_sample_results(kernels, device) == expected).all():
                raise OSError("the results of the two differ")
    except (OSError, AttributeError) as error:  # the latter if a library lacks a function
        slower = "PyTorch operations, which are slower than Lockstep's CUDA kernels"
        return operations, [f"{name} runs as {slower}: {error}"]
    return kernels, []
