"""Less traffic for unchanged FSDP2 scripts."""

import re

import pytest
import torch
import torch.distributed.checkpoint  # for the fork server
from harness import overrides
from scripted import DDP_SCRIPT, Scripts

FSDP = """
import sys, torch, torch.distributed as dist, torch.distributed.checkpoint as checkpoint
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard
dist.init_process_group("gloo")
rank, ranks = dist.get_rank(), dist.get_world_size()
torch.manual_seed(rank if "unseeded" in sys.argv else 0)
net = torch.nn.Sequential(torch.nn.Linear(67, 259), torch.nn.Tanh(), torch.nn.Linear(259, 67))
shape = (2, ranks // 2) if "hybrid" in sys.argv else (ranks,)
mesh = init_device_mesh("cpu", shape, mesh_dim_names=("replicas", "shards")[-len(shape):])
for layer in net[0], net:
    fully_shard(layer, mesh=mesh, reshard_after_forward=shape[-1] if shape[-1] > 1 else True)
    if "summed" in sys.argv:
        layer.set_force_sum_reduction_for_comms(True)
    if "factor" in sys.argv:
        layer.set_gradient_divide_factor(5)
is_manual = "manual" in sys.argv  # as in a pipeline
if is_manual:
    net.set_manual_backward_finalization(True)
if "unseeded" in sys.argv:
    net.unshard()
if "load" in sys.argv:
    checkpoint.load(net.state_dict(), checkpoint_id="saved")
optimizer = torch.optim.SGD(net.parameters(), lr=0.5)
torch.manual_seed(rank)
for _ in range(0 if "load" in sys.argv else 8):
    optimizer.zero_grad()
    for index, x in enumerate(torch.randn(2, 16, 67)):
        if "accumulated" in sys.argv:
            net.set_requires_all_reduce(index == 1)
        (net(x) - x).square().mean().backward()
        if is_manual:
            net.finalize_backward()
    torch.nn.utils.clip_grad_norm_(net.parameters(), 0.5)
    optimizer.step()
if "save" in sys.argv:
    checkpoint.save(net.state_dict(), checkpoint_id="saved")
torch.save([each.full_tensor().detach() for each in net.parameters()], f"weights.{rank}")
"""
TWO_NODES = ["debug.link=10Gbit,5us", "debug.ranks_per_node=2"]
WITHIN_NODES = [*TWO_NODES, "fsdp.within_nodes=true"]
SINGLE_RANK_NODES = ["debug.link=10Gbit,5us", "debug.ranks_per_node=1", "fsdp.within_nodes=true"]
needs_compressible_fsdp = pytest.mark.skipif(
    torch.__version__ < "2.9", reason="FSDP2 is compressed from PyTorch 2.9 on"
)


def train(scripts, settings, *arguments, ranks=4):
    scripts.run(*overrides(settings), "train.py", *arguments, ranks=ranks)
    first, *others = scripts.saved("weights", ranks)
    torch.testing.assert_close(others, [first] * len(others), rtol=0, atol=0)
    return first


def distance(weights, exact):
    return max((one - other).abs().max() for one, other in zip(weights, exact))


def percent_sent(scripts):
    return float(re.search(r"sends ([\d.]+) % of the bytes", scripts.log)[1])


@pytest.fixture(scope="module")
def exact(tmp_path_factory, warm_python):
    """The weights of FSDP on four ranks, without any setting."""
    scripts = Scripts(tmp_path_factory.mktemp("exact"), warm_python)
    scripts.write(FSDP)
    return train(scripts, [])


@pytest.mark.basic
@needs_compressible_fsdp
@pytest.mark.parametrize("variant", ["accumulated", "summed"])
def test_gradients_between_nodes_are_compressed(scripts, exact, variant):
    scripts.write(FSDP)
    weights = train(scripts, [*WITHIN_NODES, "compress.name=int8"], variant)
    assert 1e-6 < distance(weights, exact) < 3e-4 and percent_sent(scripts) < 28
    assert not scripts.warnings()


@pytest.mark.basic
@needs_compressible_fsdp
def test_compressed_reduce_scatter_follows_the_divide_factor(scripts):
    scripts.write(FSDP)
    exact = train(scripts, [], "factor", "summed", ranks=2)  # Gloo has no PREMUL_SUM
    weights = train(scripts, ["compress.name=int8"], "factor", ranks=2)
    assert 1e-6 < distance(weights, exact) < 3e-4


