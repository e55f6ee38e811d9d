"""Run by test_own_loop.py on every rank: own_loop_checks.py DEVICE EXAMPLE.

Most checks run one loop twice: with Lockstep on this rank's data, and in plain PyTorch on the data
of all ranks.
"""

import copy
import gc
import io
import runpy
import sys
import time
import warnings
from functools import partial

import pytest
import torch
from own_loop_support import (
    DEVICE,
    EXAMPLE,
    RANK,
    RANKS,
    assert_replicated,
    compare,
    data,
    loss,
    mlp,
    run_checks,
)
from torch import nn, optim
from torch.testing import assert_close

import lockstep as hvd

rejects = partial(pytest.raises, hvd.LockstepError)


def basic(wrap, ranks, edit=lambda model, optimizer: None):
    model = mlp()
    optimizer = optim.SGD(model.parameters(), 0.5, momentum=0.9)
    early = optim.lr_scheduler.LambdaLR(optimizer, lambda step: step / 4)  # starts at 0
    optimizer = wrap(optimizer)
    optimizer.load_state_dict(optimizer.state_dict())
    late = optim.lr_scheduler.ExponentialLR(optimizer, 0.9)
    for step, passes in enumerate([1, 1, 3, 2]):
        optimizer.zero_grad(set_to_none=step != 2)
        for index in range(passes):
            loss(model, step + 10 * index, ranks).backward()
        edit(model, optimizer)
        for each in optimizer, early, late:
            each.step()
    return model


def check_collectives():
    assert (hvd.local_rank(), hvd.local_size()) == (RANK, len(RANKS))
    for dtype in (
        torch.float32,
        torch.float64,
        torch.bfloat16,
        torch.complex64,
        torch.int8,
        torch.bool,
    ):
        for shape in (), (0, 2), (7, 1), (1009, 41):
            inputs = torch.stack([(9 * data(0, rank, shape)).round().to(dtype) for rank in RANKS])
            assert_close(hvd.allreduce(inputs[RANK].t(), op=hvd.Sum), inputs.sum(0).t())
            assert torch.equal(hvd.broadcast_(inputs[RANK].clone(), RANKS[-1]), inputs[-1])
        rows = [data(0, rank, (2 * rank, 3)).to(dtype) for rank in RANKS]
        assert torch.equal(hvd.allgather(rows[RANK]), torch.cat(rows))
    value = torch.tensor(float(RANK), device=DEVICE)
    assert hvd.allreduce(value.long(), name="x") == RANKS[-1] / 2 and hvd.allreduce(
        value, False
    ) == sum(RANKS)
    assert hvd.allreduce_(value) is value and value == RANKS[-1] / 2
    value.requires_grad_()
    (hvd.allgather(value).sum() * RANK + hvd.allreduce(value) + hvd.broadcast(value)).backward()
    assert value.grad == sum(RANKS) + 1 + (RANK == 0) * len(RANKS)


def check_broadcast_of_state():
    def trained(rank):
        torch.manual_seed(rank)
        model = mlp().append(nn.BatchNorm1d(32, device=DEVICE))
        model.register_buffer("mask", (data(0, rank, (9,)) > 0).expand(2, 9))
        model[0].requires_grad_(False)
        optimizer = optim.Adam(model.parameters(), 0.1 + rank)
        for step in range(rank):
            loss(model, step, [rank]).backward()
            optimizer.step()
        return model, optimizer

    (model, optimizer), root = trained(RANK), trained(RANKS[-1])
    hvd.broadcast_parameters(model.named_parameters(), 0)
    assert_replicated(model[0].weight)
    model, optimizer = trained(RANK)
    hvd.broadcast_parameters(model.state_dict(), root_rank=RANKS[-1])
    hvd.broadcast_optimizer_state(optimizer, root_rank=RANKS[-1])
    assert_close([model.state_dict(), optimizer.state_dict()], [each.state_dict() for each in root])


