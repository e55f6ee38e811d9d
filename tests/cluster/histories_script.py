"""histories_script.py FORM STEPS FAULT [CHECKPOINT]: a DDP script whose weights do not depend on
its restarts. Each file holds its step and its writer, and the script prints all that it does.

FORM says how it saves and finds its checkpoint. `+dated` after it gives all files one date,
`+job_NAME` gives all names a prefix, and `+patient` adds a pause after the first save. FAULT is
KIND:STEP:RANK, or KIND:STEP:RANK:POINT for a point within the save after that step.
"""

import hashlib
import io
import json
import os
import shutil
import signal
import sys
import time
from pathlib import Path

import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp

(form, *traits), steps, fault, *given = sys.argv[1].split("+"), *sys.argv[2:]
prefix = "".join(each.removeprefix("job_") + "-" for each in traits if each.startswith("job_"))
is_sharded = form in ("shards", "dcp", "same", "inplace", "stages", "link")
DATE, BEST_STEP, MOST_POINTS = 1_700_000_000, 5, 4
dist.init_process_group("gloo")
rank, step, stops, points = dist.get_rank(), 0, [], 0
torch.manual_seed(len(prefix) and ord(prefix[0]))
torch.set_default_dtype(torch.float64)  # a restart changes the order of the sums of three ranks
net = torch.nn.Sequential(torch.nn.Linear(32, 32), torch.nn.Tanh(), torch.nn.Linear(32, 32))
optimizer = torch.optim.SGD(net.parameters(), lr=0.1, momentum=0 if form == "dcp" else 0.5)
noise = torch.zeros(32)  # if it is sharded, each rank has its own


def say(**event):
    os.write(1, f"\nevent {json.dumps(dict(event, rank=rank))}\n".encode())


def maybe_fail(moment):
    if fault.partition(":")[2] == moment:
        print("the fault is due", flush=True)
        if fault.startswith("SIG"):
            os.kill(os.getpid(), signal.Signals[fault.partition(":")[0]])


def pass_point():
    global points
    maybe_fail(f"{step}:{rank}:{points}")
    points += 1


def report(path):
    if "dated" in traits:
        os.utime(path, (DATE, DATE))
    say(wrote=str(path), step=step, hash=hashlib.sha256(path.read_bytes()).hexdigest())
    pass_point()


def write(path, data, is_atomic):
    say(drops=str(path))
    path.parent.mkdir(parents=True, exist_ok=True)
    partial = Path(f"{prefix}saving-{rank}.tmp") if is_atomic else path
    with partial.open("wb", buffering=0) as file:
        file.write(data[: len(data) // 2])
        pass_point()
        file.write(data[len(data) // 2 :])
    os.replace(partial, path)
    report(path)


def own_file(checkpoint):
    stage = "encoder", "decoder", "head"
    inner = {"same": "shard.pt", "best": "state.pt", "stages": f"../{stage[rank]}_last.pt"}
    inner |= dict.fromkeys(["shards", "inplace", "link"], f"rank-{rank}.pt")
    return Path(os.path.normpath(Path(checkpoint, inner.get(form, ""))))


def rotate():
    """Keeps the best checkpoint and the last two, as Trainer does. Any other name would fail."""
    names = sorted(os.listdir("ckpt"), key=lambda name: int(name.removeprefix("step-")))
    for name in names[:-2]:
        if name != f"step-{BEST_STEP}":
            say(drops=f"ckpt/{name}/state.pt")
            shutil.rmtree(f"ckpt/{name}")
            pass_point()


def sharded_state():
    return {"model": net.state_dict(), f"noise{rank}": noise, f"step{rank}": step}


def save():
    global points
    points, folder = 0, Path(f"ckpt/{prefix}step-{step}")
    pass_point()
    if form == "dcp":
        say(drops=str(shard := folder / f"__{rank}_0.distcp"))
        say(drops=str(folder / ".metadata"))
        dcp.save(sharded_state(), checkpoint_id=folder)
        for path in [shard, folder / ".metadata"][: 2 if rank == 0 else 1]:
            report(path)
    elif rank == 0 or is_sharded:
        state = dict(model=net.state_dict(), optimizer=optimizer.state_dict(), noise=noise)
        torch.save(dict(state, step=step, writer=rank), data := io.BytesIO())
        places = dict.fromkeys(["name", "last"], "ckpt/last.pt") | {"inplace": "ckpt/last"}
        places |= dict.fromkeys(["path", "date"], f"{folder}.pt")
        is_atomic = form in ("name", "last", "date", "path", "stages")
        write(own_file(places.get(form, folder)), data.getvalue(), is_atomic)
        if form == "same":
            write(folder / "data.json", json.dumps([step, rank, "x" * rank]).encode(), False)
        if form == "best":
            rotate()
    if form == "link":
        dist.barrier()
        if rank == 0:
            Path("next").unlink(missing_ok=True)
            os.symlink(folder.name, "next")
            os.replace("next", "ckpt/latest")
    while points < MOST_POINTS:
        pass_point()
    say(saved=step)


if form in ("name", "link", "stages"):
    wanted = {"name": "ckpt/last.pt", "link": "ckpt/latest", "stages": "ckpt/any"}[form]
    given = [wanted] if own_file(wanted).exists() else []
elif form == "inplace" and given:
    given = [os.path.dirname(given[0]) if given[0].endswith(".pt") else given[0]]
elif form == "date":
    given = sorted(Path("ckpt").glob("*"), key=os.path.getmtime)[-1:]
if given and form == "dcp":
    dcp.load(state := sharded_state(), checkpoint_id=given[0])
    net.load_state_dict(state["model"])
    step = state[f"step{rank}"]
elif given:
    state = torch.load(own_file(given[0]))
    net.load_state_dict(state["model"])
    optimizer.load_state_dict(state["optimizer"])
    step, noise = state["step"], state["noise"]
    say(loads=state["writer"] if is_sharded else rank)
    if form == "same":
        assert json.loads(Path(given[0], "data.json").read_text())[:2] == [step, rank]
say(begins=step)
model = torch.nn.parallel.DistributedDataParallel(net)
signal.signal(signal.SIGTERM, lambda *_: stops.append(step))
while step < int(steps) and not stops:
    x = torch.randn(8, 32, generator=torch.Generator().manual_seed(100 * step + rank))
    if is_sharded:
        noise = 0.9 * noise + 0.1 * x[0]
    optimizer.zero_grad()
    (model(x + noise) - x).square().mean().backward()
    optimizer.step()
    if step and step % 5 == 0:
        say(passed=step)
    step += 1
    time.sleep(1 if step == 7 and "patient" in traits else 0.03)
    if stops or step % 5 == 0:
        save()
    maybe_fail(f"{step}:{rank}")
weights = torch.cat([each.detach().flatten() for each in net.parameters()])
say(ends=step, weights=hashlib.sha256(weights.float().numpy()).hexdigest())
dist.destroy_process_group()
