"""A character-level GPT for torchrun, in several styles of training. It knows nothing of Lockstep.

Rank 0 prints one line of JSON: the validation loss, the mean step time, and the bytes per step on
the network interface of its host, in both directions together. The line also has the seconds of
each step without evaluations, and with --eval-every a curve of the validation loss.
"""

from __future__ import annotations

import argparse
import json
import math
import time
from pathlib import Path
from typing import Any

import torch
import torch.distributed as dist
import torch.nn.functional as F
from torch import nn

CONTEXT, HEADS, LORA_RANK = 32, 4, 4
VALIDATION_SAMPLES = 128
UNTIMED_STEPS = 8  # a whole period of across_sites
METHODS = "ddp", "own", "redundancy", "fsdp1", "fsdp", "lora"


class Adapted(nn.Module):
    """A frozen linear layer with a trainable low-rank term (LoRA)."""

    def __init__(self, frozen: nn.Linear) -> None:
        super().__init__()
        self.frozen = frozen
        self.down = nn.Linear(frozen.in_features, LORA_RANK, bias=False)
        self.up = nn.Linear(LORA_RANK, frozen.out_features, bias=False)
        nn.init.zeros_(self.up.weight)

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        return torch.add(self.frozen(x), self.up(self.down(x)))


class Block(nn.Module):
    def __init__(self, width: int) -> None:
        super().__init__()
        self.norms = nn.ModuleList([nn.LayerNorm(width, bias=False) for _ in range(2)])
        self.attention: nn.Module = nn.Linear(width, 3 * width, bias=False)
        self.projection = nn.Linear(width, width, bias=False)
        self.up = nn.Linear(width, 4 * width, bias=False)
        self.down = nn.Linear(4 * width, width, bias=False)

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        heads = self.attention(self.norms[0](x)).view(len(x), CONTEXT, 3, HEADS, -1)
        query, key, value = heads.permute(2, 0, 3, 1, 4)
        attended = F.scaled_dot_product_attention(query, key, value, is_causal=True)
        x = x + self.projection(attended.transpose(1, 2).flatten(2))
        return torch.add(x, self.down(F.gelu(self.up(self.norms[1](x)))))


class Gpt(nn.Module):
    def __init__(self, characters: int, width: int, layers: int) -> None:
        super().__init__()
        self.tokens = nn.Embedding(characters, width)
        self.positions = nn.Parameter(torch.zeros(CONTEXT, width))
        self.blocks = nn.Sequential(*(Block(width) for _ in range(layers)))
        self.norm = nn.LayerNorm(width, bias=False)
        self.head = nn.Linear(width, characters, bias=False)
        for each in self.parameters():
            if each.ndim > 1:
                nn.init.normal_(each, std=0.03)

    def forward(self, text: torch.Tensor) -> torch.Tensor:
        """Returns the loss of predicting each next character."""
        logits = self.head(self.norm(self.blocks(self.tokens(text[:, :-1]) + self.positions)))
        return F.cross_entropy(logits.flatten(0, 1).float(), text[:, 1:].flatten())


def sample(text: torch.Tensor, count: int, generator: torch.Generator) -> torch.Tensor:
    starts = torch.randint(len(text) - CONTEXT, (count, 1), generator=generator)
    return text[starts + torch.arange(CONTEXT + 1)]


def link_bytes() -> int:
    """Returns the bytes that this host has received and sent through eth0."""
    for line in Path("/proc/net/dev").read_text().splitlines():
        name, *counters = line.split()
        if name == "eth0:":
            return int(counters[0]) + int(counters[8])
    return 0


def distribute(model: Gpt, method: str) -> nn.Module:
    """Returns the model in its wrapper. FSDP2 has bf16 weights and fp32 gradients."""
    if method == "own":
        return model
    if method in ("ddp", "redundancy"):
        return nn.parallel.DistributedDataParallel(model if method == "ddp" else model.bfloat16())
    if method == "fsdp1":
        from torch.distributed.fsdp import FullyShardedDataParallel, MixedPrecision, wrap

        return FullyShardedDataParallel(
            model,
            device_id=torch.device("cpu"),
            mixed_precision=MixedPrecision(torch.bfloat16, torch.bfloat16),
            auto_wrap_policy=wrap.ModuleWrapPolicy({Block}),
        )
    from torch.distributed.device_mesh import init_device_mesh
    from torch.distributed.fsdp import MixedPrecisionPolicy, fully_shard

    if method == "lora":
        model.requires_grad_(False)
        for block in model.blocks:
            assert isinstance(block.attention, nn.Linear)
            block.attention = Adapted(block.attention)
    mesh = init_device_mesh("cpu", (dist.get_world_size(),))
    policy = MixedPrecisionPolicy(torch.bfloat16, reduce_dtype=torch.float32)
    for layer in *model.blocks, model:
        fully_shard(layer, mesh=mesh, mp_policy=policy)
    return model