def check_errors():
    for name in "dgc", "onebit_adam", "zip":
        with rejects(match=f"'{name}'"):
            compare(basic, compression=name)
    with rejects(match="does not apply"):
        compare(basic, settings={"sync.name": "gossip"})
    with rejects(match="root rank 9"):
        hvd.broadcast_object(None, 9)
    mismatched = [
        lambda: hvd.allreduce(torch.zeros((2, 3) if RANK else (3, 2))),
        lambda: hvd.allreduce(torch.zeros(1), average=RANK == 0),
        lambda: hvd.broadcast(torch.zeros(1), RANK),
        lambda: hvd.barrier() if RANK else hvd.allgather(torch.zeros(1)),
        lambda: hvd.DistributedOptimizer(optim.SGD(nn.Linear(1, RANK + 1).parameters(), 1)).step(),
        lambda: compare(basic, compression="fp16" if RANK else "bf16"),
    ]
    for call in mismatched * (len(RANKS) > 1):
        with rejects(match="mismatched collectives"):
            call()


def check_algorithms():
    names = (
        "library shared ring:segment=100 recursive_doubling halving_doubling swing double_tree "
        "torus2d hierarchical"
    )
    for name in (names + " bruck one_shot two_shot" + " peer" * (DEVICE == "cpu")).split():
        compare(basic, algorithm=name)
    compare(basic, 1e-3, compression=hvd.Compression.fp16)
    if len(RANKS) > 1:
        with pytest.raises(AssertionError):
            compare(basic, op=hvd.Sum)


def check_clipping():
    sent = []

    def clip(model, optimizer):
        getattr(optimizer, "synchronize", int)()
        assert nn.utils.clip_grad_norm_(model.parameters(), 0.1) > 0.1
        sent.append(getattr(optimizer, "bytes_sent", None))

    compare(partial(basic, edit=clip), algorithm="ring")
    # Only the first step with 3 backward passes repeats its all-reduce.
    assert sent[:4] == [sent[0] * count for count in (1, 2, 4, 5)]
    with pytest.warns(UserWarning, match="synchronize"):
        compare(partial(basic, edit=lambda model, _: model[0].weight.grad.data.mul_(2)))


def check_every_edit_of_a_sent_gradient_is_applied():
    """Writes through .data leave no trace but the values, and these edits cancel in a sum of them
    or of their bits."""

    def loop(wrap, ranks, edit, dtype):
        model = nn.ParameterList(torch.zeros(size, dtype=dtype) for size in (4, 300, 4, 1)).to(
            DEVICE
        )
        optimizer = wrap(optim.SGD(model.parameters(), 0.25))
        slope = torch.tensor([1, 2, -3, 4] * 75, device=DEVICE)
        for step in range(12):
            optimizer.zero_grad()
            sum((each * slope[: len(each)]).sum().real for each in model).backward()
            if step >= 10:
                edit(model, ranks)
            optimizer.step()
        return model

    def swap(model, _):
        gradient = model[1].grad.data
        gradient[:4] = gradient[:4].roll(2)

    def negate_on_last_rank(model, ranks):
        model[0].grad.data.mul_(sum(-1 if rank == RANKS[-1] else 1 for rank in ranks) / len(ranks))

    for dtype in torch.float32, torch.bfloat16, torch.complex64:
        for edit in lambda model, _: model[2].grad.data.neg_(), swap:
            with pytest.warns(UserWarning, match="synchronize"):
                compare(partial(loop, edit=edit, dtype=dtype))
        # An edit that leaves the gradient unchanged causes no warning.
        compare(partial(loop, edit=lambda model, _: model[0].grad.data.mul_(1), dtype=dtype))
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        compare(partial(loop, edit=negate_on_last_rank, dtype=torch.float32))


def check_collectives_between_buckets():
    """Checks a loop in which the ranks start the buckets of two optimizers in opposite orders, and
    call a collective during backward."""

    def loop(wrap, ranks):
        both = nn.Sequential(mlp(), mlp())
        optimizers = [wrap(optim.SGD(each.parameters(), 0.1)) for each in both]
        for step in range(4):
            both.zero_grad()
            for model in both[:: -1 if RANK % 2 else 1]:
                loss(nn.Sequential(*model[:2], Averaged(), model[2]), step, ranks).backward()
            for each in optimizers:
                each.step()
        return both

    class Averaged(nn.Module):
        def forward(self, x):
            return x * hvd.allreduce(torch.ones(1, device=DEVICE, requires_grad=True))

    compare(loop)


