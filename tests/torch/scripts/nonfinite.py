"""Trains with one source of NaN in step 12, on rank 1 where one rank can cause it: nonfinite.py
FRAMEWORK SOURCE.

That rank prints the indices of its batch in that step. Each step takes two microbatches, and the
second is the bad one.
"""

import os
import sys

import torch
import torch.distributed as dist
from torch import nn
from torch.optim.optimizer import register_optimizer_step_pre_hook
from torch.utils.data import DataLoader, DistributedSampler

framework, source = sys.argv[1:]
BAD_STEP, STEPS, RANK = 12, 40, int(os.environ["RANK"])
on_gpus = os.environ.get("BACKEND") == "nccl"
torch.manual_seed(0)
rows = [{"x": x, "index": index} for index, x in enumerate(torch.randn(1000, 8))]


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.first, self.second, self.last = nn.Linear(8, 16), nn.Linear(16, 16), nn.Linear(16, 8)
        self.passes = 0

    def forward(self, x, index):
        self.passes += 1
        is_due = self.passes == 2 * BAD_STEP
        planted = source if is_due and RANK == 1 else ""
        if planted:
            sys.stdout.write(f"planted in {index.tolist()}\n")
        if planted == "sample":
            x = x.index_fill(0, torch.tensor([1], device=x.device), torch.nan)
        if planted == "bit":
            weight = self.first.weight.data
            weight[0, 0] = 1.5
            weight.view(torch.int32)[0, 0] ^= 1 << 30
        hidden = self.second(self.first(x).relu())
        if planted == "backward":
            hidden = hidden + (hidden - hidden.detach()).abs().sqrt()
        loss = (self.last(hidden.relu()) - x).square().mean()
        if planted == "log":
            loss = loss - (hidden * 0).sum().log()
        if source == "overflow" and is_due:
            loss = loss * 1e6
            for group in optimizers[-1].param_groups:
                group["lr"] = 1e38
        return {"loss": loss}


net, optimizers = Net(), []
register_optimizer_step_pre_hook(lambda optimizer, *_: optimizers.append(optimizer))
if framework in ("ddp", "fsdp"):
    device = torch.device(f"cuda:{os.environ['LOCAL_RANK']}" if on_gpus else "cpu")
    if on_gpus:
        torch.cuda.set_device(device)
    dist.init_process_group("nccl" if on_gpus else "gloo")
    if framework == "fsdp":
        from torch.distributed.device_mesh import init_device_mesh
        from torch.distributed.fsdp import fully_shard

        model = fully_shard(net, mesh=init_device_mesh(device.type, (dist.get_world_size(),)))
    else:
        model = nn.parallel.DistributedDataParallel(net.to(device))
    optimizer = torch.optim.SGD(net.parameters(), lr=0.01)
    for batch in DataLoader(rows, 4, sampler=DistributedSampler(rows), num_workers=1):
        model(batch["x"].to(device, non_blocking=True), batch["index"])["loss"].backward()
        if net.passes % 2 == 0:
            optimizer.step()
            optimizer.zero_grad()
        if net.passes == 2 * STEPS:
            break
elif framework == "lightning":
    import lightning as L

    class Module(L.LightningModule):
        def __init__(self):
            super().__init__()
            self.net = net

        def training_step(self, batch, _):
            return self.net(**batch)

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), 0.01)

    options = dict(
        devices=int(os.environ["LOCAL_WORLD_SIZE"]),
        max_steps=STEPS,
        accumulate_grad_batches=2,
        barebones=True,
    )
    L.Trainer(accelerator="cpu", strategy="ddp", **options).fit(
        Module(), DataLoader(rows, 4, shuffle=True)
    )
else:
    from transformers import Trainer, TrainingArguments

    options = dict(
        per_device_train_batch_size=4, gradient_accumulation_steps=2, max_steps=STEPS, optim="sgd"
    )
    options.update(use_cpu=True, save_strategy="no", max_grad_norm=0, disable_tqdm=True)
    Trainer(net, TrainingArguments("out", report_to=[], **options), train_dataset=rows).train()
