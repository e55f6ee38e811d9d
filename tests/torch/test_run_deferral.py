"""Under `auto`, DeepSpeed sums its gradients once per step, with torchrun's results."""

import importlib.util
import os

import pytest
import torch
from scripted import SCRIPTS

DEEPSPEED = os.environ.get("LOCKSTEP_DEEPSPEED")  # see .ci/install-deepspeed
needs_deepspeed = pytest.mark.skipif(
    torch.__version__ < "2.9" or not (DEEPSPEED or importlib.util.find_spec("deepspeed")),
    reason="set LOCKSTEP_DEEPSPEED to a directory that has DeepSpeed",
)
EXACT_AUTO = (
    "--set=debug.link=100Gbit,1us",
    "--set=compress.name=auto",
    "--set=compress.exact_steps=1000",
)
FEATURES = "", "+unused", "+short", "+recomputed", "+overlap+unused", "+offload+unused", "+overflow"
DEFERRED = [f"{stage}{each}" for stage in (2, 3) for each in FEATURES] + ["3+init"]
INTERRUPTED = ["2+discard", "3+discard", "3+read", "3+local", "3+always"]
PARAMETERS = 8


def compare_with_torchrun(scripts, device, cases, ranks, per_node, prelude=""):
    paths = f"import sys; sys.path += {[DEEPSPEED] if DEEPSPEED else []}"
    scripts.write(paths, prelude, (SCRIPTS / "zero_microbatches.py").read_text())
    scripts.torchrun("train.py", "plain", device, *cases, ranks=ranks)
    nodes = f"--set=debug.ranks_per_node={per_node}"
    scripts.run(*EXACT_AUTO, nodes, "train.py", "own", device, *cases, ranks=ranks)
    for plain, own in zip(scripts.saved("plain", ranks), scripts.saved("own", ranks)):
        for case in cases:
            (*expected, all_sums), (*results, sums) = plain[case], own[case]
            close = dict(rtol=1e-4, atol=1e-5, equal_nan=True)
            if "overflow" in case:  # infinities of both signs add up to NaN in any order
                results, expected = (
                    torch.cat([each[0].view(-1), *map(torch.ravel, each[1])]).isfinite()
                    for each in (results, expected)
                )
            torch.testing.assert_close(results, expected, **close, msg=f"{case}: {{}}".format)
            assert all_sums > 2 * PARAMETERS
            assert sums == (all_sums if case in INTERRUPTED else PARAMETERS), case


@needs_deepspeed
@pytest.mark.parametrize("ranks, per_node", [(2, 1), (3, 2)], ids=["2x1", "uneven"])
def test_deferred_sums_give_the_gradients_of_torchrun(scripts, ranks, per_node):
    compare_with_torchrun(scripts, "cpu", DEFERRED + INTERRUPTED, ranks, per_node)
    assert "sums DeepSpeed's gradients once per step" in scripts.log
    assert "because the script uses the gradients between two microbatches" in scripts.log
