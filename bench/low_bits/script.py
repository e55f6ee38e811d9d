"""script.py TASK SEED [TEXT]: trains gpt, muon or units of the table, as a DDP script."""

import sys
from pathlib import Path

import torch
import torch.distributed as dist
from tasks import TASKS, Inputs

dist.init_process_group("gloo")
torch.manual_seed(int(sys.argv[2]))
task = TASKS[sys.argv[1]](Inputs(Path(sys.argv[-1]), Path(), Path(), Path(), "", small=True))
model = torch.nn.parallel.DistributedDataParallel(task.model)
beta, decay = (0.999, 0.0) if task.optimizer == "adam" else (0.95, 0.1)
named = dict(task.model.named_parameters())
hidden = [name for name, each in named.items() if name.startswith("blocks") and each.ndim == 2]
matrices = [named.pop(name) for name in hidden if task.optimizer == "muon"]
optimizers: list[torch.optim.Optimizer] = [
    torch.optim.AdamW(named.values(), task.rate, (0.9, beta), weight_decay=decay)
]
if matrices:
    vars(torch)["bfloat16"] = torch.float32  # Muon's bf16 is very slow on many CPUs
    optimizers.append(torch.optim.Muon(matrices, momentum=0.9, adjust_lr_fn="match_rms_adamw"))
for step in range(task.steps):
    model.zero_grad()
    model(task.draw(task.batch, False).chunk(dist.get_world_size())[dist.get_rank()]).backward()
    torch.nn.utils.clip_grad_norm_(model.parameters(), task.clip)
    for optimizer in optimizers:
        optimizer.param_groups[0]["lr"] = task.rate_in(step)
        optimizer.step()
with torch.no_grad():
    losses = [task.model(task.draw(task.batch, True)) for _ in range(task.validation)]
if dist.get_rank() == 0:
    print(f"validation loss {torch.stack(losses).mean():.4f}")
dist.destroy_process_group()
