"""An ordinary torchrun script for GPUs, with a checkpoint. In the first launch, --fault happens to
rank 2 in step 6."""

import argparse
import datetime
import os
import signal
import time

import simulated_gpu as gpu
import torch
import torch.distributed as dist
from torch import nn

parser = argparse.ArgumentParser()
parser.add_argument("--wrap", choices=["ddp", "fsdp"], default="ddp")
parser.add_argument("--device", default="cuda")
parser.add_argument("--fault", default="")
parser.add_argument("--readers", default="0123", help="the ranks that call loss.item()")
parser.add_argument("--timeout-s", type=float, default=1800)
parser.add_argument(
    "--deadline-s", type=float, help="replaces run.deadline_s once the fault is near"
)
parser.add_argument(
    "--deferred", action="store_true", help="the order in which a missing wait reads old data"
)
parser.add_argument("--steps", type=int, default=10)
args = parser.parse_args()

if args.deferred:
    gpu.configure(order=gpu.DEFERRED)
rank = int(os.environ["RANK"])
device = (
    torch.device("cuda", int(os.environ["LOCAL_RANK"]))
    if args.device == "cuda"
    else torch.device("cpu")
)
if args.device == "cuda":
    torch.cuda.set_device(device)
dist.init_process_group("nccl" if args.device == "cuda" else "gloo")
torch.manual_seed(0)
net = nn.Sequential(nn.Linear(8, 16), nn.Tanh(), nn.Linear(16, 16), nn.Tanh(), nn.Linear(16, 8)).to(
    device
)
first = 1
if os.path.exists("saved.pt"):
    saved = torch.load("saved.pt")
    net.load_state_dict(saved["model"])
    first = saved["step"] + 1
if args.wrap == "fsdp":
    from torch.distributed.device_mesh import init_device_mesh
    from torch.distributed.fsdp import fully_shard

    mesh = init_device_mesh(args.device, (dist.get_world_size(),))
    for each in net[0], net[2], net:
        fully_shard(each, mesh=mesh)
    model = net
else:
    model = nn.parallel.DistributedDataParallel(net)
optimizer = torch.optim.SGD(net.parameters(), lr=0.5)


def save(path, step):
    whole = {
        name: getattr(each, "full_tensor", each.clone)().cpu()
        for name, each in net.state_dict().items()
    }
    if rank == 0:
        torch.save({"model": whole, "step": step}, path)
    dist.barrier()


def shorten_limits():
    """Ranks may start at any pace, so the limits are long until then."""
    import gc

    from lockstep._run.supervision.hangs import Hangs

    (getattr(dist, "set_timeout", None) or dist.distributed_c10d._set_pg_timeout)(
        datetime.timedelta(seconds=args.timeout_s)
    )
    for each in gc.get_objects() if args.deadline_s else ():
        if type(each) is Hangs:
            each.deadline_s = args.deadline_s
    dist.barrier()


FAULTS = {
    "stuck_gpu": lambda: gpu.busy(3.6e6),
    "stuck_host": lambda: time.sleep(3600),
    "network_error": lambda: gpu.configure(nccl_call=gpu.REMOTE_ERROR),
    "late_network_error": lambda: gpu.configure(nccl_async=gpu.SYSTEM_ERROR),
    "stuck_network": lambda: gpu.configure(link_mb_s=-1),
    "own_collective": lambda: dist.broadcast(torch.ones(1, device=device), 0),
    "lost_rank": lambda: os.kill(os.getpid(), signal.SIGKILL),
    "stop_signal": lambda: os.kill(os.getpid(), signal.SIGUSR1),
}
is_planted = bool(args.fault) and first == 1
for step in range(first, (10**6 if is_planted else args.steps) + 1):
    if is_planted and step == 6:
        shorten_limits()
        open("planted", "w").close()
        if rank == 2:
            FAULTS[args.fault]()
    if is_planted and step >= 6:
        open(
            f"stepped-{rank}-{step}", "w"
        ).close()  # shows how long the hosts run ahead of a stuck GPU
    x = torch.randn(4, 8, generator=torch.Generator().manual_seed(100 * step + rank))
    x = x.pin_memory().to(device, non_blocking=True) if args.device == "cuda" else x
    loss = (model(x) - x).square().mean()
    loss.backward()
    optimizer.step()
    optimizer.zero_grad()
    if str(rank) in args.readers:
        loss.item()
    if step == 4:
        save("saved.pt", step)
save("final.pt", args.steps)
assert args.device == "cpu" or gpu.contexts() == [device.index]
dist.destroy_process_group()
