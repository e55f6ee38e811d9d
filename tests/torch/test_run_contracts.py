"""An intercepted call keeps the contract that it has under torchrun."""

import os
import re

import pytest
import torch
from scripted import DDP_SCRIPT, SCRIPTS

pytestmark = pytest.mark.skipif(torch.__version__ < "2.9", reason="Lockstep serves no call")
needs_slow_link = pytest.mark.skipif(torch.__version__ < "2.16", reason="needs Lockstep's backend")
LINK = "--set=debug.link=100Gbit,1us"  # each rank is a node
SERVING = LINK, "--set=compress.name=int4", "--set=collectives.lossless=true"
START = """
import datetime, os, sys, threading, time, torch, torch.distributed as dist
dist.init_process_group("gloo")
rank, ranks = dist.get_rank(), dist.get_world_size()
torch.manual_seed(0)
weight = torch.nn.Parameter(torch.randn(128, 128) / 11)
optimizer = torch.optim.AdamW([weight])
torch.manual_seed(1 + rank)

def loss():
    optimizer.zero_grad()
    return (torch.randn(64, 128) @ weight).square().mean()
"""


def sent_share(scripts):
    entries = scripts.read("summary.json")["bytes_per_step"]
    return sum(each["sent"] for each in entries) / sum(each["exact"] for each in entries)


def compare_programs(scripts, ranks, first, count, *settings):
    """Asserts the laws of drawn_programs.py, and returns the number of rounded results."""
    program = SCRIPTS / "drawn_programs.py"
    scripts.torchrun(program, "plain", str(first), str(count), ranks=ranks)
    scripts.run(*settings, program, "own", str(first), str(count), ranks=ranks)
    plain, own = scripts.saved("plain", ranks), scripts.saved("own", ranks)
    checksums = {}  # ours, for each of torchrun's
    for expected, results in zip(plain, own):
        assert results.keys() == expected.keys()
        for label, (has_gradients, checksum, error) in results.items():
            exact = expected[label][1]
            assert expected[label][2] == 0 and error < 0.35, label
            assert has_gradients or checksum == exact, label
            assert checksums.setdefault((label, exact), checksum) == checksum, label
    return sum(error > 0 for results in own for *_, error in results.values())


@pytest.mark.parametrize(
    "ranks, backend, first, count",
    [(4, "lockstep", 0, 6), (2, "gloo", 6, 100), (3, "lockstep", 106, 100), (4, "gloo", 206, 94)],
    ids=["few", "two", "three", "four"],
)
def test_drawn_programs_end_with_torchruns_values(scripts, ranks, backend, first, count):
    settings = *SERVING, f"--cpu-backend={backend}"
    count = int(os.environ.get("LOCKSTEP_DRAWS", count))
    assert compare_programs(scripts, ranks, first, count, *settings) > 5 * count


@needs_slow_link
def test_tensor_parallel_replicas_stay_equal_although_only_one_group_is_slow(scripts):
    scripts.write(
        """
        import torch, torch.distributed as dist
        dist.init_process_group("gloo")
        rank = dist.get_rank()
        across = [dist.new_group(each) for each in ([0, 1], [2, 3])][rank // 2]
        data = [dist.new_group(each) for each in ([0, 2], [1, 3])][rank % 2]
        torch.manual_seed(0)
        net = torch.nn.Linear(128, 128, bias=False)
        model = torch.nn.parallel.DistributedDataParallel(net, process_group=data)
        optimizer = torch.optim.AdamW(net.parameters(), lr=0.003)
        torch.manual_seed(rank // 2)
        from lockstep._run.compression import fsdp
        while True:
            optimizer.zero_grad()
            model(torch.randn(12, 128)).square().mean().backward()
            optimizer.step()
            copies = [torch.empty(1, dtype=torch.int64) for _ in range(2)]
            dist.all_gather(copies, net.weight.detach().view(torch.int32).sum()[None], across)
            assert copies[0] == copies[1]
            [exchange] = fsdp._context.averages
            if exchange.plan.label and exchange.steps == 12:
                break
        """
    )
    # Ranks 0 to 2 share a node, so only the group of ranks 1 and 3 uses the link.
    link = "--set=debug.link=2Mbit,50us", "--set=debug.ranks_per_node=3"
    scripts.run(*link, "--set=compress.name=auto", ranks=4)
    assert re.search(r"auto selects int\d", scripts.log)


