"""The model and data of the stored PyTorch run, defined with the functions that release 0.3.0 calls."""

from typing import Any

import torch
from torch import Tensor, nn
from torch.utils.data import TensorDataset, default_collate

FEATURES, CLASSES = 5, 3


def model(task: Any) -> nn.Module:
    width = task.args["width"]
    first = nn.Linear(FEATURES, width)
    first.bias.requires_grad = False
    return nn.Sequential(first, nn.BatchNorm1d(width), nn.Tanh(), nn.Dropout(0.2), nn.Linear(width, CLASSES))


def dataset(split: str) -> TensorDataset:
    generator = torch.Generator().manual_seed(len(split))
    inputs = torch.randn(96, FEATURES, generator=generator)
    return TensorDataset(inputs, inputs[:, :CLASSES].argmax(dim=1))


def collate(samples: list[Any]) -> Any:
    return default_collate(samples)


def loss(model: nn.Module, batch: list[Tensor]) -> tuple[Tensor, int]:
    inputs, labels = batch
    return nn.functional.cross_entropy(model(inputs), labels, reduction="sum"), len(labels)


def metrics(model: nn.Module, batch: list[Tensor]) -> dict[str, Tensor]:
    inputs, labels = batch
    return {"accuracy": (model(inputs).argmax(dim=1) == labels).float().mean()}
