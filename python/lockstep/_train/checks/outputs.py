"""A checksum of what a model computes in an evaluation, with which `lockstep check` verifies an
export.

The loss may also depend on Python attributes, such as the weight of a penalty, which an export need
not have.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import torch
from torch import nn

from ..._base.kept.code import write_json
from ..._base.nested import tensors_in
from ..model import is_dense

FILE = "outputs.json"  # kOutputsFile in analysis/check/verdict.cpp


def _magnitude(tensor: torch.Tensor) -> float:
    """Returns the sum of the absolute values of the tensor's finite elements."""
    value = tensor.detach()
    absolute = value.abs() if value.is_complex() else value.float().abs()
    return float(absolute.nan_to_num(0, 0, 0).sum())


class Outputs:
    """Sums the outputs of the model and of its direct submodules, since training_step() may call
    only the latter."""

    def __init__(self, model: nn.Module) -> None:
        # Parameters and buffers get checksums too, because the loss may use them outside forward().
        tensors = *model.named_parameters(), *model.named_buffers()
        self.sums = {
            f"'{name}'": _magnitude(each)
            for name, each in tensors
            if is_dense(each) and not each.is_quantized
        }
        self.names = {each: name for name, each in (("", model), *model.named_children())}
        for module in self.names:
            if not isinstance(module, torch.jit.ScriptModule):
                module.register_forward_hook(self._add)

    def _add(self, module: nn.Module, _: Any, output: Any) -> None:
        tensors = [
            each
            for each in tensors_in(output)
            if each.is_floating_point() and each.layout == torch.strided
        ]
        if tensors and module in self.names:
            name = self.names[module]
            total = sum(map(_magnitude, tensors))
            self.sums[name] = self.sums.get(name, 0) + total

    def save(self, run: str) -> None:
        """Writes the checksums to the run directory, unless no module has been called."""
        if any(name in self.sums for name in self.names.values()):
            write_json(Path(run, FILE), self.sums)