def check_overlap():
    model = mlp()
    optimizer = hvd.DistributedOptimizer(optim.SGD(model.parameters(), 0.1), algorithm="ring")
    loss(model, 0, [RANK]).backward()
    optimizer.step()
    before, limit = optimizer.bytes_sent, time.monotonic() + 600

    def wait_for_traffic(_):
        while len(RANKS) > 1 and optimizer.bytes_sent == before:
            assert time.monotonic() < limit, "nothing was sent during backward"
            time.sleep(0.001)

    hidden = model[0](data(0, RANK))
    hidden.register_hook(wait_for_traffic)
    model[1:](hidden).sum().backward()
    optimizer.step()
    if RANK == 0:
        loss(model, 0, [RANK]).backward()  # buckets that the others never start
    optimizer.compression_state_dict()


class Unusual(nn.Module):
    def __init__(self):
        super().__init__()
        self.tied, self.twin, self.frozen, self.unused, self.branch = (
            nn.Linear(32, 32) for _ in range(5)
        )
        self.twin.weight = self.tied.weight
        self.frozen.requires_grad_(False)
        self.conv = nn.Conv2d(4, 3, 3).to(memory_format=torch.channels_last)
        dtypes = torch.bfloat16, torch.float64, torch.complex64, torch.complex128
        self.gains = nn.ParameterList(
            torch.randn(shape, dtype=each) / 4 for each in dtypes for shape in [(), (32,)]
        )
        self.table = nn.Embedding(9, 32, sparse=True)

    def forward(self, step, rank):
        x = self.twin(self.frozen(self.tied(data(step, rank))))
        if rank == step % 4 - 1:
            x = self.branch(x)
        if rank != step:
            x = x + self.table(torch.tensor([rank, step] * 4, device=DEVICE))
        return (
            self.conv(x.view(1, 4, 8, 8)).square().mean()
            + sum((x * g).abs().square().mean() for g in self.gains[2:])
            + (self.gains[0] * self.gains[1] * x.detach()).mean()
        )


def check_unusual_parameters():
    def loop(wrap, ranks):
        model = Unusual().to(DEVICE)
        first = [
            each
            for name, each in model.named_parameters()
            if not name.startswith(("table", "conv"))
        ]
        dense = wrap(optim.SGD(first, 0.1, momentum=0.5, weight_decay=0.1))
        sparse = wrap(optim.SparseAdam(model.table.parameters(), 0.01, eps=1e-4))
        for step in range(7):
            model.frozen.requires_grad_(step in (3, 4))
            if step == 2:
                dense.add_param_group({"params": model.conv.parameters(), "lr": 0.05})
            model.zero_grad()
            (sum(model(step, rank) for rank in ranks) / len(ranks)).backward()
            hvd.allreduce(data(0, 0))  # while the ranks have started different buckets
            dense.step()
            sparse.step()
            assert model.unused.weight.grad is None
        return model

    compare(loop)
    compare(loop, 1e-3, compression="fp16:feedback=true")


def check_closure_in_double_precision():
    def loop(wrap, ranks):
        model = mlp().double()
        optimizer = wrap(optim.LBFGS(model.parameters(), max_iter=5, line_search_fn="strong_wolfe"))

        def closure():
            model.zero_grad()
            value = loss(lambda x: model(x.double()), 0, ranks)
            value.backward()
            return value

        assert optimizer.step(closure) > optimizer.step(closure=closure)
        return model

    compare(loop, 1e-11)


def check_gan():
    def loop(wrap, ranks):
        both = generator, critic = nn.Sequential(mlp(), mlp())
        optimizers = [wrap(optim.SGD(each.parameters(), 0.1)) for each in both]
        for step in range(6):
            critic.zero_grad()
            loss(critic, step, ranks).backward()
            loss(lambda x: -critic(generator(x).detach()), step, ranks).backward()
            optimizers[1].step()
            if step != 3:
                generator.zero_grad()
                loss(both, step, ranks).backward()
                optimizers[0].step()
        return both

    compare(loop)


