"""Counts the training steps of a script, through the global hooks of torch.optim.

The steps are those of the leader, which _base/stepping.py defines. The replay of a CUDA graph calls
no hooks. It counts as the steps that the graph has captured.
"""

from __future__ import annotations

import functools
import os
import weakref
from collections.abc import Callable
from typing import Any

from torch.optim import Optimizer
from torch.optim.optimizer import (
    register_optimizer_step_post_hook,
    register_optimizer_step_pre_hook,
)

from ..._base.stepping import Cycle, is_capturing
from ..._base.torch_private import keep_step_hooks_when_compiling, uncompiled
from .. import patches
from ..frameworks import is_creating_state


class Steps:
    """Follows the leader, and calls back before and after each of its steps."""

    def __init__(self) -> None:
        self.count = 0
        self.process = os.getpid()
        self.cycle = Cycle()
        self.stepping = 0  # the id() of the leader, during its step
        self.in_captured_step = False
        self.captured: list[weakref.ref[Optimizer]] = []  # the steps of the capture in progress
        self.graphs: weakref.WeakKeyDictionary[Any, list[weakref.ref[Optimizer]]] = (
            weakref.WeakKeyDictionary()
        )

    def install(
        self, before: Callable[[int, Optimizer], None], after: Callable[[int, Optimizer], None]
    ) -> None:
        """Calls `before` and `after` around each step, with the number of completed steps."""
        self.before, self.after = before, after
        keep_step_hooks_when_compiling()
        register_optimizer_step_pre_hook(uncompiled(functools.partial(self._before_step)))
        register_optimizer_step_post_hook(uncompiled(functools.partial(self._after_step)))
        patches.precede("torch.cuda.CUDAGraph.capture_end", self._end_capture)
        patches.wrap("torch.cuda.CUDAGraph.replay", self._replay)

    def _before_step(self, optimizer: Optimizer, *_: object) -> None:
        if os.getpid() != self.process or is_creating_state():
            return
        if is_capturing():
            if not (self.in_captured_step and self.captured[-1]() is optimizer):
                self.captured.append(weakref.ref(optimizer))
            self.in_captured_step = True
        elif self.cycle.begins_with(optimizer) and self.stepping != id(optimizer):
            self.stepping = id(optimizer)
            self.before(self.count, optimizer)

    def _after_step(self, optimizer: Optimizer, *_: object) -> None:
        self.in_captured_step = False
        # A subclass that calls super().step() runs the hooks twice.
        if self.stepping == id(optimizer):
            self.stepping = 0
            self.count += 1
            self.after(self.count, optimizer)

    def _end_capture(self, graph: Any, /, *_: object, **__: object) -> None:
        self.graphs[graph], self.captured, self.in_captured_step = self.captured, [], False

    def _replay(self, replay: Any, graph: Any, /, *arguments: Any, **keywords: Any) -> None:
        """Replays a CUDA graph, which counts as the optimizer steps that it has captured."""
        captured = (reference() for reference in self.graphs.get(graph, ()))
        optimizers = [each for each in captured if each is not None]
        for index, optimizer in enumerate(optimizers):
            self._before_step(optimizer)
            if index == 0:
                replay(graph, *arguments, **keywords)
            self._after_step(optimizer)
        if not optimizers:
            replay(graph, *arguments, **keywords)
