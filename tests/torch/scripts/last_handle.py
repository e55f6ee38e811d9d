"""last_handle.py DEVICE: relies on the order of a group's asynchronous calls, as NCCL allows.

Each step has a large call, which Lockstep executes, and does not wait for its handle.
"""

import sys

import torch
import torch.distributed as dist

device = sys.argv[1]
dist.init_process_group("nccl" if device == "cuda" else "gloo")
rank, ranks = dist.get_rank(), dist.get_world_size()
if device == "cuda":
    torch.cuda.set_device(rank)
gather = getattr(dist, "all_gather_single", None) or dist.all_gather_into_tensor
weight = torch.nn.Parameter(torch.zeros(128, 128, device=device))
optimizer = torch.optim.SGD([weight], lr=0)
small = torch.ones(4, device=device)
ENDS = [lambda: dist.all_reduce(small, async_op=True).wait(), dist.barrier]
ENDS += [torch.cuda.synchronize] * (device == "cuda")
FIRST_CHECKED = 6  # until then, Gloo executes the large calls, and does not keep them in order
rounded = 0
for step in range(36):
    end = ENDS[step % len(ENDS)]
    values = torch.randn(ranks, 128, 128, generator=torch.Generator().manual_seed(step)).to(device)
    optimizer.zero_grad()
    (weight * values[rank]).sum().backward()
    handle = dist.all_reduce(weight.grad, async_op=True)
    end() if device == "cuda" else handle.wait()
    error = ((weight.grad - values.sum(0)).norm() / values.sum(0).norm()).item()
    assert error < 0.1, (step, error)
    rounded += error > 1e-4
    optimizer.step()

    values = torch.arange(ranks * 128 * 128.0, device=device).view_as(values) + 1
    own, whole = values[rank].clone(), torch.zeros(ranks * 128, 128, device=device)
    if device == "cuda":  # the gather reads what an earlier call writes
        earlier = dist.all_reduce(own, op=dist.ReduceOp.MAX, async_op=True)
        values = values.max(0).values.expand_as(values)
    handle = gather(whole, own, async_op=True)
    end() if step >= FIRST_CHECKED else handle.wait()
    assert torch.equal(whole.view_as(values), values), step
assert rounded > 10, rounded
