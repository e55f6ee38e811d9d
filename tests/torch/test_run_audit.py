"""The audit of a script's compression, and the owner of its exchange."""

import os
import re
import shlex

import pytest
import torch
from conftest import PROGRAM, launch
from harness import overrides
from scripted import DDP_SCRIPT, SCRIPTS

HAS_FSDP = torch.__version__ >= "2.9"
needs_fsdp = pytest.mark.skipif(not HAS_FSDP, reason="FSDP2 is compressed from PyTorch 2.9 on")
AS_ON_GPUS = "from lockstep._run.compression import device_exchange as d; d.DEVICE_TYPES.add('cpu')"
# Four of the input columns have another unit, so the other columns have small gradients.
UNITS = """
import sys, torch, torch.distributed as dist, lockstep
from torch import nn
dist.init_process_group("gloo")
route, steps = sys.argv[1], int(sys.argv[2])
torch.manual_seed(0)
teacher, test = torch.randn(64, 8) / 8, torch.randn(2048, 64)
unit = torch.ones(64)
unit[::16] = 1000
model = net = nn.Sequential(nn.Linear(64, 128), nn.GELU(), nn.Linear(128, 128), nn.Linear(128, 8))
net[0].weight.data /= unit
if route == "ddp":
    model = nn.parallel.DistributedDataParallel(net)
if route == "fsdp":
    from torch.distributed.device_mesh import init_device_mesh
    from torch.distributed.fsdp import fully_shard
    fully_shard(net, mesh=init_device_mesh("cpu", (2,)), reshard_after_forward=False)
optimizer = torch.optim.Adam(net.parameters(), lr=3e-4)
if route == "loop":
    lockstep.init()
    optimizer = lockstep.DistributedOptimizer(optimizer, net.named_parameters())
torch.manual_seed(1 + dist.get_rank())
for step in range(steps):
    x = torch.randn(32, 64)
    optimizer.zero_grad()
    (model(x * unit) - (x @ teacher).tanh()).square().mean().backward()
    optimizer.step()
print(f"loss {(net(test * unit) - (test @ teacher).tanh()).square().mean():.4f}", flush=True)
sys.exit(int(sys.argv[3]) if sys.argv[3:] else 0)
"""
# The levels do not depend on the speed of this machine.
CLIMBS = """
from lockstep._base.auto_compression import Choice
def coarsest(self, costs):
    shares = [each["share"] for each in costs()]
    return ["none", "int8", "int4", "int2"][1 if self.steps < 4 else shares.index(min(shares))], 0, 1, False
Choice._decide = coarsest
"""
ROUTES = ["ddp", "loop", pytest.param("fsdp", marks=needs_fsdp)]


def loss_of(scripts, settings, *arguments, **options):
    log = scripts.run(*overrides(settings), "train.py", *arguments, ranks=2, **options)
    return float(re.search(r"^loss (\S+)", log, re.M)[1])


@pytest.mark.parametrize(
    "name, ranks, first", [("int8", 3, 0), ("int4", 2, 1000), ("int4", 4, 2000)]
)
def test_drawn_models_get_the_gradients_of_one_process(scripts, name, ranks, first):
    count = int(os.environ.get("LOCKSTEP_DRAWS", 8))
    settings = overrides(
        [f"compress.name={name}", "debug.link=100Gbit,1us", "debug.ranks_per_node=2"]
    )
    log = scripts.run(
        *settings, SCRIPTS / "drawn_exchange.py", name, "cpu", first, count, ranks=ranks
    )
    assert int(re.search(f"{count} draws are right, (\\d+) of them compressed", log)[1]) > count / 2
    assert "is turned off" not in log


@pytest.mark.parametrize("name, ranks", [("int4", 2), ("int8", 3)])
def test_broken_exchange_is_found_and_training_continues_exactly(scripts, name, ranks):
    routes = ["ddp", "loop", *(["fsdp", "hsdp"] if HAS_FSDP else [])]
    log = scripts.run(
        f"--set=compress.name={name}", SCRIPTS / "broken_exchange.py", "cpu", *routes, ranks=ranks
    )
    assert log.count(f"warning: {name} is turned off") == log.count("checked") - len(routes) >= 12
    assert "because the ranks have decoded different values" in log
    assert "because the decoded values of '2.weight' are far from the true mean" in log
    assert scripts.read("summary.json")["audit"]["failure"]


@pytest.mark.parametrize("body", ["payload.flip(0)", "-payload", "0 * payload", "payload / 127"])
def test_own_class_that_is_no_estimate_is_turned_off(scripts, body):
    (scripts.path / "mine.py").write_text(
        "class Wrong:\n def compress(self, tensor): return tensor.half(), None\n"
        f" def decompress(self, payload, _): return ({body}).float()\n"
    )
    scripts.write(DDP_SCRIPT, "[step() for _ in range(22)]")
    assert "mine.py:Wrong is turned off" in scripts.run(
        "--set=compress.name=mine.py:Wrong", ranks=2
    )


