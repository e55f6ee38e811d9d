"""Trains one of tasks.py as a DDP script, which knows nothing of Lockstep.

Rank 0 prints one line of JSON: the validation loss, the seconds of each step, and the bytes that
its host has sent during all steps. With --eval-every, it has a curve of the validation loss.
"""

from __future__ import annotations

import argparse
import ctypes
import json
import sys
import time
from pathlib import Path

import torch
import torch.distributed as dist

sys.path.insert(0, str(Path(__file__).parent))  # runpy does not add it
from tasks import TASKS, Inputs, Task

M_TRIM_THRESHOLD, M_MMAP_MAX = -1, -4


def sent_bytes() -> int:
    lines = map(str.split, Path("/proc/net/dev").read_text().splitlines())
    return sum(int(words[9]) for words in lines if words[0] == "eth0:")


def optimizers_of(task: Task) -> list[torch.optim.Optimizer]:
    named = {name: each for name, each in task.model.named_parameters() if each.requires_grad}
    if task.optimizer == "sgd":
        return [torch.optim.SGD(named.values(), task.rate, momentum=0.9)]
    if task.optimizer != "muon":
        return [torch.optim.AdamW(named.values(), task.rate, fused=True)]
    vars(torch)["bfloat16"] = torch.float32  # Muon's bf16 is very slow on many CPUs
    hidden = [name for name, each in named.items() if name.startswith("blocks") and each.ndim == 2]
    matrices = [named.pop(name) for name in hidden]
    muon = torch.optim.Muon(matrices, momentum=0.9, adjust_lr_fn="match_rms_adamw")
    return [muon, torch.optim.AdamW(named.values(), task.rate)]


@torch.no_grad()
def evaluate(task: Task, batches: list[torch.Tensor]) -> float:
    """Collective. Returns the mean loss of the batches, of which each rank takes its share."""
    own = batches[dist.get_rank() :: dist.get_world_size()]
    total = torch.stack([task.model(each) for each in own]).sum()
    dist.all_reduce(total)
    return total.item() / len(batches)


def train(args: argparse.Namespace) -> dict[str, object]:
    torch.manual_seed(0)
    task = TASKS[args.task](Inputs._make([*args.inputs, args.encoder]))
    validation = [task.draw(task.batch, True) for _ in range(task.validation)]
    torch.manual_seed(args.seed)  # a seed changes the batches
    model, optimizers = torch.nn.parallel.DistributedDataParallel(task.model), optimizers_of(task)
    seconds, curve, before = [], [], sent_bytes()
    for step in range(min(args.steps, args.stop)):
        began = time.monotonic()
        own = task.draw(task.batch, False).chunk(dist.get_world_size())[dist.get_rank()]
        for part in own.chunk(task.passes):
            (model(part) / task.passes).backward()
        if task.clip < float("inf"):
            torch.nn.utils.clip_grad_norm_(model.parameters(), task.clip, foreach=True)
        for optimizer in optimizers:
            share = min((step + 1) * 10 / args.steps, 1 - 0.9 * step / args.steps)
            optimizer.param_groups[0]["lr"] = task.rate * share
            optimizer.step()
        model.zero_grad()
        seconds.append(time.monotonic() - began)
        if args.eval_every and (step + 1) % args.eval_every == 0 and step + 1 >= args.eval_from:
            curve.append(evaluate(task, validation))
    parameters = sum(each.numel() for each in model.parameters() if each.requires_grad)
    result = dict(bytes=sent_bytes() - before, parameters=parameters, curve=curve, seconds=seconds)
    return dict(loss=evaluate(task, validation), **result)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("task", choices=TASKS)
    parser.add_argument("inputs", type=Path, nargs=4, help="the files of Inputs in tasks.py")
    parser.add_argument("--encoder", default="", help="a BERT model, for the fine-tuning")
    numbers = {"seed": 1, "steps": 1000, "stop": sys.maxsize, "eval-every": 0, "eval-from": 0}
    for option, default in numbers.items():
        parser.add_argument(f"--{option}", type=int, default=default)
    # Otherwise glibc maps the logits anew in each pass, and page faults take half of the time.
    for parameter, value in (M_MMAP_MAX, 0), (M_TRIM_THRESHOLD, 2**31 - 1):
        ctypes.CDLL(None).mallopt(parameter, value)
    dist.init_process_group("gloo")
    line = json.dumps(train(parser.parse_args()))
    if dist.get_rank() == 0:
        print(line, flush=True)
    dist.destroy_process_group()
