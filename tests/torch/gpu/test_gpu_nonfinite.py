"""On GPUs, the origin of a NaN is found from numbers that arrive late."""

import json
import re

import pytest
import torch.distributed.fsdp  # noqa: F401  (for the fork server)
from scripted import SCRIPTS


@pytest.mark.parametrize("source", ["sample", "backward", "bit"])
@pytest.mark.parametrize("wrap", ["ddp", "fsdp"])
def test_the_step_the_rank_and_the_batch_are_named_on_gpus(scripts, wrap, source):
    scripts.run("-n", 3, SCRIPTS / "nonfinite.py", wrap, source, env={"BACKEND": "nccl"}, status=7)
    indices = json.loads(re.search(r"planted in (\[.*\])", scripts.log)[1])
    assert scripts.read("summary.json")["nonfinite"] == {
        "step": 12,
        "ranks": [1],
        "indices": indices,
    }


def test_the_report_is_the_same_if_the_numbers_arrive_at_once(scripts):
    scripts.write(f"""
        import runpy, torch
        from lockstep._run.nonfinite.readback import Readback
        send = Readback.send
        Readback.send = lambda *arguments: (send(*arguments), torch.cuda.synchronize())[0]
        runpy.run_path("{SCRIPTS}/nonfinite.py")
    """)
    scripts.run("-n", 3, "train.py", "ddp", "bit", env={"BACKEND": "nccl"}, status=7)
    found = scripts.read("summary.json")["nonfinite"]
    assert (found["step"], found["ranks"]) == (12, [1])
