"""Controls the simulated GPU from a script that runs on it. The names are those of
runtime/hardware.h."""

import ctypes

import torch

_process = ctypes.CDLL(None)
_process.simulated_gpu_count.restype = ctypes.c_int64

COUNTERS = (
    "host_waits",
    "pacing_waits",
    "bytes_to_host",
    "bytes_to_device",
    "bytes_sent",
    "bytes_moved",
    "kernels",
    "events",
)
IMMEDIATE, CONCURRENT, DEFERRED = range(3)
# These are the error codes of ncclResult_t.
(
    UNHANDLED_CUDA_ERROR,
    SYSTEM_ERROR,
    INTERNAL_ERROR,
    INVALID_ARGUMENT,
    INVALID_USAGE,
    REMOTE_ERROR,
) = range(1, 7)


def configure(**fields):
    """Changes the simulation for this process, as in configure(nccl_call=REMOTE_ERROR) or
    configure(memory_mib=64)."""
    for name, value in fields.items():
        _process.simulated_gpu_set(name.encode(), ctypes.c_int64(value))


def counters(since=None):
    """Returns the counters of this process, or their growth since the earlier result `since`."""
    return {
        name: _process.simulated_gpu_count(name.encode()) - (since[name] if since else 0)
        for name in COUNTERS
    }


def contexts():
    """Returns the physical devices on which this process has a context."""
    bits = _process.simulated_gpu_count(b"contexts")
    return [device for device in range(bits.bit_length()) if bits >> device & 1]


def busy(ms):
    """Enqueues a kernel that takes this long. A very long one is a stuck GPU."""
    torch.cuda._sleep(int(ms * 1e6))


class _Busy(torch.autograd.Function):
    @staticmethod
    def forward(context, x, ms):
        context.ms = ms
        busy(ms / 3)
        return x.view_as(x)

    @staticmethod
    def backward(context, gradient):
        busy(2 * context.ms / 3)
        return gradient, None


def taking(ms, x):
    """Returns `x`. A third of this GPU time passes in the forward pass, and the rest in the
    backward pass."""
    return _Busy.apply(x, ms)
