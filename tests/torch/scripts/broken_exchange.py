"""broken_exchange.py DEVICE ROUTE...: breaks a working exchange in several ways. The audit must
find each within 20 steps, after which the gradients are exact and the replicas are equal."""

import copy
import os
import sys

import torch
import torch.distributed as dist
from torch import nn

import lockstep
from lockstep._base.exchange import Exchange
from lockstep._run.compression import reduce_scatter
from lockstep._run.compression.device_exchange import DeviceExchange

device, *routes = sys.argv[1:]
if device == "cuda" and "SIMULATED_GPU_BUILD" not in os.environ:  # the ranks share one GPU
    os.environ.update(NCCL_HOSTID="host" + os.environ["RANK"], NCCL_SOCKET_IFNAME="lo")
dist.init_process_group("nccl" if device == "cuda" else "gloo")
rank, ranks = dist.get_rank(), dist.get_world_size()
if device == "cuda":
    torch.cuda.set_device(rank % torch.cuda.device_count())
WORKING_STEPS, LIMIT = 15, 20  # the fault begins just after an audit


def keep_half_local(result, own, earlier):
    result.view(-1)[result.numel() // 2 :] = own.reshape(-1)[result.numel() // 2 :]


FAULTS = {
    "none": lambda result, own, earlier: None,
    "half stays local": keep_half_local,
    "a factor of two": lambda result, own, earlier: result.mul_(2),
    "shifted values": lambda result, own, earlier: result.copy_(result.roll(1, -1)),
    "an earlier step": lambda result, own, earlier: result.copy_(earlier),
    "zeros": lambda result, own, earlier: result.zero_(),
    "one rank rounds differently": lambda result, own, earlier: result.mul_(1 + 1e-6 * rank),
}
fault, earlier = FAULTS["none"], {}


def damaging(exchange, tensors_of):
    """Returns a stand-in for a function, which damages one of the matrices that it has averaged."""

    def stand_in(*arguments, **options):
        result, own = tensors_of(*arguments, **options)
        own = None if own is None else own.clone()
        exchange(*arguments, **options)
        if own is not None:
            right = result.clone()
            fault(result, own, earlier.get("result", right))
            earlier["result"] = right

    return stand_in


def last_matrix(exchange, gradients, *others, complete=True):
    is_lossy = getattr(exchange, "compresses", True)
    is_complete = others != (False,) and complete
    return [gradients["2.weight"] if is_complete and is_lossy else None] * 2


def last_shard(operations, state, ranks, inputs, outputs, factor):
    return outputs[-1], inputs[-1][rank]


Exchange.finish = damaging(Exchange.finish, last_matrix)
DeviceExchange.send = damaging(DeviceExchange.send, last_matrix)
reduce_scatter.reduce_scatter = damaging(reduce_scatter.reduce_scatter, last_shard)


def distribute(route, net):
    if route in ("fsdp", "hsdp"):
        from torch.distributed.device_mesh import init_device_mesh
        from torch.distributed.fsdp import fully_shard

        shape = (ranks,) if route == "fsdp" else (ranks, 1)
        fully_shard(
            net, mesh=init_device_mesh(device, shape, mesh_dim_names=tuple("rs")[-len(shape) :])
        )
    model = nn.parallel.DistributedDataParallel(net) if route == "ddp" else net
    optimizer = torch.optim.Adam(net.parameters(), lr=0.001)
    if route == "loop":
        lockstep.init()
        optimizer = lockstep.DistributedOptimizer(
            optimizer, net.named_parameters(), check_replicas=False
        )
    return model, optimizer


def whole(tensor):
    return (tensor.full_tensor() if hasattr(tensor, "full_tensor") else tensor).detach().cpu()


def check(route, name):
    global fault
    torch.manual_seed(0)
    reference = nn.Sequential(nn.Linear(48, 64), nn.Tanh(), nn.Linear(64, 48))
    net = copy.deepcopy(reference).to(device)
    model, optimizer = distribute(route, net)
    for step in range(WORKING_STEPS + LIMIT + 1):
        fault = FAULTS[name if WORKING_STEPS <= step < WORKING_STEPS + LIMIT else "none"]
        batches = torch.randn(ranks, 16, 48)
        if step == WORKING_STEPS + LIMIT:
            reference.load_state_dict({key: whole(each) for key, each in net.state_dict().items()})
        optimizer.zero_grad()
        x = batches[rank].to(device)
        (model(x) - x).square().mean().backward()
        optimizer.step()
    (reference(batches) - batches).square().mean().backward()
    error = (whole(net[2].weight.grad) - reference[2].weight.grad).norm() / reference[
        2
    ].weight.grad.norm()
    assert (error < 1e-4) == (name != "none"), (route, name, error)
    everyone = [None] * ranks
    dist.all_gather_object(everyone, [whole(each) for each in net.parameters()])
    torch.testing.assert_close(everyone, [everyone[0]] * ranks, rtol=0, atol=0)


for route in routes:
    # Without replicas, no two ranks decode the same values.
    for name in list(FAULTS)[: -1 if route == "fsdp" else None]:
        check(route, name)
        print(f"checked {route}: {name}", flush=True) if rank == 0 else None
