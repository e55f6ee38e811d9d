"""The totals of a run, which the receipt, summary.json and the report give."""

import pytest
import torch
from scripted import DDP_SCRIPT

pytestmark = pytest.mark.skipif(torch.__version__ < "2.9", reason="cannot trace gradients")
MODEL_BYTES = 4 * (2 * 64 * 96 + 96 + 64)


def test_totals_have_the_start_the_rare_calls_and_all_launches(scripts, lockstep):
    scripts.write(
        DDP_SCRIPT,
        """
        for index in range(40):
            step()
            if index % 20 == 19:
                dist.all_reduce(torch.ones(100_000, dtype=torch.int32))
        """,
    )
    settings = "--set=compress.name=int4", "--set=compress.exact_steps=20"
    scripts.run(*settings, ranks=2)
    first = scripts.read("summary.json")["totals"]
    # DDP broadcasts the model once. Each of two ranks sends a whole tensor in an all-reduce.
    assert first["exact_bytes"] == pytest.approx(41 * MODEL_BYTES + 800_000, rel=0.01)
    saved = first["exact_bytes"] - first["sent_bytes"]
    assert 0.6 < saved / (20 * MODEL_BYTES) < 7 / 8
    assert "an estimated" in scripts.log and first["steady_steps"] == 10

    log = scripts.run(*settings, ranks=2)
    both = scripts.read("summary.json")["totals"]
    assert both["exact_bytes"] == 2 * first["exact_bytes"]
    share = f"{100 * both['sent_bytes'] / both['exact_bytes']:.3g}"
    assert f"({share} %)" in log.splitlines()[-3]
    (row,) = (
        each for each in lockstep("report", "run").splitlines() if "% of an exact one" in each
    )
    assert share in row


@pytest.mark.parametrize("style", ["own", "hsdp"])
@pytest.mark.parametrize("exact_steps, least, most", [(0, 0.25, 0.35), (100, 1, 1.01)])
def test_each_byte_counts_once(scripts, style, exact_steps, least, most):
    scripts.write(
        """
        import sys, torch, torch.distributed as dist
        from torch.distributed.device_mesh import init_device_mesh
        from torch.distributed.fsdp import fully_shard
        dist.init_process_group("gloo")
        model = torch.nn.Linear(512, 512, bias=False)
        if sys.argv[1] == "hsdp":
            fully_shard(model, mesh=init_device_mesh("cpu", (2, 1), mesh_dim_names=("a", "b")))
        optimizer = torch.optim.SGD(model.parameters(), 0.01)
        for _ in range(32):
            optimizer.zero_grad()
            model(torch.randn(8, 512)).square().mean().backward()
            if sys.argv[1] == "own":
                dist.all_reduce(model.weight.grad)
            optimizer.step()
        """
    )
    settings = "--set=compress.name=int8", f"--set=compress.exact_steps={exact_steps}"
    scripts.run(*settings, "train.py", style, ranks=2)
    totals = scripts.read("summary.json")["totals"]
    assert totals["exact_bytes"] == 32 * 4 * 512 * 512 and least <= totals["steady_share"] <= most


def test_helper_of_a_rank_does_not_get_the_settings(scripts):
    scripts.write(
        "import os; assert os.environ['LOCKSTEP']",
        DDP_SCRIPT,
        "assert 'LOCKSTEP' not in os.environ",
    )
    scripts.run("--set=compress.name=int8", ranks=2)


def test_run_without_a_setting_has_no_totals(scripts):
    scripts.write(DDP_SCRIPT, "step()")
    assert "the results are in" not in scripts.run(ranks=2)
    assert "totals" not in scripts.read("summary.json")
