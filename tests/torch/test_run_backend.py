"""The CPU backend between nodes, where all-reduces start before the earlier ones have ended."""

import torch
from scripted import DDP_SCRIPT

NODES = "--set=debug.link=10Gbit,200us"  # each rank is a node
GROUP = """
import datetime, time, torch, torch.distributed as dist
dist.init_process_group("gloo", timeout=datetime.timedelta(seconds={}))
rank, ranks = dist.get_rank(), dist.get_world_size()
"""


def test_buckets_of_ddp_are_in_flight_together_and_give_the_sums_of_gloo(scripts):
    scripts.write(
        DDP_SCRIPT.replace("DDP(net)", "DDP(net, bucket_cap_mb=0.01)"),
        """
        from lockstep._base import group
        calls, call = [], group.call_private
        group.call_private = lambda name, *rest: calls.append(name[0]) or call(name, *rest)
        for _ in range(5):
            time.sleep(0.2 * rank)  # rank 0 cannot finish a bucket meanwhile
            step()
        print("calls", "".join(calls))
        torch.save(net.state_dict(), f"weights.{rank}")
        """,
    )
    scripts.run("--cpu-backend=gloo", ranks=2)
    expected = scripts.saved("weights", 2)
    assert "ssff" in scripts.run(NODES, ranks=2)
    torch.testing.assert_close(scripts.saved("weights", 2), expected, rtol=0, atol=0)


def test_asynchronous_calls_and_their_callbacks_keep_their_order(scripts):
    scripts.write(
        GROUP.format(1800),
        """
        for turn in range(6):
            time.sleep(0.02 * ((rank + turn) % ranks))
            a, b, c = (torch.full((100_003,), each * (rank + 1.0)) for each in (1, 10, 100))
            average = dist.all_reduce(a, dist.ReduceOp.AVG, async_op=True)
            if turn % 2:  # otherwise, the pending average alone keeps the later calls in order
                average.wait()
                time.sleep(0.1 * rank)
            first = dist.all_reduce(a, async_op=True).get_future()
            nested = first.then(lambda _: dist.all_reduce(c))
            time.sleep(0.02 * rank)
            dist.all_reduce(b)
            nested.wait()
            assert [each.unique().item() for each in (a, b, c)] == [6, 60, 600]
        """,
    )
    scripts.run(NODES, ranks=3)


def test_mismatched_all_reduces_are_named(scripts):
    scripts.write(GROUP.format(1800), "dist.all_reduce(torch.ones(5 + 100_000 * rank))")
    scripts.run(NODES, ranks=2, status=None)
    assert "rank 0: all-reduce of 5 f32" in scripts.log
    assert "rank 1: all-reduce of 100005 f32" in scripts.log
    assert scripts.read("outcome.json")["status"] == "failed"


def test_powersgd_hook_keeps_its_order_with_several_buckets(scripts):
    scripts.write(
        DDP_SCRIPT.replace("DDP(net)", "DDP(net, bucket_cap_mb=0.01)"),
        """
        from torch.distributed.algorithms.ddp_comm_hooks import powerSGD_hook as hooks
        model.register_comm_hook(hooks.PowerSGDState(None, 2, 2), hooks.powerSGD_hook)
        net[1].register_full_backward_hook(lambda *_: time.sleep(0.02 * rank))
        losses = [step() for _ in range(20)]
        assert losses[-1] < losses[0]
        """,
    )
    scripts.run(NODES, ranks=2)


def test_all_reduce_from_a_thread_without_python_frames(scripts):
    scripts.write(
        GROUP.format(1800),
        """
        import _thread
        tensor = torch.ones(3)
        backend = dist.group.WORLD._get_backend(torch.device("cpu"))
        _thread.start_new_thread(backend.allreduce, ([tensor], dist.AllreduceOptions()))
        deadline = time.monotonic() + 60
        while (tensor != 2).any():
            assert time.monotonic() < deadline
            time.sleep(0.01)
        """,
    )
    scripts.run(NODES, ranks=2)
