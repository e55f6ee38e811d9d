#!/usr/bin/env python3
"""Prints what int4 and int2 cost in validation loss on seven trainings, simulated in one process.

The runs of a seed share their initial weights and their batches, and train side by side as the rows
of one array. A method is `none`, `feedback`, `powersgd`, or a number of bits with changed fields of
formats.Unbiased, such as `2:decay=0.9:floor=1e-3`. Finished seeds in --output are not repeated.

A tensor's *share* is the mean over its weights of the squared error, divided by the running mean
square of the decoded values. It is averaged over the second half of a training.
"""

from __future__ import annotations

import argparse
import itertools
import json
import multiprocessing
import statistics
import time
import traceback
from pathlib import Path
from typing import Any

import formats
import torch
from formats import BLOCK
from tasks import TASKS, Inputs, Task
from torch import Tensor

METHODS = "feedback,4:normalise=0,4,2:normalise=0,2,powersgd"
MICROBATCHES = 8  # the most ranks
MIN_ELEMENTS = 1024  # as compress.min_elements
SHARE_EVERY = 8  # steps


class Layout:
    """The places of the trained tensors in a flat array. Compressed ones come first."""

    def __init__(self, model: torch.nn.Module) -> None:
        trained = {name: each for name, each in model.named_parameters() if each.requires_grad}
        self.compressed = [
            n for n, e in trained.items() if e.ndim > 1 and e.numel() >= MIN_ELEMENTS
        ]
        names = self.compressed + [name for name in trained if name not in self.compressed]
        self.shapes = {name: trained[name].shape for name in names}
        self.blocks = [-(-shape.numel() // BLOCK) for shape in self.shapes.values()]
        self.firsts = [BLOCK * each for each in itertools.accumulate(self.blocks, initial=0)]
        self.count = self.firsts[len(self.compressed)]  # of the compressed values
        self.initial = torch.zeros(self.firsts[-1])
        self.is_weight = torch.zeros_like(self.initial)
        for name, view in self.views(self.initial).items():
            view.copy_(trained[name].detach())
            self.views(self.is_weight)[name].fill_(1)
        self.sizes = torch.tensor([self.shapes[name].numel() for name in self.compressed])

    def views(self, flat: Tensor) -> dict[str, Tensor]:
        return {
            name: flat[..., first : first + shape.numel()].unflatten(-1, tuple(shape))
            for (name, shape), first in zip(self.shapes.items(), self.firsts)
        }

    def shares(self, errors: Tensor, squares: Tensor) -> Tensor:
        """Returns the share of each run and compressed tensor in one step."""
        # A weight's first gradient can be decoded as exactly zero, which must not decide the mean.
        ratios = errors.square_().div_(squares + formats.TINY).clamp_(max=20)
        parts = ratios.tensor_split(self.firsts[1 : len(self.compressed)], 1)
        return torch.stack([each.sum(1) for each in parts], 1) / self.sizes


class Run:
    """One method on a number of ranks."""

    def __init__(self, method: str, ranks: int, layout: Layout, steps: int) -> None:
        self.method, self.ranks, self.layout = method, ranks, layout
        name, *pairs = method.split(":")
        fields: Any = {key: float(value) for key, value in (each.split("=") for each in pairs)}
        self.exchange = formats.Feedback() if name == "feedback" else formats.Exchange()
        if name == "powersgd":
            matrices = list(zip(layout.firsts, map(layout.shapes.__getitem__, layout.compressed)))
            self.exchange = formats.PowerSgd(4, matrices, steps // 5)
        elif name.isdigit():
            self.exchange = formats.Unbiased(int(name), **fields)

    def mean(self, gradients: Tensor) -> Tensor:
        """Returns the mean of the microbatches' compressed gradients."""
        by_rank = gradients.view(self.ranks, -1, self.layout.count // BLOCK, BLOCK).mean(1)
        return self.exchange.mean(by_rank).view(-1)


def orthogonalised(matrices: Tensor) -> Tensor:
    """Returns Muon's Newton-Schulz iteration of a batch of matrices, scaled like AdamW's update."""
    rows, columns = matrices.shape[1:]
    x = matrices.mT if rows > columns else matrices
    x = x / (x.norm(dim=(1, 2), keepdim=True) + 1e-7)
    for _ in range(5):
        gram = x @ x.mT
        x = 3.4445 * x + (2.0315 * gram @ gram - 4.775 * gram) @ x
    return (x.mT if rows > columns else x) * 0.2 * float(max(rows, columns) ** 0.5)


class Optimizer:
    """Updates the weights of all runs. Muon takes the blocks' matrices, and AdamW the rest."""

    def __init__(self, name: str, layout: Layout, weights: Tensor) -> None:
        self.name, self.layout, self.weights = name, layout, weights
        self.momentum, self.squares = torch.zeros_like(weights), torch.zeros_like(weights)
        self.beta, self.decay = (0.999, 0.0) if name == "adam" else (0.95, 0.1)

    def step(self, gradients: Tensor, rate: float, number: int) -> None:
        if self.name == "sgd":
            self.weights.sub_(self.momentum.mul_(0.9).add_(gradients), alpha=rate)
            return
        self.momentum.lerp_(gradients, 0.1)
        self.squares.lerp_(gradients.square(), 1 - self.beta)
        rms = (self.squares / (1 - self.beta**number)).sqrt_().add_(1e-8)
        update = (self.momentum / rms).div_(1 - 0.9**number)
        if self.name == "muon":
            nesterov = self.layout.views(gradients.lerp(self.momentum, 0.9))
            for name, view in self.layout.views(update).items():
                if name.startswith("blocks") and view.ndim == 3:
                    view.copy_(orthogonalised(nesterov[name]))
        self.weights.mul_(1 - rate * self.decay).sub_(update, alpha=rate)


def train(task: Task, layout: Layout, runs: list[Run]) -> tuple[Tensor, Tensor]:
    """Returns each run's validation loss, and the shares of its tensors."""

    def loss(weights: dict[str, Tensor], batch: Tensor) -> Tensor:
        return torch.func.functional_call(task.model, weights, (batch,))

    gradients_of = torch.vmap(torch.vmap(torch.func.grad(loss), (None, 0)), (0, None))
    weights, count = layout.initial.repeat(len(runs), 1), layout.count
    optimizer = Optimizer(task.optimizer, layout, weights)
    gradients = torch.zeros(len(runs), MICROBATCHES, weights.shape[1])
    squares = torch.zeros(len(runs), count)
    shares = []
    weight_views, gradient_views = layout.views(weights), layout.views(gradients)
    for step in range(task.steps):
        batch = task.draw(task.batch, False).unflatten(0, (MICROBATCHES, -1))
        for name, each in gradients_of(weight_views, batch).items():
            gradient_views[name].copy_(each)
        means = gradients.mean(1)
        decoded = torch.stack([run.mean(each[:, :count]) for run, each in zip(runs, gradients)])
        decoded *= layout.is_weight[:count]
        squares.lerp_(decoded.square(), max(0.05, 1 / (step + 1)))
        if step >= task.steps // 2 and step % SHARE_EVERY == 0:
            shares.append(layout.shares(decoded - means[:, :count], squares))
        means[:, :count] = decoded
        means *= (task.clip / means.norm(dim=1, keepdim=True)).clamp(max=1)
        optimizer.step(means, task.rate_in(step), step + 1)
    batches = (task.draw(task.batch, True) for _ in range(task.validation))
    losses = torch.stack([torch.vmap(loss, (0, None))(weight_views, each) for each in batches])
    return losses.mean(0), torch.stack(shares).mean(0)


def train_seed(job: tuple[argparse.Namespace, str, int]) -> None:
    """Trains all methods on one task and seed, and writes their results."""
    options, name, seed = job
    if torch.cuda.is_available():
        torch.set_default_device("cuda")
        torch.set_float32_matmul_precision("high")
    torch.set_num_threads(1)
    torch.set_flush_denormal(True)  # the squares of unused weights decay, and would slow a CPU
    torch.manual_seed(seed)
    began = time.monotonic()
    try:
        task = TASKS[name](Inputs(*(getattr(options, field) for field in Inputs._fields)))
        task = task._replace(steps=options.steps or task.steps)
        layout = Layout(task.model)
        runs = [Run("none", 2, layout, task.steps)]
        for method in options.methods.split(","):
            # On a CPU, only the formats of Lockstep's defaults are worth all rank counts.
            is_once = method == "powersgd" or (options.small and not method.isdigit())
            counts = options.ranks[:1] if is_once else options.ranks
            runs += [Run(method, ranks, layout, task.steps) for ranks in counts]
        losses, shares = train(task, layout, runs)
    except Exception:  # the other trainings are still worth their time
        traceback.print_exc()
        return
    results = [
        {
            "method": run.method,
            "ranks": run.ranks,
            "loss": float(loss),
            "share": float((share * layout.sizes).sum() / layout.sizes.sum()),
            "shares": dict(zip(layout.compressed, share.tolist())),
        }
        for run, loss, share in zip(runs, losses, shares)
    ]
    (options.output / f"{name}-{seed}.json").write_text(json.dumps(results))
    print(f"{name}, seed {seed}: {layout.count:,} values, {time.monotonic() - began:.0f} s")


def print_table(name: str, files: list[Path]) -> None:
    seeds = [json.loads(each.read_text()) for each in files]
    exact = [seed[0]["loss"] for seed in seeds]
    print(f"\n{name}: loss {statistics.mean(exact):.4f} ({min(exact):.4f} to {max(exact):.4f})\n")
    print("| Method | Ranks | Mean gap | By seed | Share | Largest share |")
    print("|---|--:|--:|---|--:|---|")
    for first in seeds[0][1:]:  # later seeds may have fewer methods
        key = first["method"], first["ranks"]
        runs = [run for seed in seeds for run in seed if (run["method"], run["ranks"]) == key]
        gaps = [run["loss"] - loss for run, loss in zip(runs, exact)]
        tensors = {n: statistics.mean(run["shares"][n] for run in runs) for n in runs[0]["shares"]}
        worst = max(tensors, key=tensors.__getitem__)
        print(
            f"| {runs[0]['method']} | {runs[0]['ranks']} | {statistics.mean(gaps):+.4f} "
            f"| {', '.join(f'{gap:+.3f}' for gap in gaps)} "
            f"| {statistics.mean(run['share'] for run in runs):.2f} "
            f"| {tensors[worst]:.2f} {worst} |"
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--output", type=Path, required=True)
    parser.add_argument("--text", type=Path, help="Tiny Shakespeare")
    parser.add_argument("--tokens", type=Path, help="its GPT-2 tokens, as uint16")
    parser.add_argument("--images", type=Path, help="t10k-images-idx3-ubyte.gz of Fashion-MNIST")
    parser.add_argument("--labels", type=Path, help="t10k-labels-idx1-ubyte.gz")
    parser.add_argument("--encoder", default="sentence-transformers/all-MiniLM-L6-v2")
    parser.add_argument("--tasks", nargs="+", choices=TASKS, default=list(TASKS))
    parser.add_argument("--methods", default=METHODS)
    parser.add_argument("--ranks", nargs="+", type=int, choices=(2, 4, 8), default=[2, 8])
    parser.add_argument("--seeds", nargs="+", type=int, default=[1, 2, 3])
    parser.add_argument("--small", action="store_true", help="smaller models, for a CPU")
    parser.add_argument("--steps", type=int, help="instead of each task's own number")
    parser.add_argument("--jobs", type=int, default=1, help="processes")
    options = parser.parse_args()
    options.output.mkdir(parents=True, exist_ok=True)
    jobs = [
        (options, name, seed)
        for seed, name in itertools.product(options.seeds, options.tasks)
        if not (options.output / f"{name}-{seed}.json").exists()
    ]
    with multiprocessing.get_context("spawn").Pool(options.jobs, maxtasksperchild=1) as pool:
        pool.map(train_seed, jobs, chunksize=1)
    for name in options.tasks:
        if files := sorted(options.output.glob(f"{name}-*.json")):
            print_table(name, files)


if __name__ == "__main__":
    main()
