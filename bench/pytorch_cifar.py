#!/usr/bin/env python3
"""Trains the network of configs/cifar_fast.yaml in PyTorch on one GPU, with the ingredients that
Jordan published for it ("94% on CIFAR-10 in 3.29 Seconds on a Single GPU", 2024), by SGD or Muon,
to hold beside `lockstep train`: images on the GPU, 16-bit floats, channels innermost, compiled.
Prints each run's accuracy and its seconds from the first step to the end of the evaluation.

    bench/pytorch_cifar.py build/data/cifar10.h5 --runs 20
"""

import argparse
import statistics
import time
from typing import Any, cast

import torch
import torch.nn.functional as F
from torch import nn

MEAN, DEVIATION = (0.4914, 0.4822, 0.4465), (0.2470, 0.2435, 0.2616)
GROUPS, SHIFT = (64, 256, 256), 2


def convolution(inputs: int, outputs: int) -> nn.Conv2d:
    """Returns a 3 x 3 convolution whose first outputs start as a copy of its inputs."""
    layer = nn.Conv2d(inputs, outputs, 3, padding="same", bias=False)
    with torch.no_grad():
        nn.init.dirac_(layer.weight[:inputs])
    return layer


def norm(channels: int) -> nn.BatchNorm2d:
    """Batch norm whose scale stays 1."""
    layer = nn.BatchNorm2d(channels, momentum=0.4, eps=1e-12)
    layer.weight.requires_grad = False
    return layer


