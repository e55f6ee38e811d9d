"""A script's compression on real GPUs. If there is only one, the ranks share it."""

import re

import pytest
import torch
from conftest import DEVICE
from harness import overrides
from scripted import SCRIPTS

pytestmark = pytest.mark.skipif(DEVICE != "cuda", reason="needs a GPU")
TRAINS = """
import os, sys, torch, torch.distributed as dist
rank, route = int(os.environ["RANK"]), sys.argv[1]
os.environ.update(NCCL_HOSTID=f"host{rank}", NCCL_SOCKET_IFNAME="lo", NCCL_IB_DISABLE="1")
torch.cuda.set_device(rank % torch.cuda.device_count())
dist.init_process_group("nccl")
torch.manual_seed(0)
layers = torch.nn.Linear(256, 8192), torch.nn.GELU(), torch.nn.Linear(8192, 256)
model = net = torch.nn.Sequential(*layers).cuda()
if route == "fsdp":
    from torch.distributed.fsdp import fully_shard
    fully_shard(net)
else:
    model = torch.nn.parallel.DistributedDataParallel(net)
optimizer = torch.optim.AdamW(net.parameters(), lr=0.001)
torch.manual_seed(rank)
for _ in range(46):
    x = torch.randn(256, 256, device="cuda")
    optimizer.zero_grad()
    (model(x) - x).square().mean().backward()
    optimizer.step()
weights = net.state_dict()["0.weight"]
x = torch.randn(256, 256, generator=torch.Generator().manual_seed(9)).cuda()
weights = weights.full_tensor() if route == "fsdp" else weights
torch.save((weights.cpu(), (net(x) - x).square().mean().item()), f"result.{rank}")
"""


def train(scripts, route, *settings, ranks=2):
    """Returns the final loss, which is about 1 at the start."""
    scripts.write(TRAINS)
    scripts.run(*overrides(settings), "train.py", route, ranks=ranks)
    (weights, loss), *others = scripts.saved("result", ranks)
    assert all(torch.equal(each, weights) for each, _ in others)
    assert "is encoded on the CPU" not in scripts.log and "is turned off" not in scripts.log
    return loss


def test_fused_kernels_agree_with_the_operations(scripts):
    assert "the kernels agree" in scripts.run(SCRIPTS / "fused_kernels.py")


def test_auto_compresses_over_sockets(scripts):
    exact = train(scripts, "ddp")
    assert train(scripts, "ddp", "compress.name=auto") < exact + 0.02 < 0.5
    assert re.search("auto selects int[248]", scripts.log)


def test_fsdp_trains_with_a_compressed_reduce_scatter(scripts):
    exact = train(scripts, "fsdp")
    assert train(scripts, "fsdp", "compress.name=int4") < exact + 0.02 < 0.5
    assert "of FSDP's reduce-scatter" in scripts.log


def test_rule_trains_in_stages_on_two_nodes(scripts):
    nodes = "debug.link=10Gbit,5us", "debug.ranks_per_node=2"
    rule = "sync.name=local_sgd", "sync.period=4", "compress.name=int4"
    assert train(scripts, "ddp", *rule, *nodes, ranks=4) < 0.5
    assert "minimum traffic between nodes" in scripts.log


def test_audit_finds_a_broken_exchange(scripts):
    script = SCRIPTS / "broken_exchange.py"
    log = scripts.run("--set=compress.name=int4", script, "cuda", "ddp", "fsdp", ranks=2)
    assert log.count("warning: int4 is turned off") == log.count("checked") - 2 == 11