def test_own_random_sketch_is_no_fault(scripts):
    (scripts.path / "mine.py").write_text("""
import torch
class Sketch:
    def compress(self, tensor):
        direction = torch.randn(tensor.shape[1], 1)
        return [tensor @ direction, direction], None
    def decompress(self, payload, _):
        return payload[0] @ payload[1].T / 64
""")
    scripts.write(DDP_SCRIPT, "[step() for _ in range(22)]")
    assert "is turned off" not in scripts.run("--set=compress.name=mine.py:Sketch", ranks=2)


@pytest.mark.parametrize("name", ["int4", "int2", "topk", "ef_sign", "qsgd", "powersgd"])
def test_spikes_and_nan_are_no_fault_of_the_exchange(scripts, name):
    scripts.write(
        DDP_SCRIPT,
        """
        for factor in [1] * 4 + [1e9, 1, 1, float("nan"), 0, 1e-9, 1e3] * 3 + [1] * 20:
            net.zero_grad()
            (factor * model(torch.randn(16, 64)).square().mean()).backward()
        """,
    )
    assert "is turned off" not in scripts.run(f"--set=compress.name={name}", ranks=2)
    assert scripts.read("summary.json")["audit"]["steps"] >= 10


def test_rule_with_different_deltas_continues_with_equal_replicas(scripts):
    damage = """
    from lockstep._base.exchange import Exchange
    finish = Exchange.finish
    def finish_and_damage(self, deltas, *others):
        finish(self, deltas, *others)
        deltas["0.weight"].mul_(1 + rank / 100 if self.compresses else 1)
    Exchange.finish = finish_and_damage
    [step() for _ in range(16)]
    open(f"sum.{rank}", "w").write(str(net[0].weight.double().sum().item()))
    """
    scripts.write(DDP_SCRIPT, damage)
    log = scripts.run(*overrides(["preset=across_sites", "sync.period=2"]), ranks=2)
    assert "int4 is turned off" in log and "continues as synchronous DDP" in log
    assert (scripts.path / "sum.0").read_text() == (scripts.path / "sum.1").read_text()


@pytest.mark.parametrize("route", ROUTES)
def test_auto_keeps_small_gradients_beside_large_ones(scripts, route):
    scripts.write(CLIMBS, UNITS)
    # Without a running RMS, the small gradients are lost for 20 steps, until three windows agree.
    bound = (
        loss_of(scripts, [], route, 130)
        if route == "fsdp"
        else 1.1 * loss_of(scripts, [], route, 150)
    )
    assert loss_of(scripts, ["compress.name=auto"], route, 150) < bound
    audit = scripts.read("summary.json")["audit"]
    assert not scripts.warnings() and 0 < audit["error_shares"]["2.weight"] < 0.2
    if route == "fsdp":  # it has no running RMS
        assert "keeps all bits for '0.weight'" in scripts.log
        assert audit["flagged"]["0.weight"] == "none" and audit["lost_weights"]["0.weight"] > 0.2
    else:
        assert "keeps 4 bits for" in scripts.log, "two bits would cost accuracy"
        assert not audit["flagged"] and audit["error_shares"]["0.weight"] < 0.2


@pytest.mark.parametrize("route", ROUTES)
def test_named_compressor_warns_once_with_a_rule_that_cures_it(scripts, route):
    scripts.write(UNITS)
    damaged = loss_of(scripts, ["compress.name=int8"], route, 150)
    (warning,) = scripts.warnings()
    assert "int8 loses small gradients of '0.weight':" in warning
    report = launch([PROGRAM, "report", "run", "-o", "report.html"], scripts.path)
    assert re.search(r"weights that did not learn +[1-9][\d.]+ % in 0\.weight", report), report
    assert "did not learn" in (scripts.path / "report.html").read_text()
    cure = shlex.split(re.search(r"--set ('.*'),", warning)[1])
    exact = loss_of(scripts, [], route, 150)
    assert (
        loss_of(scripts, ["compress.name=int8", *cure], route, 150) < 1.02 * exact < 0.8 * damaged
    )
    assert not scripts.warnings() and "has no effect" not in scripts.log


def test_few_weights_with_small_gradients_are_found(scripts):
    few = UNITS.replace("unit[::16] = 1000", "unit[::8] = 0.001").replace("/= unit", "/= 1")
    scripts.write(few)
    loss_of(scripts, ["compress.name=int8"], "ddp", 24)
    assert "loses small gradients of '0.weight':" in scripts.warnings()[0]


