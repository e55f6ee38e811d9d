"""A model file for `lockstep train`, whose loss() has a slow line if CAUSE is set to `loss`. See
slow_script.py."""

from __future__ import annotations

import os
import time
from typing import Any

import torch
from torch import nn
from torch.utils.data import TensorDataset


class Net(nn.Linear):
    def forward(self, input: torch.Tensor) -> torch.Tensor:
        time.sleep(0.04)
        return super().forward(input)


def model() -> nn.Module:
    return Net(8, 1)


def dataset(split: str) -> TensorDataset:
    return TensorDataset(torch.linspace(0, 1, 512).reshape(64, 8), torch.ones(64, 1))


def loss(net: nn.Module, batch: Any) -> torch.Tensor:
    if os.environ.get("CAUSE") == "loss":
        time.sleep(0.04)  # slow: loss
    return nn.functional.mse_loss(net(batch[0]), batch[1])
