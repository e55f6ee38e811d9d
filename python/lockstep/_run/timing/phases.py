"""Determines the current phase of a script from its calls into PyTorch.

    data        inside a DataLoader
    forward     from the first call of a module to the backward pass
    backward    inside torch.autograd.backward()
    optimizer   inside Optimizer.step(), except for its closure up to the end of each backward pass
    evaluation  from Module.eval(), or from loading data without gradients, until training resumes
    checkpoint  from torch.save() and the like to the next sign of training or evaluation

No hook is put on the script's own objects, which it may copy or pickle, and none is traced by
torch.compile.
"""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable, Mapping
from threading import get_ident
from typing import Any

import torch
from torch import nn
from torch.nn.modules.module import register_module_forward_pre_hook

from ..._base import torch_private
from ..._base.costly_settings import costly_settings
from ..._base.torch_private import is_compiling, uncompiled
from .. import patches
from ..nonfinite.observations import Observations
from ..progress.progress import Progress
from ..supervision.mistakes import Mistakes
from .timeline import (
    BACKWARD,
    CHECKPOINT,
    DATA,
    EVALUATION,
    FORWARD,
    OPTIMIZER,
    OTHER,
    Timeline,
    failsafe,
)
from .waits import Waits

DEEPEST_INPUT = 4  # levels of containers that are searched for tensors


def _elements(value: Any, depth: int = DEEPEST_INPUT) -> int:
    """Returns the number of elements in the tensors of a nested container."""
    if isinstance(value, torch.Tensor):
        return value.numel()
    if not isinstance(value, (tuple, list)):
        value = value.values() if isinstance(value, Mapping) else ()
    elif value and isinstance(value[0], (str, int, float)):
        # Such a list has no tensors, and may have thousands of items.
        return 0
    return sum([_elements(each, depth - 1) for each in value]) if depth else 0


