"""What a script's gradients keep under compression: zeros, small values, and accumulated sums."""

import itertools
import os
import random
import re
import sys
from unittest import mock

import pytest
import torch
from conftest import PROGRAM, launch
from harness import overrides
from scripted import DDP_SCRIPT
from test_run_audit import AS_ON_GPUS, CLIMBS, needs_fsdp
from test_run_auto import ALLOWS_TWO_BITS

sys.path.insert(0, str(PROGRAM.parent / "share/lockstep/python"))
from lockstep._base.audit.optimizers import kinds_of  # noqa: E402
from lockstep._run.compression.ranks import plan_stages  # noqa: E402
from lockstep._run.distributed import backend, nccl_sockets  # noqa: E402

# distribute() returns the model and its optimizer on a route. whole() is a tensor of all shards.
ROUTES = """
import contextlib, copy, sys, torch, torch.distributed as dist, lockstep
from torch import nn
dist.init_process_group("gloo")
route, rank, ranks = sys.argv[1], dist.get_rank(), dist.get_world_size()
torch.manual_seed(0)
whole = lambda each: each.full_tensor() if hasattr(each, "full_tensor") else each

def distribute(net, rate):
    model = nn.parallel.DistributedDataParallel(net) if route == "ddp" else net
    if route in ("fsdp", "hsdp"):
        from torch.distributed.device_mesh import init_device_mesh
        from torch.distributed.fsdp import fully_shard
        shape, names = ((ranks,), None) if route == "fsdp" else ((ranks, 1), ("copies", "shards"))
        fully_shard(net, mesh=init_device_mesh("cpu", shape, mesh_dim_names=names))
    optimizer = torch.optim.Adam(net.parameters(), lr=rate)
    if route == "loop":
        lockstep.init()
        optimizer = lockstep.DistributedOptimizer(optimizer, net.named_parameters())
    return model, optimizer
"""
ZEROS = """
class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.table, self.masked, self.pruned = nn.Embedding(3001, 8), nn.Linear(8, 257), nn.Linear(257, 8)
    def forward(self, ids, step):
        x = nn.functional.linear(self.table(ids), self.masked.weight * mask, self.masked.bias).tanh()
        return nn.functional.linear(x, self.pruned.weight * (later if step >= 30 else 1), self.pruned.bias)
mask, later = torch.rand(257, 8) > 0.01, torch.rand(8, 257) > 0.02
net = Net()
start, used = copy.deepcopy(net), torch.zeros(3001, dtype=torch.bool)
model, optimizer = distribute(net, 0.01)
for step in range(45):
    ids = torch.randint(3001, (ranks, 16))
    used[ids] = True
    optimizer.zero_grad()
    (model(ids[rank], step) - ids[rank, :, None].sin()).square().mean().backward()
    optimizer.step()
moved = [whole(a) != b for a, b in zip(net.parameters(), start.parameters())]
pruned = whole(net.pruned.weight.grad)[~later]
print("moved", moved[0][~used].sum().item(), moved[1][~mask].sum().item(), pruned.count_nonzero().item())
assert moved[0][used].any(1).float().mean() > 0.95 and moved[1][mask].all()
"""
SMALL_ROW = """
teacher, weights = torch.randn(32, 64) / 32**0.5, torch.ones(64)
weights[13] = 1e-4
net = nn.Linear(32, 64, bias=False)
twin = copy.deepcopy(net)
model, optimizer = distribute(net, 0.01)
optimizers = optimizer, torch.optim.Adam(twin.parameters())
for step in range(150):
    x = torch.randn(ranks, 32, 32)
    y = x @ teacher + 0.3 * torch.randn(ranks, 32, 64)
    for each, own, x, y in (model, optimizers[0], x[rank], y[rank]), (twin, optimizers[1], x, y):
        own.param_groups[0]["lr"] = 0.015 * (1 - step / 150)
        own.zero_grad()
        ((each(x) - y).square() * weights).mean().backward()
        own.step()
errors = [(each.weight[13] - teacher[:, 13]).square().sum() for each in (net, twin)]
assert errors[0] < 2 * errors[1], errors
"""
# Between its passes, the script may change the gradients in any way. A twin does the same exactly.
ACCUMULATES = """
net = nn.Sequential(nn.Linear(64, 96), nn.Tanh(), nn.Linear(96, 64))
twin = copy.deepcopy(net)
model, optimizer = distribute(net, 0)

@contextlib.contextmanager
def no_sync():
    if route == "hsdp":
        net.set_requires_gradient_sync(False)
    with model.no_sync() if route == "ddp" else contextlib.nullcontext():
        yield
    if route == "hsdp":
        net.set_requires_gradient_sync(True)

def error(passes=8, syncs=True, first=1, between=lambda gradient: None):
    optimizer.zero_grad(), twin.zero_grad()
    for index in range(passes):
        x, factor = torch.randn(ranks, 8, 64), first if index == 0 else 1
        with contextlib.nullcontext() if syncs or index == passes - 1 else no_sync():
            (factor * (model(x[rank]) - x[rank] - 0.5).square().mean()).backward()
        (factor * (twin(x) - x - 0.5).square().mean()).backward()
        for each in (*net.parameters(), *twin.parameters()) if index == 0 else ():
            between(each.grad)
    if first != float("inf"):
        optimizer.step()
    exact = twin[0].weight.grad
    return ((whole(net[0].weight.grad) - exact).square().sum() / exact.square().sum()).item()

mean = lambda **options: sum(error(**options) for _ in range(4)) / 4
mean()
found = dict(
    synced=mean(),
    clipped=mean(first=100, between=lambda each: each.mul_(0.01)),
    spike=mean(first=1e9, between=lambda each: each.data.zero_()),
    nan=mean(first=float("nan"), between=lambda each: each.zero_()),
    skipped=mean(syncs=False),
)
print("errors", found)
assert 0.01 < found["skipped"] and max(found.values()) < 1.25 * found["skipped"]
assert not error(first=float("inf")) < float("inf"), "a loss scaler must see an overflow"
"""
ALL_ROUTES = [
    ("ddp", ""),
    ("ddp", AS_ON_GPUS),
    ("loop", ""),
    pytest.param("fsdp", "", marks=needs_fsdp),
]
IDS = "ddp", "device", "loop", "fsdp"


