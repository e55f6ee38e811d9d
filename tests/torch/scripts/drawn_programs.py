"""drawn_programs.py NAME FIRST COUNT: runs COUNT drawn programs whose ranks differ.

A program has its own process groups, and repeats some calls in each step. Its ranks make them from
other lines, threads, classes and layouts, in other orders of the groups, and with messages in
between. All values are integers, so every order of an exact sum gives the same bits. For each call,
it saves whether all members had a gradient, a checksum of the result, and its error.
"""

import datetime
import random
import sys
import threading
import zlib
from typing import NamedTuple

import torch
import torch.distributed as dist

STEPS, SIDE = 22, 60  # the sums are compressed from about step 10 on
name, first, count = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
TIMEOUT = datetime.timedelta(seconds=120)
dist.init_process_group("gloo", timeout=TIMEOUT)
rank, ranks = dist.get_rank(), dist.get_world_size()
gather = getattr(dist, "all_gather_single", None) or dist.all_gather_into_tensor
reduce_scatter = getattr(dist, "reduce_scatter_single", None) or dist.reduce_scatter_tensor
PARTITIONS = {
    2: [[[0, 1]]],
    3: [[[0, 1, 2]], [[0, 2]], [[1, 2]]],
    4: [[[0, 1, 2, 3]], [[0, 1], [2, 3]], [[0, 2], [1, 3]], [[1, 2, 3]]],
}[ranks]
GRADIENTS = "gradient", "copied gradient", "scattered gradient"
OTHERS = "sum", "maximum", "gather", "broadcast", "strided broadcast", "all-to-all"


class Image(torch.Tensor):
    pass


class Plan(NamedTuple):
    kind: str
    axis: int  # the index of its partition of the ranks
    period: int  # in steps
    is_async: bool
    habits: list[str]  # by the position in the group
    impostor: tuple[int, int]  # the step in which the members from a position on have other values


def integers(*seed):
    """Two groups of one partition get the same values, as tensor-parallel replicas do."""
    generator = torch.Generator().manual_seed(hash(seed) % 2**32)
    return torch.randint(-999, 1000, (SIDE, SIDE), generator=generator).float()


