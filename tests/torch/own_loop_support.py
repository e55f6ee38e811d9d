"""Joins the job for own_loop_checks.py, and compares a distributed loop with plain PyTorch."""

import os
import sys
import warnings
from functools import partial

import torch
from torch import nn
from torch.testing import assert_close

import lockstep as hvd

DEVICE, EXAMPLE = sys.argv[1:]
hvd.init(
    settings={
        "exchange.first_bucket_mib": 0.001,
        "exchange.bucket_mib": 0.005,
        "run.deadline_s": 900,
    }
)
RANK, RANKS = hvd.rank(), range(hvd.size())
if DEVICE == "cuda":
    torch.cuda.set_device(hvd.local_rank() % torch.cuda.device_count())
torch.backends.cudnn.enabled = False  # it would use TF32
warnings.filterwarnings(
    "error", message=".*(gradients were modified|optimizer.step|check_replicas)"
)


def data(step, rank, shape=(8, 32)):
    return torch.randn(shape, generator=torch.Generator().manual_seed(100 * step + rank)).to(DEVICE)


def mlp():
    return nn.Sequential(nn.Linear(32, 48), nn.Tanh(), nn.Linear(48, 32)).to(DEVICE)


def loss(model, step, ranks):
    return sum((model(data(step, rank)) - 1).square().mean() for rank in ranks) / len(ranks)


def assert_replicated(tensor):
    assert all(torch.equal(each, tensor) for each in hvd.allgather(tensor.detach()[None]))


def compare(loop, tolerance=2e-5, **options):
    results = []
    for wrap, ranks in (
        (partial(hvd.DistributedOptimizer, **options), [RANK]),
        (lambda plain: plain, RANKS),
    ):
        torch.manual_seed(0)
        results.append(list(loop(wrap, ranks).parameters()))
    for ours, theirs in zip(*results):
        assert_close(ours, theirs, atol=0.02 if ours.dtype == torch.bfloat16 else tolerance, rtol=0)
        assert_replicated(ours)


def run_checks(names):
    for check in [function for name, function in names.items() if name.startswith("check_")]:
        if check.__name__ == "check_unusual_parameters" and "SIMULATED_GPU_BUILD" in os.environ:
            # This check needs sparse tensors, which the simulated GPU lacks.
            if RANK == 0:
                print("omitted", check.__name__, flush=True)
            continue
        check()
        if RANK == 0:
            print("passed", check.__name__, flush=True)
