"""replicas_script.py INTERVAL_S SAVES [CHECKPOINT]: FSDP2 with a sharded save at each interval.

On three ranks, each one's shard has 10 MB. It ends one interval after the last save.
"""

import shutil
import sys
import time
from pathlib import Path

import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp
from torch.distributed.checkpoint.state_dict import get_state_dict, set_state_dict
from torch.distributed.fsdp import MixedPrecisionPolicy, fully_shard

COMPUTE_S = 1.5  # stands for the kernels of a GPU, during which the link is idle

interval_s, saves = float(sys.argv[1]), int(sys.argv[2])
dist.init_process_group("gloo")
torch.manual_seed(0)
model = torch.nn.Sequential(*(torch.nn.Linear(646, 646) for _ in range(6)))
mesh = dist.device_mesh.init_device_mesh("cpu", (dist.get_world_size(),))
fully_shard(model, mesh=mesh, mp_policy=MixedPrecisionPolicy(torch.bfloat16))
optimizer, step = torch.optim.AdamW(model.parameters()), 0


def state():
    weights, moments = get_state_dict(model, optimizer)
    return dict(model=weights, optimizer=moments, step=step)


def checksum():
    return sum(each.to_local().double().sum().item() for each in model.parameters())


if sys.argv[3:]:
    dcp.load(loaded := state(), checkpoint_id=sys.argv[3])
    parts = dict(model_state_dict=loaded["model"], optim_state_dict=loaded["optimizer"])
    set_state_dict(model, optimizer, **parts)
    step = loaded["step"]
print(f"begins at step {step} with {checksum()}", flush=True)
began, saved, first_step = time.monotonic(), 0, step
while saves:
    optimizer.zero_grad()
    model(torch.randn(8, 646)).float().square().mean().backward()
    time.sleep(COMPUTE_S)
    optimizer.step()
    step += 1
    dist.broadcast(is_due := torch.tensor(time.monotonic() > began + interval_s * (saved + 1)), 0)
    if is_due and saved == saves:
        print(f"{(time.monotonic() - began) / (step - first_step):.3f} s per step", flush=True)
        break
    if is_due:
        dcp.save(state(), checkpoint_id=f"ckpt/step-{step}")
        print(f"saved step {step} with {checksum()} at {time.time()}", flush=True)
        saved += 1
        for each in sorted(Path("ckpt").iterdir(), key=lambda each: int(each.name[5:]))[:-2]:
            shutil.rmtree(each)
dist.destroy_process_group()
