"""The CPU backend between nodes, where all-reduces start before the earlier ones have ended."""

from scripted import DDP_SCRIPT

NODES = "--set=debug.link=10Gbit,200us"  # each rank is a node
GROUP = """
import datetime, time, torch, torch.distributed as dist
dist.init_process_group("gloo", timeout=datetime.timedelta(seconds={}))
rank, ranks = dist.get_rank(), dist.get_world_size()
"""


def test_all_reduces_in_flight_keep_their_order_with_other_collectives(scripts):
    scripts.write(
        GROUP.format(1800),
        """
        for turn in range(6):
            time.sleep(0.02 * ((rank + turn) % ranks))
            tensors = [torch.full((size,), rank + 1.0) for size in (0, 1, 100_003, 7, 7)]
            tensors.append(torch.full((4, 6), rank + 1.0).t() if rank else torch.ones(6, 4))
            works = [dist.all_reduce(each, async_op=True) for each in tensors]
            works.append(dist.all_reduce(tensors[2], dist.ReduceOp.AVG, async_op=True))
            own = torch.tensor([float(rank)])
            works.append(dist.broadcast(own, 2, async_op=True))
            works.append(dist.all_reduce(own, async_op=True))
            for each in works:
                each.wait()
            assert all((each == 6).all() for each in [*tensors, own]), (tensors, own)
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
