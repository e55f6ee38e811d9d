"""Synchronisation rules and NCCL's algorithms for scripts, on the simulated GPU."""

import sys

import pytest
import torch
from harness import overrides
from scripted import SCRIPTS

SCENARIOS = (
    "host_waits infinity skipped_steps early_stopping evaluation_on_one_rank accumulation "
    "batch_norm sync_batch_norm save_on_rank_0"
).split()
SCRIPT = """
import os, signal, sys, torch, torch.distributed as dist, simulated_gpu as gpu
gpu.configure(order=gpu.DEFERRED)
dist.init_process_group("nccl")
rank = dist.get_rank()
torch.cuda.set_device(rank)
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(64, 64).cuda())
optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
x = torch.randn(8, 64, generator=torch.Generator().manual_seed(rank)).cuda()

def step():
    optimizer.zero_grad()
    model(x).square().mean().backward()
    optimizer.step()
"""


def test_ranks_neither_hang_nor_part_ways_nor_wait_for_the_gpu(scripts):
    settings = overrides(["preset=across_sites", "sync.period=4", "run.deadline_s=100"])
    scripts.run(*settings, SCRIPTS / "relaxed.py", "cuda", *SCENARIOS, ranks=4)
    first, *others = scripts.saved("results", 4)
    # Only an outer step waits, to read the result of the checks.
    assert [each.pop("host_waits") for each in (first, *others)] == [[0, 0, 0, 1] * 2] * 4
    torch.testing.assert_close(others, [first] * 3, rtol=0, atol=0)
    assert "to the host" not in scripts.log


def test_fallback_to_ddp_and_auto_run_on_the_gpu(scripts):
    communicates = """
    class Divided(torch.optim.SGD):
        def step(self):
            super().step()
            dist.broadcast(model.module.weight.data, 0)
    optimizer = Divided(model.parameters(), lr=0.1)
    for _ in range(20):
        step()
    torch.save(model.module.bias.cpu(), f"bias.{rank}")
    """
    scripts.write(SCRIPT, communicates)
    scripts.run(*overrides(["sync.name=diloco"]), ranks=2)
    assert "continues as synchronous DDP" in scripts.log
    assert torch.equal(*scripts.saved("bias", 2))
    assert "compress.name=auto selects" in scripts.run("--set=compress.name=auto", ranks=2)
    assert torch.equal(*scripts.saved("bias", 2))


def test_stop_in_mid_period_gives_equal_replicas(scripts):
    stops = """
    def save(*_):
        torch.save(model.module.weight.cpu(), f"stopped.{rank}")
        sys.exit()
    signal.signal(signal.SIGTERM, save)
    for number in range(100_000):
        step()
        if number == 5 and rank == 1:
            os.kill(os.getpid(), signal.SIGTERM)
    """
    scripts.write(SCRIPT, stops)
    scripts.run(*overrides(["preset=across_sites", "sync.period=100000"]), ranks=4, status=75)
    first, *others = scripts.saved("stopped", 4)
    assert all(torch.equal(first, each) for each in others)
    assert (scripts.path / "run/.outer-state").exists()


@pytest.mark.parametrize(
    "name, variable, note",
    [
        ("tree", "ring;allreduce:tree", "follow allreduce.name"),
        ("halving_doubling", "ring", "NCCL offers only ring and tree"),
    ],
)
def test_allreduce_name_selects_the_algorithm_of_nccl(scripts, name, variable, note):
    scripts.write(SCRIPT, "for _ in range(4): step()", "print('is', os.environ['NCCL_ALGO'])")
    log = scripts.run("--set", f"allreduce.name={name}", ranks=2, env={"NCCL_ALGO": "ring"})
    assert f"is {variable}\n" in log and note in log and ("no effect" in log) == (name != "tree")


def test_older_nccl_gets_the_plain_name(scripts):
    scripts.write(
        "from lockstep._run.distributed.nccl_algorithm import value_for",
        "print('is', value_for('tree', 22305, 'Ring'), value_for('ring', 22403, ''))",
    )
    assert "is Tree allreduce:ring" in scripts.run()


def test_trial_of_a_study_averages_the_loss_without_waiting_for_the_gpu(scripts):
    trains = """
    losses = []
    for _ in range(14):
        before = gpu.counters()
        optimizer.zero_grad()
        losses.append(model(x).square().mean())
        losses[-1].backward()
        optimizer.step()
    assert gpu.counters(before)["host_waits"] == 0
    torch.save(torch.stack(losses).detach().cpu(), f"run/losses.{rank}")
    """
    scripts.write(SCRIPT, trains)
    scripts.python = sys.executable  # a fork server cannot preload the library that redirects files
    scripts.run("--trial=0", ranks=2)
    last = [line for line in scripts.read("metrics.jsonl") if "eval" in line][-1]
    losses = torch.stack([torch.load(scripts.path / f"run/losses.{rank}") for rank in range(2)])
    assert last["step"] == 14
    assert last["eval"]["train_loss"] == pytest.approx(losses[:, -10:].mean().item())
