"""Counts the training steps of a script, through the global hooks of torch.optim.

The steps are those of the leader, which _base/stepping.py defines. The replay of a CUDA graph calls
no hooks. It counts as the steps that the graph has captured.
"""

from __future__ import annotations

import os
import weakref
from collections.abc import Callable
from typing import Any

import torch
from torch.optim import Optimizer
from torch.optim.optimizer import (
    register_optimizer_step_post_hook,
    register_optimizer_step_pre_hook,
)

from ..._base.stepping import Cycle
from ..._base.torch_private import keep_step_hooks_when_compiling, uncompiled
from .. import patches
from ..frameworks import is_creating_state


def is_capturing() -> bool:
    """Returns whether the current stream is capturing a CUDA graph."""
    return bool(torch.cuda.is_initialized() and torch.cuda.is_current_stream_capturing())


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

        def before_step(optimizer: Optimizer, *_: object) -> None:
            if os.getpid() != self.process or is_creating_state():
                return
            if is_capturing():
                if not (self.in_captured_step and self.captured[-1]() is optimizer):
                    self.captured.append(weakref.ref(optimizer))
                self.in_captured_step = True
            elif self.cycle.begins_with(optimizer) and self.stepping != id(optimizer):
                self.stepping = id(optimizer)
                before(self.count, optimizer)

        def after_step(optimizer: Optimizer, *_: object) -> None:
            self.in_captured_step = False
            # A subclass that calls super().step() runs the hooks twice.
            if self.stepping == id(optimizer):
                self.stepping = 0
                self.count += 1
                after(self.count, optimizer)

        keep_step_hooks_when_compiling()
        register_optimizer_step_pre_hook(uncompiled(before_step))
        register_optimizer_step_post_hook(uncompiled(after_step))
        self._watch_graphs(before_step, after_step)

    def _watch_graphs(
        self, before_step: Callable[[Optimizer], None], after_step: Callable[[Optimizer], None]
    ) -> None:
        """Makes the replay of a CUDA graph count as the optimizer steps that it has captured."""

        def keep_steps(graph: Any, *_: object, **__: object) -> None:
            self.graphs[graph], self.captured, self.in_captured_step = self.captured, [], False

        def replay_as_steps(replay: Any, graph: Any, *arguments: Any, **keywords: Any) -> None:
            optimizers = [
                each
                for reference in self.graphs.get(graph, ())
                if (each := reference()) is not None
            ]
            for index, optimizer in enumerate(optimizers):
                before_step(optimizer)
                if index == 0:
                    replay(graph, *arguments, **keywords)
                after_step(optimizer)
            if not optimizers:
                replay(graph, *arguments, **keywords)

        patches.precede("torch.cuda.CUDAGraph.capture_end", keep_steps)
        patches.wrap("torch.cuda.CUDAGraph.replay", replay_as_steps)
