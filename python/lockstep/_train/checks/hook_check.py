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

LARGE_GRADIENT = 1e4  # large enough for any gradient clipping to change it


def keeping_metrics(model: torch.nn.Module) -> contextlib.ExitStack[Any]:
    """Returns a context manager that restores the state of the model's torchmetrics objects at its
    exit."""
    stack = contextlib.ExitStack()
    for metric in filter(is_metric_object, model.modules()):
        kinds = torch.Tensor, list, int, type(None)
        state = {key: value for key, value in vars(metric).items() if isinstance(value, kinds)}
        copies = {k: v.clone() if torch.is_tensor(v) else copy.copy(v) for k, v in state.items()}
        stack.callback(vars(metric).update, copies)
    return stack


@contextlib.contextmanager
def rehearsal(hooks: Hooks) -> Iterator[None]:
    """Marks the passes in the block as trials, whose hooks print nothing.

    Afterwards, it restores the optimizers' settings, and the lists and metrics that later hooks
    read.
    """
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
    """Returns the names of hooks as a list for a message, such as "'setup()', 'teardown()'"."""
    return listing(name + "()" for name in names)


def is_trainer(node: ast.AST) -> bool:
    """Returns whether an expression is the trainer: `self.trainer` in a module, or `trainer` in a
    callback."""
    return ast.unparse(node).rpartition(".")[2] == "trainer"


