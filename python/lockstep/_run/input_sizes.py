"""Counts the elements that a script passes to its model in a few early steps.

A scaling study compares them between rank counts, to see whether the script divides its batch among the ranks. The
model is the first module that gets a tensor in training mode; gradient accumulation calls it several times per step.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable
from typing import Any

import torch
from torch.nn.modules.module import register_module_forward_pre_hook

LAST_STEP = 5  # a study discards at least this many as warm-up


class InputSizes:
    def __init__(self) -> None:
        self.per_step: list[int] = []
        self.model, self.elements = 0, 0
        self.remove: Callable[[], object] | None = None

    def after_step(self, step: int) -> None:
        if step == 1:
            self.remove = self._watch()
        elif self.remove is not None:
            if self.elements:
                self.per_step.append(self.elements)
            self.model, self.elements = 0, 0
            if step >= LAST_STEP:
                self.remove()
                self.remove = None

    def _count(self, module: torch.nn.Module, inputs: Iterable[object]) -> None:
        if self.model in (0, id(module)) and module.training and torch.is_grad_enabled():
            tensor = next((each for each in inputs if isinstance(each, torch.Tensor) and each.ndim), None)
            if tensor is not None:
                self.model, self.elements = id(module), self.elements + tensor.numel()

    def _watch(self) -> Callable[[], object]:
        """Returns what undoes it."""
        dynamo: Any = sys.modules.get("torch._dynamo")
        if dynamo is None or not dynamo.utils.counters["stats"]["unique_graphs"]:
            return register_module_forward_pre_hook(self._count).remove
        # A global hook would make torch.compile recompile the model, so only its wrapper is watched.
        wrapper = dynamo.OptimizedModule
        call, own = wrapper.__call__, "__call__" in vars(wrapper)

        def count_and_call(module: torch.nn.Module, *arguments: object, **options: object) -> object:
            self._count(module, (*arguments, *options.values()))
            return call(module, *arguments, **options)

        wrapper.__call__ = count_and_call
        return lambda: setattr(wrapper, "__call__", call) if own else delattr(wrapper, "__call__")
