"""Counts the training steps of a script, through the global hooks of torch.optim.

A script may have several optimizers, and they may wrap each other. The steps are those of one of them, the leader: the
first to step, until another one steps twice in a row without it.
"""

from __future__ import annotations

import os
from collections.abc import Callable

import torch
from torch.optim import Optimizer
from torch.optim.optimizer import register_optimizer_step_post_hook, register_optimizer_step_pre_hook

from ..._base.torch_private import keep_step_hooks_when_compiling, uncompiled
from ..frameworks import is_creating_state


def is_capturing() -> bool:
    """The replays of a CUDA graph call no hooks, and its capture is not a step."""
    return bool(torch.cuda.is_initialized() and torch.cuda.is_current_stream_capturing())


class Steps:
    """Follows the leader, and calls back before and after each of its steps."""

    def __init__(self) -> None:
        self.count = 0
        self.process = os.getpid()
        self.leader = 0  # by id(), so as not to keep an optimizer's state alive
        self.others: set[int] = set()  # have stepped since the leader has
        self.stepping = False

    def install(self, before: Callable[[int, Optimizer], None], after: Callable[[int, Optimizer], None]) -> None:
        """Both get the number of completed steps."""

        def before_step(optimizer: Optimizer, *_: object) -> None:
            if os.getpid() != self.process or is_capturing() or is_creating_state():
                return
            if self._leads(optimizer) and not self.stepping:
                self.stepping = True
                before(self.count, optimizer)

        def after_step(optimizer: Optimizer, *_: object) -> None:
            # A subclass that calls super().step() runs the hooks twice.
            if self.stepping and id(optimizer) == self.leader:
                self.stepping = False
                self.count += 1
                after(self.count, optimizer)

        keep_step_hooks_when_compiling()
        register_optimizer_step_pre_hook(uncompiled(before_step))
        register_optimizer_step_post_hook(uncompiled(after_step))

    def _leads(self, optimizer: Optimizer) -> bool:
        key = id(optimizer)
        if self.leader in (0, key) or key in self.others:
            self.stepping = self.stepping and key == self.leader
            self.leader = key
            self.others.clear()
            return True
        self.others.add(key)
        return False
