"""One optimizer step with the hooks of a LightningModule, in Lightning's order.

The hooks see the master weights and the gradient of the global batch, so they do the same on all
ranks.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import Any

import torch

from .lightning_hooks import Hooks


def call_gradient_hooks(hooks: Hooks, optimizer: Any, after_backward: bool = True) -> None:
    """Calls the hooks that see the gradients before the optimizer's step, in Lightning's order."""
    if after_backward:
        hooks.call("on_after_backward")
    hooks.call("on_before_optimizer_step", optimizer)
    hooks.call(
        "configure_gradient_clipping",
        optimizer,
        gradient_clip_val=None,
        gradient_clip_algorithm=None,
    )


class Update:
    """Runs one optimizer step with its hooks. It is also the optimizer that optimizer_step()
    receives."""

    def __init__(self, hooks: Hooks, attach: Callable[[], bool], step: Callable[[], None]) -> None:
        """`attach` gives the parameters their gradients, and returns whether there are any."""
        self.hooks, self.adapter = hooks, hooks.adapter
        self.optimizer = self.adapter.trainer.optimizers[0]
        self._attach, self._step = attach, step
        self._has_gradients: bool | None = None
        self._before_gradients = contextlib.ExitStack()

    def __getattr__(self, name: str) -> Any:
        return getattr(self.optimizer, name)

    def run(self) -> None:
        """Calls optimizer_step(), or steps directly, and then the hooks that follow the step."""
        hooks, task = self.hooks, self.adapter.script.task
        place = task.epoch, self.adapter.batch_index(needed=True)
        with self._before_gradients:
            if hooks.has("optimizer_step", "on_before_zero_grad"):
                self._before_gradients.enter_context(hooks.guard("before the gradients"))
            if hooks.has("optimizer_step"):
                hooks.call("optimizer_step", *place, self, self._closure)
            else:
                self.step(self._closure)
        if self._has_gradients is None:
            raise hooks.rejection("optimizer_step() does not call its closure")
        with self.adapter.trainer.after(task.step + 1):
            hooks.call("on_train_batch_end", *self.adapter.last_pass(), place[1])
        if hooks.has("optimizer_zero_grad"):  # Lightning calls it before the next backward pass
            hooks.call("optimizer_zero_grad", *place, self.optimizer)
            groups = self.optimizer.param_groups
            if any(each.grad is not None for group in groups for each in group["params"]):
                raise hooks.rejection("optimizer_zero_grad() does not set all gradients to None")

    def _closure(self) -> torch.Tensor | None:
        """Replaces Lightning's forward and backward pass: attaches the gradients, which are
        already computed, and returns the loss."""
        if self._has_gradients is not None:
            raise self.hooks.rejection("optimizer_step() calls its closure more than once")
        self.hooks.call("on_before_zero_grad", self.optimizer)
        self._before_gradients.close()
        self._has_gradients = self._attach()
        if self._has_gradients:
            self.hooks.call("on_after_backward")
        return self.adapter.step_loss()  # type: ignore[no-any-return]

    def step(self, closure: Callable[[], Any] | None = None) -> Any:
        """Calls the closure and the gradient hooks, and steps unless the batch was skipped."""
        loss = closure() if closure else None
        call_gradient_hooks(self.hooks, self.optimizer, after_backward=False)
        if self._has_gradients:
            self._step()
        return loss
