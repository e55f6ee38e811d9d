"""Finds the loss of a script's step: the sum of the scalars whose backward passes produced the
step's gradients.

GradScaler's scale is removed. The values of a GPU are copied to the host asynchronously, and read
after the step.
"""

from __future__ import annotations

import collections
import functools
import weakref
from collections.abc import Callable
from typing import Any

import torch
from torch.optim import Optimizer

from ..._base.swallowed import raise_if_own_bug
from ..._base.torch_private import grad_scale, uncompiled, version_of
from .. import patches
from ..isolation import Observer, isolated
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


class Loss(Observer):
    """Collects the terms of the current step, on one rank. timing/phases.py reports the backward
    passes."""

    subject = "the loss"

    def __init__(self, steps: Steps) -> None:
        self.steps = steps
        self.terms: list[Scalar] = []
        # the terms of this step whose gradients have left the parameters
        self.cleared: list[Scalar] = []
        self.scale: Scalar | None = None
        self.other_optimizers = 0  # that had stepped at the last backward pass
        # One parameter shows whether gradients were cleared between two backward passes, as by
        # L-BFGS or SAM.
        self.witness: Callable[[], torch.Tensor | None] = unknown
        self.gradient_version: int | None = None
        # whether an optimizer, by id(), updates copies of the parameters
        self.copies: dict[int, bool] = {}

    def install(self) -> None:
        self._watch_scaler(getattr(torch.amp, "GradScaler", None) or torch.cuda.amp.GradScaler)

    @isolated
    def before_backward(self, tensors: Any, gradients: Any) -> None:
        if self.terms:
            self._drop_unused_terms()
        self.other_optimizers = len(self.steps.others)
        several = isinstance(tensors, (list, tuple))
        if gradients is not None or len(self.terms) + len(self.cleared) >= MOST_TERMS:
            # as in a pipeline stage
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
                terms = [unknown]  # it also scales the loss, by a factor that only it knows
        self._forget()

        def total() -> float | None:
            values = [term() for term in terms]
            divisor = scale() if scale else 1.0
            return (
                sum(filter(None, values)) / divisor
                if values and None not in values and divisor
                else None
            )

        return total

    def _forget(self) -> None:
        self.terms = []
        self.cleared = []
        self.scale = None

    def _updates_copies(self, optimizer: Optimizer) -> bool:
        witness = self.witness()
        if witness is not None and id(optimizer) not in self.copies:
            updated = (each for group in optimizer.param_groups for each in group["params"])
            self.copies = {id(optimizer): not any(each is witness for each in updated)}
        return self.copies.get(id(optimizer), False)

    def _gradient_version(self) -> int | None:
        parameter = self.witness()
        gradient = None if parameter is None else parameter.grad
        return None if gradient is None else version_of(gradient)

    def _drop_unused_terms(self) -> None:
        before, now = self.gradient_version, self._gradient_version()
        if len(self.steps.others) != self.other_optimizers:
            self.terms = []
            self.cleared = []
        elif before is not None and now is None:
            self.cleared += self.terms
            self.terms = []
        elif before is not None and now != before:  # zeroed, or only clipped
            self.terms = [unknown]

    def _watch_scaler(self, scaler_class: Any) -> None:
        """The scale is read in unscale_() or step(), because scale() may be inside a compiled
        graph."""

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
                self._forget()
            return update(*arguments, **keywords)

        patches.install("torch.amp.GradScaler.unscale_", reading_scale, scaler_class)
        patches.install("torch.amp.GradScaler.step", reading_scale, scaler_class)
        patches.install(
            "torch.amp.GradScaler.update", lambda _: uncompiled(forget_and_update), scaler_class
        )