def check_grad_scaler():
    def loop(wrap, ranks, horovod=False, unscale=False):
        model, scaler = mlp(), torch.amp.GradScaler(DEVICE, 64)
        optimizer = wrap(optim.SGD(model.parameters(), 0.1))
        for step in range(4):
            model.zero_grad()
            overflow = torch.inf if step == 1 and 0 in ranks else 0
            scaler.scale(loss(model, step, ranks) + model[0].weight[0, 0] * overflow).backward()
            if horovod and isinstance(optimizer, hvd.DistributedOptimizer):
                optimizer.synchronize()
                scaler.unscale_(optimizer)
                with optimizer.skip_synchronize():
                    scaler.step(optimizer)
            else:
                if unscale:
                    scaler.unscale_(optimizer)
                scaler.step(optimizer)
            scaler.update()
        assert scaler.get_scale() == 32
        return model

    if hasattr(torch.amp, "GradScaler"):
        compare(loop)
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            compare(partial(loop, unscale=True))
        compare(partial(loop, horovod=True), 1e-3, compression="int8:feedback=true")


def check_compressors_learn_and_resume():
    def train(model, steps, state=None, **options):
        optimizer = hvd.DistributedOptimizer(
            optim.SGD(model.parameters(), 1), model.named_parameters(), **options
        )
        optimizer.load_compression_state_dict(state or {})
        for step in steps:
            optimizer.param_groups[0]["lr"] = 2 / (1 + step)
            optimizer.zero_grad()
            for _ in range(1 + step // 3):
                # The unbroken run cancels an all-reduce here, but the resumed run does not.
                loss(model, 0, [RANK]).backward()
            optimizer.step()
        file = io.BytesIO()
        torch.save(optimizer.compression_state_dict(), file)
        return torch.load(io.BytesIO(file.getvalue()), weights_only=True), optimizer.bytes_sent

    torch.manual_seed(0)
    start, dense_bytes = mlp(), None
    # The biases are frozen, because they would learn without compression.
    start[0].bias.requires_grad = start[2].bias.requires_grad = False
    names = (
        "none bf16 fp16 int8 int4 qsgd natural ef_sign topk shared_topk random_k shared_grid "
        "sign_vote powersgd:rank=2"
    )
    for name in names.split():
        unbroken, resumed = copy.deepcopy(start), copy.deepcopy(start)
        train(unbroken, range(5), compression=name)
        state, sent = train(resumed, range(3), compression=name)
        forgetful = copy.deepcopy(resumed)
        train(resumed, (3, 4), state, compression=name)
        assert torch.equal(resumed[0].weight, unbroken[0].weight), name
        assert loss(unbroken, 0, RANKS) < 0.9 * loss(start, 0, RANKS), name
        assert not dense_bytes or sent < dense_bytes, name
        assert_replicated(unbroken[0].weight)
        dense_bytes = dense_bytes or sent
    train(forgetful, (3, 4), compression=name)
    assert not torch.equal(forgetful[0].weight, unbroken[0].weight)


def check_error_feedback_loses_nothing():
    """Once zero gradients have flushed the residuals, the weights are those of uncompressed SGD."""

    def loop(wrap, ranks):
        model = mlp()
        optimizer = wrap(optim.SGD([model[0].weight], 1))
        for step, rate in enumerate([1, 0.1, 0, 0.5, 0.2, 0.7] + [0.3] * 5):
            if step == 4:
                optimizer.add_param_group({"params": [model[2].weight], "lr": 0})
            optimizer.zero_grad()
            if step != 3:
                slope = sum(data(step, rank, (48, 32)) for rank in ranks) * (step < 6) / len(ranks)
                (model[0].weight * slope).sum().backward()
            optimizer.param_groups[0]["lr"] = rate
            optimizer.step()
        return model

    compare(loop, compression="topk:density=0.25")
    with pytest.raises(AssertionError):
        compare(loop, compression="topk:density=0.25,feedback=false")


def check_forked_workers():
    gc.collect()  # a worker must not free CUDA tensors
    loader = torch.utils.data.DataLoader(
        range(3),
        num_workers=1,
        multiprocessing_context="fork",
        collate_fn=lambda x: x[0] + hvd.rank(),
    )
    assert [hvd.broadcast_object(each) for each in loader] == [0, 1, 2]


def check_example():
    if len(RANKS) == 2:
        sys.argv[1:] = ["--device", DEVICE]
        samples = runpy.run_path(EXAMPLE)["samples"]
        assert abs(samples.mean() - 2) < 0.4 and 0.1 < samples.std() < 1


run_checks(globals())
