"""On GPUs, `lockstep run` trains to the weights of torchrun on CPUs, and does not make the host
wait."""

import json
import re
from pathlib import Path

import pytest
import torch
import torch.distributed.fsdp  # for the fork server
from scripted import SCRIPTS

PLANTED = Path(__file__).with_name("planted.py")
WITHOUT_GPUS = {"CUDA_VISIBLE_DEVICES": "-1", "ACCELERATE_USE_CPU": "true"}


@pytest.mark.parametrize(
    "wrap, ranks, order",
    [("ddp", 4, ""), ("fsdp", 4, ""), ("ddp", 3, "--deferred"), ("fsdp", 2, "--deferred")],
)
def test_a_script_trains_as_on_cpus(scripts, wrap, ranks, order):
    scripts.torchrun(PLANTED, "--device", "cpu", ranks=ranks, env=WITHOUT_GPUS)
    expected = torch.load(scripts.path / "final.pt")
    for name in "saved.pt", "final.pt":
        (scripts.path / name).unlink()
    scripts.run("-n", ranks, PLANTED, "--wrap", wrap, "--readers", "none", *order.split())
    torch.testing.assert_close(torch.load(scripts.path / "final.pt"), expected)
    summary = scripts.read("summary.json")
    assert (summary["device"], summary["steps"]) == ("cuda", 10) and "nccl" in summary["backend"]
    losses = [line["loss"] for line in scripts.read("metrics.jsonl") if line["event"] == "step"]
    assert len(losses) == 10 and not scripts.warnings()


@pytest.mark.parametrize(
    "framework, module", [("lightning",) * 2, ("accelerate",) * 2, ("trainer", "transformers")]
)
def test_a_framework_trains_as_on_cpus(scripts, framework, module):
    pytest.importorskip(module)
    scripts.torchrun(SCRIPTS / "frameworks.py", "theirs", framework, ranks=2, env=WITHOUT_GPUS)
    scripts.run("-n", 2, SCRIPTS / "frameworks.py", "ours", framework, env={"BACKEND": "nccl"})
    for rank in range(2):
        ours, theirs = (
            torch.load(scripts.path / f"{name}.{rank}", map_location="cpu")
            for name in ("ours", "theirs")
        )
        torch.testing.assert_close(ours, theirs, rtol=1e-4, atol=1e-5)
    assert scripts.read("summary.json")["device"] == "cuda" and not scripts.warnings()


COUNTING = """
import json, os, sys, simulated_gpu as gpu, torch, torch.distributed as dist
from torch import nn
torch.cuda.set_device(int(os.environ["LOCAL_RANK"]))
dist.init_process_group("nccl")
model = nn.Sequential(nn.Linear(64, 64), nn.Tanh(), nn.Linear(64, 64)).cuda()
if sys.argv[1] == "fsdp":
    torch.distributed.fsdp.fully_shard(model)
else:
    model = nn.parallel.DistributedDataParallel(model)
optimizer = torch.optim.AdamW(model.parameters(), fused=True)
scaler = torch.amp.GradScaler(enabled=sys.argv[1] == "ddp")
for step, x in enumerate(torch.utils.data.DataLoader(torch.ones(60, 64), pin_memory=True), 1):
    if step == 40:
        before = gpu.counters()
    scaler.scale(model(x.cuda(non_blocking=True)).square().mean()).backward()
    scaler.step(optimizer), scaler.update(), optimizer.zero_grad()
sys.stdout.write(f"counted {json.dumps({**gpu.counters(before), 'contexts': len(gpu.contexts())})}\\n")
dist.destroy_process_group()
"""


@pytest.mark.parametrize("wrap", ["ddp", "fsdp"])
def test_a_steady_step_waits_no_more_than_under_torchrun(scripts, wrap):
    scripts.write(COUNTING)
    logs = scripts.torchrun("train.py", wrap, ranks=2), scripts.run("-n", 2, "train.py", wrap)
    (plain, _), ours = (
        [json.loads(each) for each in re.findall(r"counted (\{.*\})", log)] for log in logs
    )
    assert all(
        each[name] == plain[name]
        for each in ours
        for name in ("host_waits", "pacing_waits", "contexts")
    )
    # Lockstep may copy only a few more scalars per step to the host.
    assert max(each["bytes_to_host"] for each in ours) <= plain["bytes_to_host"] + 21 * 16


def test_lockstep_does_not_start_cuda_before_the_script(scripts):
    scripts.write(
        """
        import os, simulated_gpu as gpu, torch
        os.environ["CUDA_VISIBLE_DEVICES"] = str(5 + int(os.environ["RANK"]))
        torch.ones(1, device="cuda")
        assert gpu.contexts() == [5 + int(os.environ["RANK"])]
        """
    )
    scripts.run("-n", 2)


def test_the_same_batches_are_found_on_gpus(scripts):
    scripts.write(
        """
        import os, torch
        torch.cuda.set_device(int(os.environ["LOCAL_RANK"]))
        torch.distributed.init_process_group("nccl")
        model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(4, 4).cuda())
        optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
        for x in torch.arange(20.0).view(5, 4):
            model(x.cuda()).sum().backward()
            optimizer.step()
        """
    )
    assert "2 ranks train on the same batches" in scripts.run("-n", 2)
