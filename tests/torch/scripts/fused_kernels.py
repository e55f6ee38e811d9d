"""Compares the fused kernels of int8 and int4 with the PyTorch operations, on one GPU.

    PYTHONPATH=python python3 tests/torch/scripts/fused_kernels.py

It needs no build of Lockstep. On a real GPU, it also times the kernels of an exchange.
"""

import itertools
import math
import os
import statistics
import time
from unittest import mock

import torch

from lockstep._base.compression_plan import CompressionPlan
from lockstep._run.compression import kernels as device_kernels
from lockstep._run.compression.device_exchange import DeviceExchange
from lockstep._run.compression.encoding import BLOCK, Operations, Padded, Residual
from lockstep._run.compression.ranks import Ranks

GPU, CPU = torch.device("cuda", 0), torch.device("cpu")
FORMATS = ("int4", True), ("int8", False), ("int4", False), ("int8", True)
# Each layout is the shapes of some tensors, and whether they are transposed. The kernels copy the
# last two into one tensor first.
LAYOUTS = (
    ([(1, 1), (7, 11), (3, 64), (67, 31)], False),
    ([(1, 5)] * device_kernels.MOST_PIECES, False),
    ([(1, 5)] * (device_kernels.MOST_PIECES + 1), False),
    ([(67, 31)], True),
)


def results(operations, device, tensors):
    """Returns all that two steps with error feedback compute, as if there were three ranks."""
    sizes = [each.numel() + -each.numel() % 64 for each in tensors]
    sizes[-1] += -sum(sizes) % (3 * BLOCK)
    blocks = sum(sizes) // BLOCK
    rows = torch.zeros(blocks, 2, BLOCK + 2, dtype=torch.int8, device=device)
    found = []
    for source, target in itertools.permutations(torch.arange(2, device=device).split(1)):
        values = Padded([each.to(device, copy=True) for each in tensors], sizes)
        payload = operations.encode(values, Residual(rows, source, target))
        mean = operations.encode_sum(payload, 3, 3, Residual(rows[: blocks // 3], target, target))
        operations.decode(mean.repeat(3, 1), 1, values)
        found += [payload, mean, *values.tensors]
    return [each.cpu() for each in (*found, rows)]


def check_integers_give_the_same_bits(kernels, operations, layouts):
    for (shapes, transposed), dtype in zip(layouts, itertools.cycle(device_kernels.ELEMENTS)):
        tensors = [torch.randint(-99, 99, shape).to(dtype) for shape in shapes]
        tensors = [each.T for each in tensors] if transposed else tensors
        actual, expected = results(kernels, GPU, tensors), results(operations, CPU, tensors)
        torch.testing.assert_close(actual, expected, rtol=0, atol=0)


def check_any_values_decode_to_the_same_bits(kernels, operations):
    """The rotation adds in another order, so a few values may round to the next level."""
    blocks = torch.randn(9, BLOCK) * torch.randn(9, BLOCK).exp()
    blocks *= torch.tensor([1, 1e-20, 1e20, 0, 1e-42, 1, 1, 1, 1])[:, None]
    blocks[6, 3], blocks[7, 200], blocks[8, 77] = math.nan, math.inf, -math.inf
    decoded = []
    for encoder, decoder in itertools.product((kernels, operations), repeat=2):
        values = Padded([blocks.to(GPU)], [blocks.numel()])
        payload = encoder.encode(values, None)
        decoder.decode(payload, 1, values)
        assert kernels.extents(payload).isfinite().view(-1).tolist() == [True] * 6 + [False] * 3
        assert not values.tensors[0][6:].isfinite().any()
        decoded.append(values.tensors[0][:6].cpu())
    for ours, theirs in decoded[:2], decoded[2:]:
        assert torch.equal(ours.view(torch.int32), theirs.view(torch.int32))
    difference = (decoded[0] - decoded[3]).double().norm(dim=1)
    assert (difference <= 0.05 * blocks[:6].double().norm(dim=1)).all()


class Alone(Ranks):
    """The first of several ranks, whose collectives take no time and give meaningless values."""

    def __init__(self):
        self.rank, self.size, self.per_node = 0, 4, 4

    def all_to_all(self, rows, peers):
        return rows

    def all_gather(self, rows):
        return rows.new_empty(self.size * len(rows), rows.shape[1])


def time_exchange(name, label):
    """Prints the cost of a step for the matrices of 12 layers of GPT-2, one layer per bucket."""
    shapes = (2304, 768), (768, 768), (3072, 768), (768, 3072)
    buckets = [
        {f"{layer}.{shape}": torch.randn(shape, device=GPU) for shape in shapes}
        for layer in range(12)
    ]
    gradients = {key: each for bucket in buckets for key, each in bucket.items()}
    settings = {"rotate": name == "int4", "feedback": name == "int4"}
    plan = CompressionPlan(name, {name: settings})
    before = torch.cuda.memory_allocated()
    torch.cuda.reset_peak_memory_stats()
    exchange = DeviceExchange(plan, Alone(), buckets)
    gpu_ms, host_ms = [], []
    for _ in range(12):
        for each in gradients.values():
            each.normal_()
        torch.cuda._sleep(10**8)  # the host gets ahead, so the events time only the GPU
        start, end = (torch.cuda.Event(enable_timing=True) for _ in range(2))
        start.record()
        began = time.perf_counter()
        exchange.send(gradients, complete=True)
        host_ms.append(1e3 * (time.perf_counter() - began))
        end.record()
        end.synchronize()
        gpu_ms.append(start.elapsed_time(end))
    count, gpu_ms = sum(map(torch.numel, gradients.values())), gpu_ms[3:]
    print(
        f"{name} as {label}, {count / 1e6:.0f} million parameters, without NCCL: GPU "
        f"{statistics.median(gpu_ms):.2f} ms ({min(gpu_ms):.2f} to {max(gpu_ms):.2f}), host "
        f"{statistics.median(host_ms):.2f} ms, peak "
        f"{(torch.cuda.max_memory_allocated() - before) / count:.2f} bytes per parameter"
    )


def time_exchanges():
    for name in "int4", "int8":
        time_exchange(name, "kernels")
    with mock.patch.object(device_kernels, "fastest", lambda *key: (Operations(*key[:2]), [])):
        for name in "int4", "int8":
            time_exchange(name, "operations")


if __name__ == "__main__":
    torch.manual_seed(0)
    for name, rotates in FORMATS:
        kernels, notes = device_kernels.fastest(name, rotates, GPU)
        assert isinstance(kernels, device_kernels.Kernels), notes
        operations = Operations(name, rotates)
        layouts = LAYOUTS if (name, rotates) == FORMATS[0] else LAYOUTS[:1]
        check_integers_give_the_same_bits(kernels, operations, layouts)
        check_any_values_decode_to_the_same_bits(kernels, operations)
    print("the kernels agree with the operations")
    if "SIMULATED_GPU_BUILD" not in os.environ:
        time_exchanges()
