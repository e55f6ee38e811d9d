#!/usr/bin/env python3
"""Times f32 training steps of four large networks on the CPU, in Lockstep and in PyTorch.

Lockstep's time is the median step of `lockstep train`, including its data loader. PyTorch trains on
one batch that is already in memory, in channels-last order, with a fused optimizer. Programs and
thread counts alternate for --rounds rounds.

    bench/large_models.py LOCKSTEP [detector unet cosmoflow resnet50] [--threads 1,2]
        [--compile | --no-pytorch] [--rounds 3] [--keep DIR]
"""

import argparse
import json
import pathlib
import shutil
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from typing import Any

import h5py
import numpy as np
import torch
import torch.nn.functional as F
import torchvision
from sync_study import spread
from torch import Tensor, nn


class Detector(nn.Module):
    """The published size of Racah et al. The box loss is replaced by a cheaper one, which favours
    PyTorch."""

    def __init__(self) -> None:
        super().__init__()
        self.encoder = nn.ModuleList(
            nn.Conv2d(a, b, 5, 2, 2) for a, b in pairwise([16, 128, 256, 512, 768, 1024, 1280])
        )
        self.head = nn.Sequential(nn.BatchNorm2d(1280), nn.Conv2d(1280, 10, 3, padding=1))

    def forward(self, x: Tensor, _: Tensor) -> Tensor:
        y = x
        for convolution in self.encoder:
            y = F.leaky_relu(convolution(y), 0.1, inplace=True)
        boxes = self.head(y)
        for level, weight in reversed(list(enumerate(self.encoder.parameters()))[::2]):
            y = F.conv_transpose2d(y, weight, None, 2, 2, 1)
            y = F.leaky_relu(y, 0.1, inplace=True) if level > 0 else y
        return F.mse_loss(boxes, torch.zeros_like(boxes)) + 10 * F.mse_loss(y, x)


def unet_stage(inputs: int, width: int) -> nn.Module:
    return nn.Sequential(
        nn.Conv2d(inputs, width, 3, padding=1, bias=False),
        nn.BatchNorm2d(width),
        nn.ReLU(inplace=True),
        nn.Conv2d(width, width, 3, padding=1, bias=False),
        nn.BatchNorm2d(width),
        nn.ReLU(inplace=True),
    )


class UNet(nn.Module):
    """The network of the recipe deepcam."""

    def __init__(self) -> None:
        super().__init__()
        self.down = nn.ModuleList(unet_stage(a, b) for a, b in pairwise([16, 32, 64, 128, 256]))
        self.bottom = unet_stage(256, 512)
        self.enlarge = nn.ModuleList(
            nn.ConvTranspose2d(2 * width, width, 2, 2) for width in (256, 128, 64, 32)
        )
        self.up = nn.ModuleList(unet_stage(2 * width, width) for width in (256, 128, 64, 32))
        self.head = nn.Conv2d(32, 3, 1)

    def forward(self, x: Tensor, labels: Tensor) -> Tensor:
        skips = []
        for stage in self.down:
            skips.append(stage(x))
            x = F.max_pool2d(skips[-1], 2)
        x = self.bottom(x)
        for enlarge, stage in zip(self.enlarge, self.up, strict=True):
            x = stage(torch.cat([skips.pop(), enlarge(x)], 1))
        return F.cross_entropy(self.head(x), labels)


class CosmoFlow(nn.Module):
    """The network of the recipe cosmoflow."""

    def __init__(self) -> None:
        super().__init__()
        layers: list[nn.Module] = []
        for a, b in pairwise([4, 32, 64, 128, 256, 512]):
            layers += [nn.Conv3d(a, b, 3, padding=1), nn.LeakyReLU(inplace=True), nn.MaxPool3d(2)]
        layers.append(nn.Flatten())
        for a, b in pairwise([512 * 4**3, 128, 64]):
            layers += [nn.Linear(a, b), nn.LeakyReLU(), nn.Dropout(0.5)]
        self.layers = nn.Sequential(*layers, nn.Linear(64, 4))

    def forward(self, x: Tensor, y: Tensor) -> Tensor:
        return F.mse_loss(1.2 * torch.tanh(self.layers(x) / 1.2), y)


