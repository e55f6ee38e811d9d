"""Run by test_horovod_calls.py on 3 ranks. Every rank also computes the expected values from the
inputs of all."""

import copy
import warnings
from functools import partial

import pytest
import torch
from own_loop_support import DEVICE, RANK, RANKS, data, loss, mlp, run_checks
from torch import nn, optim
from torch.testing import assert_close

import lockstep as hvd
from lockstep._base.group import Place
from lockstep._base.job import job

rejects = partial(pytest.raises, hvd.LockstepError)
OPS = {
    hvd.Sum: torch.sum,
    hvd.Average: torch.mean,
    hvd.Min: torch.amin,
    hvd.Max: torch.amax,
    hvd.Product: torch.prod,
}
ENDS, MIDDLE = hvd.add_process_set([2, 0]), hvd.ProcessSet([1])
hvd.init(process_sets=[MIDDLE])
SETS = hvd.global_process_set, MIDDLE if RANK == 1 else ENDS
warnings.filterwarnings("error", message=".*truncated")


def inputs_of(ranks, shape, dtype=torch.float64):
    return torch.stack([(3 * data(0, rank, shape)).round().to(dtype) for rank in ranks])


def assert_with_gradient(call, reference, inputs, index):
    """Asserts that the collective `call` has the result and the gradient of `reference`, which
    returns the results of all ranks. The gradient is that of the sum of their losses."""
    everyone, mine = inputs.clone().requires_grad_(), inputs[index].clone().requires_grad_()
    expected, actual = reference(everyone), call(mine)
    assert_close(actual, expected[index])
    sum((each * data(1, rank, each.shape)).sum() for rank, each in enumerate(expected)).backward()
    (actual * data(1, index, actual.shape)).sum().backward()
    assert_close(mine.grad, everyone.grad[index])


def compare_reduction(members, op, shape):
    count, index, inputs = members.size(), members.rank(), inputs_of(members.ranks, shape)
    options = {"op": op, "prescale_factor": -0.5, "postscale_factor": 3, "process_set": members}

    def total(x):
        return OPS[op](x * -0.5, 0) * 3

    assert_with_gradient(
        partial(hvd.allreduce, **options), lambda x: [total(x)] * count, inputs, index
    )
    if shape:
        scatter = partial(hvd.reducescatter, **options)
        assert_with_gradient(scatter, lambda x: total(x).tensor_split(count), inputs, index)


def check_reductions_and_their_gradients():
    for members in SETS:
        for op in OPS:
            for shape in (), (1, 2), (7, 3):
                compare_reduction(members, op, shape)
    for dtype in torch.int32, torch.bfloat16, torch.complex64:
        for shape in (0, 2), (1009, 41):
            inputs = inputs_of(RANKS, shape, dtype)
            expected = inputs.sum(0).to(dtype).tensor_split(3)[RANK]
            assert_close(hvd.reducescatter(inputs[RANK], op=hvd.Sum), expected)
    assert_close(
        hvd.allreduce_(torch.tensor([RANK == 1, False]), None, "x", hvd.Max),
        torch.tensor([True, False]),
    )
    assert hvd.allreduce(torch.zeros(0), op=hvd.Min).shape == (0,)
    with pytest.warns(UserWarning, match="truncated"):
        assert hvd.grouped_allreduce([torch.tensor(RANK**2)]) == [1]
    third = torch.tensor([1 / 3], device=DEVICE)
    assert_close(
        hvd.allreduce(third, compression=hvd.Compression.fp16, op=hvd.Sum),
        (third.half() * 3).float(),
    )
    assert hvd.allreduce(third, compression="fp16") != hvd.allreduce(
        third, compression=hvd.Compression.none
    )


def check_alltoall():
    splits = [[0, 0, 0], [1, 4, 2], [3, 0, 2]]

    def exchanged(x):
        return [
            torch.cat([x[r, : sum(splits[r])].split(splits[r])[to] for r in RANKS]) for to in RANKS
        ]

    assert_with_gradient(
        lambda x: hvd.alltoall(x, splits[RANK])[0], exchanged, inputs_of(RANKS, (7, 2)), RANK
    )
    handle = hvd.alltoall_async(torch.zeros(7), torch.tensor(splits[RANK]))
    assert hvd.synchronize(handle)[1].tolist() == [each[RANK] for each in splits]
    for members in SETS:
        inputs = inputs_of(members.ranks, (6, 5), torch.int8)
        expected = inputs.chunk(members.size(), 1)[members.rank()].flatten(0, 1)
        assert_close(hvd.alltoall(inputs[members.rank()], process_set=members), expected)
    for wrong in None, [1, 1], [2, 2, 2], [-1, 1, 1], torch.ones(3):
        with pytest.raises(ValueError):
            hvd.alltoall(torch.zeros(4), wrong)


def check_grouped_calls():
    for members in SETS:
        kinds = ((5, 2), torch.float32), ((4,), torch.int32), ((1,), torch.float32)
        inputs, index = [inputs_of(members.ranks, *kind) for kind in kinds], members.rank()
        mine, sums = (
            [each[index] for each in inputs],
            [each.sum(0).to(each.dtype) for each in inputs],
        )
        summed = {"op": hvd.Sum, "process_set": members}
        parts = [each.tensor_split(members.size())[index] for each in sums]
        for name, options, expected in (
            ("grouped_allreduce", summed, sums),
            ("grouped_reducescatter", summed, parts),
            (
                "grouped_allgather",
                {"process_set": members},
                [each.flatten(0, 1) for each in inputs],
            ),
        ):
            assert_close(getattr(hvd, name)(mine, **options), expected)
            assert_close(hvd.synchronize(getattr(hvd, name + "_async")(mine, **options)), expected)
        first, second = copy.deepcopy(mine), copy.deepcopy(mine)
        hvd.grouped_allreduce_(first, **summed)
        hvd.synchronize(hvd.grouped_allreduce_async_(second, **summed))
        assert_close([first, second], [sums, sums])
    inputs = inputs_of(RANKS, (4,))
    assert_with_gradient(
        lambda x: hvd.grouped_allreduce([x, -x])[1], lambda x: [-x.mean(0)] * 3, inputs, RANK
    )
    with rejects(match="mismatched"):  # although the concatenations have the same shape
        hvd.grouped_allreduce([torch.zeros(RANK), torch.zeros(3 - RANK)])


