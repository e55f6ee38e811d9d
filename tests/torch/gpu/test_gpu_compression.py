"""Compression of a script's gradients on the simulated GPU."""

import re

import pytest
import torch
from harness import overrides
from scripted import SCRIPTS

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
batches = torch.randn(25, 16, 67).to(device)  # the last step follows the first audits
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
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard
mesh = init_device_mesh(device, (2, 2), mesh_dim_names=("replicas", "shards"))
for layer in *net, net:
    model = fully_shard(layer, mesh=mesh)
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
    fills = settings == INT4 and model == BUCKETS  # steps in bf16 come first
    scripts.write(START, model, TRAIN.replace("25,", "32,") if fills else TRAIN)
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
    assert "is encoded on the CPU" not in scripts.log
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


def test_replicas_wait_for_the_shards_of_a_pass_that_is_not_the_last(scripts):
    two_passes = """
    for is_last in False, True:
        model.set_is_last_backward(is_last)
        (model(x) - x).square().mean().div(2).backward()
"""
    one_pass = "\n    (model(x) - x).square().mean().backward()\n"
    scripts.write(START, HSDP, TRAIN.replace(one_pass, two_passes).replace("25,", "4,"))
    weights = ([e[0] for e in train(scripts, INT8, device, 4)] for device in ("cuda", "cpu"))
    torch.testing.assert_close(*weights, rtol=0, atol=1e-4)


TWO_NODES = ["debug.link=10Gbit,5us", "debug.ranks_per_node=2"]


@pytest.mark.parametrize("name", ["int4", "mine.py:Half"])
def test_two_nodes_give_the_weights_of_a_cpu_run_and_no_message_of_the_script(scripts, name):
    (scripts.path / "mine.py").write_text(
        "class Half:\n def compress(self, tensor): return tensor.half(), None\n"
        " def decompress(self, payload, _): return payload.float()\n"
    )
    own = "from lockstep._run.compression import fsdp; assert not fsdp._context.groups.has_messages"
    scripts.write(START, BUCKETS, TRAIN, own)
    settings = [f"compress.name={name}", *TWO_NODES]
    expected = [each[0] for each in train(scripts, settings, "cpu", 4)]
    results = [each[0] for each in train(scripts, settings, "cuda", 4)]
    torch.testing.assert_close(results, [results[0]] * 4, rtol=0, atol=0)
    torch.testing.assert_close(results, expected, rtol=0, atol=2e-3 if name == "int4" else 1e-4)
    # Each of a node's two ranks sends its whole message of an own compressor out of the node.
    share = float(re.search(r"and ([\d.]+) % of its minimum traffic between nodes", scripts.log)[1])
    assert 13 < share < 17 if name == "int4" else share == pytest.approx(100, abs=2)


def test_rule_on_two_nodes_saves_the_average_while_the_others_wait(scripts):
    saves = """
    optimizer = torch.optim.SGD(net.parameters(), 0.1)
    for _ in range(22):
        optimizer.zero_grad()
        (model(torch.randn(8, 67).cuda()) - rank).square().mean().backward()
        optimizer.step()
    if rank == 0:
        torch.save(net.state_dict(), "last.pt")
    dist.all_reduce(torch.ones(1, device="cuda"))
    torch.save(net[3].weight.data.cpu(), f"cuda.{rank}")
    """
    scripts.write(START, BUCKETS, saves)
    settings = ["compress.name=int4", "sync.name=diloco", "sync.period=8", *TWO_NODES]
    results = train(scripts, settings, "cuda", 4)
    saved = torch.load(scripts.path / "last.pt", map_location="cpu")["3.weight"]
    assert all(each.equal(saved) for each in results)
    assert "minimum traffic between nodes" in scripts.log


def test_audit_finds_a_broken_exchange_on_the_gpu(scripts):
    log = scripts.run(
        "--set=compress.name=int4", SCRIPTS / "broken_exchange.py", "cuda", "ddp", "fsdp", ranks=2
    )
    assert log.count("warning: int4 is turned off") == log.count("checked") - 2 == 11


def test_drawn_models_on_two_nodes_get_the_gradients_of_one_process(scripts):
    settings = overrides(["compress.name=int4", *TWO_NODES])
    log = scripts.run(*settings, SCRIPTS / "drawn_exchange.py", "int4", "cuda", 3000, 6, ranks=4)
    assert "6 draws are right" in log and "is turned off" not in log


@pytest.mark.parametrize("model", [BUCKETS, FSDP.replace("(3,)", "(2,)")], ids=["ddp", "fsdp"])
def test_audit_adds_no_wait_of_the_host(scripts, model):
    counts = """
    gpu.configure(order=gpu.CONCURRENT)
    optimizer = torch.optim.SGD(net.parameters(), lr=0.1)
    x, waits = torch.randn(16, 67).cuda(), 0
    for step in range(44):
        torch.cuda.synchronize()
        before = gpu.counters()
        (model(x) - x).square().mean().backward()
        optimizer.step()
        counted = gpu.counters(before)
        waits += (counted["host_waits"] + counted["pacing_waits"]) * (step > 11)
    torch.save(waits, f"cuda.{rank}")
    """
    scripts.write(START, model, counts)
    plain = train(scripts, [], "cuda", 2)  # the drift check waits in steps 16 and 32
    assert train(scripts, ["compress.name=int4"], "cuda", 2)[1] == plain[1] <= 4
    assert scripts.read("summary.json")["audit"]["steps"] >= 12