def start(plan, own, group):
    """Returns the result of a call, and its Work or None."""
    options, size = {"group": group, "async_op": plan.is_async}, group.size()
    if plan.kind == "scattered gradient":
        part = torch.empty(SIDE // size, SIDE)
        return part, reduce_scatter(part, own, **options)
    if plan.kind == "gather":
        whole = torch.empty(size * SIDE, SIDE)
        return whole, gather(whole, own, **options)
    if plan.kind == "all-to-all":
        received = torch.empty(SIDE, SIDE)
        return received, dist.all_to_all_single(received, own, **options)
    if plan.kind.endswith("broadcast"):
        own = own.t() if plan.kind == "strided broadcast" else own
        return own, dist.broadcast(own, dist.get_global_rank(group, size - 1), **options)
    op = dist.ReduceOp.MAX if plan.kind == "maximum" else dist.ReduceOp.SUM
    return own, dist.all_reduce(own, op, **options)


def start_with_habit(plan, own, group):
    habit = plan.habits[group.rank()]
    if habit == "subclass":
        own = own.as_subclass(Image)
    if habit == "layout" and plan.kind == "gather":
        own = own.t().contiguous().t()
    if habit == "line":
        return start(plan, own, group)
    if habit == "thread":
        results = []
        thread = threading.Thread(target=lambda: results.append(start(plan, own, group)))
        thread.start()
        thread.join()
        return results[0]
    return start(plan, own, group)


def draw_plan(draw, axes):
    kind = draw.choice([*GRADIENTS, *GRADIENTS, *OTHERS])
    habits = draw.choices(["none", "none", "subclass", "layout", "line", "thread"], k=ranks)
    impostor = draw.randrange(STEPS - 6, STEPS + 6), draw.randrange(2)
    period = draw.choice([1, 1, 1, 1, 5])
    return Plan(kind, draw.randrange(axes), period, draw.random() < 0.7, habits, impostor)


def due_calls(step, plans, groups, draw):
    """Returns this rank's numbered plans in its own order, and whether the ranks form a pipeline.
    If no call blocks, the odd ranks may take the groups in the opposite order."""
    due = [each for each in enumerate(plans) if step % each[1].period == 0]
    is_async = all(plan.is_async for _, plan in due)
    is_pipeline, is_reversed = (draw.random() < 0.5 and is_async for _ in range(2))
    due.sort(key=lambda each: -each[1].axis if is_reversed and rank % 2 else each[1].axis)
    return [each for each in due if groups[each[1].axis] is not None], is_pipeline


def input_of(plan, step, group, gradient, other):
    is_genuine = step != plan.impostor[0] or group.rank() < plan.impostor[1]
    own = gradient if plan.kind in GRADIENTS and is_genuine else other
    return own.clone() if plan.kind == "copied gradient" else own


def error_of(result, group, *seed):
    """Returns the relative error of a sum of gradients, or of this rank's part of one."""
    total = sum(integers(*seed, each) for each in range(group.size()))
    truth = total if len(result) == SIDE else total.chunk(group.size())[group.rank()]
    return ((result - truth).norm() / truth.norm()).item()


def run_step(seed, step, plans, groups, weights, draw):
    due, is_pipeline = due_calls(step, plans, groups, draw)
    places = [0 if each is None else each.rank() for each in groups]
    values = [integers(seed, step, index, places[plan.axis]) for index, plan in enumerate(plans)]
    sum(map(torch.sum, map(torch.mul, weights, values))).backward()
    if is_pipeline and rank + 1 < ranks:  # this rank reaches its calls after the next one's
        dist.recv(torch.empty(1), rank + 1)
    started = []
    for index, plan in due:
        group, other = groups[plan.axis], integers(seed, step, -index - 2, places[plan.axis])
        own = input_of(plan, step, group, weights[index].grad, other)
        started.append((index, plan, *start_with_habit(plan, own, group)))
    if is_pipeline and rank > 0:
        dist.send(torch.ones(1), rank - 1)
    for index, plan, result, work in started:
        if work is not None:
            work.wait()
        result = result.as_subclass(torch.Tensor).contiguous()
        has_gradients = plan.kind in GRADIENTS and step != plan.impostor[0]
        error = error_of(result, groups[plan.axis], seed, step, index) if has_gradients else 0
        label = f"program {seed}, step {step}, call {index}: {plan.kind}"
        yield label, (has_gradients, zlib.crc32(result.numpy().tobytes()), error)


def new_group(partition):
    """Returns this rank's group, or None."""
    created = [(members, dist.new_group(members, TIMEOUT)) for members in partition]
    return next((group for members, group in created if rank in members), None)


def run(seed):
    draw = random.Random(seed)
    partitions = draw.choices(PARTITIONS, k=draw.randint(1, 2))
    groups = list(map(new_group, partitions))
    plans = [draw_plan(draw, len(groups)) for _ in range(draw.randint(1, 4))]
    weights = [torch.nn.Parameter(torch.zeros(SIDE, SIDE)) for _ in plans]
    optimizer, renewal = torch.optim.SGD(weights, lr=0), draw.randrange(4 * STEPS)
    for step in range(STEPS):
        optimizer.zero_grad()
        yield from run_step(seed, step, plans, groups, weights, draw)
        optimizer.step()
        if step == renewal:
            if groups[0] is not None:
                dist.destroy_process_group(groups[0])
            groups[0] = new_group(partitions[0])
    for group in filter(None, groups):
        dist.destroy_process_group(group)


results = {label: each for seed in range(first, first + count) for label, each in run(seed)}
torch.save(results, f"{name}.{rank}")
dist.destroy_process_group()