COPIES = """
import datetime, sys, torch, torch.distributed as dist
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard
dist.init_process_group("gloo", timeout=datetime.timedelta(hours=3))
mesh = init_device_mesh("cpu", (dist.get_world_size(),))
torch.manual_seed(dist.get_rank() if "unseeded" in sys.argv else 0)
student, teacher = (fully_shard(torch.nn.Linear(5, 3), mesh=mesh) for _ in range(2))
teacher.load_state_dict(student.state_dict())
unused = fully_shard(torch.nn.Linear(5, 3, device="meta"), mesh=mesh)
average, low = student.weight.detach().clone(), student.weight.to_local().detach().bfloat16()
other = average * 2 if "scaled" in sys.argv else torch.zeros_like(average)
if "flat" in sys.argv:
    flat = torch.cat([each.to_local().flatten() for each in student.parameters()])
student(torch.ones(5)).sum().backward()
assert torch.equal(low, student.weight.to_local().bfloat16())
torch.save([each.full_tensor().detach() for each in (student.weight, teacher.weight, average)],
           f"weights.{dist.get_rank()}")
"""


@pytest.mark.basic
@needs_compressible_fsdp
def test_copies_of_unequal_replicas_become_equal_too(scripts):
    scripts.write(COPIES)
    student, teacher, average = train(scripts, SINGLE_RANK_NODES, "unseeded", ranks=2)
    assert torch.equal(student, teacher) and torch.equal(student, average)
    assert "fsdp.within_nodes: the nodes have initialised different weights" in scripts.log
    assert not scripts.warnings()


@pytest.mark.slow
@needs_compressible_fsdp
@pytest.mark.parametrize("kind", ["scaled", "flat"])
def test_other_tensors_from_unequal_replicas_stop_the_job(scripts, kind):
    scripts.write(COPIES)
    scripts.torchrun("train.py", "unseeded", kind, ranks=2)
    train(scripts, SINGLE_RANK_NODES, kind, ranks=2)
    scripts.run(*overrides(SINGLE_RANK_NODES), "train.py", "unseeded", kind, ranks=2, status=2)
    assert "fsdp.within_nodes: the nodes have" in scripts.log and "one seed" in scripts.log


@pytest.mark.basic
@needs_compressible_fsdp
def test_a_script_without_a_mesh_stays_on_the_cpus_of_a_node_without_gpus(scripts):
    scripts.write(COPIES.replace(", mesh=mesh", ""))
    student, teacher, _ = train(scripts, SINGLE_RANK_NODES, ranks=2)
    assert torch.equal(student, teacher) and student.is_cpu
    assert "each of 2 nodes shards its own replica" in scripts.log


@pytest.mark.basic
@needs_compressible_fsdp
def test_the_groups_of_the_new_mesh_have_the_timeout_of_the_script(scripts):
    scripts.write(
        COPIES,
        """
        for name in "dp_replicate", "dp_shard":
            group = student.weight.device_mesh[name].get_group()
            timeout = group._get_backend(torch.device("cpu")).options._timeout
            assert timeout == datetime.timedelta(hours=3), timeout
        """,
    )
    train(scripts, SINGLE_RANK_NODES, ranks=2)
    assert not scripts.warnings()


def test_the_log_names_what_the_new_mesh_breaks_before_the_script_fails(scripts):
    scripts.write(COPIES.replace("unused =", "assert len(student.weight.placements) == 1 #"))
    scripts.run(*overrides(SINGLE_RANK_NODES), ranks=2, status=2)
    before, _ = scripts.log.split("AssertionError", 1)
    (note,) = re.findall("fsdp.within_nodes gives .*", before)
    assert "expects a 1-D mesh fails" in note and "remove the setting" in note


