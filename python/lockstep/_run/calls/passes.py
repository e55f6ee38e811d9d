"""Follows the backward passes for the lanes: it counts them, shows their gradients to the
witnesses (witness.py), and starts and ends the tracing of operators (provenance.py).

An *observation* traces whole steps. A *trace* covers only the operators from the end of one pass to
the sums that follow it, for the sites that need one (sites.py).
"""

from __future__ import annotations

import contextlib
import functools
import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Protocol

import torch
from torch import Tensor

from ..._base import torch_private
from ..._base.audit.optimizers import optimizers
from ..._base.stepping import is_capturing
from ..._base.torch_private_dispatch import can_observe
from ..isolation import Isolated, isolated
from .lane import Marks
from .provenance import Provenance, leaves_of, living_parameters
from .sites import Site

Hook = Callable[[Tensor], None]


class Observing(Protocol):
    """What the passes need of a lane of sums."""

    rounded: list[Site]
    device: torch.device

    @property
    def is_observing(self) -> bool: ...
    @property
    def is_on(self) -> bool: ...


class Passes(Isolated):
    subject = "where the gradients go"

    def __init__(
        self, sums: Sequence[Observing], end_step: Callable[[], None], warn: Callable[[str], None]
    ) -> None:
        """`end_step` is called before each pass of a script without an optimizer."""
        super().__init__(warn)
        self.marks, self.sums, self.end_step = Marks(), sums, end_step
        self.depth = 0  # reentrant activation checkpointing nests passes
        self.provenance: Provenance | None = None  # of an observation
        self.trace: Provenance | None = None  # that is `provenance` during an observation
        self.traced: dict[
            int, set[Site]
        ] = {}  # those that follow a pass, by its number in the step
        self.awaited: set[Site] = set()  # those that have not yet followed the latest pass
        self.step_hooks = contextlib.ExitStack()  # if the script bypasses backward()
        self.seeing: dict[int, list[Hook]] = {}  # the hooks of this pass, by id() of the parameter
        os.register_at_fork(after_in_child=self.stop_tracing)

    def backward(self, backward: Any, tensors: Any, *arguments: Any, **keywords: Any) -> None:
        """Calls torch.autograd.backward(). The hooks on the parameters last only for that call."""
        if self.depth == 0:
            self._begin()
        with contextlib.ExitStack() as hooks:
            if self.sums:
                self._add_hooks(hooks, lambda: leaves_of(tensors))
            self.depth += 1
            try:
                backward(tensors, *arguments, **keywords)
            finally:
                self.depth -= 1
        if self.depth == 0:
            self.marks.events += 1
            self._continue_tracing()

    def _begin(self) -> None:
        """Counts a pass. If the second one finds no optimizer, each pass ends the previous step."""
        marks = self.marks
        if marks.passes == 1 and not marks.has_optimizer:
            marks.has_optimizer = bool(optimizers())
        if marks.passes and not marks.has_optimizer:
            self.end_step()
        self.end_trace()
        self.step_hooks.close()
        marks.passes, marks.events = marks.passes + 1, marks.events + 1
        marks.passes_in_step += 1

    def begin_step(self) -> None:
        """Follows a step. If that had no call of torch.autograd.backward(), the script runs the
        engine itself, as Megatron's pipeline does, so the hooks stay for the whole next step."""
        marks = self.marks
        marks.is_bypassed, marks.passes_in_step = marks.passes_in_step == 0, 0
        self.end_trace()
        self.step_hooks.close()
        if marks.is_bypassed and self.sums:
            self._continue_tracing()
            self._add_hooks(self.step_hooks, living_parameters)

    @isolated
    def _add_hooks(
        self, hooks: contextlib.ExitStack, leaves: Callable[[], Iterable[Tensor]]
    ) -> None:
        if is_capturing() or torch_private.compiles_backward():
            return
        if self.depth == 0:
            hooks.callback(self.seeing.clear)
        for parameter, hook in self._hooks(leaves):
            if parameter is not None and parameter.requires_grad:
                hooks.enter_context(parameter.register_hook(hook))
                self.seeing.setdefault(id(parameter), []).append(hook)

    @isolated
    def show_gradient(self, parameter: Tensor, gradient: Tensor) -> None:
        """Takes this for the parameter's gradient in this pass, after Lockstep has added to it."""
        for hook in self.seeing.get(id(parameter), ()):
            hook(gradient)

    def _hooks(
        self, leaves: Callable[[], Iterable[Tensor]]
    ) -> Iterator[tuple[Tensor | None, Hook]]:
        """Yields the parameters and their gradient hooks: those of an observation, and in the
        outermost pass those of the witnesses."""
        if self.provenance is not None:
            for each in leaves():
                yield each, functools.partial(self.provenance.note_gradient, each)
        for lane in list(self.sums):
            if lane.is_on and self.depth == 0:
                for site in lane.rounded:
                    site.is_armed = True
                    yield from site.hooks(lane.device.type == "cuda")

    @isolated
    def _continue_tracing(self) -> None:
        """Starts or ends an observation, or starts a trace. This follows a pass, so that a forward
        pass and its recomputation are both observed."""
        self.awaited = set()
        if any(each.is_observing for each in self.sums):
            self.provenance = self.trace = self.trace or self._new_mode()
            return
        self.stop_tracing()
        sites = {e for e in self.traced.pop(self.marks.passes_in_step, ()) if e.needs_trace}
        if sites and self.trace is None and (trace := self._new_mode()):
            for parameter in (each for site in sites for each in site.parameters()):
                trace.note_gradient(parameter, parameter.grad)
            self.trace, self.awaited = trace, sites

    def _new_mode(self) -> Provenance | None:
        """Returns an active Provenance, or None while the script has a dispatch mode of its own."""
        if torch_private.dispatch_modes() or not can_observe():
            return None
        mode: Provenance = Provenance(self.give_up).__enter__()  # type: ignore[no-untyped-call]
        return mode

    def trace_for(self, site: Site, device: torch.device) -> Provenance | None:
        """Returns the trace that has begun with this site's gradients, if any, and plans the next
        one. Any other trace may not know them."""
        if site.needs_trace and device.type == "cuda":
            self.traced.setdefault(self.marks.passes_in_step, set()).add(site)
        is_awaited = site in self.awaited
        self.awaited.discard(site)
        return self.trace if is_awaited else None

    def end_trace(self) -> None:
        if self.provenance is None:
            self.stop_tracing()

    def stop_tracing(self) -> None:
        """Ends an observation or a trace, unless another dispatch mode has begun since."""
        if self.trace is not None and self.trace.is_innermost():
            self.trace.__exit__(None, None, None)  # type: ignore[no-untyped-call]
            self.trace = self.provenance = None
