"""Ordinary uses of torch.distributed, which know nothing of Lockstep: parallel.py OUTPUT
SCENARIO...

Each rank saves what the scenarios return to OUTPUT.RANK.
"""

import os
import sys
from datetime import timedelta

import torch
import torch.distributed as dist
from torch import nn
from torch.nn.parallel import DistributedDataParallel as DDP

backend = os.environ.get("BACKEND", "gloo")
device = torch.device("cuda:0" if backend == "nccl" else "cpu")
if backend == "nccl":  # ranks can share a GPU if NCCL takes them for different hosts
    os.environ.update(
        NCCL_HOSTID="host" + os.environ["RANK"], NCCL_SOCKET_IFNAME="lo", NCCL_IB_DISABLE="1"
    )
dist.init_process_group(backend, timeout=timedelta(minutes=5))
rank, size = dist.get_rank(), dist.get_world_size()


def network():
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(16, 67), nn.BatchNorm1d(67), nn.Tanh(), nn.Linear(67, 3)).to(
        device
    )


def train(model, steps=6, optimizer=None, inputs=lambda: torch.randn(8, 16)):
    optimizer = optimizer or torch.optim.SGD(model.parameters(), lr=0.1, momentum=0.9)
    torch.manual_seed(1 + rank)
    for _ in range(steps):
        model(inputs().to(device)).float().square().mean().backward()
        optimizer.step()
        optimizer.zero_grad()
    return [
        (each.full_tensor() if hasattr(each, "full_tensor") else each).detach().cpu()
        for each in model.parameters()
    ]


def environment():
    names = (
        "RANK LOCAL_RANK WORLD_SIZE LOCAL_WORLD_SIZE GROUP_RANK GROUP_WORLD_SIZE ROLE_RANK "
        "ROLE_WORLD_SIZE"
    )
    names += " TORCHELASTIC_RESTART_COUNT"
    same = (
        __name__ == "__main__"
        and sys.modules["__main__"].rank == rank
        and dist.is_torchelastic_launched()
    )
    return [int(os.environ[name]) for name in names.split()], same, dist.get_backend() == "gloo"


def reductions():
    results = []
    for count in (0, 1, 67, 100_003):
        for dtype in (torch.float32, torch.float64, torch.bfloat16, torch.int64, torch.uint8):
            for op in (dist.ReduceOp.SUM, dist.ReduceOp.MAX):
                results.append(((torch.arange(count) + rank) % 5).to(dtype))
                dist.all_reduce(results[-1], op)
    transposed = (torch.arange(6.0).view(2, 3) + rank).t()
    dist.all_reduce(transposed, async_op=True).wait()
    with torch.inference_mode():
        inferred = torch.ones(3) * rank
        dist.all_reduce(inferred)
    return results, transposed, inferred.clone()


def movements():
    mine, whole = torch.arange(3.0) + 10 * rank, torch.arange(2.0 * size) * (rank + 1)
    gathered, scattered, flags = (
        torch.empty(3 * size),
        torch.empty(2),
        torch.tensor([rank == 1, True]),
    )
    dist.all_gather_into_tensor(gathered, mine)
    dist.reduce_scatter_tensor(scattered, whole)
    dist.reduce_scatter_tensor(averaged := torch.empty(2), whole * size, dist.ReduceOp.AVG)
    dist.broadcast(flags, 1)
    exchanged = torch.empty(size * rank, 2)  # rank r gets r rows from everyone
    dist.all_to_all_single(
        exchanged, torch.randn(sum(range(size)), 2), [rank] * size, list(range(size))
    )
    objects, passed = [None] * size, torch.empty(3)
    dist.all_gather_object(objects, "x" * rank)
    for request in dist.isend(mine, (rank + 1) % size), dist.irecv(passed, (rank - 1) % size):
        request.wait()
    pair = dist.new_group([0, size - 1])
    if rank in (0, size - 1):
        dist.all_reduce(mine, group=pair)
    dist.monitored_barrier()
    dist.barrier()
    return (
        gathered,
        scattered,
        averaged,
        whole,
        flags,
        exchanged,
        list(map(len, objects)),
        passed,
        mine,
    )


def ddp():
    return train(DDP(network(), bucket_cap_mb=0.001))


def ddp_with_uneven_inputs():
    model = DDP(network())
    with model.join():
        train(model, steps=3 + rank)
    return [each.detach().cpu() for each in model.parameters()]


def ddp_with_sparse_gradients():
    torch.manual_seed(0)
    return train(DDP(nn.Embedding(9, 4, sparse=True)), inputs=lambda: torch.randint(9, (5,)))


def ddp_with_own_hook():
    from torch.distributed.algorithms.ddp_comm_hooks import powerSGD_hook

    model = DDP(network())
    state = powerSGD_hook.PowerSGDState(None, start_powerSGD_iter=2, min_compression_rate=0)
    model.register_comm_hook(state, powerSGD_hook.powerSGD_hook)
    return train(model)


def zero():
    from torch.distributed.optim import ZeroRedundancyOptimizer

    model = DDP(network())
    return train(
        model, optimizer=ZeroRedundancyOptimizer(model.parameters(), torch.optim.SGD, lr=0.1)
    )


def sharded(*shape):
    from torch.distributed.device_mesh import init_device_mesh
    from torch.distributed.fsdp import fully_shard

    model, mesh = (
        network(),
        init_device_mesh(device.type, shape, mesh_dim_names=("replicas", "shards")[-len(shape) :]),
    )
    for layer in model[0], model[3], model:
        fully_shard(layer, mesh=mesh)
    return model


def sharded_weights():
    return train(sharded(size))


def fsdp2():
    import torch.distributed.checkpoint as checkpoint

    weights = train(model := sharded(size))
    checkpoint.async_save(model.state_dict(), checkpoint_id=sys.argv[1] + "-checkpoint").result()
    checkpoint.load(state := sharded(size).state_dict(), checkpoint_id=sys.argv[1] + "-checkpoint")
    return weights, state["0.weight"].full_tensor().cpu()


def hsdp():
    return train(sharded(2, size // 2))


results = {}
for scenario in sys.argv[2:]:
    torch.manual_seed(rank)
    results[scenario] = globals()[scenario]()
torch.save(results, f"{sys.argv[1]}.{rank}")
print(f"served by {type(dist.group.WORLD._get_backend(device)).__name__}")
dist.destroy_process_group()