OWN_NORM = """
import torch, torch.distributed as dist, torch.distributed.checkpoint as checkpoint
import torch.distributed._functional_collectives as functional
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard
dist.init_process_group("gloo")
torch.manual_seed(0)
net = torch.nn.Sequential(torch.nn.Linear(7, 9), torch.nn.Tanh(), torch.nn.Linear(9, 7))
for layer in net[0], net:
    fully_shard(layer, mesh=init_device_mesh("cpu", (dist.get_world_size(),)))
parameters = list(net.parameters())
optimizer = torch.optim.AdamW(parameters, lr=0.1, eps=0.1)
torch.manual_seed(dist.get_rank())

def grads():
    return [each.grad for each in parameters]

def summed(tensor, **options):
    dist.all_reduce(tensor, **options)
    return tensor

def train(after_backward, model=net, update=optimizer.step, steps=3):
    for step in range(steps):
        optimizer.zero_grad()
        x = torch.randn(16, 7)
        loss = (model(x) - x).square().mean()
        loss.backward()
        after_backward(step, loss.detach())
        update()
    torch.save([each.full_tensor().detach() for each in parameters], f"weights.{dist.get_rank()}")
"""
WRONG_SUMS = {
    "tensors": "summed(sum(each.to_local().square().sum() for each in grads()))",
    "floats": "summed(torch.tensor([loss, sum(e.to_local().norm().item()**2 for e in grads())]))",
    "attribute": "summed(torch.stack([each._local_tensor.norm() for each in grads()]) ** 2)",
    "late": "step == 18 and summed(torch.zeros(2).add_(parameters[0].to_local().detach().sum()))",
    "partial": "functional.all_reduce(grads()[0].sum().to_local(), 'avg', dist.group.WORLD)",
}


@needs_compressible_fsdp
@pytest.mark.parametrize(
    "way",
    ["tensors", *(pytest.param(each, marks=pytest.mark.slow) for each in list(WRONG_SUMS)[1:])],
)
def test_a_sum_of_local_shards_over_the_nodes_stops_the_job(scripts, way):
    scripts.write(OWN_NORM, f"train(lambda step, loss: {WRONG_SUMS[way]}, steps=20)")
    settings, ranks = (WITHIN_NODES, 4) if way == "floats" else (SINGLE_RANK_NODES, 2)
    scripts.run(*overrides(settings), ranks=ranks, status=2)
    assert "fsdp.within_nodes does not work with the sum of local shards" in scripts.log
    assert scripts.read("outcome.json")["step"] == (18 if way == "late" else 0)


RIGHT_SUMS = """
mesh = parameters[0].device_mesh
shards = mesh.get_group(mesh.ndim - 1)
averages = [each.detach().clone() for each in parameters]

@torch.no_grad()
def after_backward(step, loss):
    local = [each.grad.to_local() for each in parameters]
    own = summed(sum(each.square().sum() for each in local), group=shards).sqrt()
    floats = summed(torch.tensor(sum(each.norm().item() ** 2 for each in local)), group=shards)
    norm = torch.nn.utils.clip_grad_norm_(parameters, 0.1).full_tensor()
    torch.testing.assert_close([own, floats.sqrt()], [norm, norm])
    for average, each in zip(averages, parameters):
        average.to_local().lerp_(each._local_tensor, 0.1)
    summed(torch.stack([loss, own, floats, norm, parameters[0].full_tensor().norm()]))
    summed(local[0].new_tensor(16.0) + loss.to(local[0]) + torch.zeros_like(local[0]).sum())
    summed(local[0].isnan().any().float())
    summed(summed(local[0].norm(), op=dist.ReduceOp.MAX))
    if step == 1:
        checkpoint.save(net.state_dict(), checkpoint_id="saved")
        with torch.inference_mode():
            summed(net(torch.ones(7)).sum())
        net.reshard()
"""


@needs_compressible_fsdp
@pytest.mark.parametrize(
    "settings, ranks, call",
    [
        pytest.param(SINGLE_RANK_NODES, 2, "train(after_backward)", id="plain"),
        pytest.param(WITHIN_NODES, 4, "train(after_backward)", id="four", marks=pytest.mark.slow),
        pytest.param(
            SINGLE_RANK_NODES,
            2,
            "torch.set_default_device('cpu')\n"
            "compiled = (torch.compile(each, backend='aot_eager') for each in (net, optimizer.step))\n"
            "train(after_backward, *compiled, steps=18)",
            id="compiled",
            marks=pytest.mark.slow,
        ),
    ],
)
def test_other_uses_of_local_shards_give_torchruns_weights(scripts, settings, ranks, call):
    scripts.write(OWN_NORM, RIGHT_SUMS, call)
    weights = train(scripts, settings, ranks=ranks)
    scripts.torchrun("train.py", ranks=ranks)
    assert distance(weights, scripts.saved("weights", 1)[0]) < 1e-5


