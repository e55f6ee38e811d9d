"""A script's own sums and gathers on the simulated GPU, in both orders of its streams."""

import re

import pytest
import torch
from harness import overrides
from scripted import SCRIPTS, compare_handles

START = """
import runpy, sys, simulated_gpu as gpu
gpu.configure(order=gpu.{order})
sys.argv = sys.argv[1:]
runpy.run_path(sys.argv[0])
"""
ORDERS = "DEFERRED", "IMMEDIATE"
LOSSLESS = "--set=debug.link=100Gbit,1us", "--set=collectives.lossless=true"


@pytest.mark.parametrize("order", ORDERS)
def test_only_gradients_are_rounded(scripts, order):
    scripts.write(START.format(order=order))
    for name, settings in ("exact", []), ("own", ["--set=compress.name=int4"]):
        scripts.run(
            *settings, "train.py", SCRIPTS / "drawn_sums.py", name, "0", "4", "cuda", ranks=2
        )
    for exact, own in zip(scripts.saved("exact", 2), scripts.saved("own", 2)):
        for (label, has_gradients, is_plain, truth), (*_, result) in zip(exact, own, strict=True):
            error = (result - truth).float().norm() / truth.float().norm()
            assert error < 0.35 and (error > 0.02 or not is_plain), label
            assert has_gradients or torch.equal(result, truth), label


@pytest.mark.parametrize("per_node", [1, 2], ids=["3x1", "2x2"])
@pytest.mark.parametrize("order", ORDERS)
def test_gathers_and_broadcasts_keep_their_bits(scripts, order, per_node):
    scripts.write(START.format(order=order))
    nodes = f"--set=debug.ranks_per_node={per_node}"
    drawn = SCRIPTS / "drawn_gathers.py", "0", "12", "cuda"
    scripts.run(*LOSSLESS, nodes, "train.py", *drawn, ranks=2 + per_node)
    slots = int(re.search(r"with (\d+) slots and 0 repairs", scripts.log)[1])
    on_gpu, spilled = map(
        int, re.search(r"(\d+) slots on the GPU, and (\d+)", scripts.log).groups()
    )
    assert 2 < on_gpu < slots - 2 and spilled > 0


def test_the_weights_and_the_gradients_of_fsdp1_shrink(scripts):
    scripts.write(
        """
        import torch, torch.distributed as dist, simulated_gpu as gpu
        from torch.distributed.fsdp import FullyShardedDataParallel, MixedPrecision, wrap
        gpu.configure(order=gpu.DEFERRED)
        dist.init_process_group("nccl")
        torch.cuda.set_device(dist.get_rank())
        torch.manual_seed(0)
        net = torch.nn.Sequential(*(torch.nn.Linear(288, 288) for _ in range(2))).cuda()
        model = FullyShardedDataParallel(net, auto_wrap_policy=wrap.ModuleWrapPolicy({torch.nn.Linear}),
                                         mixed_precision=MixedPrecision(torch.bfloat16, torch.bfloat16))
        optimizer = torch.optim.AdamW(model.parameters(), lr=1e-4)
        for x in torch.randn(24, 16, 288).cuda():
            optimizer.zero_grad()
            (model(x) - x).square().mean().backward()
            optimizer.step()
        """
    )
    settings = "debug.link=100Gbit,1us", "compress.name=int4", "collectives.lossless=true"
    scripts.run(*(f"--set={each}" for each in settings), ranks=2)
    shares = {
        e["kind"]: e["sent"] / e["exact"] for e in scripts.read("summary.json")["bytes_per_step"]
    }
    assert shares["weights"] < 0.3 and shares["gradients"] < 0.3, scripts.log


def test_the_temporary_input_of_a_small_call_outlasts_a_later_large_one(scripts):
    scripts.write(
        """
        import torch, torch.distributed as dist, simulated_gpu as gpu
        gpu.configure(order=gpu.DEFERRED)
        dist.init_process_group("nccl")
        torch.cuda.set_device(rank := dist.get_rank())
        optimizer = torch.optim.SGD([torch.nn.Parameter(torch.ones(1, device="cuda"))], lr=0)
        results = [torch.zeros(2, size, device="cuda") for size in (8, 4096) * 3]
        for step in range(8):
            works = [
                dist.all_gather_into_tensor(each.view(-1), torch.full_like(each[0], step + i), async_op=True)
                for i, each in enumerate(results)
            ]
            reused = [torch.zeros(8, device="cuda") for _ in range(9)]
            torch.cuda.current_stream().synchronize()
            for i, (work, each) in enumerate(zip(works, results)):
                work.wait()
                assert (each == step + i).all(), (step, i)
            optimizer.step()
        """
    )
    assert "sends only the changes" in scripts.run(*LOSSLESS, ranks=2)


def test_a_wait_for_a_later_call_covers_the_earlier_ones(scripts):
    scripts.write(START.format(order="DEFERRED"))
    settings = "debug.link=100Mbit,1us", "compress.name=int8", "collectives.lossless=true"
    options = (f"--set={each}" for each in settings)
    scripts.run(*options, "train.py", SCRIPTS / "last_handle.py", "cuda", ranks=2)
    [weights] = (
        e for e in scripts.read("summary.json")["bytes_per_step"] if e["kind"] == "weights"
    )
    assert weights["sent"] == 0  # so Lockstep has executed the gathers