@pytest.mark.parametrize("route, patch", ALL_ROUTES, ids=IDS)
def test_zeros_stay_zero(scripts, route, patch):
    scripts.write(patch, CLIMBS, ROUTES, ZEROS)
    log = scripts.run("--set=compress.name=auto", "train.py", route, ranks=3)
    assert re.findall(r"moved (.*)", log) == ["0 0 0"] * 3 and "noise" not in log
    assert scripts.read("summary.json")["compression_levels"][-1][1] in ("int4", "int2")


def test_the_format_with_feedback_moves_zeros_and_says_so(scripts):
    scripts.write(ROUTES, ZEROS)
    settings = overrides(["compress.name=int4", "compress.int4.feedback=true"])
    log = scripts.run(*settings, "train.py", "ddp", ranks=2)
    assert re.search(r"moved [1-9]\d* [1-9]\d* [1-9]", log) and "int4 can add noise" in log


@pytest.mark.parametrize("route, patch", ALL_ROUTES[:3], ids=IDS[:3])
def test_one_small_row_learns_through_all_changes_of_level(scripts, route, patch):
    scripts.write(patch, ALLOWS_TWO_BITS, CLIMBS, ROUTES, SMALL_ROW)
    scripts.run("--set=compress.name=auto", "train.py", route, ranks=2)
    levels = scripts.read("summary.json")["compression_levels"]
    assert [name for _, name in levels][-3:] == ["int8", "int4", "int2"]


@pytest.mark.parametrize("route, patch", ALL_ROUTES[:3], ids=IDS[:3])
def test_a_change_of_level_does_not_fill_the_running_rms_again(scripts, route, patch):
    forced = """
    from lockstep._base.auto_compression import Choice
    Choice._decide = lambda self, *_: ("int8" if self.steps < 15 else "int4", 0, 1, False)
    """
    errors = """
    net = nn.Linear(64, 64, bias=False)
    model, optimizer = distribute(net, 1e-3)
    for step in range(17):
        x, y = torch.randn(64, 64) * torch.logspace(0, -6, 64), torch.randn(64, 64)
        exact = y.T @ x
        optimizer.zero_grad()
        (model(x) * y).sum().backward()
        optimizer.step()
    error = (net.weight.grad - exact).norm(dim=0) / exact.norm(dim=0)
    assert 0.03 < error.median() and error.max() < 0.5, error
    """
    scripts.write(patch, forced, ROUTES, errors)
    scripts.run("--set=compress.name=auto", "train.py", route, ranks=2)


@pytest.mark.parametrize(
    "route, patch", [*ALL_ROUTES[:2], pytest.param("hsdp", "", marks=needs_fsdp)]
)
def test_accumulation_is_no_worse_than_with_no_sync(scripts, route, patch):
    scripts.write(patch, ROUTES, ACCUMULATES)
    scripts.run("--set=compress.name=int2", "train.py", route, ranks=3 if patch else 2)