class Network(nn.Module):
    """Three groups of two convolutions behind whitened patches."""

    def __init__(self, images: torch.Tensor) -> None:
        super().__init__()
        self.whiten = nn.Conv2d(3, 24, 2)
        layers: list[nn.Module] = []
        inputs = 24
        for width in GROUPS:
            layers += [
                convolution(inputs, width),
                nn.MaxPool2d(2),
                norm(width),
                nn.GELU(),
                convolution(width, width),
                norm(width),
                nn.GELU(),
            ]
            inputs = width
        self.groups, self.pool = nn.Sequential(*layers), nn.MaxPool2d(3)
        self.head = nn.Linear(inputs, 10, bias=False)
        patches = images.unfold(2, 2, 1).unfold(3, 2, 1).transpose(1, 3).reshape(-1, 12).float()
        values, vectors = torch.linalg.eigh(patches.T @ patches / len(patches))
        filters = (vectors / torch.sqrt(values + 5e-4)).T.reshape(12, 3, 2, 2)
        self.whiten.weight.data = torch.cat([filters, -filters])
        self.whiten.weight.requires_grad = False
        nn.init.zeros_(cast(torch.Tensor, self.whiten.bias))

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Scores of the classes."""
        return self.head(self.pool(self.groups(F.gelu(self.whiten(x)))).flatten(1)) / 9


def load(file: str, split: str) -> tuple[torch.Tensor, torch.Tensor]:
    """Normalised images and their labels, on the GPU."""
    import h5py  # the network alone does without

    with h5py.File(file) as data:
        images, labels = (torch.tensor(data[split][name][:]).cuda() for name in ("image", "label"))
    mean, deviation = (
        torch.tensor(each, device="cuda").view(1, 3, 1, 1) for each in (MEAN, DEVIATION)
    )
    return ((images / 255 - mean) / deviation).half().contiguous(
        memory_format=torch.channels_last
    ), labels.long()


def moved(padded: torch.Tensor) -> torch.Tensor:
    """Each image cut out of its padded form at a place of its own."""
    size = padded.shape[-1] - 2 * SHIFT
    moves = torch.randint(0, 2 * SHIFT + 1, (2, len(padded)), device="cuda")
    rows, columns = (move[:, None] + torch.arange(size, device="cuda") for move in moves)
    at = torch.arange(len(padded), device="cuda")[:, None, None]
    cut = padded.permute(0, 2, 3, 1)[at, rows[:, :, None], columns[:, None, :]]
    return cut.permute(0, 3, 1, 2)


def accuracy(network: nn.Module, images: torch.Tensor, labels: torch.Tensor) -> float:
    """Returns the accuracy of the mean scores over six views of each image."""
    padded = F.pad(images, (1,) * 4, "reflect")
    shifted = [
        images,
        padded[:, :, :-2, :-2].contiguous(memory_format=torch.channels_last),
        padded[:, :, 2:, 2:].contiguous(memory_format=torch.channels_last),
    ]
    network.eval()
    with torch.no_grad():
        scores = torch.stack(
            [
                torch.cat([network(part).float() for part in view.split(2000)])
                for each in shifted
                for view in (each, each.flip(3))
            ]
        ).mean(0)
    return float((scores.argmax(1) == labels).float().mean())


def orthogonal(x: torch.Tensor) -> torch.Tensor:
    """Three iterations of Newton and Schulz toward the nearest matrix whose singular values are
    1."""
    x = x.bfloat16()
    x = x / (x.norm() + 1e-7)
    for _ in range(3):
        gram = x @ x.T
        x = 3.4445 * x + (-4.775 * gram + 2.0315 * gram @ gram) @ x
    return x


compiled_orthogonal: Any = torch.compile(orthogonal)


class Muon(torch.optim.Optimizer):
    """Momentum made orthogonal, for filters with fewer outputs than inputs; these keep their
    norm."""

    def __init__(self, filters: list[nn.Parameter], rate: float, momentum: float) -> None:
        super().__init__(filters, {"lr": rate})
        self.momentum, self.memories = momentum, [torch.zeros_like(each) for each in filters]

    def step(self, closure: Any = None) -> Any:
        """Moves every filter."""
        (group,) = self.param_groups
        with torch.no_grad():
            for each, memory in zip(group["params"], self.memories):
                memory.mul_(self.momentum).add_(each.grad)
                ahead = each.grad.add(memory, alpha=self.momentum)
                each.mul_(len(each) ** 0.5 / each.norm())
                each.add_(
                    compiled_orthogonal(ahead.reshape(len(each), -1)).view(each.shape),
                    alpha=-group["lr"],
                )


def optimizers(words: argparse.Namespace, network: Network, steps: int) -> list[Any]:
    """Optimizers and their schedules: for SGD as published, for Muon as tuned for the recipe."""
    biases = [
        each
        for name, each in network.named_parameters()
        if "groups" in name and each.ndim == 1 and each.requires_grad
    ]
    filters = [
        each for name, each in network.named_parameters() if "groups" in name and each.ndim == 4
    ]
    first, last = network.whiten.bias, network.head.weight
    if words.optimizer == "muon":
        muon = Muon(filters, 0.24, 0.6)
        rate = 1.5 / words.batch  # the loss is a sum over the batch
        sgd = torch.optim.SGD(
            [{"params": [first, *biases], "lr": rate * 64}, {"params": [last], "lr": rate}],
            momentum=0.85,
            nesterov=True,
            fused=True,
        )
        return [
            muon,
            sgd,
            *(
                torch.optim.lr_scheduler.LambdaLR(each, lambda i: 1 - i / steps)
                for each in (muon, sgd)
            ),
        ]
    # The loss is a sum over the batch, and the published values are for 1024 samples.
    rate, decay = 11.5 / 7851, 0.0153 / 11.5 * words.batch
    sgd = torch.optim.SGD(
        [
            {"params": biases, "lr": rate * 64, "weight_decay": decay / 64},
            {"params": [first, last, *filters], "lr": rate, "weight_decay": decay},
        ],
        momentum=0.85,
        nesterov=True,
        fused=True,
    )
    peak = int(steps * 0.23)
    return [
        sgd,
        torch.optim.lr_scheduler.LambdaLR(
            sgd,
            lambda i: 0.2 + 0.8 * i / peak if i < peak else 1 - 0.93 * (i - peak) / (steps - peak),
        ),
    ]


def train(
    words: argparse.Namespace, network: Network, images: torch.Tensor, labels: torch.Tensor
) -> None:
    """Trains the network for all epochs."""
    steps_an_epoch = len(images) // words.batch
    moving = optimizers(words, network, steps_an_epoch * words.epochs)
    network.train()
    mirrored = torch.rand(len(images), device="cuda") < 0.5
    padded = F.pad(images, (SHIFT,) * 4, "reflect")
    for epoch in range(words.epochs):
        flips = mirrored ^ bool(epoch % 2)
        epoch_images = moved(torch.where(flips[:, None, None, None], padded.flip(3), padded))
        order = torch.randperm(len(images), device="cuda")
        for i in range(steps_an_epoch):
            chosen = order[i * words.batch : (i + 1) * words.batch]
            scores = network(epoch_images[chosen])
            F.cross_entropy(scores, labels[chosen], label_smoothing=0.2, reduction="sum").backward()
            for each in moving:
                each.step()
            network.zero_grad(set_to_none=True)


def main() -> None:
    """Times the runs, after a first run that compiles."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("data")
    parser.add_argument("--runs", type=int, default=20)
    parser.add_argument("--optimizer", choices=("sgd", "muon"), default="sgd")
    parser.add_argument("--epochs", type=int, default=10, help="muon needs 6")
    parser.add_argument("--batch", type=int, default=512)
    parser.add_argument(
        "--compile", default="max-autotune", help="the network's mode of torch.compile; none: eager"
    )
    words = parser.parse_args()
    torch.backends.cudnn.benchmark = True
    images, labels = load(words.data, "train")
    test_images, test_labels = load(words.data, "test")
    compiled = None
    found, seconds = [], []
    for run in range(words.runs + 1):
        torch.manual_seed(run)
        network = Network(images[:5000]).cuda().half().to(memory_format=torch.channels_last)
        for layer in network.modules():
            if isinstance(layer, nn.BatchNorm2d):
                layer.float()
        if compiled is None:
            compiled = network
            if words.compile != "none":
                compiled.compile(mode=words.compile)
        else:
            compiled.load_state_dict(network.state_dict())
        torch.cuda.synchronize()
        start = time.perf_counter()
        train(words, compiled, images, labels)
        found.append(accuracy(compiled, test_images, test_labels))
        seconds.append(time.perf_counter() - start)
        print(
            f"{'warm-up' if run == 0 else run}: accuracy {found[-1]:.4f} in {seconds[-1]:.2f} s",
            flush=True,
        )
    found, seconds = found[1:], seconds[1:]
    spread = statistics.stdev(found) if words.runs > 1 else 0
    print(
        f"accuracy {statistics.fmean(found):.4f} (std {spread:.4f}) in "
        f"{statistics.fmean(seconds):.3f} s ({min(seconds):.3f} to {max(seconds):.3f})"
    )


if __name__ == "__main__":
    main()
