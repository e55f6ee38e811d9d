"""Compares the fused kernels of the integer formats with their reference in PyTorch operations.

    lockstep run tests/torch/scripts/fused_kernels.py

It tests those of the first GPU, or without one those of the CPU. On a real GPU, it also times the
kernels of an exchange.
"""

import itertools
import math
import os
import statistics
import time

import torch
from reference_formats.operations import Operations

from lockstep._base.compression_plan import CompressionPlan
from lockstep._run.compression import kernels as device_kernels
from lockstep._run.compression.device_exchange import DeviceExchange
from lockstep._run.compression.encoding import BLOCK, Padded, Residual, Squares
from lockstep._run.compression.ranks import Ranks, plan_stages

CPU = torch.device("cpu")
GPU = torch.device("cuda", 0) if torch.cuda.is_available() else CPU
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
        values = Padded([blocks.to(GPU, copy=True)], [blocks.numel()])
        payload = encoder.encode(values, None)
        decoder.decode(payload, 1, values)
        assert kernels.extents(payload).isfinite().view(-1).tolist() == [True] * 6 + [False] * 3
        assert not values.tensors[0][6:].isfinite().any()
        decoded.append(values.tensors[0][:6].cpu())
    for ours, theirs in decoded[:2], decoded[2:]:
        assert torch.equal(ours.view(torch.int32), theirs.view(torch.int32))
    difference = (decoded[0] - decoded[3]).double().norm(dim=1)
    assert (difference <= 0.05 * blocks[:6].double().norm(dim=1)).all()


def normalised_step(operations, gradients, squares, bits, age):
    """Returns the mean of three ranks' gradients, and the new mean squares."""
    state = Squares(squares.to(gradients.device, copy=True), bits, age)
    ranks = [Padded([each.clone()], [len(squares) * BLOCK]) for each in gradients]
    rows = torch.cat([operations.encode(each, state._replace(bits=max(bits, 4))) for each in ranks])
    operations.decode(operations.encode_sum(rows, 3, 3, state), 1, ranks[0], state)
    return ranks[0].tensors[0].cpu(), state.rows.cpu()


def check_normalised_blocks_have_the_same_bits(kernels, operations, bits):
    """The last two blocks are not finite. In the last step, the units of the first do not fit,
    and the sixth gets a mask. Every hundredth value is always zero."""
    sizes = torch.tensor([1, 1e-20, 1e20, 0, 1e-42, 1, 1, 1]).repeat_interleave(BLOCK)[:-77]
    uneven = torch.where(torch.arange(len(sizes)) % 15 == 0, 1000 * sizes, sizes)
    squares = torch.zeros(8, BLOCK, dtype=torch.int16)
    for age in 0, 1, 9, 50:
        gradients = torch.randn(3, len(sizes)) * uneven
        gradients[1, 6 * BLOCK], gradients[2, 7 * BLOCK + 1] = math.nan, math.inf
        if age == 50:
            gradients[:, :BLOCK] = torch.randn(3, BLOCK)
            gradients[:, 5 * BLOCK : 6 * BLOCK : 3] = 0
        gradients[:, ::100] = 0
        _, older = normalised_step(operations, gradients, squares, bits, age + 1)
        *others, (expected, squares) = (
            normalised_step(each, gradients.to(device), squares, bits, age)
            for each, device in ((kernels, GPU), (operations, GPU), (operations, CPU))
        )
        for mean, state in others:
            assert mean.view(torch.int32)[: 6 * BLOCK].equal(
                expected.view(torch.int32)[: 6 * BLOCK]
            )
            assert state.equal(squares) and not mean[6 * BLOCK :].isfinite().any()
        assert not expected[: 6 * BLOCK][~gradients.any(0)[: 6 * BLOCK]].any()
        assert squares.equal(older) == (age == 50), "a young state must depend on its age"
        assert squares.view(torch.bfloat16).isfinite().all() and not squares[6:].any()


class Alone(Ranks):
    """The first of several ranks, whose collectives are local and give meaningless values."""

    def __init__(self):
        self.rank, self.size = 0, 4
        self.owners, self.stages = plan_stages("aaaa", 0)

    def all_to_all(self, rows, stage):
        return rows

    def all_gather(self, rows):
        return rows.repeat(self.size, 1)


def time_exchange(name, settings):
    """Prints the cost of a step for the matrices of 12 layers of GPT-2, one layer per bucket."""
    shapes = (2304, 768), (768, 768), (3072, 768), (768, 3072)
    buckets = [
        {f"{layer}.{shape}": torch.randn(shape, device=GPU) for shape in shapes}
        for layer in range(12)
    ]
    gradients = {key: each for bucket in buckets for key, each in bucket.items()}
    plan = CompressionPlan(name, {name: settings})
    before = torch.cuda.memory_allocated()
    torch.cuda.reset_peak_memory_stats()
    exchange = DeviceExchange(plan, Alone(), buckets)
    gpu_ms, host_ms = [], []
    for _ in range(20):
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
    count, gpu_ms = sum(map(torch.numel, gradients.values())), gpu_ms[11:]
    print(
        f"{name} {settings}, {count / 1e6:.0f} million parameters, without NCCL: GPU "
        f"{statistics.median(gpu_ms):.2f} ms ({min(gpu_ms):.2f} to {max(gpu_ms):.2f}), host "
        f"{statistics.median(host_ms):.2f} ms, peak "
        f"{(torch.cuda.max_memory_allocated() - before) / count:.2f} bytes per parameter"
    )


def time_exchanges():
    formats = [(name, {"normalise": True}) for name in ("int2", "int4")]
    formats += [("int4", {"rotate": True, "feedback": True}), ("int8", {"feedback": False})]
    for name, settings in formats:
        time_exchange(name, settings)


if __name__ == "__main__":
    torch.manual_seed(0)
    for name, rotates in FORMATS:
        kernels, notes = device_kernels.format_for(name, rotates, GPU)
        assert isinstance(kernels, device_kernels.Kernels), notes
        operations = Operations(name, rotates)
        layouts = LAYOUTS if (name, rotates) == FORMATS[0] else LAYOUTS[:1]
        check_integers_give_the_same_bits(kernels, operations, layouts)
        check_any_values_decode_to_the_same_bits(kernels, operations)
    for bits in 2, 4, 8, 16:
        check_normalised_blocks_have_the_same_bits(kernels, operations, bits)
    print("the kernels agree with the operations")
    if GPU != CPU and "SIMULATED_GPU_BUILD" not in os.environ:
        time_exchanges()
