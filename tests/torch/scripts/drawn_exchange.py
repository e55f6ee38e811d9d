"""drawn_exchange.py COMPRESSOR DEVICE FIRST COUNT: draws models and ways to distribute them, and
compares each gradient with that of one process, which has the data of all ranks."""

import contextlib
import copy
import random
import sys

import torch
import torch.distributed as dist
from torch import nn

from lockstep._run.compression import device_exchange

compressor, device = sys.argv[1:3]
# The relative error of Gaussian values after all roundings, with a margin of about 1.5.
BOUND = {"bf16": 0.01, "int8": 0.025, "int4": 0.45}[compressor]
REAL = [torch.float32, torch.float32, torch.bfloat16, torch.float16]
SHAPES = [
    (1,),
    (1031,),
    (3, 5),
    (0, 4),
    (67, 31),
    (64, 48),
    (2, 1201),
    (13, 11, 3, 3),
    (7, 6, 3, 3, 3),
]
STEPS = 5
dist.init_process_group("nccl" if device == "cuda" else "gloo")
rank, ranks = dist.get_rank(), dist.get_world_size()
if device == "cuda":
    torch.cuda.set_device(rank)


def drawn_parameter(draw, dtype, is_sharded):
    shape = draw.choice([each for each in SHAPES if all(each)] if is_sharded else [(), *SHAPES])
    values = torch.zeros(shape, dtype=dtype, device=device)
    layout = "contiguous" if is_sharded else draw.choice(["contiguous", "last", "reversed", "gaps"])
    if layout == "last" and len(shape) > 3:
        last = torch.channels_last if len(shape) == 4 else torch.channels_last_3d
        values = values.contiguous(memory_format=last)
    elif layout == "reversed" and len(shape) > 1:
        values = values.new_zeros(shape[::-1]).permute(*reversed(range(len(shape))))
    elif layout == "gaps" and shape:
        values = values.new_zeros(*shape, 2)[..., 0]
    return nn.Parameter(values)


class Layer(nn.Module):
    """Its gradients are Gaussian, with a scale for each parameter."""

    def __init__(self, draw, is_sharded, may_skip):
        super().__init__()
        common, self.scales = draw.choice(REAL), {}
        for name in "abcd":
            others = [*REAL, torch.float64, torch.complex64, torch.complex64, torch.complex128]
            dtype = common if is_sharded else draw.choice(others)
            setattr(self, name, drawn_parameter(draw, dtype, is_sharded))
            self.scales[name] = 10 ** (draw.uniform(-6, 6) / (3 if dtype == torch.float16 else 1))
        if draw.random() < 0.3:
            self.tied, self.scales["tied"] = self.a, self.scales["a"]
        if may_skip:
            del self.scales["b"]
        if draw.random() < 0.2:
            self.c.requires_grad_(False)

    def forward(self, seed):
        generator, loss = torch.Generator().manual_seed(seed), 0
        for name, scale in self.scales.items():
            weight = getattr(self, name)
            wide = torch.complex128 if weight.is_complex() else torch.float64
            slope = scale * torch.randn(weight.shape, generator=generator, dtype=wide)
            loss = loss + (weight.to(wide) * slope.to(weight.device)).real.sum()
        return loss


class Net(nn.Sequential):
    def forward(self, seed):
        return sum(layer(10 * seed + index) for index, layer in enumerate(self))


def with_fsdp(draw, net):
    from torch.distributed.device_mesh import init_device_mesh
    from torch.distributed.fsdp import fully_shard

    replicas = draw.choice([each for each in (1, 1, 2, ranks) if ranks % each == 0])
    shape = (ranks,) if replicas == 1 else (replicas, ranks // replicas)
    if shape not in meshes:
        meshes[shape] = init_device_mesh(device, shape, mesh_dim_names=tuple("rs")[-len(shape) :])
    for layer in *net, net:
        fully_shard(layer, mesh=meshes[shape])
    return net


def with_ddp(draw, net, may_skip):
    is_static = draw.random() < 0.25
    return nn.parallel.DistributedDataParallel(
        net,
        bucket_cap_mb=draw.choice([0.001, 0.02, 25]),
        gradient_as_bucket_view=draw.random() < 0.5,
        static_graph=is_static,
        find_unused_parameters=may_skip and not is_static,
    )


@contextlib.contextmanager
def without_sync(model):
    if hasattr(model, "no_sync"):
        with model.no_sync():
            yield
    else:
        model.set_requires_gradient_sync(False)
        yield
        model.set_requires_gradient_sync(True)


def compare(net, reference, passes):
    """Returns how many gradients show a loss."""
    lossy = 0
    for (name, each), expected in zip(net.named_parameters(), reference.parameters()):
        if expected.grad is None or not each.numel():
            assert each.grad is None or not each.grad.any(), name
            continue
        found = each.grad.full_tensor() if hasattr(each.grad, "full_tensor") else each.grad
        found = found.to("cpu", expected.dtype).contiguous()
        everyone = [None] * ranks
        dist.all_gather_object(everyone, found)
        assert all(other.equal(found) for other in everyone), f"the ranks differ in {name}"
        is_double = each.dtype in (torch.float64, torch.complex128)
        is_exact = is_double or each.ndim < 2 or each.numel() < 512
        rounding = 4 * torch.finfo(each.dtype).eps
        # A few values can cancel, so the error is relative to their expected size.
        size = max(expected.grad.norm(), reference.get_submodule(name[0]).scales[name[2:]])
        error = (found - expected.grad).norm() / size
        assert error <= (rounding + (0 if is_exact else BOUND)) * passes**0.5, (name, error)
        lossy += bool(error > rounding)
    return lossy


def check(seed):
    draw = random.Random(seed)
    is_sharded = draw.random() < 0.35 and torch.__version__ >= "2.9"
    may_skip, passes, defers = draw.random() < 0.3, draw.choice([1, 1, 3]), draw.random() < 0.5
    device_exchange.DEVICE_TYPES = {"cuda", draw.choice(["cpu", ""])}
    net = Net(*(Layer(draw, is_sharded, may_skip) for _ in range(draw.randint(1, 3))))
    reference = copy.deepcopy(net).cpu()
    for each in reference.parameters():
        each.data = each.data.to(torch.complex128 if each.is_complex() else torch.float64)
    model = with_fsdp(draw, net) if is_sharded else with_ddp(draw, net, may_skip)
    defers &= not getattr(model, "static_graph", False)  # PyTorch fails in that combination
    lossy = 0
    for step in range(STEPS):
        net.zero_grad(), reference.zero_grad()
        for index in range(passes):
            first = ((seed * STEPS + step) * passes + index) * ranks
            with without_sync(model) if defers and index < passes - 1 else contextlib.nullcontext():
                model(first + rank).backward()
            (sum(reference(first + each) for each in range(ranks)) / ranks).backward()
        lossy += compare(net, reference, passes)
    return lossy


meshes, first, count, lossy = {}, *map(int, sys.argv[3:5]), 0
for seed in range(first, first + count):
    print("draw", seed, flush=True) if rank == 0 else None
    lossy += bool(check(seed))
if rank == 0:
    print(f"{count} draws are right, {lossy} of them compressed")
