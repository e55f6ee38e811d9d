"""A DDP script that resumes exactly, and loses memory in one of the usual ways. real_limits.py runs
it."""

import argparse
import os
import time

import lockstep
import torch
import torch.distributed as dist

parser = argparse.ArgumentParser()
parser.add_argument(
    "leak", choices=["none", "losses", "list", "batches", "cache", "plateau", "sudden"]
)
parser.add_argument("--steps", type=int, default=400)
parser.add_argument("--pause", type=float, default=0.05)
parser.add_argument(
    "--plateau-mib", type=int, default=0, help="of anonymous and shared memory in the cgroup"
)
parser.add_argument("--victim", choices=["rank", "worker"], help="of the sudden peak")
args = parser.parse_args()
MIB = 1 << 18  # in floats


class Data(torch.utils.data.Dataset):
    def __init__(self, first):
        self.first = first
        # Reading a string writes its reference count, so a forked worker copies its page.
        self.names = [f"{i:0200}" for i in range(1_000_000 if args.leak == "list" else 0)]
        self.kept = []

    def __len__(self):
        return args.steps - self.first

    def __getitem__(self, index):
        sum(map(len, self.names[5000 * index : 5000 * (index + 1)]))
        if args.victim == "worker":
            explode(self.kept, index)
        generator = torch.Generator().manual_seed(1000 * (self.first + index) + rank)
        return torch.randn(8, 16, generator=generator), torch.ones(
            2 * MIB if args.leak == "batches" else 1
        )


def explode(kept, index):
    """At index 20, makes rank 1 allocate memory without end, slowly enough for a few memory samples
    to be taken."""
    while index == 20 and rank == 1:
        if len(kept) == 0:
            with open("victim", "w") as file:
                file.write(str(os.getpid()))
        kept.append(torch.ones(10 * MIB))
        time.sleep(0.05)


def cgroup_mib():
    with open(f"{os.environ['TEST_CGROUP']}/memory.stat") as file:
        counters = dict(map(str.split, file))
    return (int(counters["total_rss"]) + int(counters["total_shmem"])) >> 20


dist.init_process_group("gloo")
rank = dist.get_rank()
torch.manual_seed(0)
net = torch.nn.Sequential(torch.nn.Linear(16, 32), torch.nn.Tanh(), torch.nn.Linear(32, 16))
optimizer = torch.optim.AdamW(net.parameters(), lr=0.01)
step, kept = 0, []
if os.path.exists("out/last.pt"):
    saved = torch.load("out/last.pt")
    step = saved["step"]
    net.load_state_dict(saved["model"])
    optimizer.load_state_dict(saved["optimizer"])
model = torch.nn.parallel.DistributedDataParallel(net)
workers = 0 if args.leak in ("none", "losses", "plateau") else 1
for x, extra in torch.utils.data.DataLoader(Data(step), batch_size=None, num_workers=workers):
    loss = (model(x) - x).square().mean()
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()
    step += 1
    if args.leak == "losses":  # a logged value whose graph holds 2 MiB
        kept.append((net[0].bias.mean() * torch.ones(2 * MIB)).sum())
    elif args.leak == "batches":
        extra.sum()
        kept.append(extra[:1])
    elif args.leak == "cache":
        with open(f"data.{rank}", "ab") as file:
            file.write(bytes(4 << 20))
    elif args.leak == "plateau" and rank == 0 and cgroup_mib() + 4 <= args.plateau_mib:
        kept.append(torch.ones(4 * MIB))
    elif args.victim == "rank":
        explode(kept, step)
    time.sleep(args.pause)
    if lockstep.should_stop():
        break
if rank == 0:
    os.makedirs("out", exist_ok=True)
    torch.save(
        dict(step=step, model=net.state_dict(), optimizer=optimizer.state_dict()), "out/last.pt"
    )
dist.destroy_process_group()
