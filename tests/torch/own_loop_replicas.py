"""Run by test_own_loop.py on every rank, like own_loop_checks.py: SyncBatchNorm, and replicas that
differ."""

import contextlib
import warnings

import pytest
import torch
from own_loop_support import (
    DEVICE,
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


@contextlib.contextmanager
def warns(*texts):
    """Rank 0 must warn once for each of the texts, and no rank otherwise."""
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        yield
    found = [str(each.message) for each in caught if "check_replicas" in str(each.message)]
    assert len(found) == (0 if RANK else len(texts)) and all(
        a in b for a, b in zip(texts, found)
    ), found


def train(edit=lambda step, model, optimizer: None, steps=10, seed=0, **options):
    torch.manual_seed(seed)
    model = mlp()
    optimizer = optim.SGD(model.parameters(), 0.1, momentum=0.9)
    optimizer = hvd.DistributedOptimizer(optimizer, model.named_parameters(), **options)
    for step in range(steps):
        with torch.no_grad():
            edit(step, model, optimizer)
        optimizer.zero_grad()
        loss(model, step, [RANK]).backward()
        optimizer.step()
    return model[0].weight


def on_last_rank(when, change):
    return lambda step, model, optimizer: (
        change(model, optimizer) if (step, RANK) == (when, RANKS[-1]) else None
    )


def check_sync_batch_norm_layer():
    """The first rank has no samples, and the mean is far larger than the standard deviation."""
    cases = [
        (torch.float64, 1e6, 1e-7, {}),
        (torch.float32, 1e3, 2e-3, {"momentum": None}),
        (torch.float32, 0, 2e-5, {"affine": False, "track_running_stats": False}),
        (torch.bfloat16, 0, 0.05, {}),
    ]
    for dtype, offset, tolerance, options in cases:
        for layout in torch.contiguous_format, torch.channels_last:
            inputs = [
                (data(0, rank, (2 * rank, 3, 2, 5)).double() + offset + rank).to(dtype)
                for rank in RANKS
            ]
            slopes = [data(1, rank, each.shape).to(dtype) for rank, each in enumerate(inputs)]
            ours = hvd.SyncBatchNorm(3, **options).to(
                DEVICE, torch.promote_types(dtype, torch.float32)
            )
            theirs = nn.BatchNorm2d(3, **options).to(DEVICE, torch.float64)
            for each in *ours.parameters(), *theirs.parameters():
                each.data.copy_(torch.tensor([0.5, -2, 1]))
            x, whole = (
                inputs[RANK].to(memory_format=layout).requires_grad_(),
                torch.cat(inputs).detach().double(),
            )
            y, expected = ours(x), theirs(whole.requires_grad_())
            y.backward(slopes[RANK])
            expected.backward(torch.cat(slopes).double())
            assert y.dtype == dtype
            assert_close(
                [hvd.allgather(y), hvd.allgather(x.grad), ours.state_dict()]
                + [hvd.allreduce(each.grad, op=hvd.Sum) for each in ours.parameters()],
                [expected, whole.grad, theirs.state_dict()]
                + [each.grad for each in theirs.parameters()],
                atol=tolerance,
                rtol=tolerance,
                check_dtype=False,
            )


def check_converted_batch_norm():
    def loop(wrap, ranks, convert=nn.SyncBatchNorm.convert_sync_batchnorm):
        model = mlp().insert(1, nn.BatchNorm1d(48, device=DEVICE))
        model = convert(model) if len(ranks) == 1 else model
        optimizer = wrap(optim.SGD(model.parameters(), 0.1))
        for step in range(3):
            optimizer.zero_grad()
            (model(torch.cat([data(step, rank) for rank in ranks])) - 1).square().mean().backward()
            optimizer.step()
        if RANK == 0:
            model.eval()(data(0, 0))  # does not communicate
        return nn.ParameterList([*model.parameters(), model[1].running_mean, model[1].running_var])

    compare(loop)
    with pytest.raises(AssertionError):
        compare(lambda wrap, ranks: loop(wrap, ranks, lambda model: model))


def check_initial_weights():
    with warns():
        expected, last = train(), train(seed=RANKS[-1])
    with warns("different initial values of '0.weight'"):
        assert torch.equal(train(seed=RANK), expected)

    def broadcast_from(root):
        return lambda step, model, _: step or hvd.broadcast_parameters(model.state_dict(), root)

    with warns():  # Horovod's examples broadcast after creating the optimizer
        assert torch.equal(train(broadcast_from(0), seed=RANK), expected)
        assert torch.equal(train(broadcast_from(RANKS[-1]), seed=RANK), last)
        assert not torch.equal(train(seed=RANK, check_replicas=False), expected)
    with warns("first gradients of '0.weight'"):
        assert_replicated(train(on_last_rank(0, lambda model, _: model[0].weight.mul_(2))))


def check_optimizer_state_of_rank_0():
    def load(step, model, optimizer):
        if step == RANK == 0:
            optimizer.state[model[0].weight]["momentum_buffer"] = torch.ones_like(model[0].weight)

    with warns("broadcast_optimizer_state"):
        assert_replicated(train(load))


def check_causes_of_drift():
    def rate_of_one_step(step, _, optimizer):
        optimizer.param_groups[0]["lr"] = 0.2 if step == 4 and RANK else 0.1

    edits = {
        "the learning rate of parameter group 0 is 0.1 on rank 0, but 0.01 on rank 2": on_last_rank(
            5, lambda _, optimizer: optimizer.param_groups[0].update(lr=0.01)
        ),
        "'momentum' of": on_last_rank(
            5, lambda _, optimizer: optimizer.param_groups[0].update(momentum=0.5)
        ),
        "learning rates differed": rate_of_one_step,
        "optimizer state differs": on_last_rank(5, lambda _, optimizer: optimizer.state.clear()),
        "'2.bias'; probably they were changed outside": on_last_rank(
            5, lambda model, _: model[2].bias.neg_()
        ),
    }
    for text, edit in edits.items():
        with warns(text):
            train(edit)


def check_harmless_differences():
    def local_step(step, model, optimizer):
        if step == 3:
            model[0].weight.grad += RANK
            with optimizer.skip_synchronize():
                optimizer.step()

    with warns():
        train(on_last_rank(3, lambda model, _: model[0].weight.mul_(1 + 2e-7)))
        train(local_step)
        model = nn.LazyLinear(2)
        hvd.DistributedOptimizer(optim.SGD(model.parameters(), 0.1))


run_checks(globals())
