"""steady_gathers.py NAME STYLE [pinned]: trains with fsdp2 or zero3 on the simulated GPU.

Each rank saves its logits and the costs of its last steps. `pinned` keeps the copies off the GPU.
"""

import gc
import os
import sys
import time

import simulated_gpu as gpu
import torch
import torch.distributed as dist
from torch import nn
from torch.distributed.fsdp import MixedPrecisionPolicy, fully_shard

name, style, *options = sys.argv[1:]
WIDTH, STEPS, COUNTED = 256, 12, 3
LAYERS = 3 * int(os.environ["WORLD_SIZE"])  # the buffers have the size of one
LAYER_MS = float(os.environ.get("LAYER_MS", 0))
torch.cuda.set_device(int(os.environ["LOCAL_RANK"]))
dist.init_process_group("nccl")
if "pinned" in options:
    sys.modules["lockstep._run.calls.budget"].Budget.gpu_bytes = lambda *_: 0


class Layer(nn.Linear):
    def forward(self, x):
        return gpu.taking(LAYER_MS, x + super().forward(x))


torch.manual_seed(0)
model = nn.Sequential(*(Layer(WIDTH, WIDTH, bias=False) for _ in range(LAYERS))).cuda()
if style == "fsdp2":
    for each in *model, model:
        fully_shard(each, mp_policy=MixedPrecisionPolicy(torch.bfloat16))
optimizer = torch.optim.AdamW(model.parameters(), 1e-4, foreach=True)
if style == "zero3":
    import deepspeed

    limits = "prefetch_bucket_size", "max_live_parameters", "max_reuse_distance"
    zero = {f"stage3_{each}": 2 * WIDTH**2 for each in limits}
    zero.update(stage=3, stage3_param_persistence_threshold=0, reduce_bucket_size=2 * WIDTH**2)
    config = dict(train_micro_batch_size_per_gpu=4, bf16=dict(enabled=True), zero_optimization=zero)
    model, *_ = deepspeed.initialize(model=model, optimizer=optimizer, config=config)

torch.manual_seed(1 + dist.get_rank())
for step, x in enumerate(torch.randn(STEPS, 4, WIDTH).cuda().bfloat16()):
    if step == STEPS - COUNTED:
        torch.cuda.synchronize()
        before, began = gpu.counters(), time.perf_counter()
    loss = model(x).float().square().mean()
    if style == "zero3":
        model.backward(loss)
        model.step()
    else:
        loss.backward()
        optimizer.step()
        optimizer.zero_grad()
costs = {key: count / COUNTED for key, count in gpu.counters(before).items()}
torch.cuda.synchronize()
costs.update(step_ms=1e3 * (time.perf_counter() - began) / COUNTED, weights=2 * LAYERS * WIDTH**2)
usages = [
    each.copies.usage()
    for each in gc.get_objects()
    if type(each).__module__ == "lockstep._run.calls.delivery" and hasattr(each, "copies")
]
costs["host_bytes"] = sum(each.slot_bytes(on_gpu=False) + each.buffer_bytes for each in usages)
with torch.no_grad():
    torch.save((model(x).cpu(), costs), f"{name}.{dist.get_rank()}")
dist.destroy_process_group()
