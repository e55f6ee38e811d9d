"""DDP loops that would hang or part ways under a naive local SGD: relaxed.py DEVICE SCENARIO...

They know nothing of Lockstep. Each rank saves what the scenarios return to results.RANK.
"""

import copy
import math
import pickle
import sys

import torch
import torch.distributed as dist
from torch import nn
from torch.nn.parallel import DistributedDataParallel as DDP

device = sys.argv[1]
dist.init_process_group("nccl" if device == "cuda" else "gloo")
rank = dist.get_rank()
if device == "cuda":
    import simulated_gpu as gpu

    gpu.configure(order=gpu.DEFERRED)
    torch.cuda.set_device(rank)
torch.manual_seed(99)
VALIDATION = torch.randn(32, 40).to(device)


def start(*middle, **options):
    torch.manual_seed(0)
    net = nn.Sequential(nn.Linear(40, 48), *middle, nn.Tanh(), nn.Linear(48, 40)).to(device)
    torch.manual_seed(1 + rank)
    return DDP(net, **options), torch.optim.SGD(net.parameters(), lr=0.3, momentum=0.5)


def loss_of(model, x=None):
    x = torch.randn(8, 40).to(device) if x is None else x
    return (model(x) - x).square().mean()


def train(model, optimizer, steps):
    for _ in range(steps):
        optimizer.zero_grad()
        loss_of(model).backward()
        optimizer.step()


def state(model):
    return [each.to("cpu", copy=True) for each in model.state_dict().values()]


def validate(model):
    """Each rank evaluates all samples, and trusts that the others get the same."""
    model.eval()
    with torch.no_grad():
        loss = loss_of(model.module, VALIDATION).item()
    model.train()
    return loss


def infinity():
    """GradScaler finds Inf on one rank, once at each place in the period."""
    model, optimizer = start()
    scaler, scales = torch.amp.GradScaler(device), []
    for step in range(22):
        optimizer.zero_grad()
        loss = loss_of(model)
        scaler.scale(loss * (math.inf if step % 5 == 1 and rank == step % 4 else 1)).backward()
        scaler.step(optimizer)
        scaler.update()
        dist.all_reduce(loss.detach())
        scales.append(scaler.get_scale())
    assert scales[-1] == scales[0] / 2**5 and validate(model) < 1
    return scales, state(model)


def skipped_steps():
    """The second group skips steps, as for a large gradient norm, and then logs its loss."""
    model, optimizer = start()
    for step in range(20):
        optimizer.zero_grad()
        (loss := loss_of(model)).backward()
        if rank < 2 or step % 3:
            optimizer.step()
        dist.all_reduce(loss.detach())
    return validate(model), state(model)


def early_stopping():
    model, optimizer = start()
    plateau = torch.optim.lr_scheduler.ReduceLROnPlateau(optimizer, patience=0, threshold=0.05)
    history = []
    while optimizer.param_groups[0]["lr"] > 0.01:
        train(model, optimizer, 3)
        history.append(validate(model))
        plateau.step(history[-1])
    assert len(set(history)) == len(history) > 2  # no evaluation has seen an old model
    return history, state(model)


def evaluation_without_eval():
    """Each group evaluates its own replica, and the save holds the mean of them."""
    model, optimizer = start()
    history = []
    for _ in range(3):
        train(model, optimizer, 3)
        with torch.no_grad():
            dist.all_reduce(loss := loss_of(model.module, VALIDATION))
        history.append(loss.item())
    mean = model.module[0].weight.detach() / dist.get_world_size()
    dist.all_reduce(mean)
    torch.testing.assert_close(state(model)[0], mean.cpu())
    return history, state(model)


def evaluation_on_one_rank():
    model, optimizer = start()
    for epoch in range(4):
        train(model, optimizer, 3)
        if rank == 0:
            validate(model)
        if epoch % 2:
            dist.barrier()
    return validate(model)


