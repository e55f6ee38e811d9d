"""The totals of a run, which the receipt, summary.json and the report give."""

import pytest
import torch
from scripted import DDP_SCRIPT

pytestmark = pytest.mark.skipif(torch.__version__ < "2.9", reason="needs all of the engine")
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


def test_run_without_a_setting_has_no_totals(scripts):
    scripts.write(DDP_SCRIPT, "step()")
    assert "the results are in" not in scripts.run(ranks=2)
    assert "totals" not in scripts.read("summary.json")
