"""A small classifier. Neither split is a multiple of the batch size."""

import os

import torch
from torch import nn

F = nn.functional
RANK = int(os.environ.get("OMPI_COMM_WORLD_RANK", os.environ.get("PMI_RANK", 0)))


def pairs(split):
    labels = torch.randint(3, ({"train": 89, "test": 101}[split],))
    return torch.randn(len(labels), 6) + labels[:, None] - 1, labels


def dataset(split):
    return torch.utils.data.TensorDataset(*pairs(split))


def network(*middle, width=16, outputs=3):
    return nn.Sequential(nn.Linear(6, width), nn.Tanh(), *middle, nn.Linear(width, outputs))


def model(task):
    return network(width=task.args.get("width", 16), outputs=task.classes)