def test_accumulation_without_increments_is_worse(scripts):
    without = """
    from lockstep._run.compression.accumulation import Increments
    Increments.subtract = lambda *_: None
    """
    scripts.write(without, ROUTES, ACCUMULATES)
    log = scripts.run("--set=compress.name=int2", "train.py", "ddp", ranks=2, status=2)
    assert float(re.search(r"'synced': ([\d.]+)", log)[1]) > 0.25


def test_stages_bring_each_chunk_from_each_host_to_its_owner_once():
    draw = random.Random(0)
    for _ in range(300):
        hosts = [draw.choice("abcd"[: draw.randint(1, 4)]) for _ in range(draw.randint(1, 13))]
        plans = [plan_stages(hosts, rank) for rank in range(len(hosts))]
        held = [[[rank] for _ in hosts] for rank in range(len(hosts))]  # the terms of each chunk
        crossings = 0
        for stages in zip(*(stages for _, stages in plans)):
            sent = {}
            for rank, stage in enumerate(stages):
                chunks = iter(held[rank])
                for target, count in stage.targets.items():
                    sent[rank, target] = [*itertools.islice(chunks, count)]
                    crossings += count * (hosts[rank] != hosts[target])
            held = [
                [sum(each, []) for each in zip(*(sent.pop((peer, rank)) for peer in stage.sources))]
                for rank, stage in enumerate(stages)
            ]
            assert not sent
        assert all(sorted(terms) == [*range(len(hosts))] for (terms,) in held)
        assert all(
            owners[last.chunks[0]] == rank for rank, (owners, (*_, last)) in enumerate(plans)
        )
        assert crossings == len(hosts) * (len(set(hosts)) - 1)


@pytest.mark.parametrize("route", ["ddp", pytest.param("fsdp", marks=needs_fsdp)])
def test_unequal_hosts_sum_within_each_host_first(scripts, route):
    compares = """
    from lockstep._run.distributed.context import Context
    Context.nodes = lambda _: list("abaa")
    net = nn.Linear(128, 257, bias=False)
    twin = copy.deepcopy(net)
    model, optimizer = distribute(net, 0)
    for step in range(14):
        x = torch.randn(ranks, 64, 128)
        optimizer.zero_grad(), twin.zero_grad()
        model(x[rank]).square().mean().backward(), twin(x).square().mean().backward()
        optimizer.step()
        assert (whole(net.weight.grad) - twin.weight.grad).norm() < 0.25 * twin.weight.grad.norm()
        if step == 12:
            from lockstep._run.compression import fsdp
            counts = fsdp._context.averages[0].ranks
            before = counts.sent_off_node
    sent = torch.tensor(counts.sent_off_node - before)
    dist.all_reduce(sent)
    print(f"the link carries {sent / twin.weight.nbytes:.3f}")
    """
    scripts.write(AS_ON_GPUS, ROUTES, compares)
    log = scripts.run("--set=compress.name=int4", "train.py", route, ranks=4)
    share = float(re.search(r"the link carries (\S+)", log)[1])
    assert 0.12 < share / (2 if route == "ddp" else 1) < 0.14  # an all-reduce crosses it both ways


@pytest.mark.parametrize("patch", ["", AS_ON_GPUS], ids=["library", "device"])
def test_buckets_are_joined_on_a_distant_link(scripts, patch):
    parts = """
    from lockstep._run.compression import fsdp
    net = nn.Sequential(*(nn.Linear(512, 512, bias=False) for _ in range(7)))
    model = nn.parallel.DistributedDataParallel(net, bucket_cap_mb=0.5)
    for _ in range(5):
        model(torch.randn(2, 512)).sum().backward()
    exchange = fsdp._context.averages[-1].exchange
    print("parts:", len(getattr(exchange, "parts", None) or exchange.exchange.buckets))
    """
    scripts.write(patch, ROUTES, parts)
    settings = "compress.name=auto", "debug.link=100Mbit,25ms"
    assert "parts: 1" in scripts.run(*overrides(settings), "train.py", "ddp", ranks=2)


def test_a_repeated_command_keeps_the_levels_until_it_completes(scripts):
    scripts.write(CLIMBS, DDP_SCRIPT, "[step() for _ in range(8)]", "sys.exit(int(sys.argv[1]))")
    command = [PROGRAM, "run", "--python", scripts.python, "--set=compress.name=auto", "train.py"]
    logs = [launch([*command, code], scripts.path, ranks=2, status=code) for code in (75, 75, 0, 0)]
    assert ["auto starts from int4" in each for each in logs] == [False, True, True, False]