class ResNet50(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.net = torchvision.models.resnet50(num_classes=200)

    def forward(self, x: Tensor, labels: Tensor) -> Tensor:
        return F.cross_entropy(self.net(x), labels)


@dataclass(frozen=True)
class Network:
    module: Callable[[], nn.Module]
    recipe: str
    batch: int
    sample: tuple[int, ...]
    tensors: tuple[str, str]  # names in the file
    targets: Callable[[int], np.ndarray[Any, Any]]  # of that many samples
    steps: int  # per round, including warm-up


COSMOFLOW_LAYERS = ", ".join(
    f"conv {width}, leaky_relu, max_pool" for width in (32, 64, 128, 256, 512)
) + (
    ", flatten, linear 128, leaky_relu, dropout 0.5, linear 64, leaky_relu, dropout 0.5, "
    "linear, soft_cap 1.2"
)
RANDOM = np.random.default_rng(1)
NETWORKS = {
    "detector": Network(
        Detector,
        "model: {name: detector, detector: {preset: racah}}\ndata: {files: [data.h5], classes: 4}\n"
        "loss: {name: detection, detection: {form: racah, reconstruction: 10}}",
        1,
        (16, 768, 768),
        ("images", "boxes"),
        lambda n: np.tile(np.array([100, 100, 190, 170, 1], "i4"), (n, 1, 1)),
        3,
    ),
    "unet": Network(
        UNet,
        "model: {name: unet, unet: {channels: 32, levels: 4}}\ndata: {files: [data.h5], classes: "
        "3}",
        1,
        (16, 768, 768),
        ("input", "label"),
        lambda n: RANDOM.integers(0, 3, (n, 768, 768), "i4"),
        4,
    ),
    "cosmoflow": Network(
        CosmoFlow,
        f"model: {{name: layers, layers: {{list: [{COSMOFLOW_LAYERS}]}}}}\nloss: mse\ndata: "
        "{files: [data.h5]}",
        1,
        (4, 128, 128, 128),
        ("input", "target"),
        lambda n: RANDOM.random((n, 4), "f4"),
        4,
    ),
    "resnet50": Network(
        ResNet50,
        "model: {name: resnet, resnet: {depth: 50}}\ndata: {files: [data.h5], classes: 200}",
        4,
        (3, 224, 224),
        ("input", "label"),
        lambda n: np.arange(n, dtype="i4") % 200,
        6,
    ),
}


def prepare(network: Network, folder: pathlib.Path) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    with h5py.File(folder / "data.h5", "w") as file:
        for split, count in (("train", 2 * network.batch), ("test", 1)):
            file[f"{split}/{network.tensors[0]}"] = RANDOM.standard_normal(
                (count, *network.sample), "f4"
            )
            file[f"{split}/{network.tensors[1]}"] = network.targets(count)
    (folder / "recipe.yaml").write_text(
        f"{network.recipe}\nbatch: {{global: {network.batch}}}\ntrain: {{steps: {network.steps}}}\n"
        "optimizer: {name: sgd, sgd: {momentum: 0.9}}\nrate: {peak: 1e-6}\n"
    )


def lockstep_step_s(lockstep: str, folder: pathlib.Path, threads: int) -> float:
    shutil.rmtree(folder / "run", ignore_errors=True)
    command = [
        lockstep,
        "train",
        "recipe.yaml",
        "--run-dir",
        "run",
        "--set",
        "device=cpu",
        "--set",
        f"device.cpu.threads={threads}",
    ]
    subprocess.run(command, cwd=folder, check=True, stdout=subprocess.DEVNULL)
    return (
        float(json.loads((folder / "run" / "summary.json").read_text())["step_ms"]["median"]) / 1e3
    )


def pytorch_timer(network: Network, compiled: bool, threads: int) -> Callable[[], float]:
    """Returns a function that measures one round."""
    order = torch.channels_last if len(network.sample) == 3 else torch.channels_last_3d
    module = network.module().to(memory_format=order)
    optimizer = torch.optim.SGD(module.parameters(), 1e-6, 0.9, fused=True)
    x = torch.randn(network.batch, *network.sample).contiguous(memory_format=order)
    y = torch.from_numpy(network.targets(network.batch))
    y = y if y.is_floating_point() else y.long()
    if compiled:
        module.compile()

    def step_s() -> float:
        torch.set_num_threads(threads)
        start = time.perf_counter()
        optimizer.zero_grad()
        module(x, y).backward()
        optimizer.step()
        return time.perf_counter() - start

    step_s()
    return lambda: statistics.median(step_s() for _ in range(max(network.steps - 2, 1)))


def pytorch_modes(options: argparse.Namespace) -> list[str]:
    if options.no_pytorch:
        return []
    return ["eager", "compiled"] if options.compile else ["eager"]


def compare(name: str, folder: pathlib.Path, options: argparse.Namespace) -> None:
    peers = pytorch_modes(options)
    timers: dict[tuple[str, int], Callable[[], float]] = {
        ("Lockstep", threads): partial(lockstep_step_s, options.lockstep, folder, threads)
        for threads in options.threads
    }
    timers |= {
        (peer, threads): pytorch_timer(NETWORKS[name], peer == "compiled", threads)
        for peer in peers
        for threads in options.threads
    }
    rounds = [{key: timer() for key, timer in timers.items()} for _ in range(options.rounds)]
    fewest = min(options.threads)
    for threads in options.threads:
        times = {
            program: [each[program, threads] for each in rounds] for program in ("Lockstep", *peers)
        }
        cells = [f"{program} {spread(each, 3)} s" for program, each in times.items()]
        ours, *theirs = (statistics.median(each) for each in times.values())
        if theirs:
            cells.append(f"speed-up {min(theirs) / ours:.2f}")
        if threads > fewest:
            ratios = [each["Lockstep", fewest] / each["Lockstep", threads] for each in rounds]
            cells.append(f"against {fewest} thread(s) {spread(ratios, 2)}")
        print(f"{name}, {threads} thread(s): {', '.join(cells)}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("lockstep", type=lambda path: str(pathlib.Path(path).resolve()))
    parser.add_argument("networks", nargs="*", default=list(NETWORKS), help=", ".join(NETWORKS))
    parser.add_argument(
        "--threads", default=[1, 2], type=lambda text: [int(count) for count in text.split(",")]
    )
    parser.add_argument("--compile", action="store_true", help="also time torch.compile")
    parser.add_argument("--no-pytorch", action="store_true", help="only compare thread counts")
    parser.add_argument("--rounds", type=int, default=3, help="0 only writes the files")
    parser.add_argument(
        "--keep", type=pathlib.Path, help="keep data and recipes here, for `lockstep bench step`"
    )
    options = parser.parse_args()
    print(f"PyTorch {torch.__version__}")
    with tempfile.TemporaryDirectory() as temporary:
        for name in options.networks:
            folder = (options.keep or pathlib.Path(temporary)) / name
            prepare(NETWORKS[name], folder)
            if options.rounds > 0:
                compare(name, folder, options)


if __name__ == "__main__":
    main()
