"""drawn_gathers.py FIRST COUNT [DEVICE]: draws COUNT sequences of gathers and broadcasts.

Every rank can compute what every other one sends, so it compares the bits of each result with
those. A sequence changes its sizes, its order, its types, its group, the size of the pieces and the
memory for copies, which differs between the ranks. On GPUs, sudden changes overflow the messages.
"""

import ctypes
import os
import random
import sys

import torch
import torch.distributed as dist
import torch.distributed._functional_collectives as functional
from lockstep._run.calls import budget, delivery, gathers

first, count, device = int(sys.argv[1]), int(sys.argv[2]), (*sys.argv, "cpu")[3]
dist.init_process_group("nccl" if device == "cuda" else "gloo")
rank, ranks = dist.get_rank(), dist.get_world_size()
if device == "cuda":
    torch.cuda.set_device(rank)
gather = getattr(dist, "all_gather_single", None) or dist.all_gather_into_tensor
TYPES = torch.bfloat16, torch.float16, torch.float32, torch.float64, torch.int64, torch.uint8
memberships = [list(range(ranks)), [0, ranks - 1], list(range(1, ranks))][: 3 if ranks > 2 else 1]
groups = [(members, dist.new_group(members)) for members in memberships]
weight = torch.nn.Parameter(torch.ones(1, device=device))
optimizer = torch.optim.SGD([weight], lr=0)
deliveries, create = [], delivery.Delivery.__init__
delivery.Delivery.__init__ = lambda self, *others: (deliveries.append(self), create(self, *others))[
    1
]
limits, slots = dict(host=1 << 30, gpu=1 << 30), set()
budget.Budget.total_bytes = lambda *_: limits["host"]
budget.Budget.gpu_bytes = lambda *_: limits["gpu"]
gathers.AGREEMENT_PERIOD = 2


def changed(data, draw):
    """Returns random bytes, which include NaN and -0, after a drawn kind of change."""
    share = draw.choice([0, 0, 0.001, 0.2, 1])
    flips = torch.randint(draw.choice([2, 256]), data.shape, dtype=torch.uint8)
    return data ^ flips * (torch.rand(data.shape) < share)


def call(how, parts, members, group, root):
    """Returns the results, what they should be, and a Work or None."""
    own = parts[members.index(rank)].clone().to(device)
    whole, expected = own.new_zeros(len(members) * len(own)), torch.cat(parts)
    if how == "broadcast" or (how == "strided" and device == "cuda"):  # NCCL refuses strides
        return own, parts[root], dist.broadcast(own, members[root], group, async_op=True)
    if how == "strided":
        own = own[: len(own) // 2 * 2].view(2, -1).t()
        expected = parts[root][: own.numel()].view(2, -1).t()
        return own, expected, dist.broadcast(own, members[root], group)
    if how == "buffers":
        tensors = [each.clone() for each in own.chunk(3)]
        dist._broadcast_coalesced(group, tensors, 1 << 20, root)
        return torch.cat(tensors), parts[root], None
    if how == "list":
        return whole, expected, dist.all_gather([*whole.chunk(len(members))], own, group)
    if how == "in place":
        own = whole.chunk(len(members))[members.index(rank)].copy_(own)
    if how == "functional":
        return functional.wait_tensor(functional.all_gather_tensor(own, 0, group)), expected, None
    return whole, expected, gather(whole, own, group, async_op=how != "blocking")


def run(seed):
    draw = random.Random(seed)
    torch.manual_seed(seed)
    ways = "broadcast", "strided", "buffers", "list", "in place", "functional", "blocking", "async"
    tensors = []
    for _ in range(draw.randint(1, 4)):
        dtype, (members, group) = draw.choice(TYPES), draw.choice(groups)
        size = draw.choice([8, 8200, 8200, 8 * 1031, 65536 + 24])
        data = torch.randint(256, (len(members), size), dtype=torch.uint8)
        root = draw.randrange(len(members))
        tensors.append([data, dtype, draw.choice(ways), members, group, root])
    delivery.STAGE_BYTES[device] = draw.choice([1 << 16, 1 << 24])
    host = [draw.choice([0, 60000, *[1 << 30] * 12]) for _ in range(ranks)]
    gpu = [draw.choice([0, 20000, 1 << 30, 1 << 30]) for _ in range(ranks)]
    limits.update(host=host[rank], gpu=gpu[rank])
    for _ in range(draw.choice([3, 10, 10])):
        for each in deliveries:
            for size, is_on_gpu, address in each.copies.usage().slots:
                slots.add((size, is_on_gpu, address))
                if os.environ.get("DAMAGE") and not is_on_gpu:
                    ctypes.c_uint8.from_address(address + (seed + rank) % size).value ^= 1
        draw.shuffle(tensors)
        pending = []
        for tensor in tensors + tensors[: draw.randint(0, 2)]:
            tensor[0] = changed(tensor[0], draw)
            data, dtype, how, members, group, root = tensor
            if rank in members:
                parts = [each.clone().view(dtype) for each in data]
                pending.append((how, *call(how, parts, members, group, root)))
        for how, result, expected, work in pending:
            if work is not None:
                work.wait()
            bits = (each.cpu().contiguous().view(torch.uint8) for each in (result, expected))
            assert torch.equal(*bits), f"seed {seed}: {how}"
        optimizer.step()


for seed in range(first, first + count):
    run(seed)
if rank == 0:
    repairs, spilled = (
        sum(getattr(e, name) for e in deliveries) for name in ("repairs", "spilled")
    )
    print(f"equal in {count} sequences, with {len(slots)} slots and {repairs} repairs")
    print(f"{sum(each[1] for each in slots)} slots on the GPU, and {spilled} spilled bytes")
dist.destroy_process_group()
