"""replica_limits_script.py BYTES: a DDP script that saves once, with this many bytes of padding,
and trains until the file `end` exists. It fails if a listing of ckpt shows anything but its saves.
"""

import glob
import os
import sys
import time
from pathlib import Path

import torch
import torch.distributed as dist


def saved_steps():
    """Lists the checkpoints in each usual way."""
    folder = Path("ckpt")
    if not folder.exists():
        return []
    with os.scandir(folder) as entries:
        names = [each.name for each in entries]
    names += os.listdir(folder) + next(os.walk(folder))[1]
    paths = [*folder.iterdir(), *folder.glob("*"), *map(Path, glob.glob("ckpt/*"))]
    paths += [each.parent for each in folder.rglob("*.*")]
    names += [each.name for each in paths]
    return sorted(int(each.removeprefix("step-")) for each in names)


dist.init_process_group("gloo")
net, first = torch.nn.Linear(32, 32), 0
optimizer = torch.optim.SGD(net.parameters(), lr=0.1, momentum=0.5)
if steps := saved_steps():
    first = torch.load(f"ckpt/step-{steps[-1]}/state.pt")["step"]
print(f"begins at step {first}.", flush=True)
model = torch.nn.parallel.DistributedDataParallel(net)
step, is_over = first, torch.tensor(False)
while not is_over:
    optimizer.zero_grad()
    model(torch.randn(8, 32)).square().mean().backward()
    optimizer.step()
    step += 1
    if step == first + 5 and dist.get_rank() == 0:
        state = dict(model=net.state_dict(), optimizer=optimizer.state_dict(), step=step)
        state["padding"] = torch.zeros(int(sys.argv[1]), dtype=torch.uint8)
        os.makedirs(f"ckpt/step-{step}")
        torch.save(state, f"ckpt/step-{step}/state.pt")
        print(f"saved step {step}", flush=True)
    saved_steps()
    time.sleep(0.03)
    dist.broadcast(is_over := torch.tensor(os.path.exists("end")), 0)
dist.destroy_process_group()
