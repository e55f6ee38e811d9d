"""Connects a module's parameters and gradients to the trainer's flat arrays.

A contiguous f32 or complex parameter becomes a view of its master value. Any other is copied from it before each
step. Gradients are never views, because zero_grad() or create_graph would silently detach them: a hook moves each
into the gradient array, frees it, and reports the completed prefix so that its all-reduce can start.
"""

from __future__ import annotations

import collections
import ctypes
import functools
import math
from typing import Any

import torch
from torch import nn

from . import _abi
from ._library import LockstepError
from ._messages import listing, note
from ._model import hidden_matrices
from ._probe import backward_in_loss
from ._settings import Settings
from ._state import copy_all


def real_shape(parameter: torch.Tensor) -> tuple[int, ...]:
    return (*parameter.shape, 2) if parameter.is_complex() else tuple(parameter.shape)


class Parameters:
    def __init__(
        self, model: nn.Module, stored: dict[nn.Parameter, str], fired: list[nn.Parameter], settings: Settings
    ) -> None:
        """`fired` lists the gradients of a trial pass in their order, with repetitions."""
        times, last = collections.Counter(fired), {parameter: i for i, parameter in enumerate(fired)}
        # A gradient that arrived twice or never is known to be complete only when backward ends.
        self.all = sorted(stored, key=lambda each: (not each.requires_grad, times[each] != 1, last.get(each, math.inf)))
        self.early = sum(count == 1 for count in times.values()) if settings.overlap else 0
        self.names, self.device = [stored[each] for each in self.all], self.all[0].device
        self.trainable = [each for each in self.all if each.requires_grad]
        self.matrices = hidden_matrices(model, [each for each in self.all if times[each]])
        if unused := [stored[each] for each in self.trainable if not times[each]]:
            note(f"unused parameters in the first microbatch: {listing(unused)}; steps that do not use them skip them")
        packed = {each for rnn in model.modules() if isinstance(rnn, nn.RNNBase) for each in rnn.parameters()}
        self.copied = {
            i
            for i, each in enumerate(self.all)
            if each.dtype not in (torch.float32, torch.complex64)
            or not each.is_contiguous()
            or (each.is_cuda and each in packed)  # cuDNN needs its own layout
        }
        self.arrays: dict[int, list[torch.Tensor]] = {}
        self.values: list[torch.Tensor] = []
        self.call: _abi.Pass | None = None
        self.hooks = [
            each.register_post_accumulate_grad_hook(functools.partial(self._take, i))
            for i, each in enumerate(self.trainable)
        ]

    def declarations(self) -> list[_abi.Parameter]:
        return [
            _abi.parameter(
                name, real_shape(each), _abi.NO_DECAY * (each.ndim < 2) | _abi.MATRIX * (each in self.matrices)
            )
            for name, each in zip(self.names, self.all)
        ]

    def _views(self, addresses: Any, parameters: list[nn.Parameter]) -> list[torch.Tensor]:
        """The trainer alternates between a few arrays."""
        if len(self.arrays.get(addresses[0], ())) != len(parameters):
            self.arrays[addresses[0]] = [
                _abi.tensor_at(
                    addresses[i], each.shape, self.device, torch.complex64 if each.is_complex() else torch.float32
                )
                for i, each in enumerate(parameters)
            ]
        return self.arrays[addresses[0]]

    def initialise(self, call: _abi.Pass) -> None:
        for view, parameter in zip(self._views(call.parameters, self.all), self.all):
            view.copy_(parameter)
        self.load(call)

    def load(self, call: _abi.Pass) -> None:
        values = self._views(call.parameters, self.all)
        if values is not self.values:
            self.values = values
            for i, parameter in enumerate(self.all):
                if i not in self.copied:
                    parameter.data = values[i]
            self.addresses = [each.data_ptr() for each in self.all]
        if not call.accumulate:
            copy_all([self.all[i] for i in self.copied], [values[i] for i in self.copied])

    def check_bound(self) -> None:
        """Forward may give a parameter new memory, as `.to(memory_format=...)` or `p.data = p.data.clamp(...)` do."""
        addresses = [each.data_ptr() for each in self.all]
        if addresses == self.addresses:
            return
        for i, parameter in enumerate(self.all):
            if addresses[i] != self.addresses[i]:
                self.copied.add(i)
                if parameter.dtype == self.values[i].dtype:
                    self.values[i].data.copy_(parameter)
        self.addresses = addresses

    def backward(self, loss: torch.Tensor, scale: torch.Tensor, call: _abi.Pass) -> None:
        self.stream = torch.cuda.current_stream(self.device) if call.stream else None
        self.gradients = self._views(call.gradients, self.trainable)
        self.seen, self.reported, self.call = [False] * len(self.trainable), 0, call
        try:
            if loss.requires_grad:
                with torch.enable_grad():
                    scaled = loss * scale  # backward(scale) would import SymPy
                scaled.backward()
        finally:
            self.call = None
        for i, seen in enumerate(self.seen):
            if not seen:
                call.used[i] = 0
                if not call.accumulate:
                    self.gradients[i].zero_()

    def _take(self, i: int, parameter: nn.Parameter) -> None:
        call, gradient = self.call, parameter.grad
        if call is None:
            raise backward_in_loss()
        if gradient is None:
            return
        if i < self.reported:
            message = f"'{self.names[i]}' received a second gradient after its all-reduce had started"
            raise LockstepError(message, "checkpoint with use_reentrant=False, or set exchange.overlap=false")
        if call.accumulate or self.seen[i]:
            self.gradients[i].add_(gradient)
        elif gradient.is_sparse:
            self.gradients[i].zero_().add_(gradient)
        else:
            self.gradients[i].copy_(gradient)
        # A graph that the model keeps alive, or a side stream, makes autograd run the hook on another stream.
        if self.stream is not None and (current := torch.cuda.current_stream(self.device)) != self.stream:
            self.stream.wait_stream(current)
        parameter.grad, self.seen[i] = None, True
        if i == self.reported < self.early:
            while self.reported < self.early and self.seen[self.reported]:
                self.reported += 1
            call.ready(ctypes.addressof(call), self.reported)

    def release(self) -> None:
        """The trainer has freed its arrays, so nothing may point into them."""
        for hook in self.hooks:
            hook.remove()
        for parameter in self.all if self.values else ():
            parameter.data = parameter.new_empty(0)