def test_tensor_that_is_flagged_later_gets_a_note_with_all_rules(scripts):
    later = "    if step == 30: net[3].weight.register_hook(lambda each: each * unit.repeat(2))\n"
    scripts.write(
        UNITS.replace("    x = torch.randn(32, 64)\n", later + "    x = torch.randn(32, 64)\n")
    )
    loss_of(scripts, ["compress.name=int8"], "ddp", 200)
    assert len(scripts.warnings()) == 1
    assert re.search(r'note: int8 loses .*"0.weight=none", "3.weight=none"', scripts.log)


@needs_fsdp
def test_resumed_auto_keeps_the_finer_levels(scripts):
    scripts.write(CLIMBS, UNITS)
    loss_of(scripts, ["compress.name=auto"], "fsdp", 24, 75, status=75)
    loss_of(scripts, ["compress.name=auto"], "fsdp", 20)
    assert "auto starts from int" in scripts.log
    assert "0.weight" not in scripts.read("summary.json")["audit"]["error_shares"]


@needs_fsdp
@pytest.mark.parametrize("start", ["", "net.unshard()"], ids=["named", "without_names"])
def test_fsdp_sends_small_and_one_dimensional_tensors_exactly(scripts, start):
    scripts.write(
        f"""
        import copy, torch, torch.distributed as dist
        from torch.distributed.device_mesh import init_device_mesh
        from torch.distributed.fsdp import fully_shard
        dist.init_process_group("gloo")
        torch.manual_seed(0)
        plain = torch.nn.Sequential(torch.nn.Linear(64, 2048), torch.nn.Linear(2048, 7), torch.nn.Linear(7, 5))
        net = fully_shard(copy.deepcopy(plain), mesh=init_device_mesh("cpu", (3,)))
        {start}
        x = torch.randn(3, 8, 64)
        net(x[dist.get_rank()]).square().mean().backward()
        plain(x).square().mean().backward()
        pairs = zip(net.named_parameters(), plain.parameters())
        print([name for (name, a), b in pairs if (a.grad.full_tensor() - b.grad).norm() > 1e-5 * b.grad.norm()])
        """
    )
    assert "['0.weight', '1.weight']" in scripts.run("--set=compress.name=int8", ranks=3)


@pytest.mark.parametrize("patch", ["", AS_ON_GPUS], ids=["library", "device"])
def test_twenty_folds_end_with_the_memory_and_the_threads_of_the_second(scripts, patch):
    folds = """
    import gc, os, torch, torch.distributed as dist
    dist.init_process_group("gloo")
    for fold in range(20):
        model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(1024, 1024))
        optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
        for _ in range(4):
            model(torch.randn(2, 1024)).square().mean().backward()
            optimizer.step()
        del model, optimizer
        gc.collect()
        if dist.get_rank() == 0:
            mib = int(open("/proc/self/statm").read().split()[1]) * os.sysconf("SC_PAGE_SIZE") >> 20
            print("fold", mib, len(os.listdir("/proc/self/task")), flush=True)
    """
    returns_memory = "import ctypes; ctypes.CDLL(None).mallopt(-3, 65536)"  # M_MMAP_THRESHOLD
    scripts.write(patch, returns_memory, folds)
    log = scripts.run("--set=compress.name=int4", ranks=2)
    _, second, *_, last = ([*map(int, each)] for each in re.findall(r"fold (\d+) (\d+)", log))
    print("MiB and threads:", second, last)
    # Keeping the exchanges would take at least 36 MiB.
    assert last[0] - second[0] < 12 and last[1] == second[1]


@pytest.mark.parametrize("is_static", [False, True])
def test_the_exchange_follows_the_buckets_of_ddp(scripts, is_static):
    parts = f"""
    from lockstep._run.compression import fsdp
    net = torch.nn.Sequential(*(torch.nn.Linear(64, 64, bias=False) for _ in range(4)))
    model = DDP(net, bucket_cap_mb=0.01, static_graph={is_static})
    [step() for _ in range(4)]
    print("parts:", len(fsdp._context.averages[-1].exchange.parts))
    """
    scripts.write(AS_ON_GPUS, DDP_SCRIPT.replace("DDP(net)", "None"), parts)
    assert "parts: 4" in scripts.run("--set=compress.name=int8", ranks=2)


def test_buckets_are_joined_for_many_ranks(scripts):
    scripts.write(
        """
        import torch
        from lockstep._base.compression_plan import CompressionPlan
        from lockstep._run.compression.device_exchange import _divide
        buckets = [{str(each): torch.empty(2048, 2048, device="meta")} for each in range(16)]
        print([len(list(_divide(CompressionPlan("int8", {}), buckets, ranks))) for ranks in (2, 64, 512)])
        """
    )
    assert "[16, 16, 2]" in scripts.run()
