"""The values that the run and the reference each record for the comparison: weights, learning
rates, losses and metrics."""

from __future__ import annotations

import math
import os
from dataclasses import dataclass, field
from typing import Any

import torch
from torch import nn

from .._base.held_tensors import weight_copies
from .._base.nested import tensors_in
from .._base.torch_private import COMPILED_PREFIX

ELEMENTS = 512  # about this many elements of each tensor are compared
Key = tuple[str, int]  # a description, and the number of completed steps


def _sketch(tensor: torch.Tensor) -> torch.Tensor:
    """Returns evenly spaced elements, scaled so that they have about the norm of the tensor."""
    stride = tensor.numel() // ELEMENTS | 1
    sample = tensor.detach().reshape(-1)[::stride]
    sample = torch.view_as_real(sample) if sample.is_complex() else sample
    return sample.double() * math.sqrt(stride)


def _is_plain(tensor: torch.Tensor) -> bool:
    """Returns whether the tensor is an ordinary dense one, whose elements can be indexed."""
    dense = type(tensor) in (torch.Tensor, nn.Parameter) and tensor.layout == torch.strided
    return dense and not (tensor.is_quantized or tensor.is_nested)


@dataclass
class Trace:
    """The values that one process has recorded, in the order of their computation."""

    values: dict[Key, torch.Tensor] = field(default_factory=dict)
    # These are the results of each evaluation, by the number of completed steps.
    results: dict[int, dict[str, float]] = field(default_factory=dict)
    # This is a checksum of each step's samples. The ranks' checksums add up to that of the global
    # batch.
    batches: dict[int, float] = field(default_factory=dict)

    def add(self, what: str, step: int, value: Any) -> None:
        """Records a copy of a tensor or of numbers, unless the key already has a value."""
        if not isinstance(value, torch.Tensor):
            value = torch.tensor(value, dtype=torch.float64)
        self.values.setdefault((what, step), value.detach().to("cpu", torch.float64, copy=True))

    def before_step(
        self, step: int, model: nn.Module, optimizers: list[Any], schedulers: list[Any]
    ) -> None:
        """Records the weights and their copies, the learning rates, and the schedulers' step
        counts."""
        self._add_weights("'{}' before step", step, model)
        for name, sample in weight_copies(os.getcwd(), model, {}).items():
            self.add(f"'{name}' before step", step, sample)
        groups = (group for each in optimizers for group in each.param_groups)
        if rates := [float(each["lr"]) for each in groups if each.get("lr") is not None]:
            self.add("the learning rate of step", step, rates)
        for each in schedulers:
            # The count reveals a plateau scheduler that steps too often, long before the rate does.
            if isinstance(count := getattr(each, "last_epoch", None), int):
                self.add(f"the number of steps of {type(each).__name__} before step", step, count)

    def before_evaluation(self, step: int, model: nn.Module) -> None:
        self._add_weights("'{}' in the evaluation before step", step, model)

    def _add_weights(self, what: str, step: int, model: nn.Module) -> None:
        for name, tensor in (*model.named_parameters(), *model.named_buffers()):
            # Batch norm's counter is left out, because activation checkpointing advances it twice.
            if _is_plain(tensor) and tensor.numel() and not name.endswith("num_batches_tracked"):
                self.add(what.format(name.replace(COMPILED_PREFIX, "")), step, _sketch(tensor))

    def add_batch(self, step: int, batch: Any) -> None:
        """Adds the absolute values of a batch or a microbatch to the checksum of its step."""
        tensors = (each for each in tensors_in(batch) if _is_plain(each) and not each.is_complex())
        self.batches[step] = self.batches.get(step, 0) + sum(
            float(each.double().abs().nansum()) for each in tensors
        )

    def add_loss(self, step: int, loss: Any) -> None:
        self.add("the loss of step", step, loss)

    def add_results(self, step: int, results: dict[str, Any]) -> None:
        self.results[step] = {
            name: math.nan if each is None else float(each) for name, each in results.items()
        }
        for name, value in self.results[step].items():
            self.add(f"the result '{name}' of the evaluation before step", step, value)
