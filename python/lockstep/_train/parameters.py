"""Connects a module's parameters to the trainer's flat arrays.

A contiguous f32 or complex parameter becomes a view of its master value. Others are copied from it
before each step. Under a delayed rule, training passes get predicted values instead.
"""

from __future__ import annotations

import collections
import contextlib
import math
from collections.abc import Callable, Iterator
from typing import Any

import torch
from torch import nn

from .._base import abi
from .._base.library import LockstepError
from .._base.messages import listing, note
from .._base.torch_private import foreach_copy_
from .model import hidden_matrices
from .state.buffers import for_all

HEADROOM = 1 << 30  # bytes for the trainer's other arrays and the padding between parameters


def real_shape(parameter: torch.Tensor) -> tuple[int, ...]:
    return (*parameter.shape, 2) if parameter.is_complex() else tuple(parameter.shape)


def copied_indices(model: nn.Module, parameters: list[nn.Parameter]) -> set[int]:
    """Returns the indices of the parameters that cannot be views of their master values."""
    recurrent = {
        each for rnn in model.modules() if isinstance(rnn, nn.RNNBase) for each in rnn.parameters()
    }
    return {
        i
        for i, each in enumerate(parameters)
        if each.dtype not in (torch.float32, torch.complex64)
        or not each.is_contiguous()
        or (each.is_cuda and each in recurrent)  # cuDNN needs its own layout
    }


