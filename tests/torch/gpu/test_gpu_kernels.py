"""The fused kernels of a script's integer formats. NVRTC compiles them, and the emulated GPU runs
their source."""

import re

import pytest
from scripted import SCRIPTS

# Gradients are small integers, so that all sums are exact and devices must give the same bits.
START = """
import math, sys, torch, torch.distributed as dist, simulated_gpu as gpu
from unittest import mock
from lockstep._base.compression_plan import CompressionPlan
from lockstep._run.compression import gpu_kernels, kernels as device_kernels
from lockstep._run.compression.encoding import Squares
from lockstep._run.compression.ranks import Ranks
from lockstep._run.compression.reduce_scatter import reduce_scatter
from lockstep._run.compression.device_exchange import DeviceExchange
dist.init_process_group("nccl")
rank, size = dist.get_rank(), dist.get_world_size()
torch.cuda.set_device(rank)
GPU, CPU = torch.device("cuda", rank), torch.device("cpu")
hosts = [str(each // 2) for each in range(size)]
RANKS = {GPU: Ranks(dist.group.WORLD, hosts), CPU: Ranks(dist.new_group(backend="gloo"), hosts)}
INT4 = {"rotate": True, "feedback": True}
PLAN = CompressionPlan("int4", {"int4": INT4})

def gradients(step, device):
    torch.manual_seed(size * step + rank)
    made = {name: torch.randint(-99, 99, (23, 29)).float() for name in "abc"}
    if step == 99 and rank == 1:  # the first bucket is huge, and only the second is not finite
        made["a"] *= 1e30
        made["c"][3, 4] = math.nan
    return {name: each.to(device) for name, each in made.items()}

def means(device, steps):
    a, b, c = gradients(0, device).items()
    exchange = DeviceExchange(PLAN, RANKS[device], [dict([a, b]), dict([c])])
    results = [gradients(step, device) for step in steps]
    for made in results:
        exchange.send({name: made[name] for name in "ab"}, complete=False)
        exchange.send(made, complete=True)
    return torch.stack([torch.cat([*made.values()]) for made in results]).cpu().view(torch.int32)
"""
AGREES = """
with mock.patch("torch.cuda.empty_cache") as empty_cache:
    means(GPU, [0, 1])
assert empty_cache.call_count == len(RANKS[GPU].stages), "NCCL needs room for new peers, once"
expected = means(CPU, [0, 1, 2])
everyone = [torch.empty_like(expected) for _ in range(size)]
dist.all_gather(everyone, expected, RANKS[CPU].group)
assert all(each.equal(expected) for each in everyone)
for order in gpu.IMMEDIATE, gpu.DEFERRED:
    torch.cuda.synchronize()
    gpu.configure(order=order)
    actual = means(GPU, [0, 99, 1, 2])
    assert actual[1].view(torch.float32)[-20, 4].isnan()
    assert actual[[0, 2, 3]].equal(expected), "the step with NaN must leave no trace"
assert not means(CPU, [2])[0].equal(expected[2]), "the residual must matter"

whole = gradients(0, CPU)["a"].view(-1)[:660].bfloat16()
sums = [torch.empty(660 // size, device=each) for each in RANKS]
for each, total in zip(RANKS, sums):
    operations, _ = device_kernels.format_for("int4", True, each)
    reduce_scatter(operations, None, RANKS[each], [whole.to(each).view(size, -1)], [total], 1)
torch.testing.assert_close(*sums, check_device=False)
whole[::300] = 0
for each, total in zip(RANKS, sums):
    operations, _ = device_kernels.format_for("int4", True, each)
    inputs = [whole.to(each).view(size, -1)]
    reduce_scatter(operations, Squares(None, 4), RANKS[each], inputs, [total], 1)
assert sums[0].cpu().equal(sums[1]) and (rank or sums[1][0] == 0)
"""
NORMALISED = """
PLAN = CompressionPlan("int2", {"int2": {"normalise": True}})
steps = [*range(8), 99, 8]
expected = means(CPU, steps)[-1]
everyone = [torch.empty_like(expected) for _ in range(size)]
dist.all_gather(everyone, expected, RANKS[CPU].group)
assert all(each.equal(expected) for each in everyone)
for order in gpu.IMMEDIATE, gpu.DEFERRED:
    torch.cuda.synchronize()
    gpu.configure(order=order)
    assert means(GPU, steps)[-1].equal(expected)
assert not means(CPU, [20, *steps[1:]])[-1].equal(expected), "the mean squares must matter"
"""
COSTS = """
torch.cuda.synchronize()
gpu.configure(values=0)
buckets = [{f"{i}.{j}": torch.empty(500, 500, device=GPU) for j in range(4)} for i in range(8)]
everything = {name: each for bucket in buckets for name, each in bucket.items()}
parameters = sum(map(torch.numel, everything.values()))
allocated = torch.cuda.memory_allocated()
torch.cuda.reset_peak_memory_stats()
exchange = DeviceExchange(PLAN, RANKS[GPU], buckets)
for _ in range(PLAN.fill_steps):
    exchange.send(everything, complete=True)
    torch.cuda.reset_peak_memory_stats()
before = gpu.counters()
exchange.send(everything, complete=True)
counted = gpu.counters(before)
held = (torch.cuda.max_memory_allocated() - allocated) / parameters
print(f"costs: {held:.2f} {counted['kernels'] / len(buckets):.2f} {counted['bytes_moved'] / parameters:.2f}")
"""
# This would hang if a stage waited for the ranks of the other node.
ONE_NODE_ALONE = """
torch.cuda.synchronize()
if rank < 2:
    received = RANKS[GPU].all_to_all(torch.full((4, 3), rank, device=GPU), RANKS[GPU].stages[0])
    assert received.tolist() == [[0] * 3] * 2 + [[1] * 3] * 2
dist.barrier(RANKS[CPU].group)
"""
# The second rank's kernels compute wrong results.
BROKEN = """
if rank == 1:
    launch = gpu_kernels.launch
    gpu_kernels.launch = lambda *given: "decode" in given[1] or launch(*given)
assert means(GPU, [0, 1]).equal(means(CPU, [0, 1]))
PLAN = CompressionPlan("int2", {"int2": {"normalise": True}})
assert means(GPU, range(10)).equal(means(CPU, range(10)))
operations, notes = device_kernels.format_for("int4", True, GPU)
assert isinstance(operations, device_kernels.Kernels) == (rank == 0) == (not notes)
"""
WITHOUT_NVRTC = """
gpu_kernels.load_nvrtc = mock.Mock(side_effect=OSError("no NVRTC"))
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(99, 99, device=GPU))
for _ in range(3):
    model(torch.ones(99, device=GPU)).sum().backward()
"""


