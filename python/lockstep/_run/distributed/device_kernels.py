"""Runs int8 and int4 as the fused kernels of comm/compress/cuda/script_kernels.cuh.

The NVRTC library that comes with PyTorch compiles them for the GPU at hand, and the driver launches
them on PyTorch's current stream. So they need neither a CUDA build of Lockstep nor a compiler.
"""

from __future__ import annotations

import ctypes
import functools
import itertools
import math
import os
import struct
from collections.abc import Sequence
from pathlib import Path

import torch

from ..._base import torch_private
from .device_encoding import BLOCK, SIDE, Operations, Padded, Residual

SOURCE = "comm/compress/cuda/script_kernels.cuh"
PRELUDE = "comm/compress/cuda/nvrtc_prelude.h"
PRELUDE_REPLACES = (b"algorithm", b"bit", b"cstdint", b"cuda_fp16.h")
# These mirror Element, kMostPieces and Job in SOURCE.
ELEMENTS = {torch.float32: 0, torch.float16: 1, torch.bfloat16: 2}
MOST_PIECES = 128
JOB_BYTES = 8 * (12 + 3 * MOST_PIECES)
THREADS = 256  # per thread block


class Unavailable(Exception):
    """The kernels cannot be used, for the reason in the message."""


def _source_root() -> Path:
    """Returns the directory that has SOURCE, in the nearest checkout or installation."""
    for parent in Path(__file__).resolve().parents:
        for root in parent, parent / "share/lockstep/kernels":
            if (root / SOURCE).exists():
                return root
    raise Unavailable(f"the installation lacks {SOURCE}")


def load_nvrtc(major: str, packages: Path) -> ctypes.CDLL:
    """Returns the NVRTC of a CUDA version from a directory of Python packages, or else from the
    dynamic linker."""
    name = f"libnvrtc.so.{major}"
    for directory in f"nvidia/cu{major}/lib", "nvidia/cuda_nvrtc/lib":
        for path in (packages / directory).glob(f"{name}*"):
            # NVRTC opens its built-ins by name, and some releases have no RUNPATH to find them.
            for builtins in path.parent.glob(f"libnvrtc-builtins.so.{major}.*"):
                ctypes.CDLL(str(builtins))
            return ctypes.CDLL(str(path))
    return ctypes.CDLL(name)


def _output(nvrtc: ctypes.CDLL, program: ctypes.c_void_p, kind: str) -> bytes:
    size = ctypes.c_size_t()
    nvrtc[f"nvrtcGet{kind}Size"](program, ctypes.byref(size))
    output = ctypes.create_string_buffer(size.value)
    nvrtc[f"nvrtcGet{kind}"](program, output)
    return output.raw


def compile_kernels(nvrtc: ctypes.CDLL, architecture: str) -> bytes:
    """Returns machine code. PTX would need a driver that is as new as NVRTC."""
    options = [f"-arch={architecture}", f"-I{_source_root()}", "-std=c++17", "-default-device"]
    options.append("-fmad=false")  # PyTorch rounds each product too
    strings = ctypes.c_char_p * len(PRELUDE_REPLACES)
    program = ctypes.c_void_p()
    nvrtc.nvrtcCreateProgram(
        ctypes.byref(program),
        f'#include "{PRELUDE}"\n#include "{SOURCE}"'.encode(),
        b"lockstep.cu",
        len(PRELUDE_REPLACES),
        strings(*[b""] * len(PRELUDE_REPLACES)),
        strings(*PRELUDE_REPLACES),
    )
    try:
        given = (ctypes.c_char_p * len(options))(*map(os.fsencode, options))
        if nvrtc.nvrtcCompileProgram(program, len(options), given) != 0:
            log = os.fsdecode(_output(nvrtc, program, "ProgramLog")).strip("\0\n")
            raise Unavailable(f"NVRTC cannot compile for {architecture}: {log}")
        return _output(nvrtc, program, "CUBIN")
    finally:
        nvrtc.nvrtcDestroyProgram(ctypes.byref(program))


class Module:
    """The kernels, loaded on one GPU."""

    def __init__(self, device: torch.device) -> None:
        if torch.version.cuda is None:
            raise Unavailable("this PyTorch is not built for CUDA")
        nvrtc = load_nvrtc(torch.version.cuda.partition(".")[0], Path(torch.__file__).parents[1])
        code = compile_kernels(nvrtc, "sm_{}{}".format(*torch.cuda.get_device_capability(device)))
        self.driver = ctypes.CDLL("libcuda.so.1")
        self.device = device
        self.kernels = {name: ctypes.c_void_p() for name in ("encode", "decode")}
        module = ctypes.c_void_p()
        torch.cuda.current_stream(device).query()  # makes the GPU's context current
        self._call("cuModuleLoadData", ctypes.byref(module), code)
        for name, kernel in self.kernels.items():
            self._call(
                "cuModuleGetFunction", ctypes.byref(kernel), module, f"lockstep_{name}".encode()
            )

    def _call(self, function: str, *arguments: object) -> None:
        if status := getattr(self.driver, function)(*arguments):
            raise Unavailable(f"{function} has failed with CUDA error {status}")

    def launch(self, name: str, blocks: int, fields: Sequence[int]) -> None:
        """Enqueues a kernel. `fields` are those of Job after `blocks`."""
        job = struct.pack(f"{1 + len(fields)}q", blocks, *fields).ljust(JOB_BYTES, b"\0")
        stream = ctypes.c_void_p(torch.cuda.current_stream(self.device).cuda_stream)
        shape = math.ceil(blocks * SIDE / THREADS), 1, 1, THREADS, 1, 1
        arguments = (ctypes.c_char_p * 1)(job)
        self._call("cuLaunchKernel", self.kernels[name], *shape, 0, stream, arguments, None)


