"""lost_shards_script.py FILES END [CHECKPOINT]: a DDP script that makes five steps and saves.

FILES are the paths that rank 0 and rank 1 write, with commas between paths and a colon between the
ranks. Like many scripts, it starts afresh on a rank that finds none of the files that it wants.
END is `exit`, `no save`, `at once` for a kill right after the save, or else a kill once the save
has been replicated.
"""

import contextlib
import json
import os
import re
import signal
import sys
import time
from pathlib import Path

import torch
import torch.distributed as dist

files, end = sys.argv[1:3]
dist.init_process_group("gloo")
rank, step = dist.get_rank(), 0
paths = [[Path("ckpt", e) for e in each.split(",") if e] for each in files.split(":")]
net = torch.nn.Linear(32, 32)
optimizer = torch.optim.SGD(net.parameters(), lr=0.1, momentum=0.5)
for path in filter(Path.exists, [*paths[rank], paths[0][0]]):
    step = max(step, 0 if path.suffix == ".json" else torch.load(path).get("step", 0))
assert step == 0 or all(each.exists() for each in paths[0] if each.suffix == ".json")
print(f"begins at step {step}.", flush=True)
model = torch.nn.parallel.DistributedDataParallel(net)


def train():
    optimizer.zero_grad()
    model(torch.randn(8, 32)).square().mean().backward()
    optimizer.step()


for _ in range(5):
    train()
for path in paths[rank] if end != "no save" else []:
    state = dict(model=net.state_dict(), optimizer=optimizer.state_dict(), step=step + 5)
    parts = {"rng|random": dict(cpu=torch.get_rng_state()), "optim_": optimizer.state_dict()}
    parts["model_"] = dict(model=net.state_dict(), step=step + 5)
    path.parent.mkdir(parents=True, exist_ok=True)
    torch.save(next((v for k, v in parts.items() if re.match(k, path.name)), state), path)
    if path.suffix == ".json" or path.name == "rng_state_0.pth":  # the latter as Trainer does
        text = path if path.suffix == ".json" else path.with_name("trainer_state.json")
        text.write_text(json.dumps(dict(global_step=step + 5)))
if end == "at once":
    dist.barrier()
    if rank == 1:
        os.kill(os.getpid(), signal.SIGKILL)
    dist.barrier()
while end in ("kill", "slow"):
    train()
    time.sleep(0.02)
    with contextlib.suppress(FileNotFoundError):
        status = json.loads(Path("run/status.json").read_text()) if rank == 0 else None
        replicated = status["replicated"]["step"] if status else -1
        if replicated > 0:
            assert replicated == 5, f"the replica of step 5 is reported as step {replicated}"
            os.kill(os.getpid(), signal.SIGKILL)
dist.destroy_process_group()
