"""Finds the loss of a script's step: the sum of the scalars whose backward passes produced the
step's gradients.

GradScaler's scale is removed. The values of a GPU are copied to the host asynchronously, and read
after the step.
"""

from __future__ import annotations

import collections
import weakref
from collections.abc import Callable
from typing import Any

import torch
from torch.optim import Optimizer

from ..._base.stepping import is_capturing, parameters_of
from ..._base.swallowed import raise_if_own_bug
from ..._base.torch_private import grad_scale, is_scaler_enabled, uncompiled, version_of
from .. import patches
from ..isolation import Isolated, isolated
from .steps import Steps

# The terms of one step are limited, so that a script that never steps does not accumulate them.
MOST_TERMS = 4096
SEARCHED_NODES = 256
Scalar = Callable[[], "float | None"]  # None: unknown, or not yet on the host


def unknown() -> None:
    return None


def _copied(tensor: Any) -> Scalar:
    """Returns a function that reads the value of a scalar tensor once it is on the host.

    It keeps no reference to the tensor or its graph, and neither waits nor communicates.
    """
    if not isinstance(tensor, torch.Tensor) or tensor.numel() != 1:
        return unknown
    value: Any = tensor.detach()
    if hasattr(value, "placements"):  # a DTensor
        if not all(each.is_replicate() for each in value.placements):
            return unknown
        value = value.to_local()
    if value.is_cpu:
        number = float(value)
        return lambda: number
    if not value.is_cuda or is_capturing():
        return unknown
    on_host = value.to("cpu", non_blocking=True)
    arrived = torch.cuda.current_stream(value.device).record_event()
    return lambda: float(on_host) if arrived.query() else None


def _scalar(tensor: Any) -> Scalar:
    """Like _copied(), but the value of a tensor that cannot be read is unknown."""
    try:
        return _copied(tensor)
    except Exception as error:  # a fake or complex tensor
        raise_if_own_bug(error, RuntimeError, TypeError)
        return unknown


def _parameter_of(loss: torch.Tensor) -> torch.Tensor | None:
    """Returns a parameter near the root of the graph of the loss, or None."""
    nodes: collections.deque[Any] = collections.deque([loss.grad_fn])
    for _ in range(SEARCHED_NODES):
        node = nodes.popleft() if nodes else None
        if isinstance(leaf := getattr(node, "variable", None), torch.nn.Parameter):
            return leaf
        nodes.extend(each for each, _ in getattr(node, "next_functions", ()) if each is not None)
    return None


class Loss(Isolated):
    """Collects the terms of the current step, on one rank. timing/phases.py reports the backward
    passes."""

    subject = "the loss"

    def __init__(self, steps: Steps, warn: Callable[[str], None]) -> None:
        super().__init__(warn)
        self.steps = steps
        self.terms: list[Scalar] = []
        # The terms of this step whose gradients have been removed from the parameters.
        self.cleared: list[Scalar] = []
        self.scale: Scalar | None = None
        # The number of other optimizers that had stepped at the last backward pass.
        self.other_optimizers = 0
        # One parameter shows whether gradients were cleared between two backward passes, as by
        # L-BFGS or SAM.
        self.witness: Callable[[], torch.Tensor | None] = unknown
        self.gradient_version: int | None = None
        # For an optimizer, by id(): whether it updates copies of the parameters.
        self.copies: dict[int, bool] = {}

    def install(self) -> None:
        """Watches GradScaler to learn the loss scale.

        The scale is read in unscale_() or step(), because scale() may be inside a compiled graph.
        """
        patches.precede("torch.amp.GradScaler.unscale_", self._read_scale, uncompiled)
        patches.precede("torch.amp.GradScaler.step", self._read_scale, uncompiled)
        patches.precede("torch.amp.GradScaler.update", self._before_scale_update, uncompiled)

    @isolated
    def before_backward(self, tensors: Any, gradients: Any) -> None:
        """Adds the arguments of torch.autograd.backward() to the terms of the step's loss."""
        if self.terms:
            self._drop_unused_terms()
        self.other_optimizers = len(self.steps.cycle.others)
        several = isinstance(tensors, (list, tuple))
        if gradients is not None or len(self.terms) + len(self.cleared) >= MOST_TERMS:
            # A pass with given gradients, as in a pipeline stage, does not start from a loss.
            self.terms = [unknown]
            self.cleared = []
        else:
            self.terms.extend(map(_scalar, tensors if several else [tensors]))
        if self.witness() is None and isinstance(tensors, torch.Tensor) and self.steps.count < 2:
            if (parameter := _parameter_of(tensors)) is not None:
                self.witness = weakref.ref(parameter)

    @isolated
    def after_backward(self) -> None:
        self.gradient_version = self._gradient_version()

    @isolated
    def take(self, optimizer: Optimizer) -> Scalar:
        """Returns the loss of the step that this optimizer has just made."""
        terms, scale = self.terms, self.scale
        if self._updates_copies(optimizer):
            # An engine such as DeepSpeed moves the gradients into its own buffer, and accumulates
            # them there.
            terms = self.cleared + terms
            if scale is None and getattr(self.witness(), "dtype", None) == torch.float16:
                # The engine also scales the loss, by a factor that only it knows.
                terms = [unknown]
        self._forget()

        def total() -> float | None:
            values = [term() for term in terms]
            divisor = scale() if scale else 1.0
            if not values or None in values or not divisor:
                return None
            return sum(filter(None, values)) / divisor

        return total

    def _forget(self) -> None:
        self.terms = []
        self.cleared = []
        self.scale = None

    def _updates_copies(self, optimizer: Optimizer) -> bool:
        """Returns whether the optimizer updates copies of the model's parameters."""
        witness = self.witness()
        if witness is not None and id(optimizer) not in self.copies:
            self.copies = {
                id(optimizer): not any(each is witness for each in parameters_of(optimizer))
            }
        return self.copies.get(id(optimizer), False)

    def _gradient_version(self) -> int | None:
        """Returns the version counter of the witness's gradient, or None if it has no gradient."""
        parameter = self.witness()
        gradient = None if parameter is None else parameter.grad
        return None if gradient is None else version_of(gradient)

    def _drop_unused_terms(self) -> None:
        """Removes the terms of earlier passes whose gradients will not be part of this step."""
        before, now = self.gradient_version, self._gradient_version()
        if len(self.steps.cycle.others) != self.other_optimizers:
            self.terms = []
            self.cleared = []
        elif before is not None and now is None:
            self.cleared += self.terms
            self.terms = []
        elif before is not None and now != before:
            # The gradients were either zeroed or only clipped, which cannot be told apart.
            self.terms = [unknown]

    def _read_scale(self, scaler: Any, /, *_: object, **__: object) -> None:
        if is_scaler_enabled(scaler) and self.scale is None:
            self.scale = _scalar(grad_scale(scaler))

    def _before_scale_update(self, /, *_: object, **__: object) -> None:
        if self.scale is not None:
            # A scale that is still set belongs to a skipped step or to another optimizer's step.
            self._forget()