class HookCheck:
    """Raises LockstepError for a hook whose effect on training Lockstep would lose.

    Create it after the trial passes of training. The constructor makes most of the checks.
    """

    def __init__(
        self,
        runner: Runner,
        task: abi.Task,
        prepared: Preparation,
        set_training: Callable[[bool], None],
    ) -> None:
        self.runner = runner
        self.hooks = runner.script.hooks
        self.adapter = self.hooks.adapter
        self.set_training = set_training
        self.repeatable = prepared.result.get("repeatable", False)
        self.tolerance = 1e-2 if runner.precision in ("bf16", "f16") else 1e-4
        # A resumed run has already passed the check at its first start.
        self.applies = self.hooks.closed and not runner.script.record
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
            text = f"the comparison ends before the run does, so it does not cover {calls(late)}"
            finding("hooks", "skipped", text)
        self.check_uncalled(self.hooks.uncalled)

    def loss(self) -> float:
        """Returns the training loss of the first trial batch with the current weights and state.

        The result is NaN if the loss is not repeatable, or if it raises an exception.
        """
        if self.repeatable:
            with (
                swallowed(),
                rehearsal(self.hooks),
                self.hooks.silenced(),
                self.adapter.keeping_lists(),
            ):
                self.runner.seed(training=True, position=0)
                with self.runner.computing(gradients=True):
                    loss = self.runner.objective.loss(copy.deepcopy(self.example), training=True)
                    return float(loss.mean.detach())
        return math.nan

    def differ(self, first: float, second: float) -> bool:
        """Returns whether two numbers differ by more than the tolerance. NaN equals NaN."""
        both_nan = math.isnan(first) and math.isnan(second)
        return not (both_nan or math.isclose(first, second, rel_tol=self.tolerance))

    def _outcome(self, action: Callable[[], object], training: bool) -> dict[str, Any]:
        """Runs `action`, returns all that training depends on afterwards, and then undoes the
        action.

        The weights are perturbed first, so that an update of their moving average has an effect.
        """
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
        """Returns the first key in which two results of _outcome() differ, or an empty string."""
        for key, each in first.items():
            is_number = isinstance(each, float)
            differs = self.differ(each, second[key]) if is_number else each != second[key]
            if differs:
                return key
        return ""

    def _check_attributes(self) -> None:
        """Searches the source of the hooks in END for unsupported uses of the trainer's attributes.

        A real call would reveal such a use only after an epoch, or after the whole run.
        """
        read_metrics = self.adapter.trainer.read_metrics
        for method in (each for name in END for each in self.hooks.called.get(name, ())):
            for node in syntax_of(method) or ():
                if isinstance(node, ast.Attribute) and is_trainer(node.value):
                    getattr(self.adapter.trainer, node.attr)  # raises if it is unsupported
                    if isinstance(node.ctx, ast.Store):
                        raise self.hooks.rejection(
                            f"setting self.trainer.{node.attr} is not supported"
                        )
        self.adapter.trainer.set(read_metrics=read_metrics)

    def _validate(self) -> dict[str, Any]:
        """Runs validation_step() and its hooks on one batch, and returns what they have logged."""
        example = self.runner.spread_example
        batch = (
            self.runner.upload(copy.deepcopy(example.batch))
            if example
            else copy.deepcopy(self.example)
        )
        with self.runner.evaluating(0), keeping_metrics(self.runner.model):
            return self.adapter.validate(batch)  # type: ignore[no-any-return]

    def _check_validation(self) -> None:
        """Rejects validation hooks that change what training depends on.

        Lockstep runs these hooks once for each batch and on a copy of the state, so a change is
        lost.
        """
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
            # validation_step() itself may advance a counter, so it is also tried without the hooks.
            with contextlib.ExitStack() as stack:
                stack.callback(
                    self.hooks.called.update, {name: self.hooks.called.pop(name) for name in names}
                )
                what = self._difference(self._outcome(self._validate, False), hooked)
        except LockstepError:
            raise
        except Exception as error:
            # The trial evaluation will report this error, or find that validation needs gradients.
            return raise_if_own_bug(error)
        if what:
            raise self.hooks.rejection(
                f"{calls(names)} changes {what}, which is not supported during validation"
            )

    def check_read_metrics(self) -> None:
        """Rejects a module whose loss or metrics depend on `self.trainer.callback_metrics`.

        Within a pass, those values are accurate enough only for printing. Call this after the trial
        evaluation.
        """
        if self.applies and self.adapter.trainer.read_metrics:
            if any(map(self.differ, self._results_with(0.25), self._results_with(4.0))):
                raise self.hooks.rejection(
                    "the loss or a metric depends on self.trainer.callback_metrics"
                )

    def _results_with(self, stand_in: float) -> list[float]:
        """Returns the loss and the logged numbers if every entry of callback_metrics is
        `stand_in`."""
        logged: dict[str, Any] = {}
        validates = self.runner.evaluates and overrides(self.adapter.model, "validation_step")
        loss = math.nan
        self.adapter.trainer.set(stand_in=stand_in)
        with swallowed():
            outcome = self._outcome(lambda: validates and logged.update(self._validate()), False)
            loss = outcome["the training loss"]
        self.adapter.trainer.set(stand_in=None)
        numbers = (
            getattr(each, "value", each) for each in logged.values() if not is_metric_object(each)
        )
        return [loss, *(float(each) for each in numbers if isinstance(each, (float, torch.Tensor)))]

    def check_uncalled(self, hooks: list[tuple[Any, str]]) -> None:
        """Tests the hooks that Lockstep never calls. Rejects those that affect training, and
        reports the others.

        Each of `hooks` is the object that defines a hook, and the hook's name.
        """
        harmless = collections.defaultdict(list)
        for owner, name in hooks:
            where = f"'{name}()' of {type(owner).__name__} would not be called"
            problem = self._problem_of(owner, name) if self.applies else ""
            if problem:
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
        """Calls a hook with plausible arguments, and returns how it affects training, or an empty
        string."""
        if name in CHECKPOINTING:
            return self._saved_state(owner, name)
        method, model = getattr(owner, name), self.adapter.model
        known = {
            "trainer": self.adapter.trainer,
            "pl_module": model,
            "epoch": 0,
            "batch_idx": 0,
            "dataloader_idx": 0,
            "optimizer": self.adapter.trainer.optimizers[0],
            "batch": copy.deepcopy(self.example),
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
            if name == "backward":  # it replaces loss.backward(), so it is compared with that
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
        """Returns which state a checkpointing hook saves that Lockstep would lose, or an empty
        string.

        Numbers do not count, because Lockstep saves those of the module anyway. Nor does the
        state_dict() of a data module, because a resumed run creates that module in the same way.
        """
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
                leading = [self.adapter.trainer, self.adapter.model] if is_callback else []
                owner.on_save_checkpoint(*leading, checkpoint)
        own = {each.data_ptr() for each in tensors_in(self.adapter.model.state_dict())}
        if any(each.data_ptr() not in own for each in tensors_in(checkpoint)):
            return "saves tensors that are not parameters or buffers of the module"
        return ""


@contextlib.contextmanager
def watching_data(runner: Runner, hook: str) -> Iterator[None]:
    """Raises LockstepError if `hook`, which runs in the block, changes a dataset.

    Batches are read ahead, so only the hooks between epochs may do that.
    """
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