@pytest.mark.parametrize("order", ORDERS)
def test_each_method_of_a_handle_gives_what_nccls_gives(scripts, order):
    assert len(compare_handles(scripts, "cuda", order)) == 15


PEAK = """
import sys, torch, torch.distributed as dist, torch.distributed._functional_collectives as functional
import simulated_gpu as gpu
dist.init_process_group("nccl")
rank = dist.get_rank()
torch.cuda.set_device(rank)
weight = torch.nn.Parameter(torch.zeros({shape}, device="cuda"))
optimizer = torch.optim.SGD([weight], lr=0)
for step in range({steps}):
    optimizer.zero_grad()
    (weight.sum() * (rank + 1.0)).backward()
    torch.cuda.reset_peak_memory_stats()
    before = torch.cuda.memory_allocated()
    {call}
    peak = torch.cuda.max_memory_allocated() - before
    optimizer.step()
torch.save((peak, weight.grad[::97].cpu()), f"{{sys.argv[1]}}.{{rank}}")
"""


@pytest.mark.parametrize("settings", [[], ["compress.name=int8"]], ids=["counted", "offered"])
def test_a_functional_collective_takes_no_more_memory_than_under_torchrun(scripts, settings):
    call = "functional.all_reduce(weight.data, 'sum', dist.group.WORLD).wait()"
    scripts.write(PEAK.format(shape=(512, 512), steps=12, call=call))
    scripts.torchrun("train.py", "plain", ranks=2)
    scripts.run(*overrides(settings), "train.py", "own", ranks=2)
    (plain, _), (own, _) = (scripts.saved(each, 2)[0] for each in ("plain", "own"))
    assert own - plain < 512 * 512  # a quarter of the output


@pytest.mark.parametrize(
    "call",
    [
        "dist.all_reduce(weight.grad)",
        "dist.reduce_scatter_tensor(weight.grad.chunk(2)[rank], weight.grad)",
    ],
    ids=["all_reduce", "reduce_scatter"],
)
def test_a_large_sum_is_compressed_in_pieces_with_the_same_result(scripts, call):
    """The gradient has 1 MiB, and a piece a sixteenth of that."""
    cut = """
    from lockstep._run.compression import device_exchange, reduce_scatter
    for module in (device_exchange, reduce_scatter) * (sys.argv[1] == "cut"):
        module.PIECE_VALUES = module.SMALL_PIECE_VALUES = 1 << 14
    """
    script = PEAK.format(shape=(512, 512), steps=20, call=call).replace(
        "weight.sum() * (rank + 1.0)", "weight.view(-1) @ scales"
    )
    scales = "scales = torch.randn(512 * 512, generator=torch.Generator().manual_seed(rank)).cuda()"
    scripts.write("import sys", cut, script.replace("for step", f"{scales}\nfor step", 1))
    for name in "whole", "cut":
        scripts.run("--set=compress.name=int8", "train.py", name, ranks=2)
        assert "int8 sends" in scripts.log
    (whole_peak, whole), (cut_peak, cut) = (scripts.saved(each, 2)[0] for each in ("whole", "cut"))
    assert torch.equal(whole, cut) and cut_peak < whole_peak / 4


def test_a_reduce_scatter_that_does_not_fit_stays_exact(scripts):
    call = "dist.reduce_scatter_tensor(weight.grad.chunk(2)[rank], weight.grad)"
    full = "import torch; torch.cuda.mem_get_info = lambda _: (0, 1 << 40)"
    peak = "torch.cuda.max_memory_allocated = torch.cuda.memory_reserved"
    scripts.write(full, peak, PEAK.format(shape=(512, 512), steps=14, call=call))
    scripts.run("--set=compress.name=int8", "train.py", "own", ranks=2)
    assert "MiB of GPU memory" in scripts.warnings()[0] and "int8 sends" not in scripts.log


WAITS = """
import sys, torch, torch.distributed as dist, simulated_gpu as gpu
dist.init_process_group("nccl")
torch.cuda.set_device(dist.get_rank())
weights = [torch.nn.Parameter(torch.zeros(64, 64, device="cuda")) for _ in range(2)]
optimizer, scales = torch.optim.SGD(weights, lr=0), torch.randn(64, 64).cuda()
waits = 0
for step in range(60):
    torch.cuda.synchronize()
    before = gpu.counters()
    optimizer.zero_grad()
    sum((each * scales).sum() for each in weights).backward()
    dist.all_reduce(weights[0].grad, async_op=True).wait()
    dist.all_reduce(torch.cat([weights[1].grad.view(-1), scales[0]]))
    optimizer.step()
    waits += gpu.counters(before)["host_waits"] * (step >= 36)
torch.save(waits, f"{sys.argv[1]}.{dist.get_rank()}")
"""


def test_a_steady_compressed_sum_adds_no_wait_for_the_gpu(scripts):
    scripts.write(WAITS)
    scripts.torchrun("train.py", "plain", ranks=2)
    scripts.run("--set=compress.name=int8", "train.py", "own", ranks=2)
    assert 25 < float(re.findall(r"sends ([\d.]+) %", scripts.log)[-1]) < 30
    assert scripts.saved("own", 2) == scripts.saved("plain", 2)
