"""drawn_sums.py NAME FIRST COUNT [DEVICE]: trains COUNT drawn scripts, each in its own group.

A script mixes sums of gradients with sums of other values, through drawn routes. It saves, for each
sum of its last steps, what it held, its result and the exact result. The weights follow the exact
gradients, so all runs sum the same values.
"""

import functools
import os
import random
import sys

import torch
import torch.distributed as dist
import torch.distributed._functional_collectives as functional
import torch.nn.functional as F

STEPS, CHECKED = 28, 8  # the exchange has its own bits before the checked steps
name, first, count, device = sys.argv[1], int(sys.argv[2]), int(sys.argv[3]), (*sys.argv, "cpu")[4]
dist.init_process_group("nccl" if device == "cuda" else "gloo")
rank, ranks = dist.get_rank(), dist.get_world_size()
if device == "cuda":
    torch.cuda.set_device(rank)
reduce_scatter = getattr(dist, "reduce_scatter_single", None) or dist.reduce_scatter_tensor


def hidden_copy(target, source):
    """Writes as a compiled kernel does, unseen by the dispatcher."""
    with torch.utils._python_dispatch._disable_current_modes():
        target.data.copy_(source)


@functools.cache
def compiled(function):
    return torch.compile(function, backend="aot_eager", dynamic=True)


def halve_into(target, source):
    target.copy_(source * 0.5)


def joined(tensors):
    return torch.cat([each.reshape(-1) for each in tensors])


def into_views(tensors, buffer):
    for view, each in zip(buffer.split([each.numel() for each in tensors]), tensors):
        view.view_as(each).copy_(each)
    return buffer


def through(write):
    return lambda tensors, buffer: (write(buffer, joined(tensors)), buffer)[1]


# Each takes some tensors and a buffer of their size that other sums use too.
ROUTES = {
    "cat": lambda tensors, _: joined(tensors),
    "views": into_views,
    "cast": lambda tensors, _: joined([each.to(torch.bfloat16) for each in tensors]),
    "scaled": lambda tensors, buffer: into_views(tensors, buffer).div_(3),
    "added": lambda tensors, buffer: buffer.zero_().add_(joined(tensors), alpha=2),
    "padded": lambda tensors, _: F.pad(joined(tensors), (0, 12 * 7)),
    "columns": lambda tensors, _: torch.cat([each.view(ranks, -1) for each in tensors], 1).view(-1),
    "foreach": lambda tensors, _: joined(torch._foreach_mul(tensors, 0.25)),
    "compiled": through(lambda *both: compiled(halve_into)(*both)),
    "hidden": through(hidden_copy),
}
UNTRACEABLE = ("hidden",)


def all_reduce(flat, group, **options):
    work = dist.all_reduce(flat, group=group, **options)
    return flat, work


def future(flat, group):
    return dist.all_reduce(flat, group=group, async_op=True).get_future().wait()[0], None


def scattered(flat, group, **options):
    part = flat.new_empty(len(flat) // ranks)
    return part, reduce_scatter(part, flat, group=group, **options)


def listed(flat, group):
    part = flat.new_empty(len(flat) // ranks)
    return part, dist.reduce_scatter(part, list(flat.chunk(ranks)), group=group)


def coalesced(flat, group):
    with dist._coalescing_manager(group):
        for each in flat.chunk(2):
            dist.all_reduce(each, group=group)
    return flat, None


def summed(flat, group):
    return functional.all_reduce(flat, "sum", group) + 0, None


def waited(result):
    return functional.wait_tensor(result) + 0, None


SUMS = {
    "all_reduce": all_reduce,
    "async": functools.partial(all_reduce, async_op=True),
    "average": functools.partial(all_reduce, op=dist.ReduceOp.AVG),
    "future": future,
    "coalesced": coalesced,
    "functional": lambda flat, group: waited(functional.all_reduce(flat, "sum", group)),
    "compiled": lambda flat, group: compiled(summed)(flat, group),
    "scatter": scattered,
    "async scatter": functools.partial(scattered, async_op=True),
    "listed": listed,
    "functional scatter": lambda flat, group: waited(
        functional.reduce_scatter_tensor(flat, "sum", 0, group)
    ),
}
OTHERS = {
    "weights": lambda p, state: p.detach() * (1 + rank),
    "squares": lambda p, state: p.grad.square(),
    "product": lambda p, state: p.grad * p.detach(),
    "momentum": lambda p, state: state[p]["momentum_buffer"] + p.grad,
    "noise": lambda p, state: torch.randn(p.shape).to(device),
    "decayed": lambda p, state: p.grad.add(p.detach(), alpha=0.1),
}


def train(seed):
    draw, group = random.Random(seed), dist.new_group()
    torch.manual_seed(seed)
    net = torch.nn.Sequential(*(torch.nn.Linear(60, 60, bias=False) for _ in range(2))).to(device)
    parameters, buffer = list(net.parameters()), torch.zeros(2 * 60 * 60, device=device)
    optimizer = torch.optim.SGD(parameters, lr=0.01, momentum=0.9)
    for each in parameters:
        optimizer.state[each]["momentum_buffer"] = torch.ones_like(each)
    torch.manual_seed(seed * 100 + rank)
    # A sum has gradients in all steps, in none, in most, or until a late step.
    plans = [
        (draw.choice([*ROUTES]), draw.choice([*SUMS]), draw.choice([*OTHERS]), when)
        for when in ["always", *draw.choices(["always", "never", "mostly", "at first"], k=2)]
    ]
    draw.shuffle(plans)
    passes, records = draw.choice([1, 1, 2]), []
    for step in range(STEPS):
        optimizer.zero_grad()
        for _ in range(passes):
            x = torch.randn(8, 60).to(device)
            (net(x) - x).square().mean().backward()
        for route, how, other, when in plans:
            has_gradients = {
                "always": True,
                "never": False,
                "mostly": step != STEPS - 3,
                "at first": step < STEPS - 4,
            }[when]
            source = (lambda p, _: p.grad) if has_gradients else OTHERS[other]
            flat = ROUTES[route]([source(each, optimizer.state) for each in parameters], buffer)
            result, work = SUMS[how](flat, group)  # one line for all of them
            if work is not None:
                work.wait()
            if step >= STEPS - CHECKED:
                is_plain = when == "always" and route not in UNTRACEABLE
                label = f"{seed} {route} {how} {other} {when} {step}"
                records.append((label, has_gradients, is_plain, result.clone().cpu()))
        for each in parameters:
            each.grad = each.detach() * 0.1
        optimizer.step()
    return records


if os.environ.get("ROUND_EVERYTHING"):
    from lockstep._run.calls.survey import Segment, Survey

    Survey._declared = lambda _, key: [Segment(i, 0, n) for i, n in enumerate(key.sizes)]
torch.save([each for seed in range(first, first + count) for each in train(seed)], f"{name}.{rank}")
dist.destroy_process_group()