def test_a_root_keeps_its_read_only_tensor_and_the_profiler_shows_the_call(scripts):
    scripts.write(
        START,
        """
        import numpy, warnings
        warnings.simplefilter("ignore")
        numpy.save(f"{rank}.npy", numpy.full((64, 256), rank + 1, "f4"))
        x = torch.from_numpy(numpy.load(f"{rank}.npy", mmap_mode="c" if rank else "r"))
        for step in range(16):
            loss().backward()
            with torch.profiler.profile() if step == 15 else torch.no_grad() as profile:
                dist.broadcast(x, 0)
                dist.all_reduce(torch.ones(1))
            optimizer.step()
        names = [each.name for each in profile.events()]
        assert (x == 1).all() and "c10d::broadcast_" in names and "gloo:all_reduce" in names, names
        """,
    )
    scripts.run(LINK, "--set=collectives.lossless=true", ranks=2)
    assert sent_share(scripts) < 0.01


@pytest.mark.parametrize("route", ["own", "ddp"])
def test_a_compressed_sum_fails_after_the_timeout_of_its_group(scripts, route):
    scripts.write(
        START,
        """
        net = torch.nn.Linear(128, 128, bias=False)
        optimizer = torch.optim.AdamW(net.parameters())
        dist.barrier()
        group = dist.new_group(timeout=datetime.timedelta(seconds=10))
        is_own = sys.argv[1] == "own"
        model = net if is_own else torch.nn.parallel.DistributedDataParallel(net, process_group=group)
        for step in range(24):
            if step == 23 and rank == 1:
                print("hanging".upper(), flush=True), time.sleep(1000), os._exit(9)
            optimizer.zero_grad()
            model(torch.randn(64, 128)).square().mean().backward()
            if is_own:
                dist.all_reduce(net.weight.grad, group=group, async_op=True).wait()
            optimizer.step()
        """,
    )
    log = scripts.run("--set=compress.name=int8", "train.py", route, ranks=2, status=4)
    assert "int8 sends" in log and "HANGING" in log


def test_a_destroyed_group_takes_its_threads_and_descriptors_along(scripts):
    scripts.write(
        START,
        """
        def held():
            return len(os.listdir("/proc/self/task")) + len(os.listdir("/proc/self/fd"))
        for index in range(8):
            group = dist.new_group([0, 1])
            for step in range(12):
                loss().backward()
                dist.all_reduce(weight.grad, group=group, async_op=True).wait()
                dist.broadcast(weight.data, 0, group=group, async_op=True).wait()
                optimizer.step()
            dist.destroy_process_group(group)
            del group
            before = held() if index == 2 else locals().get("before")
        assert held() - before < 5, held() - before
        """,
    )
    assert "is not applied" not in scripts.run("--cpu-backend=gloo", *SERVING, ranks=2)


def test_a_group_with_a_process_outside_the_job_is_left_alone(scripts):
    (scripts.path / "server.py").write_text(
        """if True:
        import sys, torch, torch.distributed as dist
        def join(rank):
            store, c10d = dist.FileStore("store", 2), dist.distributed_c10d
            group, _ = c10d._new_process_group_helper(
                2, rank, [], "gloo", store, group_name="weights", timeout=dist.default_pg_timeout)
            c10d._world.pg_group_ranks[group] = {0: 0, 1: 1}
            return group
        if __name__ == "__main__":
            group = join(1)
            for step in range(12):
                group.broadcast(x := torch.empty(96, 64), 0).wait()
                assert (x == step).all()
        """
    )
    scripts.write(
        DDP_SCRIPT,
        """
        import server, subprocess
        if rank == 0:
            outsider = subprocess.Popen([sys.executable, "server.py"])
            group = server.join(0)
        for number in range(12):
            step()
            if rank == 0:
                dist.broadcast(torch.full((96, 64), float(number)), 0, group=group)
        assert rank or outsider.wait() == 0
        """,
    )
    scripts.run(*SERVING, ranks=2, env={"GLOO_SOCKET_IFNAME": "lo"})