class Phases:
    """Drives the timeline of one rank. Its wrappers also report the loss and the samples."""

    def __init__(
        self,
        timeline: Timeline,
        waits: Waits,
        progress: Progress,
        nonfinite: Observations | None,
        mistakes: Mistakes | None,
    ) -> None:
        self.mistakes = mistakes
        self.progress = progress
        self.nonfinite = nonfinite
        self.timeline = timeline
        self.waits = waits
        self.between = OTHER  # the activity outside all others; OPTIMIZER during a step
        self.in_backward = False
        self.opens_step = False  # Optimizer.step() has begun, and has not run a pass yet
        self.seen: set[int] = set()  # the activities that have occurred
        self.input_size = 0  # the elements that the model has received in this step
        self.expects_forward = False
        self.module_hook: Any = None
        # The loader that was read last before a backward pass, as torch_private.loader_of()
        # identifies it.
        self.training_loader = (0, 0)
        self.last_loader = self.training_loader
        # A loader that was read for evaluation since the last backward pass and Module.train().
        self.evaluated_loader: tuple[int, int] | None = None
        self.watches_safetensors = False
        self.settings: list[str] = []  # the settings of PyTorch that slow training down
        self.reads_settings = False  # the next backward pass updates `settings`

    def install(self) -> None:
        """Wraps PyTorch's functions. It precedes the script, which may import them by name."""
        patches.wrap("torch.autograd.backward", self._backward, uncompiled)
        patches.wrap(f"{patches.LOADER}.__next__", self.progress.samples.next_batch)
        patches.wrap(f"{patches.LOADER}.__next__", self._load, uncompiled)
        self.waits.watch_comm_hooks()
        train = nn.Module.train

        @functools.wraps(train)
        def watched_train(self: nn.Module, mode: bool = True) -> Any:
            # torch.jit.freeze() removes the attribute `training`.
            if not is_compiling() and timeline.thread and getattr(self, "training", mode) != mode:
                change_mode(mode)
            return train(self, mode)

        timeline, change_mode = self.timeline, self._change_mode
        patches.assign("torch.nn.Module.train", watched_train)

    def start(self, device: torch.device) -> None:
        """Starts the timeline after the first step, and installs the remaining wrappers."""
        self.timeline.start(device)
        self.waits.install()
        patches.wrap("torch.utils.data.DataLoader.__iter__", self._load, uncompiled)
        patches.precede("torch.optim.Optimizer.state_dict", self.before_save, uncompiled)
        if torch_private.dynamo_wrapper_class() is not None:
            # Compiled code also calls this wrapper, for a module under torch.compiler.disable().
            patches.install(patches.COMPILED_CALL, self._watched_call)
        # The hook is removed before a compilation, or the graph would be guarded on it.
        torch_private.before_compiling(self._stop_expecting)
        self._expect_forward()

    def before_step(self) -> None:
        self.between = OPTIMIZER
        self.opens_step = True
        self.timeline.switch(OPTIMIZER)

    def after_further_update(self) -> None:
        self.between = OTHER
        self.timeline.switch(OTHER)

    def after_step(self) -> None:
        self.between = OTHER
        self.timeline.end_step(self.input_size)
        self.input_size = 0
        self._expect_forward()
        safetensors = None if self.watches_safetensors else sys.modules.get("safetensors.torch")
        if hasattr(safetensors, "serialize_file"):
            self.watches_safetensors = True
            patches.precede("safetensors.torch.serialize_file", self.before_save, uncompiled)
            if self.mistakes is not None:
                patches.precede("safetensors.torch.serialize_file", self.mistakes.before_write)

    @failsafe
    def before_save(self, /, *_: object, **__: object) -> None:
        """Begins the checkpoint phase, unless the save is part of a pass or of the update."""
        can_begin = self.timeline.activity in (OTHER, FORWARD, EVALUATION)
        if can_begin and get_ident() == self.timeline.thread:
            self.timeline.switch(CHECKPOINT)
            self._expect_forward()

    @uncompiled
    @failsafe
    def _change_mode(self, training: bool) -> None:
        """Begins or ends the evaluation phase when the script calls Module.eval() or train()."""
        timeline = self.timeline
        if get_ident() != timeline.thread or self.between != OTHER:
            return
        if training and timeline.activity == EVALUATION:
            self.evaluated_loader = None
            timeline.switch(OTHER)
            self._expect_forward()
        elif not training and timeline.activity in (OTHER, CHECKPOINT):
            timeline.switch(EVALUATION)

    def _load(self, method: Callable[[Any], Any], source: Any) -> Any:
        """Calls a method of a DataLoader or its iterator, and charges its time to DATA."""
        timeline = self.timeline
        is_outermost = get_ident() == timeline.thread and timeline.activity != DATA
        if not (is_outermost and self._begin_loading(source)):
            return method(source)
        try:
            return method(source)
        finally:
            timeline.switch(self.between)
            self._expect_forward()

    @failsafe
    def _begin_loading(self, source: Any) -> bool:
        """Switches to DATA or EVALUATION, and returns whether `source` supplies training data."""
        timeline, loader = self.timeline, torch_private.loader_of(source)
        is_evaluating = timeline.activity == EVALUATION or not torch.is_grad_enabled()
        if is_evaluating and loader != self.training_loader:
            self.evaluated_loader = loader
            if timeline.activity != EVALUATION:
                timeline.switch(EVALUATION)
            return False
        self.last_loader, self.evaluated_loader = loader, None
        timeline.switch(DATA)
        return True

    @failsafe
    def _expect_forward(self) -> None:
        """Arranges for the next call of a module to begin the forward phase.

        A global hook would slow down every module, so the hook lasts for one call. It is not used
        once a graph has been compiled, because it would cause a recompilation.
        """
        self.expects_forward = True
        if (
            self.module_hook is None
            and self.timeline.thread
            and torch_private.compiled_wrapper_class() is None
        ):
            self.module_hook = register_module_forward_pre_hook(self._before_module)

    def _before_module(self, module: nn.Module, arguments: Any) -> None:
        if not is_compiling():
            self._begin_forward(module, arguments, torch_private.keywords_of_hooked_call())

    def _watched_call(self, call: Callable[..., Any]) -> Any:
        """Returns a wrapper of a compiled module's __call__(), which takes the place of the
        hook."""

        @functools.wraps(call)
        def watched(module: nn.Module, /, *arguments: Any, **keywords: Any) -> Any:
            if not is_compiling() and self.expects_forward:
                self._begin_forward(module, arguments, keywords)
            return call(module, *arguments, **keywords)

        return torch_private.skip_own_frame(watched)

    @uncompiled
    @failsafe
    def _begin_forward(self, module: nn.Module, arguments: Any, keywords: Any) -> None:
        """Begins the forward phase at the call of a module, unless the script is evaluating."""
        timeline = self.timeline
        if not timeline.thread:
            return self._stop_expecting()
        if get_ident() != timeline.thread or timeline.activity == DATA:
            # A module that is called while data is loaded is one of the dataset's transforms.
            return
        self._stop_expecting()
        if timeline.activity != EVALUATION or (module.training and torch.is_grad_enabled()):
            if self.opens_step and timeline.activity == OPTIMIZER:
                # The time so far belongs to the optimizer's closure, such as Lightning's
                # training_step().
                timeline.activity = FORWARD
            self.opens_step = False
            timeline.switch(FORWARD)
            self.input_size += _elements(arguments) + (_elements(keywords) if keywords else 0)
            if self.mistakes is not None and self.mistakes.compares:
                self.mistakes.before_forward(module, (arguments, keywords))

    def _stop_expecting(self) -> None:
        self.expects_forward = False
        hook, self.module_hook = self.module_hook, None
        if hook is not None:
            hook.remove()

    def _backward(
        self, backward: Any, tensors: Any, grad_tensors: Any = None, *others: Any, **keywords: Any
    ) -> None:
        """Calls torch.autograd.backward(), times it and observes the loss."""
        losses, nonfinite = self.progress.losses, self.nonfinite
        if self.in_backward:
            # Reentrant activation checkpointing nests backward passes.
            backward(tensors, grad_tensors, *others, **keywords)
            return
        if losses is not None:
            losses.before_backward(tensors, grad_tensors)
        root = tensors[0] if isinstance(tensors, (list, tuple)) and tensors else tensors
        if nonfinite is not None:
            nonfinite.before_backward(root)
        hook = self._begin_backward(root)
        self.in_backward = True
        try:
            backward(tensors, grad_tensors, *others, **keywords)
        finally:
            self.in_backward = False
            self._end_backward(hook)
            if nonfinite is not None:
                nonfinite.after_backward()
            if losses is not None:
                losses.after_backward()

    @failsafe
    def _begin_backward(self, root: object) -> Any:
        """Begins the backward phase. Returns a hook to remove after the pass, or None."""
        timeline = self.timeline
        if get_ident() != timeline.thread:
            return None
        # Activation checkpointing calls modules during the backward pass.
        self._stop_expecting()
        self.opens_step = False
        self.training_loader = self.last_loader = self.evaluated_loader or self.last_loader
        self.evaluated_loader = None
        # The time before a backward pass is a forward pass, even if it looked like an evaluation,
        # or if a compiled function hid the modules.
        saw_no_module = timeline.activity == self.between and any(self.training_loader)
        if timeline.activity == EVALUATION or saw_no_module:
            timeline.activity = FORWARD
        self.seen.update((timeline.switch(BACKWARD), BACKWARD))
        if self.reads_settings:
            self.reads_settings, self.settings = False, costly_settings(root)
        return self.waits.watch_backward(root)

    @failsafe
    def _end_backward(self, hook: Any) -> None:
        if hook is not None:
            hook.remove()
        if get_ident() == self.timeline.thread:
            self.timeline.switch(self.between)
            self._expect_forward()
