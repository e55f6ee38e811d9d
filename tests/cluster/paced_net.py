"""A PyTorch model with dropout, batch norm and random augmentation, too slow to finish before its
job is requeued."""

import os
import random
import time

import torch
from torch import nn


class Augmented(torch.utils.data.TensorDataset):
    def __getitem__(self, index):
        values, label = super().__getitem__(index)
        return values * random.uniform(0.5, 1.5) + torch.randn(8) / 10, label


def dataset(split):
    return Augmented(torch.randn(1200, 8), torch.randint(3, (1200,)))


def model(task):
    net = nn.Sequential(
        nn.Linear(8, 16), nn.BatchNorm1d(16), nn.ReLU(), nn.Dropout(0.3), nn.Linear(16, 3)
    )
    if os.environ.get("SLURM_RESTART_COUNT", "0") == "0":
        net.register_forward_hook(lambda *_: time.sleep(task.args.pause_s))
    return net
