"""A script's own sums and gathers on the simulated GPU, in both orders of its streams."""

import re

import pytest
import torch
from scripted import SCRIPTS

START = """
import runpy, sys, simulated_gpu as gpu
gpu.configure(order=gpu.{order})
sys.argv = sys.argv[1:]
runpy.run_path(sys.argv[0])
"""
ORDERS = "DEFERRED", "IMMEDIATE"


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


@pytest.mark.parametrize("order", ORDERS)
def test_gathers_and_broadcasts_keep_their_bits(scripts, order):
    scripts.write(START.format(order=order))
    settings = "--set=debug.link=100Gbit,1us", "--set=collectives.lossless=true"
    scripts.run(*settings, "train.py", SCRIPTS / "drawn_gathers.py", "0", "25", "cuda", ranks=3)
    assert int(re.search(r"with (\d+) slots and 0 repairs", scripts.log)[1]) > 5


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


def test_a_wait_for_a_later_call_covers_the_earlier_ones(scripts):
    scripts.write(START.format(order="DEFERRED"))
    settings = "debug.link=100Mbit,1us", "compress.name=int8", "collectives.lossless=true"
    options = (f"--set={each}" for each in settings)
    scripts.run(*options, "train.py", SCRIPTS / "last_handle.py", "cuda", ranks=2)
    [weights] = (
        e for e in scripts.read("summary.json")["bytes_per_step"] if e["kind"] == "weights"
    )
    assert weights["sent"] == 0  # so Lockstep has executed the gathers