PATTERNS = {
    "main_grad": """
        class Fused(torch.autograd.Function):
            @staticmethod
            def forward(context, x, weight):
                context.save_for_backward(x)
                return x @ weight
            @staticmethod
            def backward(context, gradient):
                weight.main_grad.addmm_(context.saved_tensors[0].T, gradient)
                return None, None
        weight.main_grad = torch.zeros(2, 128, 128)[1]
        for step in range(24):
            weight.main_grad.zero_()
            output = Fused.apply(torch.randn(64, 128), weight).square().mean()
            torch.autograd.Variable._execution_engine.run_backward(
                (output,), (torch.ones(()),), False, False, (), True, accumulate_grad=True)
            dist.all_reduce(weight.main_grad)
            weight.grad = weight.main_grad.clone()
            optimizer.step()
        """,
    "sum_of_sums": """
        within = [dist.new_group(each) for each in ([0, 1], [2, 3])][rank // 2]
        between = [dist.new_group(each) for each in ([0, 2], [1, 3])][rank % 2]
        for step in range(24):
            loss().backward()
            dist.reduce_scatter_tensor(shard := torch.empty(64, 128), weight.grad, group=within)
            dist.all_reduce(shard.div_(2), group=between)
            dist.all_gather_into_tensor(weight.grad, shard, group=within)
            optimizer.step()
        """,
}


@pytest.mark.parametrize("pattern", PATTERNS)
def test_the_gradients_of_megatron_and_of_hybrid_sharding_are_compressed(scripts, pattern):
    scripts.write(START, PATTERNS[pattern])
    nodes = ["--set=debug.ranks_per_node=2"] * (pattern == "sum_of_sums")
    scripts.run(LINK, *nodes, "--set=compress.name=int4", ranks=4 if nodes else 2)
    assert sent_share(scripts) < 0.15 and not scripts.warnings()


def test_sparse_counts_and_a_second_sum_over_the_same_ranks_stay_exact(scripts):
    scripts.write(
        START,
        """
        for step in range(24):
            optimizer.zero_grad()
            weight[:1].mul(torch.randn(128)).sum().backward()
            counts = torch.zeros(128, 128)
            counts[0] = torch.arange(128.0) ** 2
            copy = (counts if step == 22 else weight.grad).clone()
            dist.all_reduce(copy)
            assert step != 22 or torch.equal(copy, 2 * counts)
            dist.all_reduce(weight.grad)
            dist.all_reduce(twice := weight.grad.clone())
            assert torch.equal(twice, 2 * weight.grad)
            optimizer.step()
        """,
    )
    scripts.run("--set=compress.name=int4", ranks=2)
    assert sent_share(scripts) < 0.8


BREAKS = {
    "the bytes of a step": "counting.Counting._describe",
    "which sums have gradients": "sites.Site.confirms",
    "where the gradients go": "provenance.Provenance._note_operator",
}


@pytest.mark.parametrize("broken", BREAKS)
def test_an_observer_that_fails_on_one_rank_is_named_and_the_sums_stay_right(scripts, broken):
    scripts.write(
        START,
        f"""
        from lockstep._run.calls import counting, provenance, sites
        def fail(*_): raise RuntimeError("planted")
        if rank == 0:
            {BREAKS[broken]} = fail
        for step in range(20):
            loss().backward()
            dist.all_reduce(exact := weight.grad.double())
            dist.all_reduce(weight.grad)
            assert (weight.grad - exact).norm() < 0.02 * exact.norm()
            optimizer.step()
        """,
    )
    scripts.run("--set=compress.name=int8", ranks=2)
    assert sum(broken in each and "planted" in each for each in scripts.warnings()) == 1


def test_the_ledger_has_all_to_all_and_scatter(scripts):
    scripts.write(
        START,
        """
        import torch.distributed._functional_collectives as functional
        for step in range(8):
            loss().backward()
            functional.all_to_all_single(torch.ones(1000), None, None, dist.group.WORLD) + 0
            dist.scatter(torch.empty(300), [torch.ones(300)] * 2 if rank == 0 else None)
            optimizer.step()
        """,
    )
    scripts.run(ranks=2)
    entries = scripts.read("summary.json")["bytes_per_step"]
    assert {e["source"].split()[0]: e["sent"] for e in entries} == {
        "all-to-all": 2000,
        "scatter": 1200,
    }
