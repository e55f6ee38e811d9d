"""The structs of include/lockstep/model.h and job/frontend/python.h, and tensors over raw
addresses.

Each class mirrors the C struct with the corresponding name, whose header documents its fields.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from ctypes import (
    CFUNCTYPE,
    POINTER,
    Structure,
    c_char,
    c_char_p,
    c_double,
    c_float,
    c_int,
    c_int32,
    c_int64,
)
from ctypes import addressof, c_size_t, c_uint8, c_uint32, c_uint64, c_void_p
from types import SimpleNamespace

import torch

TRAIN, EVALUATE, COUNT = range(3)
NO_DECAY, MATRIX, FROZEN = 1, 2, 4
DTYPES = {
    0: torch.float64,
    1: torch.float32,
    2: torch.bfloat16,
    3: torch.float16,
    4: torch.int64,
    5: torch.int32,
    7: torch.uint8,
}
DTYPE_CODES = {dtype: code for code, dtype in DTYPES.items()}
CPU = torch.device("cpu")


def tensor_at(
    address: int,
    shape: Sequence[int],
    device: torch.device = CPU,
    dtype: torch.dtype = torch.float32,
) -> torch.Tensor:
    """Returns a tensor over memory that the library owns. The tensor must not outlive that
    memory."""
    size = math.prod(shape) * dtype.itemsize
    if size == 0:
        return torch.empty(tuple(shape), dtype=dtype, device=device)
    if device.type == "cpu":
        return torch.frombuffer((c_char * size).from_address(address), dtype=dtype).view(
            tuple(shape)
        )
    interface = {"shape": (size,), "typestr": "|u1", "data": (address, False), "version": 2}
    raw = torch.as_tensor(SimpleNamespace(__cuda_array_interface__=interface), device=device)
    return raw.view(dtype).view(tuple(shape))


class Tensor(Structure):
    _fields_ = [
        ("name", c_char_p),
        ("dtype", c_int32),
        ("ndim", c_int32),
        ("shape", POINTER(c_int64)),
        ("data", c_void_p),
    ]

    def view(self) -> torch.Tensor:
        return tensor_at(self.data, self.shape[: self.ndim], CPU, DTYPES[self.dtype])


class Batch(Structure):
    _fields_ = [
        ("training", c_int32),
        ("size", c_int64),
        ("indices", POINTER(c_int64)),
        ("position", c_int64),
        ("epoch", c_int64),
        ("seed", c_uint64),
        ("tensors", POINTER(Tensor)),
        ("tensor_count", c_int64),
    ]


class Parameter(Structure):
    _fields_ = [
        ("name", c_char_p),
        ("shape", POINTER(c_int64)),
        ("ndim", c_int32),
        ("flags", c_uint32),
        ("momentum", c_float),
    ]


class Task(Structure):
    _fields_ = [
        ("microbatch", c_int64),
        ("seed", c_uint64),
        ("gpu", c_int32),
        ("threads", c_int32),
        ("precision", c_char_p),
        ("classes", c_int64),
        ("examples", POINTER(POINTER(Batch))),
        ("example_count", c_int64),
        ("is_frozen", CFUNCTYPE(c_int, c_void_p, c_char_p)),
        ("internal", c_void_p),
    ]


class Spec(Structure):
    _fields_ = [
        ("name", c_char_p),
        ("parameters", POINTER(Parameter)),
        ("parameter_count", c_int64),
        ("buffers", POINTER(Parameter)),
        ("buffer_count", c_int64),
        ("metrics", POINTER(c_char_p)),
        ("metric_count", c_int64),
        ("counts_labels", c_int32),
        ("reports_usage", c_int32),
        ("output_shape", POINTER(c_int64)),
        ("output_ndim", c_int32),
        ("other_parameters", c_int64),
    ]


class Pass(Structure):
    _fields_ = [
        ("mode", c_int32),
        ("accumulate", c_int32),
        ("leading", c_int32),
        ("batch", POINTER(Batch)),
        ("parameters", POINTER(c_void_p)),
        ("gradients", POINTER(c_void_p)),
        ("buffers", POINTER(c_void_p)),
        ("statistics", POINTER(c_void_p)),
        ("loss", c_void_p),
        ("count", POINTER(c_double)),
        ("metrics", POINTER(c_double)),
        ("scale", c_void_p),
        ("used", POINTER(c_uint8)),
        ("stream", c_void_p),
        ("ready", CFUNCTYPE(None, c_void_p, c_int64)),
        ("internal", c_void_p),
        ("bucket_ends", POINTER(c_int64)),
        ("bucket_count", c_int64),
        ("log", CFUNCTYPE(None, c_void_p, c_char_p)),
        ("step", c_int64),
    ]

    def note(self, text: str) -> None:
        self.log(addressof(self), text.encode(errors="replace"))


OnBatch = CFUNCTYPE(None, c_void_p, POINTER(Batch))
OnPass = CFUNCTYPE(c_int, c_void_p, POINTER(Pass))
OnTensor = CFUNCTYPE(c_int, c_void_p, POINTER(Tensor))
Describe = CFUNCTYPE(c_int, c_void_p, POINTER(Task), POINTER(Spec))
Read = CFUNCTYPE(c_int, c_void_p, c_void_p, c_void_p)
Release = CFUNCTYPE(None, c_void_p)
Call = CFUNCTYPE(c_int, c_char_p, c_char_p, POINTER(c_char_p))


class Data(Structure):
    _fields_ = [
        ("struct_size", c_size_t),
        ("self", c_void_p),
        ("training_samples", c_int64),
        ("evaluation_samples", c_int64),
        ("prefetch_depth", c_int64),
        ("prefetch", OnBatch),
        ("wait", OnBatch),
    ]


class Model(Structure):
    _fields_ = [
        ("struct_size", c_size_t),
        ("self", c_void_p),
        ("describe", Describe),
        ("initialise", OnPass),
        ("forward", OnPass),
        ("backward", OnPass),
        ("read", Read),
        ("release", Release),
    ]


class Frontend(Structure):
    _fields_ = [
        ("program", c_char_p),
        ("call", Call),
        ("model", POINTER(Model)),
        ("data", POINTER(Data)),
    ]


def parameter(name: str, shape: Sequence[int], flags: int = 0, momentum: float = 0) -> Parameter:
    return Parameter(name.encode(), (c_int64 * len(shape))(*shape), len(shape), flags, momentum)
