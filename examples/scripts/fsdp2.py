"""FSDP2 with sharded checkpoints (PyTorch 2.6 or later). It saves when it is asked to stop, and
resumes by itself.

lockstep slurm --nodes 2 --checkpoints out --submit -- examples/scripts/fsdp2.py --out out
"""

import argparse
import os
from pathlib import Path
from typing import Any

import torch
import torch.distributed as dist
from torch import nn
from torch.distributed.checkpoint.state_dict import get_state_dict, set_state_dict
from torch.distributed.checkpoint.state_dict_loader import load
from torch.distributed.checkpoint.state_dict_saver import save
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard

import lockstep


def state_of(model: nn.Module, optimizer: torch.optim.Optimizer) -> dict[str, Any]:
    return dict(zip(("model", "optimizer"), get_state_dict(model, optimizer)))


def resume(out: Path, model: nn.Module, optimizer: torch.optim.Optimizer) -> int:
    """Returns the step of the newest complete checkpoint: save() writes .metadata last."""
    step = max(
        (int(file.parent.name.removeprefix("step-")) for file in out.glob("step-*/.metadata")),
        default=0,
    )
    if step > 0:
        state = state_of(model, optimizer)
        load(state, checkpoint_id=out / f"step-{step}")
        set_state_dict(
            model, optimizer, model_state_dict=state["model"], optim_state_dict=state["optimizer"]
        )
    return step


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
    model = nn.Sequential(nn.Linear(16, 64), nn.Tanh(), nn.Linear(64, 16))
    mesh = init_device_mesh(device.type, (ranks,))
    for module in (model[0], model[2], model):
        fully_shard(module, mesh=mesh)
    optimizer = torch.optim.AdamW(model.parameters(), lr=3e-3)
    step = resume(args.out, model, optimizer)

    while step < args.steps:
        # The batch depends only on the step, so a resumed run sees the same data.
        inputs = torch.randn(
            32, 16, generator=torch.Generator().manual_seed(step * ranks + rank)
        ).to(device)
        loss = nn.functional.mse_loss(model(inputs), inputs.sin())
        loss.backward()
        optimizer.step()
        optimizer.zero_grad()
        step += 1

        stop = lockstep.should_stop()  # the same on all ranks
        if stop or step % args.save_every == 0 or step == args.steps:
            save(state_of(model, optimizer), checkpoint_id=args.out / f"step-{step}")
            if rank == 0:
                print(f"step {step}: loss {loss.item():.5f}")
        if stop:
            break
    dist.destroy_process_group()


if __name__ == "__main__":
    main()
