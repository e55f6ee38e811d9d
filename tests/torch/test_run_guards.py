"""Situations that only one guard of the engine handles. tests/project/guards.py disables each."""

import pytest
import torch
from test_run_contracts import LINK, START, needs_slow_link, sent_share

pytestmark = pytest.mark.skipif(torch.__version__ < "2.9", reason="Lockstep serves no call")
LOSSLESS = LINK, "--set=collectives.lossless=true"
# The copies of the lane of the gathers, once it is on.
COPIES = """
def slot_sizes():
    from lockstep._run.calls.gathers import Gathers
    [lane] = (each for each in __import__("gc").get_objects() if type(each) is Gathers)
    return [size for size, *_ in lane.delivery.copies.usage().slots]
"""


def test_a_maximum_doubles_and_sparse_or_strided_gradients_keep_their_bits(scripts):
    scripts.write(
        START,
        """
        wide = torch.nn.Parameter(torch.randn(96, 96, dtype=torch.float64))
        table = torch.nn.Embedding(512, 32, sparse=True)
        strided = torch.nn.Parameter(torch.randn(80, 80).t())

        def check(gradient, op=dist.ReduceOp.SUM, combine=torch.add):
            both = [None, None]
            dist.all_gather_object(both, gradient.to_dense().clone())
            dist.all_reduce(gradient, op)
            assert torch.equal(gradient.to_dense(), combine(*both))

        for step in range(12):
            wide.grad = table.weight.grad = strided.grad = None
            others = (wide * torch.randn(96, 96)).sum() + (strided * torch.randn(80, 80)).sum()
            (loss() + others + table(torch.arange(rank, 200)).square().sum()).backward()
            check(weight.grad.clone(), dist.ReduceOp.MAX, torch.maximum)
            for each in wide, table.weight, strided:
                check(each.grad)
            dist.all_reduce(weight.grad)
            optimizer.step()
        """,
    )
    scripts.run("--cpu-backend=gloo", "--set=compress.name=int4", ranks=2)
    entries = scripts.read("summary.json")["bytes_per_step"]
    assert min(each["sent"] / each["exact"] for each in entries) < 0.15


def test_sums_that_change_are_observed_again(scripts):
    scripts.write(
        START,
        """
        for step in range(50):
            loss().backward()
            if step < 12:
                dist.all_reduce(weight.grad)
            else:
                dist.all_reduce(torch.cat([weight.grad.view(-1), torch.ones(1)]))
            optimizer.step()
        """,
    )
    scripts.run("--set=compress.name=int4", ranks=2)
    assert sent_share(scripts) < 0.15


def test_sums_are_compressed_from_the_fifth_step_on(scripts):
    scripts.write(
        START,
        """
        for step in range(1, 8):
            loss().backward()
            for gradient in weight.grad.clone(), weight.grad:
                dist.all_reduce(exact := gradient.double())
                dist.all_reduce(gradient)
                assert torch.equal(gradient, exact.float()) == (step < 5), step
            optimizer.step()
        """,
    )
    scripts.run("--set=compress.name=int8", ranks=2)


def test_the_scripts_own_ddp_hook_keeps_its_sums_exact(scripts):
    scripts.write(
        START,
        """
        net = torch.nn.Linear(128, 128, bias=False)
        model, optimizer = torch.nn.parallel.DistributedDataParallel(net), torch.optim.AdamW([net.weight])

        def hook(state, bucket):
            dist.all_reduce(exact := bucket.buffer().double())
            dist.all_reduce(bucket.buffer())
            assert torch.equal(bucket.buffer(), exact.float())
            (future := torch.futures.Future()).set_result(bucket.buffer())
            return future

        model.register_comm_hook(None, hook)
        for step in range(12):
            optimizer.zero_grad()
            model(torch.randn(8, 128)).square().mean().backward()
            optimizer.step()
        """,
    )
    assert "its own DDP hook" in scripts.run("--set=compress.name=int4", ranks=2)


def test_a_callback_may_wait_for_its_own_gather(scripts):
    scripts.write(
        START,
        """
        def again(_):
            dist.broadcast(second, 0, async_op=True).wait()
        for step in range(10):
            loss().backward()
            first, second = torch.full((2, 4096), float(step + rank))
            time.sleep(0.02 * (rank == step % 2))  # so the other rank's callback runs on a thread
            dist.broadcast(first, 0, async_op=True).get_future().then(again).wait()
            assert first[0] == second[0] == step
            optimizer.step()
        """,
    )
    scripts.run("--cpu-backend=gloo", *LOSSLESS, ranks=2)


def test_a_group_is_destroyed_only_after_its_deferred_calls(scripts):
    scripts.write(
        START,
        """
        group = dist.new_group(timeout=datetime.timedelta(seconds=20))
        for step in range(8):
            loss().backward()
            time.sleep(step == 7 and rank == 1)
            work = dist.broadcast(x := torch.full((4096,), step * rank + 0.0), 1, group, True)
            if step == 7 and rank == 0:
                dist.destroy_process_group(group)
                assert x[0] == step and work.is_completed()
            work.wait()
            assert x[0] == step
            optimizer.step()
        """,
    )
    scripts.run("--cpu-backend=gloo", *LOSSLESS, ranks=2)


def test_copies_stay_within_half_of_the_free_memory(scripts):
    scripts.write(
        START,
        COPIES,
        """
        from lockstep._run.calls import budget
        budget.call_private = lambda _, limit, ranks, free: setattr(free._obj, "value", 1 << 20)
        frozen = torch.randn(12, 8192)
        for step in range(8):
            loss().backward()
            for each in frozen:
                dist.broadcast(each, 0)
            optimizer.step()
        held = slot_sizes()
        assert 0 < sum(held) <= 1 << 18, held
        """,
    )
    assert "sends the other tensors whole" in scripts.run(*LOSSLESS, ranks=2)


