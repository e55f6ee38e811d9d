"""zero_microbatches.py NAME DEVICE CASE...: trains with DeepSpeed and three microbatches per step.

A case is a stage and some features, such as 3+unused. For each, a rank saves the final logits, what
the script has read meanwhile, and how many gradients DeepSpeed has summed in the last step.
"""

import os
import sys
from types import SimpleNamespace

import torch
import torch.distributed as dist
from torch import nn
from torch.utils.checkpoint import checkpoint

name, device, *cases = sys.argv[1:]
os.environ["DS_ACCELERATOR"] = device
import deepspeed  # noqa: E402
import deepspeed.comm.torch  # noqa: E402
from deepspeed import utils  # noqa: E402

deepspeed.comm.torch.build_shm_op = lambda: None
deepspeed.init_distributed("nccl" if device == "cuda" else "gloo")
rank, WIDTH, STEPS = dist.get_rank(), 50, 6
if deferral := sys.modules.get("lockstep._run.compression.deferral"):
    # As if `auto` had selected a compressor. The sums stay exact, so they can be compared.
    lanes = deferral.Deferral._lanes
    deferral.Deferral._lanes = lambda self: [
        SimpleNamespace(is_on=True, protocol=each.protocol) for each in lanes(self)
    ]
    sys.modules["lockstep._run.compression.held_gradients"].PIECE_VALUES = 2048


class Net(nn.Module):
    def __init__(self, recomputes):
        super().__init__()
        self.first, self.middle, self.rare = (nn.Linear(WIDTH, WIDTH) for _ in range(3))
        self.last, self.recomputes = nn.Linear(WIDTH, 1), recomputes

    def forward(self, x, uses_rare):
        x = self.first(x).tanh()
        x = checkpoint(self.middle, x, use_reentrant=True) if self.recomputes else self.middle(x)
        return self.last(self.rare(x) if uses_rare else x)


def new_engine(stage, features):
    torch.manual_seed(0)
    with deepspeed.zero.Init(enabled="init" in features, dtype=torch.float32):
        net = Net("recomputed" in features).to(device)
    zero = dict(stage=stage, reduce_bucket_size=3000, overlap_comm="overlap" in features)
    if "offload" in features:
        zero["offload_optimizer"] = dict(device="cpu")
    config = dict(
        train_micro_batch_size_per_gpu=4,
        gradient_accumulation_steps=3,
        gradient_clipping=0.3,
        zero_optimization=zero,
        zero_force_ds_cpu_optimizer=False,
        zero_allow_untested_optimizer=True,
    )
    # Unlike Adam, SGD shows a wrong factor.
    optimizer = torch.optim.SGD(net.parameters(), 0.3, momentum=0.5)
    return net, deepspeed.initialize(model=net, optimizer=optimizer, config=config)[0]


def between(engine, net, features, step, is_last):
    """Returns what the script reads after a backward pass."""
    if "discard" in features and step == 3 and not is_last:
        engine.optimizer.zero_grad()
    if "local" in features and step == 3:
        return [utils.safe_get_local_grad(net.first.weight).clone()]
    if ("read" in features and step == 3) or "always" in features or is_last:
        return [utils.safe_get_full_grad(net.rare.weight).clone()]
    return []


def train(stage, features):
    net, engine = new_engine(stage, features)
    summed, optimizer, read = [], engine.optimizer, []
    reduce = optimizer.reduce_independent_p_g_buckets_and_remove_grads
    optimizer.reduce_independent_p_g_buckets_and_remove_grads = lambda *given: (
        summed.append(1),
        reduce(*given),
    )
    torch.manual_seed(1 + rank)
    for step in range(STEPS):
        passes = [3, 3, 2, 1, 4, 3][step] if "short" in features else 3
        summed.clear()
        for microbatch in range(passes):
            is_last = microbatch == passes - 1
            if "short" in features:
                engine.set_gradient_accumulation_boundary(is_last)
            x = torch.randn(4, WIDTH).to(device)
            uses_rare = "unused" not in features or microbatch == step % 3
            loss = (engine(x, uses_rare) - x[:, :1]).square().mean()
            overflows = "overflow" in features and (step, microbatch, rank) == (3, 0, 1)
            engine.backward(loss * torch.inf if overflows else loss)
            read += between(engine, net, features, step, is_last)
            engine.step()
    with torch.no_grad():
        logits = engine(torch.eye(WIDTH).to(device), True)
    return logits.cpu(), [each.cpu() for each in read], len(summed)


results = {each: train(int(each[0]), each.split("+")[1:]) for each in cases}
torch.save(results, f"{name}.{rank}")
