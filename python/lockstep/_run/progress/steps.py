"""Counts the training steps of a script, through the global hooks of torch.optim.

_base/stepping.py defines a step. It is counted after the leader's update, while the optimizer still
has its gradients and parameters, and a stop waits until it is complete. The replay of a CUDA graph
calls no hooks. It counts as the steps that the graph has captured.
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

from ..._base.stepping import Completion, Cycle, is_capturing
from ..._base.torch_private import keep_step_hooks_when_compiling, uncompiled
from .. import patches
from ..frameworks import is_creating_state
from ..observers import Observer


class Steps:
    """Follows the leader, and calls back around its update and when its step is complete."""

    def __init__(self) -> None:
        self.count = 0
        self.process = os.getpid()
        self.cycle = Cycle()
        self.completion = Completion()
        self.stepping = 0  # the id() of the leader, during its step
        self.engine_has_updated = False  # the running engine has called an optimizer
        self.in_captured_step = False
        self.captured: list[weakref.ref[Optimizer]] = []  # the steps of the capture in progress
        self.graphs: weakref.WeakKeyDictionary[Any, list[weakref.ref[Optimizer]]] = (
            weakref.WeakKeyDictionary()
        )

    def install(
        self,
        observer: Observer,
        after: Callable[[int, Optimizer], None],
        on_complete: Callable[[int], None],
    ) -> None:
        """Calls `after` with the number of each step, and `on_complete` once the script's whole
        state belongs to that step. `observer` gets the other events of a step."""
        self.observer, self.after, self.on_complete = observer, after, on_complete
        keep_step_hooks_when_compiling()
        register_optimizer_step_pre_hook(uncompiled(functools.partial(self._before_step)))
        register_optimizer_step_post_hook(uncompiled(functools.partial(self._after_step)))
        patches.precede("torch.cuda.CUDAGraph.capture_end", self._end_capture)
        patches.wrap("torch.cuda.CUDAGraph.replay", self._replay)

    def is_in_engine(self) -> bool:
        return self.completion.engines > 0

    def run_engine(self, step: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Any:
        """Calls the step of an engine. It counts as one call of an optimizer, or as none if it only
        accumulates gradients or skips the update."""
        if not self.is_in_engine():
            self.engine_has_updated = False
        self.completion.engines += 1
        try:
            result = step(*arguments, **keywords)
        finally:
            self.completion.engines -= 1
        self._complete()
        return result

    def begin_iteration(self, /, *_: object, **__: object) -> None:
        """Keeps the next step incomplete until a framework's loop calls end_iteration()."""
        self.completion.step_of_loop = self.count + 1

    def end_iteration(self, /, *_: object, **__: object) -> None:
        self.completion.step_of_loop = 0
        self._complete()

    def _complete(self) -> None:
        if not self.stepping and self.completion.reaches(self.count):
            self.on_complete(self.count)

    def _is_ignored(self) -> bool:
        return os.getpid() != self.process or is_creating_state()

    def _before_step(self, optimizer: Optimizer, *_: object) -> None:
        if self._is_ignored():
            return
        if is_capturing():
            if not (self.in_captured_step and self.captured[-1]() is optimizer):
                self.captured.append(weakref.ref(optimizer))
            self.in_captured_step = True
            return
        if self.is_in_engine() and self.engine_has_updated:
            if not self.stepping:
                self.observer.before_further_update()
            return
        self.engine_has_updated = self.is_in_engine()
        if self.cycle.begins_with(optimizer) and self.stepping != id(optimizer):
            self.stepping = id(optimizer)
            self.completion.begin_step()
            self.observer.before_step(self.count, optimizer)

    def _after_step(self, optimizer: Optimizer, *_: object) -> None:
        self.in_captured_step = False
        # A subclass that calls super().step() runs the hooks twice.
        if self.stepping == id(optimizer):
            self.stepping = 0
            self.count += 1
            self.after(self.count, optimizer)
        elif self._is_ignored() or is_capturing():
            return
        elif self.is_in_engine() and not self.stepping:
            self.observer.after_further_update()
        self.completion.calls += 1
        self._complete()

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


# All that Lockstep does before and after an update runs within these.
STEP_HOOKS = Steps._before_step.__code__, Steps._after_step.__code__, Steps._complete.__code__
