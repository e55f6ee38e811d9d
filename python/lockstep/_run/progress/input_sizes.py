"""Counts the elements that a script passes to its model in a few early steps.

A scaling study compares them between rank counts, to see whether the script divides its batch among
the ranks. The model is the first module that gets a tensor in training mode; gradient accumulation
calls it several times per step.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable

import torch
from torch.nn.modules.module import register_module_forward_pre_hook

from ..._base.torch_private import compiled_wrapper_class
from .. import patches

LAST_STEP = 5  # a study discards at least this many as warm-up


class InputSizes:
    """Watches the forward passes from step 2 to LAST_STEP."""

    def __init__(self) -> None:
        self.per_step: list[int] = []
        self.model = 0  # the id() of this step's model
        self.elements = 0
        self.watching = contextlib.ExitStack()

    def after_step(self, step: int) -> None:
        if self.elements:
            self.per_step.append(self.elements)
        self.model = self.elements = 0
        if step == 1:
            self._watch()
        elif step == LAST_STEP:
            self.watching.close()

    def _count(self, module: torch.nn.Module, inputs: Iterable[object]) -> None:
        """Counts the first input tensor if this is a training call of the step's model."""
        if self.model in (0, id(module)) and module.training and torch.is_grad_enabled():
            tensor = next(
                (each for each in inputs if isinstance(each, torch.Tensor) and each.ndim), None
            )
            if tensor is not None:
                self.model = id(module)
                self.elements += tensor.numel()

    def _watch(self) -> None:
        """Passes the inputs of module calls to _count() until `watching` is closed."""
        if (wrapper := compiled_wrapper_class()) is None:
            self.watching.callback(register_module_forward_pre_hook(self._count).remove)
            return
        # A global hook would make torch.compile recompile the model, so only its wrapper is
        # watched.
        call = wrapper.__call__

        def count_and_call(
            module: torch.nn.Module, *arguments: object, **options: object
        ) -> object:
            self._count(module, (*arguments, *options.values()))
            return call(module, *arguments, **options)

        self.watching.enter_context(patches.temporarily(patches.COMPILED_CALL, count_and_call))
