"""Tests with real calls whether the hooks of a LightningModule do something that Lockstep would
lose.

A hook that only prints or logs passes. These calls show only step 0; hook_runner.py keeps watching
afterwards.
"""

from __future__ import annotations

import ast
import collections
import contextlib
import copy
import inspect
import math
from collections.abc import Callable, Iterator
from typing import Any

import torch

from ..._base import abi
from ..._base.library import LockstepError
from ..._base.messages import as_error, finding, listing, note
from ..._base.nested import tensors_in
from ..._base.swallowed import raise_if_own_bug, swallowed
from ..metrics.objects import is_metric_object
from ..recipe.lightning_hooks import (
    CHECKPOINTING,
    END,
    EPOCH,
    VALIDATION,
    Hooks,
    overrides,
    syntax_of,
)
from ..recipe.lightning_script import KEEP_TRAINER
from ..recipe.lightning_trainer import Ignored
from ..runner import Runner
from ..state.unsaved import checksum
from .preparation import Preparation
from .probe import restore, snapshot

LARGE_GRADIENT = 1e4  # so that any clipping changes it


def keeping_metrics(model: torch.nn.Module) -> contextlib.ExitStack[Any]:
    """Restores the states of the model's torchmetrics objects."""
    stack = contextlib.ExitStack()
    for metric in filter(is_metric_object, model.modules()):
        kinds = torch.Tensor, list, int, type(None)
        state = {key: value for key, value in vars(metric).items() if isinstance(value, kinds)}
        stack.callback(
            vars(metric).update,
            {k: v.clone() if torch.is_tensor(v) else copy.copy(v) for k, v in state.items()},
        )
    return stack


@contextlib.contextmanager
def rehearsal(hooks: Hooks) -> Iterator[None]:
    """Around passes that are no steps of the run. Their hooks print nothing, and no later hook sees
    their outputs."""
    with contextlib.ExitStack() as stack:
        if hooks.has(*END):
            stack.enter_context(hooks.adapter.keeping_lists())
            stack.enter_context(keeping_metrics(hooks.adapter.model))
        for optimizer in hooks.adapter.trainer.optimizers if hooks.adapter else ():
            for group in optimizer.param_groups:
                stack.callback(group.update, dict(group))
        stack.callback(setattr, hooks, "rehearsing", hooks.rehearsing)
        hooks.rehearsing = True
        yield


def calls(names: list[str]) -> str:
    return listing(name + "()" for name in names)


def is_trainer(node: ast.AST) -> bool:
    """Matches the attribute of a module, and the argument of a callback."""
    return ast.unparse(node).rpartition(".")[2] == "trainer"