def test_master_weights_are_made_equal_after_a_failure(scripts):
    (scripts.path / "mine.py").write_text("""
import torch.distributed as dist
class Unequal:
    def compress(self, tensor): return tensor.half(), None
    def decompress(self, payload, _): return payload.float()
    def aggregate(self, tensors): return tensors[dist.get_rank()] * len(tensors)
""")
    masters = """
    net = nn.Linear(64, 64, bias=False).bfloat16()
    model, master = nn.parallel.DistributedDataParallel(net), net.weight.detach().float().requires_grad_()
    local = torch.full((64, 64), float(rank), requires_grad=True)
    optimizer = torch.optim.Adam([local, master], lr=0.01)
    for step in range(12):
        net.zero_grad()
        model(torch.randn(ranks, 16, 64)[rank].bfloat16()).square().mean().backward()
        master.grad = net.weight.grad.float()
        optimizer.step()
        net.weight.data.copy_(master)
    assert (local == rank).all()
    torch.save(master, f"master.{rank}")
    """
    scripts.write(ROUTES, masters)
    assert "is turned off" in scripts.run(
        "--set=compress.name=mine.py:Unequal", "train.py", "ddp", ranks=2
    )
    assert torch.equal(*scripts.saved("master", 2))


def test_optimizers_of_known_libraries_are_elementwise_also_inside_wrappers():
    weights = [torch.zeros(4, 4, requires_grad=True) for _ in range(2)]

    def made(name, module, **attributes):
        def step(self):
            pass

        step.__module__ = module
        optimizer = type(name, (torch.optim.Optimizer,), {"step": step})(weights, {})
        vars(optimizer).update(attributes)
        return optimizer

    adams = [torch.optim.AdamW([each]) for each in weights]
    for name, module in (
        ("AdamW8bit", "bitsandbytes.optim.optimizer"),
        ("FusedAdam", "apex.optimizers.fused_adam"),
        ("DeepSpeedCPUAdam", "deepspeed.ops.adam.cpu_adam"),
        ("AdamW4bit", "torchao.optim.adam"),
    ):
        assert kinds_of(made(name, module)) == {name: True}
    assert kinds_of(type("Own", (torch.optim.SGD,), {})(weights, lr=1)) == {"Own": True}
    assert kinds_of(made("Container", "train", optimizers=adams)) == {"AdamW": True}
    muon = made("MuonWithAuxAdam", "deepspeed.runtime.zero.muon.muon_optimizer")
    assert kinds_of(made("Lookahead", "timm", base=muon)) == {"MuonWithAuxAdam": False}
    assert kinds_of(made("Muon", "train", inner=adams)) == {"Muon": False}
    assert kinds_of(made("Mine", "train", for_biases=adams[0])) == {"Mine": False}


@pytest.mark.parametrize(
    "hosts, cores, given, expected",
    [
        ("aa", 8, {}, ""),
        ("ab", 2, {}, "NCHANNELS_PER_NET_PEER=2"),
        ("aabb", 8, {}, "NSOCKS_PERTHREAD=4 SOCKET_NTHREADS=2"),
        ("aabb", 8, {"NCCL_SOCKET_NTHREADS": "1"}, "SOCKET_NTHREADS=1"),
        ("ab", 8, {"NCCL_CONF_FILE": __file__}, f"CONF_FILE={__file__}"),
    ],
)
def test_nccl_gets_socket_defaults_unless_the_user_has_chosen(hosts, cores, given, expected):
    with (
        mock.patch.dict(os.environ, given, clear=True),
        mock.patch.multiple(os, sched_getaffinity=lambda _: range(cores)),
        mock.patch.multiple(nccl_sockets, TUNED_VENDORS=set()),
    ):
        nccl_sockets.set_defaults(hosts)
        assert " ".join(f"{key[5:]}={os.environ[key]}" for key in sorted(os.environ)) == expected


@pytest.mark.parametrize(
    "hosts, uses_store, settings, has_fabric, expected",
    [
        ("ab", False, {"run.deadline_s": "9", "compress.name": "auto"}, False, False),
        ("aa", True, {}, True, False),
        ("ab", False, {}, True, True),
        ("aabb", False, {}, False, True),
        ("ab", True, {"allreduce.name": "ring"}, False, True),
    ],
)
def test_gloo_keeps_the_groups_that_lockstep_would_not_make_faster(
    hosts, uses_store, settings, has_fabric, expected
):
    groups = mock.Mock(hosts=hosts, **{"world.allgather_object": lambda _: [has_fabric] * 2})
    options = mock.Mock(settings=settings, uses_store=uses_store)
    assert backend._gains_over_gloo(options, groups) == expected