def accumulation():
    """Two half batches give the weights of one batch, with and without no_sync()."""
    model, optimizer = start()
    batches = torch.randn(2, 8, 40).to(device)
    (loss_of(model, batches.flatten(0, 1))).backward()
    whole = [each.grad.clone() for each in model.parameters()]
    for synchronises in False, True:
        optimizer.zero_grad()
        with torch.enable_grad() if synchronises else model.no_sync():
            (loss_of(model, batches[0]) / 2).backward()
        (loss_of(model, batches[1]) / 2).backward()
        torch.testing.assert_close([each.grad for each in model.parameters()], whole)
    for _ in range(9):
        optimizer.zero_grad()
        with model.no_sync():
            loss_of(model).backward()
        loss_of(model).backward()
        optimizer.step()
    return validate(model), state(model)


def batch_norm():
    model, optimizer = start(nn.BatchNorm1d(48), find_unused_parameters=True)
    train(model, optimizer, 7)
    assert b"lockstep" not in pickle.dumps(copy.deepcopy(model.module).cpu())
    model.cpu().eval()  # as before an export
    return state(model)


def two_optimizers():
    model, _ = start()
    optimizers = [torch.optim.SGD(model.module[each].parameters(), lr=0.3) for each in (0, 2)]
    equal = []
    for _ in range(12):
        model.zero_grad()
        loss_of(model).backward()
        for each in optimizers:
            each.step()
        sums = [None] * dist.get_world_size()
        dist.all_gather_object(sums, [each.sum().item() for each in state(model)])
        equal.append(sums[0] == sums[-1])
    assert 2 <= sum(equal) <= 3  # once per period, and then in all parameters
    return equal


def loaded_weights():
    """Loaded weights are evaluated as they are, and momentum does not repeat the jump to them."""
    model, optimizer = start()
    initial = copy.deepcopy(model.state_dict())
    first = validate(model)
    train(model, optimizer, 18)
    model.load_state_dict(initial)
    assert math.isclose(validate(model), first, rel_tol=1e-5)
    train(model, torch.optim.SGD(model.parameters(), lr=0), 9)
    torch.testing.assert_close(model.state_dict(), initial, rtol=1e-5, atol=1e-6)


def uneven_inputs():
    """This can only hang, because join() broadcasts the weights."""
    model, optimizer = start(nn.BatchNorm1d(48))
    with model.join():
        train(model, optimizer, 5 + 2 * rank)


def host_waits():
    """Returns the waits of each step of two periods, between the checks at powers of 2."""
    model, optimizer = start(nn.BatchNorm1d(48))
    batches = torch.randn(28, 8, 40).to(device)
    waits = []
    for x in batches:
        before = gpu.counters()
        optimizer.zero_grad()
        loss_of(model, x).backward()
        optimizer.step()
        waits.append(gpu.counters(before)["host_waits"])
    return waits[20:]


def sync_batch_norm():
    """The simulated GPU lacks the layer's kernels, so a stand-in averages the input's mean."""

    def normalise(x, weight, bias, mean, variance, epsilon, momentum, group, size):
        mean.copy_(x.detach().mean(0))
        dist.all_reduce(mean, dist.ReduceOp.AVG, group)
        return x * weight + bias

    nn.modules.batchnorm.sync_batch_norm.apply = normalise
    net = nn.Sequential(nn.SyncBatchNorm(40)).to(device)
    model, optimizer = DDP(net), torch.optim.SGD(net.parameters(), lr=0.01)
    for _ in range(2):
        model(torch.full((8, 40), float(rank), device=device)).sum().backward()
        optimizer.step()
    assert net[0].running_mean[0].item() == rank // 2 * 2 + 0.5
    assert copy.deepcopy(net)[0].running_mean[0].item() == 1.5


def save_on_rank_0():
    model, optimizer = start()
    train(model, optimizer, 3)
    own = model.module[0].weight.detach().clone()
    saved = state(model) if rank == 0 else None
    dist.barrier()
    dist.all_reduce(own, dist.ReduceOp.AVG)
    torch.testing.assert_close((saved or state(model))[0], own.cpu())


torch.save({name: globals()[name]() for name in sys.argv[2:]}, f"results.{rank}")
dist.destroy_process_group()