class HookCheck:
    """Create it after the trial passes of training. It makes most of its checks at once."""

    def __init__(
        self,
        runner: Runner,
        task: abi.Task,
        prepared: Preparation,
        set_training: Callable[[bool], None],
    ) -> None:
        self.runner, self.hooks, self.adapter = (
            runner,
            runner.script.hooks,
            runner.script.hooks.adapter,
        )
        self.set_training = set_training
        self.repeatable = prepared.result.get("repeatable", False)
        self.tolerance = 1e-2 if runner.precision in ("bf16", "f16") else 1e-4
        self.applies = self.hooks.closed and not runner.script.record  # a resumed run has passed it
        if not self.adapter:
            return
        self.example = copy.deepcopy(runner.example(task, 0).data)
        self.weights = [
            each for each in prepared.variables if each.in_place and each.get() in prepared.stored
        ]
        self.state = prepared.plan.variables
        self.numbers = [each for each in prepared.variables if not each.in_place]
        if self.applies:
            self._check_attributes()
            self._check_validation()
        if late := [name for name in END if name not in EPOCH and self.hooks.has(name)]:
            finding(
                "hooks",
                "skipped",
                f"the comparison ends before the run does, so it does not cover {calls(late)}",
            )
        self.check_uncalled(self.hooks.uncalled)

    def loss(self) -> float:
        """Of the first trial batch, with the current weights and state. NaN if it is of no use for
        a comparison."""
        if self.repeatable:
            with (
                swallowed(),
                rehearsal(self.hooks),
                self.hooks.silenced(),
                self.adapter.keeping_lists(),
            ):
                self.runner.seed(training=True, position=0)
                with self.runner.computing(gradients=True):
                    return float(
                        self.runner.objective.loss(
                            copy.deepcopy(self.example), training=True
                        ).mean.detach()
                    )
        return math.nan

    def differ(self, first: float, second: float) -> bool:
        return not (math.isnan(first) and math.isnan(second)) and not math.isclose(
            first, second, rel_tol=self.tolerance
        )

    def _outcome(self, action: Callable[[], object], training: bool) -> dict[str, Any]:
        """What training depends on after the action, which is undone. Other weights reveal a moving
        average."""
        start = snapshot([*self.weights, *self.state, *self.numbers])
        parameters, was_training = list(self.runner.model.parameters()), self.runner.model.training
        try:
            for each in self.weights:
                each.get().data.mul_(0.75).add_(0.01)
            self.set_training(training)
            with rehearsal(self.hooks), self.hooks.silenced(), self.adapter.keeping_lists():
                changes = self.adapter.trainer.signature()
                action()
                tensors = [
                    each
                    for each in (*self.weights, *self.state)
                    if each.in_place and each.persistent
                ]
                outcome = {
                    "the weights": {each: checksum(each.get()) for each in tensors},
                    "which parameters are trained": [each.requires_grad for each in parameters],
                    "the gradients": [checksum(each.grad) for each in parameters],
                    "the optimizer or a scheduler": changes != self.adapter.trainer.signature(),
                    "the mode of a layer": [each.training for each in self.runner.model.modules()],
                }
            self.set_training(True)
            return {**outcome, "the training loss": self.loss()}
        finally:
            for parameter in parameters:
                parameter.grad = None
            restore(start)
            self.set_training(was_training)

    def _difference(self, first: dict[str, Any], second: dict[str, Any]) -> str:
        for key, each in first.items():
            if self.differ(each, second[key]) if isinstance(each, float) else each != second[key]:
                return key
        return ""

    def _check_attributes(self) -> None:
        """A real call of these hooks would come only after an epoch, or after the whole run."""
        read_metrics = self.adapter.trainer.read_metrics
        for method in (each for name in END for each in self.hooks.called.get(name, ())):
            for node in syntax_of(method) or ():
                if isinstance(node, ast.Attribute) and is_trainer(node.value):
                    getattr(self.adapter.trainer, node.attr)
                    if isinstance(node.ctx, ast.Store):
                        raise self.hooks.rejection(
                            f"setting self.trainer.{node.attr} is not supported"
                        )
        self.adapter.trainer.set(read_metrics=read_metrics)

    def _validate(self) -> dict[str, Any]:
        example = self.runner.spread_example
        batch = (
            self.runner.upload(copy.deepcopy(example.batch))
            if example
            else copy.deepcopy(self.example)
        )
        with self.runner.evaluating(0), keeping_metrics(self.runner.model):
            return self.adapter.validate(batch)  # type: ignore[no-any-return]

    def _check_validation(self) -> None:
        """Its hooks run once for each batch, and on a copy of the state."""
        names = list(filter(self.hooks.has, VALIDATION))
        if not (names and self.runner.evaluates):
            return

        def with_hooks() -> None:
            with watching_data(self.runner, calls(names)):
                self._validate()
                with self.runner.evaluating(0), keeping_metrics(self.runner.model):
                    self.adapter.report()

        try:
            idle, hooked = self._outcome(lambda: None, False), self._outcome(with_hooks, False)
            if not (what := self._difference(idle, hooked)):
                return
            with contextlib.ExitStack() as stack:  # validation_step() itself may advance a counter
                stack.callback(
                    self.hooks.called.update, {name: self.hooks.called.pop(name) for name in names}
                )
                what = self._difference(self._outcome(self._validate, False), hooked)
        except LockstepError:
            raise
        except Exception as error:
            # the trial evaluation reports it, or finds that it needs gradients
            return raise_if_own_bug(error)
        if what:
            raise self.hooks.rejection(
                f"{calls(names)} changes {what}, which is not supported during validation"
            )

    def check_read_metrics(self) -> None:
        """Call it after the trial evaluation. Within a pass, callback_metrics is good enough only
        for printing."""
        if self.applies and self.adapter.trainer.read_metrics:
            if any(map(self.differ, self._results_with(0.25), self._results_with(4.0))):
                raise self.hooks.rejection(
                    "the loss or a metric depends on self.trainer.callback_metrics"
                )

    def _results_with(self, stand_in: float) -> list[float]:
        logged: dict[str, Any] = {}
        validates = self.runner.evaluates and overrides(self.adapter.model, "validation_step")
        loss = math.nan
        self.adapter.trainer.set(stand_in=stand_in)
        with swallowed():
            loss = self._outcome(lambda: validates and logged.update(self._validate()), False)[
                "the training loss"
            ]
        self.adapter.trainer.set(stand_in=None)
        numbers = (
            getattr(each, "value", each) for each in logged.values() if not is_metric_object(each)
        )
        return [loss, *(float(each) for each in numbers if isinstance(each, (float, torch.Tensor)))]

    def check_uncalled(self, hooks: list[tuple[Any, str]]) -> None:
        """Takes their names, with the objects that define them."""
        harmless = collections.defaultdict(list)
        for owner, name in hooks:
            where = f"'{name}()' of {type(owner).__name__} would not be called"
            if self.applies and (problem := self._problem_of(owner, name)):
                raise self.hooks.rejection(f"{where}, but it {problem}")
            harmless[type(owner).__name__, name in CHECKPOINTING].append(name)
        for (owner, checkpointing), names in harmless.items():
            text = f"Lockstep does not call {calls(names)} of {owner}"
            if checkpointing:
                note(
                    f"{text}: it saves the state of the model itself; `lockstep check` tests the "
                    "resume"
                )
            else:
                finding("hooks", "warning", f"{text}; if that matters for training, {KEEP_TRAINER}")

    def _problem_of(self, owner: Any, name: str) -> str:
        if name in CHECKPOINTING:
            return self._saved_state(owner, name)
        method, model = getattr(owner, name), self.adapter.model
        known = {
            "trainer": self.adapter.trainer,
            "pl_module": model,
            "epoch": 0,
            "batch_idx": 0,
            "dataloader_idx": 0,
        }
        known |= {
            "optimizer": self.adapter.trainer.optimizers[0],
            "batch": copy.deepcopy(self.example),
        }
        known |= {
            "outputs": {"loss": torch.ones(())},
            "scheduler": self.adapter.trainer.placeholder,
            "metric": None,
        }
        required = [
            each
            for each in inspect.signature(method).parameters.values()
            if each.default is each.empty
        ]
        arguments = [
            known.get(each.name, Ignored()) for each in required if each.kind < each.VAR_POSITIONAL
        ]

        def action(calling: bool) -> None:
            if name == "backward":  # it computes the gradients
                loss = self.runner.objective.loss(copy.deepcopy(self.example), training=True).mean
                return (method if calling else torch.Tensor.backward)(loss)  # type: ignore[no-any-return]
            for each in self.weights:
                each.get().grad = torch.full_like(each.get(), LARGE_GRADIENT)
            if calling:
                with watching_data(self.runner, f"{name}()"):
                    method(*arguments)

        def outcome(calling: bool) -> dict[str, Any]:
            self.runner.seed(training=True, position=0)
            with torch.enable_grad():
                return self._outcome(lambda: action(calling), training="validation" not in name)

        try:
            what = self._difference(outcome(False), outcome(True))
        except Exception as error:
            return (
                "may affect training: a trial call raised "
                f"{as_error(error).message.splitlines()[0]}"
            )
        return what and f"changes {what}"

    def _saved_state(self, owner: Any, name: str) -> str:
        """Numbers are saved anyway if they belong to the module, and a data module is created anew
        in the same way."""
        checkpoint: dict[str, Any] = {
            "state_dict": {},
            "epoch": 0,
            "global_step": 0,
            "hyper_parameters": {},
        }
        is_callback = owner in self.adapter.trainer.callbacks
        with swallowed(), rehearsal(self.hooks), self.hooks.silenced():
            if name == "state_dict" and is_callback and owner.state_dict():
                return "has state that a resumed run needs"
            if name == "on_save_checkpoint" and overrides(owner, "on_load_checkpoint"):
                owner.on_save_checkpoint(
                    *[self.adapter.trainer, self.adapter.model] * is_callback, checkpoint
                )
        own = {each.data_ptr() for each in tensors_in(self.adapter.model.state_dict())}
        if any(each.data_ptr() not in own for each in tensors_in(checkpoint)):
            return "saves tensors that are not parameters or buffers of the module"
        return ""


@contextlib.contextmanager
def watching_data(runner: Runner, hook: str) -> Iterator[None]:
    """Batches are read ahead, so only the hooks between epochs can change the datasets."""
    if runner.loader is None:
        yield
        return
    with runner.loader.edits.watching(hook) as change:
        yield
    if change.edits.values or change.obstacle:
        problem = (
            f"{hook} changes a dataset, which only on_train_epoch_start() and "
            "on_train_epoch_end() can do"
        )
        raise runner.script.hooks.rejection(problem)
