"""histories_script.py FORM STEPS FAULT [CHECKPOINT]: a DDP script whose weights do not depend on
its restarts. FORM says how it saves and finds its checkpoint, and FAULT is SIGNAL:STEP:RANK."""

import hashlib
import os
import signal
import sys
import time
from pathlib import Path

import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp

form, steps, fault, *given = sys.argv[1:]
dist.init_process_group("gloo")
rank, step, stops = dist.get_rank(), 0, []
torch.manual_seed(0)
torch.set_default_dtype(torch.float64)  # a restart changes the order of the sums of three ranks
net = torch.nn.Sequential(torch.nn.Linear(32, 32), torch.nn.Tanh(), torch.nn.Linear(32, 32))
optimizer = torch.optim.SGD(net.parameters(), lr=0.1, momentum=0 if form == "dcp" else 0.5)
noise = torch.zeros(32)  # under `shards`, each rank has its own


def report(path):
    print(f"wrote {path} {hashlib.sha256(path.read_bytes()).hexdigest()}", flush=True)


def save():
    state = dict(model=net.state_dict(), optimizer=optimizer.state_dict(), step=step, noise=noise)
    folder = Path(f"ckpt/step-{step}")
    if form == "dcp":
        dcp.save(dict(model=net.state_dict(), step=step), checkpoint_id=folder)
        return report(folder / f"__{rank}_0.distcp")
    path = {"name": "ckpt/last.pt", "last": "ckpt/last.pt", "shards": folder / f"rank-{rank}.pt"}
    path = Path(path.get(form, f"{folder}.pt"))
    if rank == 0 or form == "shards":
        path.parent.mkdir(parents=True, exist_ok=True)
        torch.save(state, f"saving-{rank}.tmp")
        os.replace(f"saving-{rank}.tmp", path)
        report(path)


if form == "name":
    given = list(filter(os.path.exists, ["ckpt/last.pt"]))
elif form == "date":
    given = sorted(Path("ckpt").glob("*"), key=os.path.getmtime)[-1:]
if given:
    if form == "dcp":
        dcp.load(state := dict(model=net.state_dict(), step=0), checkpoint_id=given[0])
    else:
        state = torch.load(f"{given[0]}/rank-{rank}.pt" if form == "shards" else given[0])
        optimizer.load_state_dict(state["optimizer"])
        noise = state["noise"]
    net.load_state_dict(state["model"])
    step = state["step"]
print(f"begins at step {step}.", flush=True)
model = torch.nn.parallel.DistributedDataParallel(net)
signal.signal(signal.SIGTERM, lambda *_: stops.append(step))
while step < int(steps) and not stops:
    x = torch.randn(8, 32, generator=torch.Generator().manual_seed(100 * step + rank))
    if form == "shards":
        noise = 0.9 * noise + 0.1 * x[0]
    optimizer.zero_grad()
    (model(x + noise) - x).square().mean().backward()
    optimizer.step()
    step += 1
    time.sleep(0.02)
    if stops or step % 5 == 0:
        save()
    if fault.endswith(f":{step}:{rank}"):
        print("the fault is due", flush=True)
        if fault.startswith("SIG"):
            os.kill(os.getpid(), signal.Signals[fault.partition(":")[0]])
weights = torch.cat([each.detach().flatten() for each in net.parameters()])
print(f"ends at step {step} with {hashlib.sha256(weights.float().numpy()).hexdigest()}", flush=True)
dist.destroy_process_group()
