"""Follows the backward passes for the lanes: it counts them, shows their gradients to the
witnesses (witness.py), and starts and ends an observation (provenance.py)."""

from __future__ import annotations

import contextlib
import functools
import os
from collections.abc import Callable, Sequence
from typing import Any

from torch import Tensor

from ..._base import torch_private
from ..._base.audit.optimizers import optimizers
from ..._base.stepping import is_capturing
from ..._base.torch_private_dispatch import can_observe
from .lane import Marks
from .provenance import Provenance, leaves_of
from .sums import Sums


class Passes:
    def __init__(self, marks: Marks, sums: Sequence[Sums], end_step: Callable[[], None]) -> None:
        """`end_step` is called before each pass of a script without an optimizer."""
        self.marks, self.sums, self.end_step = marks, sums, end_step
        self.has_optimizer = False
        self.depth = 0  # reentrant activation checkpointing nests passes
        self.provenance: Provenance | None = None
        os.register_at_fork(after_in_child=lambda: self.observe(False))

    def backward(self, backward: Any, tensors: Any, *arguments: Any, **keywords: Any) -> None:
        """Calls torch.autograd.backward(). The hooks on the parameters last only for that call."""
        if self.depth == 0:
            self._begin()
        with contextlib.ExitStack() as hooks:
            for parameter, hook in self._hooks(tensors) if self.sums else ():
                if parameter is not None and parameter.requires_grad:
                    hooks.enter_context(parameter.register_hook(hook))
            self.depth += 1
            try:
                backward(tensors, *arguments, **keywords)
            finally:
                self.depth -= 1
        if self.depth == 0:
            self.marks.events += 1
            self.observe(any(each.is_observing for each in self.sums))

    def _begin(self) -> None:
        """Counts a pass. If the second one finds no optimizer, each pass ends the previous step."""
        marks = self.marks
        if marks.passes == 1 and not self.has_optimizer:
            self.has_optimizer = bool(optimizers())
        if marks.passes and not self.has_optimizer:
            self.end_step()
        marks.passes, marks.events, marks.has_gradients = marks.passes + 1, marks.events + 1, True

    def _hooks(self, roots: Any) -> list[tuple[Tensor | None, Callable[[Tensor], None]]]:
        """Returns the parameters and their gradient hooks for a backward pass from `roots`: those
        of an observation, and in the outermost pass those of the witnesses of compressed sums."""
        hooks: list[tuple[Tensor | None, Callable[[Tensor], None]]] = []
        if is_capturing() or torch_private.compiles_backward():
            return hooks
        if self.provenance is not None:
            note = self.provenance.note_gradient
            hooks += ((each, functools.partial(note, each)) for each in leaves_of(roots))
        for lane in self.sums if self.depth == 0 else ():
            for site in lane.sites.values() if lane.is_on else ():
                hooks += ((each.parameter(), each.see) for _, each in site.active)
        return hooks

    def observe(self, is_wanted: bool) -> None:
        """Starts or ends the observation. It follows a pass, so that a forward pass and its
        recomputation are both observed, and waits while the script has a dispatch mode."""
        modes = torch_private.dispatch_modes()
        if is_wanted and self.provenance is None and not modes and can_observe():
            self.provenance = Provenance().__enter__()  # type: ignore[no-untyped-call]
        elif not is_wanted and self.provenance is not None and modes == 1:
            self.provenance.__exit__(None, None, None)  # type: ignore[no-untyped-call]
            self.provenance = None
        for lane in self.sums:
            lane.provenance = self.provenance