def test_kernels_agree_with_the_operations_for_all_formats_and_layouts(scripts):
    assert "the kernels agree" in scripts.run(SCRIPTS / "fused_kernels.py")


@pytest.mark.parametrize("nodes", [1, 2])
def test_int4_gives_the_bits_of_the_cpu_at_a_low_cost(scripts, nodes):
    scripts.write(START, AGREES, ONE_NODE_ALONE, COSTS)
    costs = re.search(r"costs: ([\d.]+) ([\d.]+) ([\d.]+)", scripts.run(ranks=2 * nodes))
    held, kernels, moved = map(float, costs.groups())
    print(costs[0])
    # The lower bounds are the residual, the three fused kernels, and fp32 in and out.
    assert 2 < held <= 3 and 3 <= kernels <= 8 and 8 < moved <= 40


@pytest.mark.parametrize("nodes", [1, 2])
def test_int2_agrees_with_the_cpu_and_costs_less_than_feedback(scripts, nodes):
    scripts.write(START, NORMALISED, COSTS, 'PLAN = CompressionPlan("int4", {"int4": INT4})', COSTS)
    log = scripts.run(ranks=2 * nodes)
    costs = [[*map(float, each)] for each in re.findall(r"costs: ([\d.]+) ([\d.]+)", log)]
    (held, kernels), (_, most_kernels) = costs[0], costs[-1]
    print(costs)
    assert 2 < held <= 2.3 and 1 + nodes <= kernels < most_kernels


def test_stages_do_not_hang_if_pytorch_issues_the_transfers_one_by_one(scripts):
    one_by_one = """
    from lockstep._base import torch_private_dispatch
    def in_turn(start):
        def run(tensor, peer, group):
            log.append((start.__name__, peer))
            (work := start(tensor, peer, group)).wait()
            return work
        return run
    dist.isend, dist.irecv, log = in_turn(dist.isend), in_turn(dist.irecv), []
    torch_private_dispatch.can_batch = lambda *_: False
    assert means(GPU, [0]).equal(means(CPU, [0]))
    assert all((name == "isend") == (rank < peer) for name, peer in log[::2]) and log
    """
    scripts.write(START, one_by_one)
    scripts.run(ranks=4)


def test_kernels_compile_for_a_gpu_that_is_newer_than_nvrtc(scripts):
    newer = """
    major, _ = torch.cuda.get_device_capability()
    torch.cuda.get_device_capability = lambda _: (major, 4)
    assert isinstance(device_kernels.format_for("int4", True, GPU)[0], device_kernels.Kernels)
    from lockstep._run.compression.codecs import share_size
    assert share_size(10**6) // 256 * 130 % 16 == 0 and share_size(1) == 256
    """
    scripts.write(START, newer)
    scripts.run()


def test_a_rank_with_wrong_kernels_falls_back_alone(scripts):
    scripts.write(START, BROKEN)
    scripts.run(ranks=2)


def test_a_job_without_nvrtc_falls_back_with_a_note(scripts):
    scripts.write(START, WITHOUT_NVRTC)
    log = scripts.run("--set", "compress.name=int4", ranks=2)
    assert len(re.findall("int4 is encoded on the CPU.*: no NVRTC", log)) == 1