def optimizer_of(model: nn.Module, args: argparse.Namespace) -> torch.optim.Optimizer:
    trained = [each for each in model.parameters() if each.requires_grad]
    if args.method != "redundancy":
        return torch.optim.AdamW(trained, fused=args.fused)
    from torch.distributed.optim import ZeroRedundancyOptimizer

    return ZeroRedundancyOptimizer(trained, torch.optim.AdamW, fused=args.fused)


def finish_gradients(model: Any, method: str) -> None:
    """Collective. Averages the gradients if no wrapper has, and clips them."""
    if method == "own":
        gradients = [each.grad for each in model.parameters()]
        for work in [dist.all_reduce(each, async_op=True) for each in gradients]:
            work.wait()
        torch._foreach_div_(gradients, dist.get_world_size())
    if method == "fsdp1":
        model.clip_grad_norm_(1.0)
    else:
        nn.utils.clip_grad_norm_(model.parameters(), 1.0)


def evaluate(model: nn.Module, validation: torch.Tensor, count: int) -> float:
    """Collective. Returns the mean loss of `count` samples per rank."""
    model.eval()
    with torch.no_grad():
        samples = sample(validation, count, torch.Generator().manual_seed(dist.get_rank()))
        loss = torch.stack([model(each) for each in samples.chunk(2)]).mean()
    model.train()
    dist.all_reduce(loss)
    return loss.item() / dist.get_world_size()


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("text", type=Path)
    parser.add_argument("--method", choices=METHODS, default="ddp")
    parser.add_argument("--fused", action="store_true", help="use the fused AdamW")
    parser.add_argument("--rate", type=float, default=3e-3)
    for name, default in dict(width=128, layers=2, batch=8, steps=400, seed=0).items():
        parser.add_argument(f"--{name}", type=int, default=default)
    parser.add_argument("--untimed", type=int, default=UNTIMED_STEPS)
    parser.add_argument("--eval-every", type=int, default=0)
    parser.add_argument("--eval-from", type=int, default=0)
    return parser.parse_args()


def main() -> None:
    args = parse_arguments()
    dist.init_process_group("gloo")
    raw = torch.frombuffer(bytearray(args.text.read_bytes()), dtype=torch.uint8)
    characters, text = raw.unique(return_inverse=True)
    training, validation = text.tensor_split([len(text) * 9 // 10])
    torch.manual_seed(args.seed)
    inner = Gpt(len(characters), args.width, args.layers)
    parameters = sum(each.numel() for each in inner.parameters())
    model = distribute(inner, args.method)
    optimizer = optimizer_of(model, args)
    generator = torch.Generator().manual_seed(1000 * args.seed + dist.get_rank())
    marks = []  # the time and the bytes after each step
    curve = []
    dist.barrier()
    origin_s = time.monotonic()
    for step in range(args.steps):
        decay = 0.55 + 0.45 * math.cos(math.pi * step / args.steps)
        optimizer.param_groups[0]["lr"] = args.rate * min((step + 1) / 40, decay)
        model(sample(training, args.batch, generator)).backward()
        finish_gradients(model, args.method)
        optimizer.step()
        optimizer.zero_grad()
        marks.append((time.monotonic() - origin_s, link_bytes()))
        if args.eval_every and (step + 1) % args.eval_every == 0 and step + 1 >= args.eval_from:
            curve.append(evaluate(model, validation, VALIDATION_SAMPLES))
            origin_s = time.monotonic() - marks[-1][0]
    (began_s, began_bytes), *timed = marks[min(args.untimed, args.steps - 1) - 1 :]
    result = dict(
        loss=evaluate(model, validation, VALIDATION_SAMPLES),
        curve=curve,
        parameters=parameters,
        seconds=[later - earlier for (earlier, _), (later, _) in zip([(0, 0), *marks], marks)],
        step_ms=1e3 * (timed[-1][0] - began_s) / len(timed),
        bytes_per_parameter=(timed[-1][1] - began_bytes) / len(timed) / parameters,
    )
    if dist.get_rank() == 0:
        print(json.dumps(result))
    dist.destroy_process_group()


if __name__ == "__main__":
    main()