def check_asynchronous_calls_are_matched_by_name():
    values = {name: inputs_of(RANKS, (5,)) + offset for offset, name in enumerate("abc")}
    mine = {name: values[name][RANK].clone() for name in "abcab"[RANK : RANK + 3]}
    handles = {name: hvd.allreduce_async(each, name=name) for name, each in mine.items()}
    for each in mine.values():
        each.zero_()
    with pytest.raises(ValueError, match="still pending"):
        hvd.allreduce_async(mine["a"], name="a")
    for name, handle in handles.items():
        assert_close(hvd.synchronize(handle), values[name].mean(0))

    x = values["a"]
    gathered, rooted = hvd.allgather_async(x[RANK]), hvd.broadcast_async(x[RANK], 2)
    if RANK == 1:  # the others serve it from their next collective
        assert_close(hvd.synchronize(gathered), x.flatten())
    assert hvd.allgather_object(RANK) == [0, 1, 2]
    assert_close(hvd.synchronize(rooted), x[2])
    scattered = hvd.reducescatter_async(x[RANK])
    while not hvd.poll(scattered):
        pass
    assert_close(hvd.synchronize(scattered), x.mean(0).tensor_split(3)[RANK])
    first, second = x[RANK].clone(), x[RANK].clone()
    hvd.allreduce_async_(first)
    hvd.broadcast_async_(second, 1)
    hvd.barrier()
    assert_close([first, second], [x.mean(0), x[1]])
    assert_close(
        hvd.sparse_allreduce_async(x[RANK].to_sparse(), "sparse", hvd.Sum)().to_dense(), x.sum(0)
    )
    assert len(set(hvd.allgather_object(job().calls))) == 1

    with rejects(match="rank 0 has called the asynchronous allreduce '0', but rank 1 has not"):
        hvd.synchronize(hvd.allreduce_async(first, name=str(RANK)))
    with rejects(match="mismatched"):
        hvd.synchronize(hvd.allreduce_async(torch.zeros(RANK)))


def check_process_sets():
    members = SETS[1]
    assert (ENDS.ranks, ENDS.size(), ENDS.included()) == ([0, 2], 2, RANK != 1)
    last, value = members.ranks[-1], torch.tensor([RANK], device=DEVICE)
    assert (
        hvd.broadcast(value, last, process_set=members)
        == last
        == hvd.broadcast_object(RANK, last, None, members)
    )
    assert hvd.allgather(value, process_set=copy.deepcopy(members)).tolist() == members.ranks
    with rejects(match="is not in"):
        hvd.broadcast(value, 1, process_set=ENDS)
    with rejects(match="between 0 and 2"):
        hvd.add_process_set([3])
    with rejects(match="mismatched"):
        hvd.add_process_set([RANK])
    pair = hvd.add_process_set([0, 1])
    assert [hvd.remove_process_set(each) for each in (pair, pair, hvd.global_process_set)] == [
        True,
        False,
        False,
    ]
    with rejects(match="has not been added"):
        hvd.barrier(pair)


def check_optimizer_of_a_process_set():
    def train(wrap, ranks, seed):
        torch.manual_seed(seed)
        model, table = mlp(), nn.Embedding(9, 2, sparse=True).to(DEVICE)
        optimizer = wrap(optim.SGD([*model.parameters(), table.weight], 0.5))
        for step in range(3):
            optimizer.zero_grad()
            rows = torch.tensor([step + rank for rank in ranks], device=DEVICE)
            (loss(model, step, ranks) + table(rows).square().mean()).backward()
            optimizer.step()
        assert table.weight.grad.is_sparse
        return [*model.parameters(), table.weight]

    ranks = SETS[1].ranks  # rank 1 is outside the optimizer's set, so it trains alone
    for dense in False, True:
        wrap = partial(hvd.DistributedOptimizer, groups=2, sparse_as_dense=dense, process_set=ENDS)
        with warnings.catch_warnings():
            warnings.filterwarnings("ignore", message=".*different initial values")
            assert_close(train(wrap, [RANK], RANK), train(lambda plain: plain, ranks, ranks[0]))


def check_queries_and_absent_names():
    assert (hvd.cross_rank(), hvd.cross_size(), hvd.is_homogeneous()) == (0, 1, True)
    real, job().places = job().place, [Place(0, 3, 0, 2), Place(1, 3, 1, 2), Place(2, 3, 0, 1)]
    job().place = job().places[RANK]
    assert (hvd.cross_rank(), hvd.cross_size(), hvd.is_homogeneous()) == (
        RANK // 2,
        2 - RANK % 2,
        False,
    )
    job().place = real
    assert hvd.mpi_enabled() and not hvd.gloo_built() and (hvd.cuda_built() or DEVICE == "cpu")
    assert (
        all(getattr(hvd, name) is not None for name in hvd.__all__)
        and hvd.Compression.fp16 == "fp16"
    )
    with pytest.raises(AttributeError, match="equally many batches"):
        hvd.join()
    with pytest.raises(hvd.HorovodInternalError, match="no Adasum"):
        hvd.DistributedOptimizer(optim.SGD(mlp().parameters(), 1), op=hvd.Adasum)


run_checks(globals())