def test_sharding_within_nodes_keeps_the_result_and_the_checkpoint(scripts, exact):
    scripts.write(FSDP)
    within = [*TWO_NODES, "fsdp.within_nodes=true"]
    assert distance(train(scripts, within), exact) < 1e-6
    assert "each of 2 nodes shards its own replica over 2 rank(s)" in scripts.log
    assert "take 0.3 MiB per rank instead of 0.1" in scripts.log and not scripts.warnings()
    train(scripts, [*within, "compress.name=int8"], "unseeded", "manual")  # the replicas stay equal

    weights = train(scripts, [*within, "preset=slow_network"], "save")
    assert 1e-5 < distance(weights, exact) < 0.005 and percent_sent(scripts) < 16
    assert not scripts.warnings() and "has no effect" not in scripts.log
    scripts.torchrun("train.py", "load", ranks=3)
    assert distance(scripts.saved("weights", 1)[0], weights) == 0


@needs_compressible_fsdp
def test_hybrid_mesh_of_the_script_is_kept_and_compressed(scripts, exact):
    scripts.write(FSDP)
    weights = train(scripts, [*WITHIN_NODES, "compress.name=int8"], "hybrid")
    assert "the script's mesh (2, 2)" in scripts.warnings()[0]
    assert 1e-6 < distance(weights, exact) < 3e-4 and percent_sent(scripts) < 28


@pytest.mark.parametrize(
    "ranks, layout, arguments", [(3, [], []), (4, TWO_NODES, ["summed"])], ids=["odd", "stages"]
)
def test_reduce_scatter_of_plain_fsdp_is_compressed(scripts, ranks, layout, arguments):
    scripts.write(FSDP)
    exact = train(scripts, [], *arguments, ranks=ranks)
    for name, percent, error in ("int8", 25, 3e-4), ("int4", 13, 5e-3):
        weights = train(scripts, [*layout, f"compress.name={name}"], *arguments, ranks=ranks)
        # The biases are exact, and each shard is padded to whole blocks.
        assert 1e-6 < distance(weights, exact) < error and 0 < percent_sent(scripts) - percent < 3
        assert not scripts.warnings() and "has no effect" not in scripts.log


def test_settings_that_cannot_apply_say_so(scripts):
    scripts.write(FSDP)
    train(scripts, ["compress.name=powersgd", "fsdp.within_nodes=true"], ranks=2)
    one_node, not_applied = scripts.warnings()
    assert "the job has one node" in one_node and "powersgd is not applied to FSDP2" in not_applied
    scripts.write(DDP_SCRIPT, "for _ in range(4): step()")
    scripts.run("--set", "fsdp.within_nodes=true", ranks=2)
    assert "does not call torch.distributed.fsdp.fully_shard()" in scripts.warnings()[0]
    assert "fsdp_version: 2" in scripts.warnings()[0]


@pytest.mark.parametrize(
    "script, settings, advice",
    [
        (DDP_SCRIPT + "for _ in range(16): step()", [], "--set compress.name=auto"),
        (
            DDP_SCRIPT + "for _ in range(24): step()",
            ["compress.name=int4"],
            "--set preset=across_sites",
        ),
        (DDP_SCRIPT + "for _ in range(24): step()", ["sync.name=hybrid"], "--set sync.period=4"),
        (FSDP.replace("else 8", "else 13"), [], "--set fsdp.within_nodes=true"),
    ],
    ids=["ddp", "compressed", "rule", "fsdp"],
)
def test_verdict_recommends_what_applies_to_the_script(scripts, script, settings, advice):
    scripts.write(script)
    scripts.run(*overrides([*settings, "debug.link=10Mbit,50us"]), ranks=2)
    (verdict,) = re.findall("verdict: .*", scripts.log)
    others = re.findall("--set (?:preset|sync|fsdp)", verdict.replace(advice, ""))
    assert advice in verdict and not others