def test_a_copy_that_is_long_unused_is_dropped(scripts):
    scripts.write(
        START,
        COPIES,
        """
        for step in range(80):
            loss().backward()
            dist.broadcast(torch.ones(4096 if step < 8 else 8192), 0)
            optimizer.step()
        held = slot_sizes()
        assert held == [4 * 8192], held
        """,
    )
    scripts.run(*LOSSLESS, ranks=2)


def test_a_gather_of_several_inputs_keeps_its_order(scripts):
    scripts.write(
        START,
        """
        for step in range(8):
            loss().backward()
            results = torch.zeros(2, 2, 4096)
            inputs = [torch.full((4096,), 2.0 * rank + each) for each in range(2)]
            dist.all_gather_coalesced([[*each] for each in results], inputs)
            assert results[..., 0].tolist() == [[0, 1], [2, 3]]
            optimizer.step()
        """,
    )
    scripts.run("--cpu-backend=gloo", *LOSSLESS, ranks=2)


def test_only_weights_get_a_copy(scripts):
    """The activations are gathered twice in a step, and so is the checkpoint."""
    scripts.write(
        START,
        COPIES,
        """
        def gather(own):
            dist.all_gather_into_tensor(own.new_empty(2 * own.numel()), own.view(-1))
        weights = torch.randn(4096)
        for step in range(30):
            gather(weights.add_(1e-4))
            gather(activations := torch.randn(8192))
            loss().backward()
            gather(activations)
            optimizer.step()
            for _ in range(2 if step % 12 == 5 else 0):
                gather(weights.repeat(3))
                gather(torch.randn(16384))
        assert slot_sizes() == [4 * 4096] * 2, slot_sizes()
        """,
    )
    scripts.run(*LOSSLESS, ranks=2)


def test_a_gather_of_mismatched_tensors_fails_as_under_torchrun(scripts):
    scripts.write(
        START,
        """
        for step in range(8):
            loss().backward()
            own = torch.ones(4096, dtype=torch.float64 if step == 7 else torch.float32)
            try:
                dist.all_gather_into_tensor(torch.empty(8192), own)
            except (RuntimeError, ValueError) as error:
                print("refused:", error)
            optimizer.step()
        """,
    )
    refusals = []
    for log in (
        scripts.torchrun("train.py", ranks=2),
        scripts.run("--cpu-backend=gloo", *LOSSLESS, ranks=2),
    ):
        refusals.append(log[log.index("refused:") :][:60])
    assert refusals[0] == refusals[1]


def test_a_strided_result_of_a_gather_is_written(scripts):
    scripts.write(
        START,
        """
        for step in range(8):
            loss().backward()
            whole = torch.zeros(64, 128).t()
            dist.all_gather_into_tensor(whole, torch.full((64, 64), step + rank + 0.0))
            assert step < 4 or whole[:, 5].tolist() == [step] * 64 + [step + 1] * 64
            optimizer.step()
        """,
    )
    scripts.run(*LOSSLESS, ranks=2)


def test_a_none_gradient_in_some_passes_does_not_end_the_script(scripts):
    scripts.write(
        START,
        """
        class Frozen(torch.autograd.Function):
            forward = staticmethod(lambda context, weight: weight.sum())
            backward = staticmethod(lambda context, gradient: None)
        for step in range(16):
            loss().backward()
            if step > 8:
                Frozen.apply(weight).backward()
            dist.all_reduce(weight.grad)
            optimizer.step()
        """,
    )
    scripts.run("--set=compress.name=int4", ranks=2)
    assert sent_share(scripts) < 0.15


def test_a_pipeline_may_send_between_an_asynchronous_sum_and_its_wait(scripts):
    scripts.write(
        START.replace('"gloo")', '"gloo", timeout=datetime.timedelta(seconds=30))'),
        """
        for step in range(12):
            loss().backward()
            if rank == 0:
                dist.recv(torch.empty(1), 1)
            work = dist.all_reduce(weight.grad, async_op=True)
            if rank == 1:
                dist.send(torch.ones(1), 0)
            work.wait()
            optimizer.step()
        """,
    )
    scripts.run("--cpu-backend=gloo", "--set=compress.name=int4", ranks=2)
    assert sent_share(scripts) < 0.15


def test_the_sums_of_a_second_optimizer_are_observed(scripts):
    scripts.write(
        START,
        """
        first = torch.optim.SGD([bias := torch.nn.Parameter(torch.ones(1))], lr=0)
        for step in range(12):
            (loss() + bias.sum()).backward()
            first.step()
            dist.all_reduce(weight.grad)
            optimizer.step()
        """,
    )
    scripts.run("--set=compress.name=int4", ranks=2)
    assert sent_share(scripts) < 0.15 and not scripts.warnings()


@needs_slow_link
@pytest.mark.parametrize("compressor", ["none", "int8"])
def test_a_synchronous_sum_on_a_slow_link_is_communication(scripts, compressor):
    steps = (
        "for step in range(14): loss().backward(); dist.all_reduce(weight.grad); optimizer.step()"
    )
    scripts.write(START, steps)
    scripts.run("--set=debug.link=1Mbit,50us", f"--set=compress.name={compressor}", ranks=2)
    assert scripts.read("summary.json")["verdict"]["cause"] == "communication"
