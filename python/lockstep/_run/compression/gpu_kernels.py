"""Compiles and launches Lockstep's GPU kernels, such as comm/compress/cuda/script_kernels.cuh.

The NVRTC library that comes with PyTorch compiles them for the GPU at hand, and the driver launches
them on PyTorch's current stream. So they need neither a CUDA build of Lockstep nor a compiler.
"""

from __future__ import annotations

import ctypes
import functools
import math
import os
from collections.abc import Sequence
from pathlib import Path

import torch

SOURCE = "comm/compress/cuda/script_kernels.cuh"
KERNELS = "encode", "decode", "encode_normalised", "decode_normalised"
PRELUDE = "comm/compress/cuda/nvrtc_prelude.h"
REPLACED = ("algorithm", "bit", "cstdint", "cuda_fp16.h")  # by PRELUDE
OPTIONS = ("-std=c++17", "-default-device", "-fmad=false")  # CPUs round each product too
THREADS = 256  # per thread block
THREADS_PER_ROW = 16  # of a payload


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


def compile_kernels(nvrtc: ctypes.CDLL, architecture: str, file: str = SOURCE) -> bytes:
    """Returns machine code. PTX would need a driver that is as new as NVRTC."""
    program, size = ctypes.c_void_p(), ctypes.c_size_t()
    source = f'#include "{PRELUDE}"\n#include "{file}"'.encode()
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
def load(
    device: torch.device, file: str = SOURCE, names: tuple[str, ...] = KERNELS
) -> dict[str, ctypes.c_void_p]:
    """Returns the kernels by name, compiled and loaded for the current device."""
    nvrtc = load_nvrtc(str(torch.version.cuda).partition(".")[0], Path(torch.__file__).parents[1])
    major, minor = torch.cuda.get_device_capability(device)
    try:
        code = compile_kernels(nvrtc, f"sm_{major}{minor}", file)
    except OSError:  # NVRTC may be older than the GPU, which also runs the code of its family
        code = compile_kernels(nvrtc, f"sm_{major}0", file)
    module, kernels = ctypes.c_void_p(), {name: ctypes.c_void_p() for name in names}
    torch.cuda.current_stream(device).query()  # makes the GPU's context current
    _call("cuModuleLoadData", ctypes.byref(module), code)
    for name, kernel in kernels.items():
        _call("cuModuleGetFunction", ctypes.byref(kernel), module, f"lockstep_{name}".encode())
    return kernels


def launch(device: torch.device, name: str, blocks: int, job: bytes) -> None:
    """Enqueues a kernel for so many blocks of values. `device` must be the current one."""
    stream = ctypes.c_void_p(torch.cuda.current_stream(device).cuda_stream)
    shape = math.ceil(blocks * THREADS_PER_ROW / THREADS), 1, 1, THREADS, 1, 1
    _call("cuLaunchKernel", load(device)[name], *shape, 0, stream, (ctypes.c_char_p * 1)(job), None)
