"""Plain DistributedDataParallel that saves when it is asked to stop, and resumes by itself.

lockstep slurm --nodes 2 --checkpoints out --submit -- examples/scripts/ddp.py --out out
"""

import argparse
import os
from pathlib import Path

import torch
import torch.distributed as dist
from torch import nn
from torch.nn.parallel import DistributedDataParallel

import lockstep


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--out", type=Path, default=Path("out"))
    parser.add_argument("--steps", type=int, default=1000)
    parser.add_argument("--save-every", type=int, default=100)
    args = parser.parse_args()

    device = torch.device("cpu")
    if torch.cuda.is_available():
        device = torch.device("cuda", int(os.environ["LOCAL_RANK"]))
        torch.cuda.set_device(device)
    dist.init_process_group("nccl" if device.type == "cuda" else "gloo")
    rank, ranks = dist.get_rank(), dist.get_world_size()

    torch.manual_seed(0)
    model = nn.Sequential(nn.Linear(16, 64), nn.Tanh(), nn.Linear(64, 1)).to(device)
    optimizer = torch.optim.AdamW(model.parameters(), lr=3e-3)
    args.out.mkdir(parents=True, exist_ok=True)
    last, step = args.out / "last.pt", 0
    if last.exists():
        state = torch.load(last, map_location="cpu")
        model.load_state_dict(state["model"])
        optimizer.load_state_dict(state["optimizer"])
        step = state["step"]
    replica = DistributedDataParallel(model)

    while step < args.steps:
        # The batch depends only on the step, so a resumed run sees the same data.
        inputs = torch.randn(
            32, 16, generator=torch.Generator().manual_seed(step * ranks + rank)
        ).to(device)
        loss = nn.functional.mse_loss(replica(inputs), inputs.sin().mean(1, keepdim=True))
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        step += 1

        stop = lockstep.should_stop()  # the same on all ranks
        if rank == 0 and (stop or step % args.save_every == 0 or step == args.steps):
            # a kill during the save leaves the previous checkpoint intact
            partial = last.with_suffix(".tmp")
            torch.save(
                {"model": model.state_dict(), "optimizer": optimizer.state_dict(), "step": step},
                partial,
            )
            partial.replace(last)
            print(f"step {step}: loss {loss.item():.5f}")
        if stop:
            break
    dist.destroy_process_group()


if __name__ == "__main__":
    main()
