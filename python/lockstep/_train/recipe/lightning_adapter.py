"""Gives a LightningModule the trainer and the log() that it expects, and calls its steps with their
hooks."""

from __future__ import annotations

import contextlib
import io
from collections.abc import Mapping
from typing import Any

import torch
from torch import nn

from ..._base.collectives import gather_with_gradient
from ..._base.job import job, size
from ..._base.library import LockstepError
from ..._base.messages import finding, listing
from ..._base.nested import cloned, moved
from ..._base.user_code import call_with_leading
from ..metrics.objects import is_metric_object
from ..metrics.values import PerBatch
from ..objective import scalar
from .lightning_hooks import TRANSFER, overrides, reads_argument
from .lightning_script import KEEP_TRAINER
from .lightning_trainer import Trainer
from .logged import LOSS
from .script import Script


class Adapter:
    """Wraps a LightningModule. Its loss() and validate() replace the functions of a model file."""

    def __init__(self, script: Script, model: Any) -> None:
        self.script, self.model, self.hooks = script, model, script.hooks
        self.trainer = Trainer(script, model)
        self.logged: dict[str, Any] = {}
        self.in_validation_step = False
        self.validating = False  # evaluation also calls training_step(), for the loss
        steps = [name for name in ("training_step", "validation_step") if overrides(model, name)]
        self.reading_index = {name for name in steps if reads_argument(getattr(model, name), 1)}
        # These are the outputs and the batch of the last training pass, for on_train_batch_end().
        self.last: tuple[Any, Any] = None, None
        # These are a step, and the hyperparameters that the parameter groups had at its start.
        self.groups: tuple[int, list[dict[str, Any]]] = -1, []
        self.reports = False  # whether a hook of validation needs the results of the whole split
        self.report_batch: Any = None
        if hasattr(type(model), "trainer"):
            model._trainer = self.trainer
            model.log, model.log_dict = self.log, self.log_dict
            model.optimizers = lambda *_, **__: self.trainer.optimizers[0]
            model.all_gather, model.clip_gradients = self.all_gather, self.clip_gradients

    def log(
        self,
        name: str,
        value: Any,
        prog_bar: Any = False,
        logger: Any = None,
        on_step: bool | None = None,
        on_epoch: bool | None = None,
        reduce_fx: Any = "mean",
        *,
        add_dataloader_idx: bool = True,
        batch_size: int | None = None,
        **_: Any,
    ) -> None:
        """Replaces LightningModule.log(). Only the values of a validation epoch are reported, but a
        scheduler or a hook may read those of training."""
        if self.model.training:
            if getattr(reduce_fx, "__name__", reduce_fx) == "mean":
                self.script.logged.log(name, value, on_step, on_epoch)
            return
        names = [f"val_{name}" if name in ("loss", "samples") else name]
        if on_step:
            names.append(f"{name}_epoch")
        if self.in_validation_step:
            if on_epoch is False:
                return
            value = self._of_batch(name, value, reduce_fx, batch_size)
            if add_dataloader_idx and len(self.script.evaluation_sets) > 1:
                names = [
                    f"{each}/dataloader_idx_{self.script.task.evaluation_set}" for each in names
                ]
        self.logged.update(dict.fromkeys(names, value))
        if self.validating:
            self.script.logged.log_in_validation(names)

    def _of_batch(self, name: str, value: Any, reduce_fx: Any, batch_size: int | None) -> Any:
        """Wraps a value of validation_step() so that it is reduced over batches as in Lightning.

        If nothing defines the batches, a mean is returned as it is, and metrics/mean_check.py tests
        it like the metrics of any other file.
        """
        reduction = str(getattr(reduce_fx, "__name__", reduce_fx)).lower().replace("avg", "mean")
        if reduction not in ("mean", "sum", "max", "min"):
            raise LockstepError(
                f"self.log('{name}') has an unknown reduce_fx", "use mean, sum, max or min"
            )
        has_batches = (
            any(self.script.evaluation_sets.values()) or "validation_step" in self.reading_index
        )
        if is_metric_object(value) or not (has_batches or batch_size or reduction != "mean"):
            return value
        return PerBatch(
            scalar(value, f"the metric '{name}'"), reduction, batch_size and float(batch_size)
        )

    def log_dict(self, values: Mapping[str, Any], *arguments: Any, **options: Any) -> None:
        for name, value in values.items():
            self.log(name, value, *arguments, **options)

    def clip_gradients(
        self, optimizer: Any, gradient_clip_val: Any = None, gradient_clip_algorithm: Any = None
    ) -> None:
        """Replaces LightningModule.clip_gradients()."""
        algorithm = str(getattr(gradient_clip_algorithm, "value", gradient_clip_algorithm))
        by_value = algorithm.lower() == "value"
        if gradient_clip_val and gradient_clip_val > 0:
            parameters = [each for group in optimizer.param_groups for each in group["params"]]
            clip = nn.utils.clip_grad_value_ if by_value else nn.utils.clip_grad_norm_
            clip(parameters, gradient_clip_val)

    def all_gather(
        self, data: torch.Tensor, group: Any = None, sync_grads: bool = False
    ) -> torch.Tensor:
        """Replaces LightningModule.all_gather(). As in Lightning, a single rank gets no extra
        axis."""
        gathered = gather_with_gradient(data[None] if sync_grads else data[None].detach(), job())
        return gathered if size() > 1 else gathered[0]

    def batch_index(self, needed: bool) -> int:
        """Returns the batch_idx of the current training step.

        A stream without a length is counted only if the exact index is `needed`.
        """
        task = self.script.task
        return task.step % ((task.steps_per_epoch if needed else task.epoch_steps) or 1)

    def step(self, name: str, *arguments: Any) -> Any:
        """Calls the module's method `name` with as many of the arguments as it accepts."""
        return call_with_leading(getattr(self.model, name), *arguments)

    def transferred(self, batch: Any) -> Any:
        """Returns the batch after Lightning's transfer hooks. It is already on the device before
        them."""
        index = 0 if self.model.training else self.script.task.evaluation_set
        for name in filter(self.hooks.has, TRANSFER):
            takes_device = name == "transfer_batch_to_device"
            device = [next(self.model.parameters()).device] if takes_device else []
            with self.trainer.lending(self.script.datamodule or self.model):
                batch = self.hooks.call(name, batch, *device, index)
        return batch

    def keeping_lists(self) -> contextlib.ExitStack[Any]:
        """Returns a context that restores the module's list attributes, in which its steps collect
        their outputs for a hook."""
        stack = contextlib.ExitStack()
        for each in vars(self.model).values():
            if type(each) is list:
                stack.callback(each.__setitem__, slice(None), list(each))
        return stack

    def loss(self, batch: Any) -> Any:
        """Returns the loss of training_step(), also in evaluation.

        That may fail on a validation batch, for example with one view per image instead of two. The
        result is then the loss that validation_step() logs.
        """
        if self.model.training:
            return self._train(self.transferred(batch))
        own = cloned(batch) if self.hooks.has(*TRANSFER) else batch
        collects_outputs = self.hooks.has("on_train_epoch_end")
        try:
            with self.keeping_lists() if collects_outputs else contextlib.nullcontext():
                return loss_of(self.step("training_step", self.transferred(own), 0))
        except Exception:
            logged = self.validate(batch) if overrides(self.model, "validation_step") else {}
            losses = [each for name, each in logged.items() if "loss" in name]
            if not losses:
                raise
            first = losses[0]
            return torch.as_tensor(first.value if isinstance(first, PerBatch) else first)

    def _train(self, batch: Any) -> Any:
        """Calls training_step() with its hooks, and returns the loss, or None for a skipped
        batch."""
        hooks = self.hooks
        if hooks.has("on_train_batch_start"):
            self._start_batch(batch)
        outputs = self.step(
            "training_step", batch, self.batch_index("training_step" in self.reading_index)
        )
        if (loss := loss_of(outputs)) is not None:
            hooks.call("on_before_backward", loss)
            if hooks.has("on_train_batch_end", "optimizer_step"):
                self.script.logged.log(LOSS, loss, None, None)
        if hooks.has("on_train_batch_end"):
            self.last = moved(outputs, copy=False), batch
        return loss

    def _start_batch(self, batch: Any) -> None:
        """Calls on_train_batch_start() for one microbatch.

        It first restores the hyperparameters of the step's beginning, so that a hook that changes
        them has its effect once per step.
        """
        groups = [group for each in self.trainer.optimizers for group in each.param_groups]
        if self.groups[0] != self.script.task.step or self.hooks.rehearsing:
            step = -1 if self.hooks.rehearsing else self.script.task.step
            self.groups = step, list(map(dict, groups))
        for group, values in zip(groups, self.groups[1]):
            group.update(values)
        if self.hooks.call("on_train_batch_start", batch, self.batch_index(needed=True)) == -1:
            raise self.hooks.rejection(
                "on_train_batch_start() returns -1, but an epoch cannot end early"
            )

    def step_loss(self) -> torch.Tensor | None:
        """Returns the loss of the current step. It covers the global batch if the ranks step
        together."""
        value = self.script.logged.current(LOSS)
        return None if value is None else torch.as_tensor(value)

    def last_pass(self) -> tuple[Any, Any]:
        """Returns and forgets the first two arguments of on_train_batch_end(): outputs and
        batch."""
        (outputs, batch), self.last = self.last, (None, None)
        others = outputs if isinstance(outputs, Mapping) else {}
        return {} if outputs is None else {**others, "loss": self.step_loss()}, batch

    def validate(self, batch: Any) -> dict[str, Any]:
        """Runs one batch as a whole validation epoch, and returns the logged values.

        metrics/evaluation.py finds out which of them are means.
        """
        may_report = self.hooks.has("on_validation_epoch_end", "on_validation_end")
        if may_report and self.report_batch is None:
            self.report_batch = cloned(batch)
        return self._validate_safely(batch, reporting=False)

    def report(self) -> None:
        """Repeats one batch after an evaluation, for the hooks that print its results."""
        if self.report_batch is not None and (self.reports or self.hooks.has("on_validation_end")):
            self._validate_safely(cloned(self.report_batch), reporting=True)

    def _validate_safely(self, batch: Any, reporting: bool) -> dict[str, Any]:
        """Like _validate(), but returns the logged values and restores the module's lists after an
        error."""
        self.validating = True
        try:
            with self.keeping_lists() as on_error:  # the hook that clears them may not have run
                self._validate(batch, reporting)
                on_error.pop_all()
            return dict(self.logged)
        finally:
            self.validating = self.in_validation_step = False

    def _validate(self, batch: Any, reporting: bool) -> None:
        """Calls the hooks of a validation epoch and validation_step() for one batch.

        With `reporting`, the batch is a repetition after the evaluation. Each hook may print either
        then or during the evaluation, but not both.
        """
        hooks, task = self.hooks, self.script.task
        self.logged = {}
        with contextlib.nullcontext() if reporting else hooks.silenced():
            hooks.call("on_validation_start")
        with hooks.silenced() if reporting else contextlib.nullcontext():
            self._call_epoch_hook("on_validation_epoch_start")
            place = [task.evaluation_batch]  # Lightning's batch_idx and dataloader_idx
            if len(self.script.evaluation_sets) > 1:
                place.append(task.evaluation_set)
            batch = self.transferred(batch)
            self.in_validation_step = True
            hooks.call("on_validation_batch_start", batch, *place)
            outputs = self.step("validation_step", batch, *place)
            hooks.call("on_validation_batch_end", outputs, batch, *place)
            loss = loss_of(outputs)
            is_loss = isinstance(loss, torch.Tensor) and loss.numel() == 1
            if is_loss and not any("loss" in each for each in self.logged):
                self.log("val_loss", loss)
            self.in_validation_step = False
        if hooks.has("on_validation_epoch_end"):
            self._end_validation_epoch(reporting)
        if reporting or hooks.has("on_validation_start"):  # the end may undo the start
            with contextlib.nullcontext() if reporting else hooks.silenced():
                hooks.call("on_validation_end")

    def _end_validation_epoch(self, reporting: bool) -> None:
        """Calls on_validation_epoch_end(), and passes on what it prints at the right time.

        If the hook reads callback_metrics, its output is right only after the evaluation
        (`reporting`).
        """
        read_before = self.trainer.read_metrics
        self.trainer.set(read_metrics=False)
        with contextlib.redirect_stdout(io.StringIO()) as printed:
            self._call_epoch_hook("on_validation_epoch_end")
        self.reports |= self.trainer.read_metrics
        if self.trainer.read_metrics == reporting:
            print(printed.getvalue(), end="")
        self.trainer.set(read_metrics=read_before or self.trainer.read_metrics)

    def _call_epoch_hook(self, name: str) -> None:
        """Calls a hook of the validation epoch, and warns if only that hook updates a torchmetrics
        object.

        Such an object is meant to span epochs, as for the best accuracy so far, but Lockstep resets
        it.
        """
        if not self.hooks.has(name):
            return
        objects = {
            path: each for path, each in self.model.named_modules() if is_metric_object(each)
        }
        unused = [path for path, each in objects.items() if not getattr(each, "update_count", 1)]
        self.hooks.call(name)
        if updated := [path for path in unused if objects[path].update_count]:
            problem = (
                f"{name}() updates {listing(updated)}, which cannot span epochs here, so its "
                "value is wrong"
            )
            finding(
                "hooks",
                "warning",
                f"{problem}: for the best value so far, set eval.best, or {KEEP_TRAINER}",
            )


def loss_of(outputs: Any) -> Any:
    """Returns the loss in the result of a step, which is a tensor, a dict or None."""
    return outputs.get("loss") if isinstance(outputs, Mapping) else outputs
