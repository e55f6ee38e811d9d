"""Compression of a script's gradients on the simulated GPU."""

import re

import pytest
import torch

# In deferred order, a missing wait between streams reads old data.
START = """
import sys, torch, torch.distributed as dist, simulated_gpu as gpu
from torch.nn.parallel import DistributedDataParallel as DDP
from lockstep._run.compression import device_exchange
name, device = sys.argv[1:]
gpu.configure(order=gpu.DEFERRED)
dist.init_process_group("nccl" if device == "cuda" else "gloo")
rank = dist.get_rank()
torch.cuda.set_device(rank)
device_exchange.DEVICE_TYPES.add("cpu")
torch.manual_seed(0)
net = torch.nn.Sequential(*(torch.nn.Linear(67, 67) for _ in range(4))).to(device)
"""
TRAIN = """
optimizer = torch.optim.SGD(net.parameters(), lr=0.5)
torch.manual_seed(rank)
batches = torch.randn(13, 16, 67).to(device)  # DDP itself waits for its timers in the first ten steps
for x in batches:
    torch.cuda.synchronize()
    before = gpu.counters()
    optimizer.zero_grad()
    (model(x) - x).square().mean().backward()
    optimizer.step()
counted = gpu.counters(before)
torch.cuda.synchronize()
counted["bytes_sent"] = gpu.counters(before)["bytes_sent"]
weights = [(each.to_local() if hasattr(each, "to_local") else each).detach().cpu() for each in net.parameters()]
torch.save((weights, counted), f"{name}.{rank}")
"""
BUCKETS = "model = DDP(net, bucket_cap_mb=0.02)"
HSDP = """
import lockstep
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard
mesh = init_device_mesh(device, (2, 2), mesh_dim_names=("replicas", "shards"))
for layer in *net, net:
    model = fully_shard(layer, mesh=mesh)
lockstep.compress_replicas(net)
"""
FSDP = """
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard
mesh = init_device_mesh(device, (3,))
for layer in *net, net:
    model = fully_shard(layer, mesh=mesh)
"""
INT4 = ["preset=slow_network"]
INT8 = ["compress.name=int8", "compress.int8.feedback=true"]
MIXED = [
    "compress.name=powersgd",
    "compress.powersgd.rank=4",
    "compress.rules=['0.*=bf16', '1.*=fp16']",
]


def train(scripts, settings, device, ranks):
    scripts.run(
        *[word for each in settings for word in ("--set", each)],
        "train.py",
        device,
        device,
        ranks=ranks,
    )
    return scripts.saved(device, ranks)


@pytest.mark.parametrize(
    "settings, model, ranks",
    [(INT8, BUCKETS, 3), (MIXED, BUCKETS, 2), (INT8, HSDP, 4), (INT4, BUCKETS, 2), (INT4, FSDP, 3)],
    ids=["int8", "mixed", "hsdp", "int4", "fsdp"],
)
def test_gradients_stay_on_the_gpu_and_give_the_weights_of_a_cpu_run(
    scripts, settings, model, ranks
):
    scripts.write(START, model, TRAIN)
    expected = train(scripts, settings, "cpu", ranks)
    results = train(scripts, settings, "cuda", ranks)
    # The kernels rotate in another order, so some values round to the next level of int4.
    tolerance = 2e-3 if settings == INT4 else 1e-4
    torch.testing.assert_close(
        [each[0] for each in results], [each[0] for each in expected], rtol=0, atol=tolerance
    )
    assert (
        len(scripts.warnings()) == scripts.log.count("powersgd loses small") == (settings == MIXED)
    )
    assert "runs as PyTorch operations" not in scripts.log
    for _, counted in results:
        assert counted["host_waits"] == 0 and counted["bytes_to_host"] < 100  # the recorded loss
    if model == BUCKETS:
        uncompressed = 2 * (ranks - 1) / ranks * 4 * (67 + 1) * 67 * 4
        reported = float(re.search(r"sends ([\d.]+) % of the bytes", scripts.log)[1])
        assert (
            100 * results[0][1]["bytes_sent"] / uncompressed == pytest.approx(reported, abs=0.5)
            and reported < 35
        )


def test_own_class_runs_on_the_gpu_and_gives_the_weights_of_a_cpu_run(scripts):
    (scripts.path / "mine.py").write_text("""
class Positive:
    def compress(self, tensor):
        print("on", tensor.device.type, flush=True)
        return [tensor > 0, tensor[tensor > 0]], None

    def decompress(self, payload, _):
        return payload[1].new_zeros(payload[0].shape).masked_scatter(*payload)
""")
    scripts.write(START, BUCKETS, TRAIN)
    settings = ["compress.name=mine.py:Positive", "compress.own.feedback=true"]
    expected = [each[0] for each in train(scripts, settings, "cpu", 3)]
    results = [each[0] for each in train(scripts, settings, "cuda", 3)]
    assert "on cuda" in scripts.log and "on cpu" not in scripts.log
    torch.testing.assert_close(results, expected, rtol=0, atol=1e-4)


def test_hsdp_within_nodes_compresses_between_them_without_waits(scripts):
    scripts.write(START, FSDP.replace("(3,)", "(4,)"), TRAIN)
    settings = [*INT4, "fsdp.within_nodes=true", "debug.link=1Gbit,5us", "debug.ranks_per_node=2"]
    results = train(scripts, settings, "cuda", 4)
    torch.testing.assert_close(results[0][0], results[2][0], rtol=0, atol=0)
    assert "each of 2 nodes" in scripts.log and not scripts.warnings()
    assert [counted["host_waits"] for _, counted in results] == [0] * 4


def test_backward_continues_while_a_bucket_is_sent(scripts):
    """Rank 1 starts its backward pass only when rank 0's GPU has got beyond its first buckets."""
    meet = """
    import os, time
    gpu.configure(order=gpu.CONCURRENT)
    steps = iter(range(99))

    def at_first_layer(_):
        if next(steps) == 6:
            torch.cuda.current_stream().synchronize()
            open("computed", "w").close()

    def at_last_layer(_):
        if next(steps) == 6:
            while not os.path.exists("computed"):
                time.sleep(0.01)

    net[0].weight.register_hook(at_first_layer) if rank == 0 else net[3].weight.register_hook(at_last_layer)
    """
    scripts.write(START, BUCKETS, meet, TRAIN)
    train(scripts, [*INT8, "run.deadline_s=120"], "cuda", 2)
    assert (scripts.path / "computed").exists()


def test_other_compressor_reports_its_bytes_through_the_host(scripts):
    scripts.write(START, BUCKETS, TRAIN)
    (_, counted), _ = train(scripts, ["compress.name=qsgd"], "cuda", 2)
    megabytes = re.search(
        r"qsgd copies the gradients to the host and back, ([\d.]+) MB per rank and step",
        scripts.log,
    )
    assert 1e6 * float(megabytes[1]) == pytest.approx(
        counted["bytes_to_host"] + counted["bytes_to_device"], rel=0.03
    )