def _is_addressable(values: Padded) -> bool:
    """Returns whether a kernel can read and write the tensors where they are."""
    return (
        len(values.tensors) <= MOST_PIECES
        and values.tensors[0].dtype in ELEMENTS
        and all(each.is_contiguous() for each in values.tensors)
    )


def _pieces(values: Padded) -> list[int]:
    """Returns the last fields of Job."""
    fields = [ELEMENTS[values.tensors[0].dtype], len(values.tensors)]
    for tensor, first in zip(values.tensors, itertools.accumulate(values.sizes, initial=0)):
        fields += tensor.data_ptr(), first, tensor.numel()
    return fields


class Kernels(Operations):
    """Each operation is one kernel. The tensors' GPU must be the current device."""

    def __init__(self, name: str, rotates: bool, module: Module) -> None:
        super().__init__(name, rotates)
        self.module = module

    def encode(self, values: Padded, residual: Residual | None = None) -> torch.Tensor:
        if not _is_addressable(values):
            values = Padded([values.flat().float()], [sum(values.sizes)])
        return self._encode(sum(values.sizes) // BLOCK, [0, 0], 1, residual, _pieces(values))

    def encode_sum(
        self, received: torch.Tensor, copies: int, divisor: int, residual: Residual | None = None
    ) -> torch.Tensor:
        sources = [received.data_ptr(), copies]
        return self._encode(len(received) // copies, sources, divisor, residual, [])

    def decode(self, received: torch.Tensor, copies: int, values: Padded) -> None:
        if not _is_addressable(values):
            flat = received.new_empty(sum(values.sizes), dtype=torch.float32)
            self.decode(received, copies, Padded([flat], [len(flat)]))
            return values.assign(flat)
        unused = [0] * 5  # the payload, the divisor and the residual
        fields = [self.levels, self.rotates, received.data_ptr(), copies, *unused, *_pieces(values)]
        self.module.launch("decode", len(received) // copies, fields)

    def _encode(
        self,
        blocks: int,
        received: list[int],
        divisor: int,
        residual: Residual | None,
        pieces: list[int],
    ) -> torch.Tensor:
        payload = torch.empty(blocks, self.row_bytes, dtype=torch.int8, device=self.module.device)
        feedback = [0, 0, 0] if residual is None else [each.data_ptr() for each in residual]
        fields = [self.levels, self.rotates, *received, payload.data_ptr(), divisor, *feedback]
        self.module.launch("encode", blocks, fields + pieces)
        return payload


def _sample_results(operations: Operations, device: torch.device) -> torch.Tensor:
    """Returns the bytes of all results for a sample of small integers, whose sums are exact."""
    results = []
    for dtype in ELEMENTS:
        sample = (torch.arange(1400, device="cpu") ** 2 % 199 - 99).to(device, dtype)
        values = Padded(sample.split([300, 1100]), [320, 6 * BLOCK - 320])
        rows = torch.zeros(6, 2, BLOCK + 2, dtype=torch.int8, device=device)
        first, second = torch.arange(2, device=device).split(1)
        payload = operations.encode(values, Residual(rows, first, second))
        mean = operations.encode_sum(payload, 2, 3, Residual(rows[:3], second, first))
        operations.decode(payload, 1, values)
        results += [each.view(torch.int8).view(-1) for each in (payload, mean, rows, sample)]
    return torch.cat(results)


_module = functools.lru_cache(maxsize=None)(Module)


@functools.lru_cache(maxsize=None)
def fastest(name: str, rotates: bool, device: torch.device) -> tuple[Operations, list[str]]:
    """Returns the kernels if they work here. Otherwise it returns the PyTorch operations, and a
    note if that is unexpected.

    Each rank decides alone, because both have the same payloads and decode them to the same bits.
    """
    operations = Operations(name, rotates)
    if operations.half or device.type != "cuda":
        return operations, []
    try:
        with torch.cuda.device(device), torch_private.without_autocast():
            kernels = Kernels(name, rotates, _module(device))
            expected = _sample_results(operations, torch.device("cpu")).to(device)
            if not (_sample_results(kernels, device) == expected).all():
                raise Unavailable("the results of the two differ")
    except (Unavailable, OSError, AttributeError) as error:  # ctypes lacks a library or a symbol
        slower = "PyTorch operations, which are slower than Lockstep's CUDA kernels"
        return operations, [f"{name} runs as {slower}: {error}"]
    return kernels, []
