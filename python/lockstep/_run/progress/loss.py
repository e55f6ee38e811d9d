"""Finds the loss of a script's step: the sum of the scalars whose backward passes produced the step's gradients.

GradScaler's scale is removed. The values of a GPU are copied to the host asynchronously, and read after the step.
"""

from __future__ import annotations

import collections
import functools
import weakref
from collections.abc import Callable
from typing import Any

import torch

from ..._base.swallowed import raise_if_own_bug
from ..._base.torch_private import grad_scale, uncompiled, version_of
from .steps import Steps, is_capturing

MOST_TERMS = 4096  # of one step; a script that never steps must not accumulate them
SEARCHED_NODES = 256
Scalar = Callable[[], "float | None"]  # None: unknown, or not yet on the host


def unknown() -> None:
    return None


def _copied(tensor: Any) -> Scalar:
    """Keeps no reference to the tensor or its graph, and neither waits nor communicates."""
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
    try:
        return _copied(tensor)
    except Exception as error:  # a fake or complex tensor
        raise_if_own_bug(error, RuntimeError, TypeError)
        return unknown


def _parameter_of(loss: torch.Tensor) -> torch.Tensor | None:
    nodes: collections.deque[Any] = collections.deque([loss.grad_fn])
    for _ in range(SEARCHED_NODES):
        node = nodes.popleft() if nodes else None
        if isinstance(leaf := getattr(node, "variable", None), torch.nn.Parameter):
            return leaf
        nodes.extend(each for each, _ in getattr(node, "next_functions", ()) if each is not None)
    return None


class Loss:
    """Collects the terms of the current step, on one rank. timing/phases.py reports the backward passes."""

    def __init__(self, steps: Steps) -> None:
        self.steps = steps
        self.terms: list[Scalar] = []
        self.scale: Scalar | None = None
        self.other_optimizers = 0  # that had stepped at the last backward pass
        # One parameter shows whether gradients were cleared between two backward passes, as by L-BFGS or SAM.
        self.witness: Callable[[], torch.Tensor | None] = unknown
        self.gradient_version: int | None = None

    def install(self) -> None:
        self._watch_scaler(getattr(torch.amp, "GradScaler", None) or torch.cuda.amp.GradScaler)

    def before_backward(self, tensors: Any, gradients: Any) -> None:
        if self.terms:
            self._drop_unused_terms()
        self.other_optimizers = len(self.steps.others)
        several = isinstance(tensors, (list, tuple))
        if gradients is not None or len(self.terms) >= MOST_TERMS:  # as in a pipeline stage
            self.terms = [unknown]
        else:
            self.terms.extend(map(_scalar, tensors if several else [tensors]))
        if self.witness() is None and isinstance(tensors, torch.Tensor) and self.steps.count < 2:
            if (parameter := _parameter_of(tensors)) is not None:
                self.witness = weakref.ref(parameter)

    def after_backward(self) -> None:
        self.gradient_version = self._gradient_version()

    def take(self) -> Scalar:
        """After a step."""
        terms, scale = self.terms, self.scale
        self.terms, self.scale = [], None

        def total() -> float | None:
            values = [term() for term in terms]
            divisor = scale() if scale else 1.0
            return sum(filter(None, values)) / divisor if values and None not in values and divisor else None

        return total

    def _gradient_version(self) -> int | None:
        parameter = self.witness()
        gradient = None if parameter is None else parameter.grad
        return None if gradient is None else version_of(gradient)

    def _drop_unused_terms(self) -> None:
        before, now = self.gradient_version, self._gradient_version()
        if len(self.steps.others) != self.other_optimizers or (before is not None and now is None):
            self.terms = []
        elif before is not None and now != before:  # zeroed, or only clipped
            self.terms = [unknown]

    def _watch_scaler(self, scaler_class: Any) -> None:
        """The scale is read in unscale_() or step(), because scale() may be inside a compiled graph."""

        def reading_scale(method: Callable[..., Any]) -> Callable[..., Any]:
            @functools.wraps(method)
            def read_and_call(scaler: Any, optimizer: Any, *arguments: Any, **keywords: Any) -> Any:
                if scaler.is_enabled() and self.scale is None:
                    self.scale = _scalar(grad_scale(scaler))
                return method(scaler, optimizer, *arguments, **keywords)

            return uncompiled(read_and_call)

        update = scaler_class.update

        @functools.wraps(update)
        def forget_and_update(*arguments: Any, **keywords: Any) -> Any:
            if self.scale is not None:  # the step was skipped, or it was another optimizer's
                self.take()
            return update(*arguments, **keywords)

        scaler_class.unscale_ = reading_scale(scaler_class.unscale_)
        scaler_class.step = reading_scale(scaler_class.step)
        scaler_class.update = uncompiled(forget_and_update)