@pytest.mark.parametrize("link_mb_s, is_exact", [(8, True), (1, False)], ids=["hidden", "exposed"])
def test_auto_counts_only_the_waits_of_the_compute_stream(scripts, link_mb_s, is_exact):
    """At 8 MB/s, the reduce-scatters take a tenth of a step, but only the last one is exposed."""
    counts = f"""
    from lockstep._run.compression import fsdp as compression
    from torch.distributed.fsdp import fully_shard
    class Slow(torch.nn.Linear):
        def forward(self, x):
            return gpu.taking(45, super().forward(x))
    net = torch.nn.Sequential(*(Slow(128, 128) for _ in range(8))).cuda()
    for layer in *net, net:
        fully_shard(layer, reshard_after_forward=False)
    gpu.configure(order=gpu.CONCURRENT, link_mb_s={link_mb_s})
    optimizer = torch.optim.SGD(net.parameters(), lr=0.1)
    x, waits, levels = torch.randn(16, 128).cuda(), 0, []
    for step in range(22):
        torch.cuda.synchronize()
        before = gpu.counters()
        (net(x) - x).square().mean().backward()
        optimizer.step()
        counted = gpu.counters(before)
        levels.append(compression._context.averages[0].plan.name)
        is_steady = step > 5 and step not in (8, 16)  # these wait without auto too
        is_steady &= len(set(levels[-3:])) == 1  # a change of level waits for its audits
        waits += (counted["host_waits"] + counted["pacing_waits"]) * is_steady
    torch.save(waits, f"cuda.{{rank}}")
    """
    scripts.write(START, counts)
    assert train(scripts, ["compress.name=auto"], "cuda", 2) == [0, 0]
    # The host executes the simulated kernels, so on a busy machine a trial may rightly be undone.
    has_tried = bool(re.search(r"auto selects int|ms with int", scripts.log))
    assert "auto selects" in scripts.log and has_tried != is_exact
    assert ("% of the bytes" in scripts.log) != is_exact


def test_auto_keeps_its_level_in_a_cuda_graph(scripts):
    captures = """
    gpu.configure(order=gpu.CONCURRENT)
    from lockstep._base.auto_compression import Choice
    Choice._decide = lambda *_: ("int8", 0, 1, True)
    x, stream = torch.randn(16, 67).cuda() + rank, torch.cuda.Stream()
    stream.wait_stream(torch.cuda.current_stream())
    with torch.cuda.stream(stream):
        model = DDP(net)
        for _ in range(11):
            net.zero_grad()
            model(x).square().mean().backward()
    torch.cuda.synchronize()
    expected = net[0].weight.grad.cpu()
    net.zero_grad()
    with torch.cuda.graph(graph := torch.cuda.CUDAGraph()):
        model(x).square().mean().backward()
    graph.replay()
    assert (net[0].weight.grad.cpu() - expected).norm() < 0.03 * expected.norm()
    torch.save(net[0].weight.grad.cpu(), f"cuda.{rank}")
    """
    scripts.write(START, captures)
    assert torch.equal(*train(scripts, ["compress.name=auto"], "cuda", 2))
    assert "the CUDA graph keeps compress.name=int8" in scripts.log


@pytest.mark.parametrize("free_mib, reason", [(10**4, ""), (0, "MiB of GPU memory")])
def test_auto_stays_exact_if_its_state_does_not_fit(scripts, free_mib, reason):
    full = f"""
    from lockstep._base.auto_compression import Choice
    Choice._decide = lambda *_: ("int4", 0, 1, True)
    if rank == 1:
        torch.cuda.mem_get_info = lambda _: ({free_mib} << 20, 1 << 40)
        torch.cuda.max_memory_allocated = torch.cuda.memory_reserved
    """
    scripts.write(START, full, BUCKETS, TRAIN)
    first, second = (weights for weights, _ in train(scripts, ["compress.name=auto"], "cuda", 2))
    torch.testing.assert_close(first, second, rtol=0, atol=0)
    assert reason in "".join(scripts.warnings()) and ("int4 sends" in scripts.log) == (not reason)


@pytest.mark.parametrize("ranks, needed_mib", [(2, 37), (4, 221)])
def test_too_little_shared_memory_keeps_gpus_without_peer_access_exact(scripts, ranks, needed_mib):
    small = (
        "import shutil, types; shutil.disk_usage = lambda _: types.SimpleNamespace(free=27 << 20)"
    )
    scripts.write(START, small, BUCKETS, TRAIN)
    train(scripts, ["compress.name=int8"], "cuda", ranks)
    assert f"need {needed_mib} MiB of /dev/shm" in scripts.warnings()[0]
    assert "int8 sends" not in scripts.log


def test_subgroups_take_one_split_for_each_partition(scripts):
    splits = """
    splits, split = [], dist.split_group
    dist.split_group = lambda *arguments: splits.append(arguments[1]) or split(*arguments)
    """
    start = START.replace(
        '"gloo")', '"gloo", device_id=torch.device("cuda", int(os.environ["RANK"])))'
    )
    scripts.write("import os", start, splits, BUCKETS, TRAIN, "assert len(splits) == 2, splits")
    train(scripts, ["preset=across_sites", "sync.period=4"], "cuda", 4)
    assert "int4 sends" in scripts.log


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
