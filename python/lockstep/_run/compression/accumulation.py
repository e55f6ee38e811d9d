"""Keeps gradient accumulation without no_sync() from rounding the same sum in every pass.

Each pass then sends the growing sum x, which holds the previous pass's result, the *base*. A rank
sends only x - c * base, with c = 1 if that is the smaller, and otherwise 0. The result is the mean
of those, plus mean(c) * base. That is the mean of x whatever the script has done to its gradients.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import torch
from torch import Tensor

from ..._base.audit.sampling import AllReduce
from ..._base.torch_private import foreach_norm


class Increments:
    """Each pass calls subtract() before it sends tensors, then start(), and finally add()."""

    def __init__(self, all_reduce: AllReduce, ranks: int) -> None:
        self.all_reduce, self.ranks = all_reduce, ranks
        self.bases: dict[str, Tensor] = {}  # the same on all ranks
        self.own: dict[str, Tensor] = {}  # this pass's c
        self.sums = torch.empty(0)
        self.work: Any = None

    def subtract(self, gradients: Mapping[str, Tensor]) -> None:
        """Chooses c for each gradient, once per pass, and subtracts c * base in place."""
        for name, each in gradients.items():
            if name in self.bases and name not in self.own:
                difference = each - self.bases[name]
                difference_norm, sum_norm = foreach_norm({"difference": difference, "sum": each})
                self.own[name] = difference_norm < sum_norm
                torch.where(self.own[name], difference, each, out=each)

    def start(self) -> None:
        """Collective. Sums the c of all ranks."""
        if self.own:
            self.sums = torch.stack([*self.own.values()]).float()
            self.work = self.all_reduce(self.sums)

    def add(self, results: Mapping[str, Tensor]) -> None:
        """Adds mean(c) * base to the averaged results in place, and keeps them as the new bases."""
        if self.work is not None:
            self.work.wait()
        for name, share in zip(self.own, self.sums / self.ranks):
            results[name].addcmul_(self.bases[name], share)
        # A base with NaN would spoil all later passes.
        self.bases = {
            name: torch.nan_to_num(each, 0, 0, 0, out=self.bases.get(name))
            for name, each in results.items()
        }
        self.own, self.work = {}, None