class Parameters:
    """The stored parameters, in backward order. `fired` lists the gradients of a trial pass, with
    repetitions."""

    def __init__(
        self,
        model: nn.Module,
        stored: dict[nn.Parameter, str],
        trained: set[nn.Parameter],
        fired: list[nn.Parameter],
    ) -> None:
        """`trained` are the parameters that get room for a gradient, even if they are frozen for a
        while."""
        times = collections.Counter(fired)
        last = {parameter: i for i, parameter in enumerate(fired)}
        # A gradient that arrived twice or never is known to be complete only when backward ends.
        self.all = sorted(
            stored,
            key=lambda each: (each not in trained, times[each] != 1, last.get(each, math.inf)),
        )
        self.early = sum(count == 1 for count in times.values())
        self.names = [stored[each] for each in self.all]
        self.device = self.all[0].device
        self.trainable = [each for each in self.all if each in trained]
        self.matrices = hidden_matrices(model, [each for each in self.all if times[each]])
        unused = [stored[each] for each in self.trainable if each.requires_grad and not times[each]]
        if unused:
            note(
                f"unused parameters in the first microbatch: {listing(unused)}; steps that do not "
                "use them skip them"
            )
        self.copied = copied_indices(model, self.all)
        self.arrays: dict[int, list[torch.Tensor]] = {}
        self.values: list[torch.Tensor] = []
        self.loaded = 0  # the address of the trainer's weights in the last pass
        self.true_values: list[torch.Tensor] = []
        self.marked: torch.Tensor | None = None  # the sum of other values before a training pass
        self.was_predicted = False  # whether the last pass has trained at other values
        self._scratch: torch.Tensor | None = None
        self.flat_arrays: dict[int, tuple[torch.Tensor, list[torch.Tensor]]] = {}

    def declarations(self) -> list[abi.Parameter]:
        def flags(parameter: nn.Parameter) -> int:
            if parameter.ndim < 2:
                return abi.NO_DECAY
            return abi.MATRIX if parameter in self.matrices else 0

        return [
            abi.parameter(name, real_shape(each), flags(each))
            for name, each in zip(self.names, self.all)
        ]

    def make_room(self) -> None:
        """Moves the weights to the host if the GPU cannot hold them and the trainer's values and
        gradients."""
        needed = 8 * sum(math.prod(real_shape(each)) for each in self.all)
        if torch.cuda.mem_get_info(self.device)[0] < needed + HEADROOM:
            for i, parameter in enumerate(self.all):
                if i not in self.copied:
                    parameter.data = parameter.data.cpu()
            torch.cuda.empty_cache()

    def _view(self, address: int, like: nn.Parameter) -> torch.Tensor:
        return abi.tensor_at(
            address,
            like.shape,
            self.device,
            torch.complex64 if like.is_complex() else torch.float32,
        )

    def _views(self, addresses: Any, parameters: list[nn.Parameter]) -> list[torch.Tensor]:
        """Returns views of one of the trainer's arrays. They are cached, since it uses only a
        few."""
        if len(self.arrays.get(addresses[0], ())) != len(parameters):
            self.arrays[addresses[0]] = [
                self._view(addresses[i], each) for i, each in enumerate(parameters)
            ]
        return self.arrays[addresses[0]]

    def initialise(self, call: abi.Pass) -> None:
        """Copies the initial weights into the trainer's array."""
        self.true_values = self._views(call.parameters, self.all)
        for view, parameter in zip(self.true_values, self.all):
            view.copy_(parameter)
        self.load(call)
        # These are the offsets of the trainable parameters in the trainer's arrays, in bytes.
        self.offsets = [call.parameters[i] - call.parameters[0] for i in range(len(self.trainable))]

    def load(self, call: abi.Pass, weights: Callable[[int], torch.Tensor] | None = None) -> None:
        """Points the parameters at the trainer's values for this pass, or copies these into them.

        If `weights` is given, weights(step) returns an array that replaces the trainable values.
        """
        addresses = call.parameters
        self.loaded = addresses[0]
        self.marked, self.was_predicted = None, False
        if weights:
            start = weights(call.step).data_ptr()
            frozen = addresses[len(self.offsets) : len(self.all)]
            addresses = [start + each for each in self.offsets] + frozen
        values = self._views(addresses, self.all)
        if values is not self.values:
            self.values = values
            for i, parameter in enumerate(self.all):
                if i not in self.copied:
                    parameter.data = values[i]
            self.addresses = [each.data_ptr() for each in self.all]
        if not call.accumulate:
            for_all(foreach_copy_, ((self.all[i], values[i]) for i in self.copied))

    def check_bound(self) -> None:
        """Finds parameters to which forward has given new memory, and copies them from then on.

        `.to(memory_format=...)` and `p.data = p.data.clamp(...)` do that.
        """
        addresses = [each.data_ptr() for each in self.all]
        if addresses == self.addresses:
            return
        for i, parameter in enumerate(self.all):
            if addresses[i] != self.addresses[i]:
                self.copied.add(i)
                if parameter.dtype == self.values[i].dtype:
                    self.values[i].data.copy_(parameter)
        self.addresses = addresses

    def mark_predicted(self) -> None:
        """Call before a training pass whose values may be predicted."""
        if self.loaded != self.true_values[0].data_ptr():
            self.marked = self.trainable_array(self.loaded)[0].sum()

    def reject_edits(self, rule: str) -> None:
        """Raises if that pass has changed them, because the true ones lack that change. Call it
        after the backward pass, which a pass with the moving average does not have."""
        if self.marked is None:
            return
        self.was_predicted = True
        if (self.trainable_array(self.loaded)[0].sum() - self.marked).abs() > 0:
            raise LockstepError(
                "the training pass or one of its hooks changes weights, as a clamp or a mask does, "
                f"but under sync.name '{rule}' it gets predicted weights, which are not kept",
                f"set sync.{rule}.predict=off, or change the weights after the optimizer's step",
            )

    def gradient_views(self, call: abi.Pass) -> list[torch.Tensor]:
        return self._views(call.gradients, self.trainable)

    def trainable_array(self, address: int) -> tuple[torch.Tensor, list[torch.Tensor]]:
        """Returns the array at `address` as a flat tensor, and as one view per trainable
        parameter."""
        if address not in self.flat_arrays:
            views = [
                self._view(address + offset, each)
                for offset, each in zip(self.offsets, self.trainable)
            ]
            length = (self.offsets[-1] + views[-1].nbytes) // torch.float32.itemsize
            self.flat_arrays[address] = abi.tensor_at(address, [length], self.device), views
        return self.flat_arrays[address]

    def scratch(self) -> torch.Tensor:
        """Returns a copy of the master values of the last pass. Every call returns the same
        memory."""
        masters = self.trainable_array(self.loaded)[0]
        if self._scratch is None:
            self._scratch = torch.empty_like(masters)
        return self._scratch.copy_(masters)

    @contextlib.contextmanager
    def masters(self, address: int | None = None) -> Iterator[None]:
        """In this block the trainable parameters are the master values, by default the true
        ones."""
        address = address or self.true_values[0].data_ptr()
        loaded = self.values[0].data_ptr()
        values = self.trainable_array(address)[1]
        is_loaded = address == loaded
        own = {i: self.all[i].data for i in range(len(values)) if i in self.copied or not is_loaded}
        for i in own:
            self.all[i].data = values[i]
        yield
        for parameter, value in zip(self.trainable, values):
            if parameter.data_ptr() != value.data_ptr():  # some optimizers assign to .data
                parameter.data = value.copy_(parameter.data)
        for i, data in own.items():
            self.all[i].data = data

    def detach(self) -> None:
        """Gives each parameter a copy of its master value, so that later edits leave the master
        intact."""
        for parameter, value in zip(
            self.all, self.true_values if self.was_predicted else self.values
        ):
            parameter.data = value.to(parameter.dtype, copy=True)

    def release(self) -> None:
        """Empties the parameters, because they point into arrays that the trainer has freed."""
        if self.values:
            for parameter in self.all:
                parameter.data = parameter.new_empty(0)
