"""Signals, volumes, odd grids, class weights and multi-label targets: one step of SGD beside a
PyTorch twin in f64."""

import json

import torch
import torch.nn.functional as F
from safetensors.torch import save_file
from torch import nn

from checks import GRADIENT_RATE, NO_STEP, distance
from models import stir

SAMPLES = 6
WEIGHTS = [0.5, 7.0, 2.0]


def layer(kind, axes):
    return getattr(nn, f"{kind}{axes}d")


def stage(axes, inputs, channels, convolutions, norm):
    modules = nn.ModuleDict()
    for i in range(1, convolutions + 1):
        modules[f"conv{i}"] = layer("Conv", axes)(
            inputs if i == 1 else channels, channels, 3, padding=1, bias=not norm
        )
        if norm:
            modules[f"bn{i}"] = layer("BatchNorm", axes)(channels)
    return modules


def through(modules, x):
    for name, module in modules.items():
        if name.startswith("conv"):
            norm = name.replace("conv", "bn")
            x = F.relu(modules[norm](module(x)) if norm in modules else module(x))
    return x


class Cnn(nn.Module):
    def __init__(self, axes, inputs, features, outputs):
        super().__init__()
        self.stage1, self.stage2 = stage(axes, inputs, 4, 1, True), stage(axes, 4, 5, 1, True)
        self.pool, self.fc = layer("MaxPool", axes)(2), nn.Linear(features, outputs)

    def forward(self, x):
        return self.fc(
            self.pool(through(self.stage2, self.pool(through(self.stage1, x)))).flatten(1)
        )


class UNet(nn.Module):
    """Two levels, without batch norm, so that the size of a microbatch does not matter."""

    def __init__(self, axes, inputs, outputs):
        super().__init__()
        self.down0, self.down1 = stage(axes, inputs, 4, 2, False), stage(axes, 4, 8, 2, False)
        self.bottom = stage(axes, 8, 16, 2, False)
        self.up1, self.up0 = stage(axes, 16, 8, 2, False), stage(axes, 8, 4, 2, False)
        for up, width in ((self.up1, 8), (self.up0, 4)):
            up["enlarge"] = layer("ConvTranspose", axes)(2 * width, width, 2, 2)
        self.pool, self.head = layer("MaxPool", axes)(2), layer("Conv", axes)(4, outputs, 1)

    def forward(self, x):
        first = through(self.down0, x)
        second = through(self.down1, self.pool(first))
        x = through(self.bottom, self.pool(second))
        for up, skip in ((self.up1, second), (self.up0, first)):
            x = through(up, torch.cat([skip, up["enlarge"](x, output_size=skip.shape[2:])], 1))
        return self.head(x)


def listed():
    return nn.Sequential(
        nn.Conv3d(2, 4, (1, 3, 5), (2, 1, 1), (0, 1, 2)),
        nn.ReLU(),
        nn.AvgPool3d(3, 2, 1),
        nn.Conv3d(4, 3, 3, padding=1),
        nn.AdaptiveAvgPool3d(1),
        nn.Flatten(),
    )


def targets_and_losses(kind, output):
    """Random targets, the config's loss, and PyTorch's loss in training and in evaluation."""
    if kind == "mse":
        return torch.randn_like(output), kind, F.mse_loss, F.mse_loss
    if kind == "binary_cross_entropy":
        loss = F.binary_cross_entropy_with_logits
        return (torch.rand_like(output) < 0.3).double(), kind, loss, loss
    labels = torch.randint(len(WEIGHTS), output[:, 0].shape)
    labels.view(-1)[::5] = -100
    weight = torch.tensor(WEIGHTS, dtype=torch.float64)
    return (
        labels,
        f"{{name: {kind}, {kind}: {{class_weights: {WEIGHTS}, label_smoothing: 0.1}}}}",
        lambda x, y: F.cross_entropy(x, y, weight, label_smoothing=0.1),
        lambda x, y: F.cross_entropy(x, y, weight),
    )


def twin(described, make, sample, kind, microbatch):
    def check(bench, report, name):
        model, inputs = stir(make()), torch.randn(SAMPLES, *sample)
        before = {key: value.clone() for key, value in model.state_dict().items()}
        save_file(before, bench.path("start.safetensors"))
        output = model.double().eval()(inputs.double()).detach()
        targets, loss, in_training, in_evaluation = targets_and_losses(kind, output)
        split = {"input": inputs.numpy(), "target": targets.numpy()}
        bench.write_data(len(WEIGHTS), train=split, test=split)
        bench.config(
            described,
            loss=loss,
            batch=f"{{global: {SAMPLES}, microbatch: {microbatch}}}",
            train="{steps: 1}",
        )
        start = "init.weights=start.safetensors", f"data.spatial_axes={len(sample) - 1}"
        bench.train("still", *start, NO_STEP)
        theirs = in_training(model.train()(inputs.double()), targets)
        theirs.backward()
        with open(bench.path("still/summary.json")) as file, torch.no_grad():
            wanted = in_evaluation(model.eval()(inputs.double()), targets).item()
            report.at_most(
                f"{name}: evaluation loss, relative",
                abs(json.load(file)["eval"]["loss"] / wanted - 1),
                1e-5,
            )
        ours = bench.train("run", *start, f"rate.peak={GRADIENT_RATE}")
        report.at_most(f"{name}: training loss, relative", abs(ours[0] / theirs.item() - 1), 1e-5)
        after, exact = (
            bench.export("run"),
            {key: value.grad for key, value in model.named_parameters()},
        )
        report.at_most(
            f"{name}: tensors of another shape",
            float(sum(after[key].shape != exact[key].shape for key in exact)),
            0.0,
        )
        step = {key: (before[key].double() - after[key].double()) / GRADIENT_RATE for key in exact}
        report.at_most(f"{name}: gradients, relative", distance(step, exact), 1e-4)

    return check


CNN = "{name: cnn, cnn: {channels: [4, 5], dropout: 0}}"
UNET = "{name: unet, unet: {channels: 4, levels: 2, batch_norm: false}}"
LISTED = (
    "{name: layers, layers: {list: [conv 4 kernel=1x3x5 stride=2x1x1, relu, average_pool 3 "
    "stride=2 padding=1, conv, global_pool]}}"
)
CLASSES, LABELS = "softmax_cross_entropy", "binary_cross_entropy"
ALL = [
    (f"twin {name}", twin(*case), False)
    for name, *case in [
        ("cnn 1-D, multi-label", CNN, lambda: Cnn(1, 2, 5 * 3, 4), (2, 13), LABELS, SAMPLES),
        ("cnn 3-D, regression", CNN, lambda: Cnn(3, 2, 5 * 2, 4), (2, 5, 9, 7), "mse", SAMPLES),
        ("layers 3-D, class weights", LISTED, listed, (2, 5, 6, 7), CLASSES, 2),
        ("unet 1-D, regression", UNET, lambda: UNet(1, 2, 3), (2, 11), "mse", 3),
        ("unet 13 x 11, class weights", UNET, lambda: UNet(2, 1, 3), (1, 13, 11), CLASSES, 1),
        ("unet 3-D, class weights", UNET, lambda: UNet(3, 2, 3), (2, 5, 6, 7), CLASSES, 2),
        ("unet 3-D, multi-label", UNET, lambda: UNet(3, 2, 2), (2, 7, 4, 5), LABELS, 3),
    ]
]
