"""Takes the recipe from the methods of a LightningModule, where the user's file has no function for it.

Any module with a training_step() counts as one, so Lightning itself is not imported.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Mapping
from typing import Any

import torch
from torch import nn

from ..._base.collectives import gather_with_gradient
from ..._base.job import job, size
from ..._base.library import LockstepError
from ..._base.messages import finding, listing
from ..._base.swallowed import swallowed
from ..._base.torch_private import original_module
from ..metrics.objects import is_metric_object
from ..metrics.values import PerBatch
from ..objective import scalar
from .lightning_trainer import KEEP_TRAINER, RUN_WITH_TRAINER, Trainer
from .script import Script
from .unused_hooks import names_used_in

SET_UP = {"setup": ("fit",), "configure_model": ()}
VALIDATION = ("on_validation_epoch_start", "validation_step", "on_validation_epoch_end")
OTHER_HOOKS = (
    "backward",
    "optimizer_step",
    "optimizer_zero_grad",
    "lr_scheduler_step",
    "configure_callbacks",
    "configure_gradient_clipping",
    "transfer_batch_to_device",
)
# These replace a part of Lightning's computation, so a run without them is known to differ.
REPLACING = {
    "training_step": ("backward", "on_before_batch_transfer", "on_after_batch_transfer"),
    "configure_optimizers": ("optimizer_step", "configure_gradient_clipping"),
}
LOADERS = ("train_dataloader", "val_dataloader")


def overrides(model: object, name: str) -> bool:
    return class_overrides(type(model), name)


def class_overrides(kind: type, name: str) -> bool:
    """Whether the user's classes define the method, rather than Lightning's or PyTorch's."""
    owner = next((each for each in kind.__mro__ if name in vars(each)), nn.Module)
    library = owner.__module__.partition(".")[0] in ("torch", "lightning", "pytorch_lightning", "lightning_fabric")
    return not library and inspect.isfunction(vars(owner)[name])


def reads_argument(method: Any, position: int) -> bool:
    names = list(inspect.signature(method).parameters)[position : position + 1]
    with swallowed():  # it may have no source
        return any(len(re.findall(rf"\b{name}\b", inspect.getsource(method))) > 1 for name in names)
    return True


class Adapter:
    """Gives a LightningModule the trainer and the log() that it expects, and calls its steps."""

    def __init__(self, script: Script, model: Any) -> None:
        self.script, self.model = script, model
        self.trainer = Trainer(script, model)
        self.logged: dict[str, Any] = {}
        self.in_validation_step = False
        self.validating = False  # evaluation also calls training_step(), for the loss
        steps = [name for name in ("training_step", "validation_step") if overrides(model, name)]
        self.reading_index = {name for name in steps if reads_argument(getattr(model, name), 1)}
        if hasattr(type(model), "trainer"):
            model._trainer = self.trainer
            model.log, model.log_dict = self.log, self.log_dict
            model.optimizers = lambda *_, **__: self.trainer.optimizers[0]
            model.all_gather = self.all_gather
            with script.setting_up():
                for name, arguments in SET_UP.items():
                    if overrides(model, name) and not (name == "setup" and script.datamodule is model):
                        getattr(model, name)(*arguments)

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
        """Has Lightning's signature. Only the results of a validation epoch are reported; a scheduler may see the others."""
        if self.model.training:
            if getattr(reduce_fx, "__name__", reduce_fx) == "mean":
                self.script.logged.log(name, value, on_step, on_epoch)
            return
        names = [f"val_{name}" if name in ("loss", "samples") else name, *([f"{name}_epoch"] if on_step else [])]
        if self.in_validation_step:
            if on_epoch is False:
                return
            value = self._of_batch(name, value, reduce_fx, batch_size)
            if add_dataloader_idx and len(self.script.evaluation_sets) > 1:
                names = [f"{each}/dataloader_idx_{self.script.task.evaluation_set}" for each in names]
        self.logged.update(dict.fromkeys(names, value))
        if self.validating:
            self.script.logged.log_in_validation(names)

    def _of_batch(self, name: str, value: Any, reduce_fx: Any, batch_size: int | None) -> Any:
        """If nothing defines the batches, a mean is left to metrics/mean_check.py, as in any other file."""
        reduction = str(getattr(reduce_fx, "__name__", reduce_fx)).lower().replace("avg", "mean")
        if reduction not in ("mean", "sum", "max", "min"):
            raise LockstepError(f"self.log('{name}') has an unknown reduce_fx", "use mean, sum, max or min")
        has_batches = any(self.script.evaluation_sets.values()) or "validation_step" in self.reading_index
        if is_metric_object(value) or not (has_batches or batch_size or reduction != "mean"):
            return value
        return PerBatch(scalar(value, f"the metric '{name}'"), reduction, batch_size and float(batch_size))

    def log_dict(self, values: Mapping[str, Any], *arguments: Any, **options: Any) -> None:
        for name, value in values.items():
            self.log(name, value, *arguments, **options)

    def all_gather(self, data: torch.Tensor, group: Any = None, sync_grads: bool = False) -> torch.Tensor:
        gathered = gather_with_gradient(data[None] if sync_grads else data[None].detach(), job())
        return gathered if size() > 1 else gathered[0]

    def batch_index(self, needed: bool) -> int:
        """Of a training step. Unless it is needed, a stream without a length is not counted."""
        task = self.script.task
        return task.step % ((task.steps_per_epoch if needed else task.epoch_steps) or 1)

    def step(self, name: str, batch: Any) -> Any:
        method, task = getattr(self.model, name), self.script.task
        arguments = [batch, self.batch_index(name in self.reading_index) if self.model.training else 0]
        if name == "validation_step":
            arguments = [batch, task.evaluation_batch] + [task.evaluation_set] * (len(self.script.evaluation_sets) > 1)
        result = method(*arguments[: len(inspect.signature(method).parameters)])
        return result.get("loss") if isinstance(result, Mapping) else result

    def loss(self, batch: Any) -> Any:
        """Validation batches may have another structure, such as one view per image instead of two."""
        try:
            return self.step("training_step", batch)
        except Exception:
            validates = not self.model.training and overrides(self.model, "validation_step")
            losses = [each for name, each in self.validate(batch).items() if "loss" in name] if validates else []
            if not losses:
                raise
            return torch.as_tensor(losses[0].value if isinstance(losses[0], PerBatch) else losses[0])

    def validate(self, batch: Any) -> dict[str, Any]:
        """Treats the batch as a whole validation epoch. metrics/evaluation.py finds out which values are means."""
        lists = [(each, list(each)) for each in vars(self.model).values() if type(each) is list]
        self.validating = True
        try:
            return self._validate(batch)
        except BaseException:  # the hook that clears the outputs of the steps may not have run
            for each, items in lists:
                each[:] = items
            raise
        finally:
            self.validating = False

    def _validate(self, batch: Any) -> dict[str, Any]:
        self.logged = {}
        for name in VALIDATION:
            self.in_validation_step = name == "validation_step"
            if self.in_validation_step:
                returned = self.step(name, batch)
                is_loss = isinstance(returned, torch.Tensor) and returned.numel() == 1
                if is_loss and not any("loss" in each for each in self.logged):
                    self.log("val_loss", returned)
            elif overrides(self.model, name):
                self._call_epoch_hook(name)
        return dict(self.logged)

    def _call_epoch_hook(self, name: str) -> None:
        """A torchmetrics object that only such a hook updates is meant to span epochs, as the best accuracy so far."""
        objects = {path: each for path, each in self.model.named_modules() if is_metric_object(each)}
        unused = [path for path, each in objects.items() if not getattr(each, "update_count", 1)]
        getattr(self.model, name)()
        if updated := [path for path in unused if objects[path].update_count]:
            problem = f"{name}() updates {listing(updated)}, which cannot span epochs here, so its value is wrong"
            finding("hooks", "warning", f"{problem}: for the best value so far, set eval.best, or {KEEP_TRAINER}")

    def install_hooks(self) -> set[str]:
        """Returns the names of those that will be called. They run once per step, so they can get no microbatch."""
        script, model = self.script, self.model
        installed = set()
        if overrides(model, "on_train_epoch_start"):
            script.epoch_hook = model.on_train_epoch_start
            installed.add("on_train_epoch_start")
        if overrides(model, "on_train_batch_end") and script.defines("optimizer"):
            hook = model.on_train_batch_end
            if not (reads_argument(hook, 0) or reads_argument(hook, 1)):
                script.step_hook = lambda: hook(None, None, self.batch_index(needed=True))
                installed.add("on_train_batch_end")
        return installed


def adopt(script: Script, module: nn.Module) -> None:
    """Adds loss(), metrics() and optimizer() to the user's file, and warns of the hooks that remain unused."""
    model: Any = original_module(module)
    if not (overrides(model, "training_step") or overrides(model, "configure_optimizers")):
        return
    adapter = Adapter(script, model)
    used = {*SET_UP}

    def loss(_: nn.Module, batch: Any) -> Any:
        return adapter.loss(batch)

    def metrics(_: nn.Module, batch: Any) -> dict[str, Any]:
        return adapter.validate(batch)

    def configure_optimizers(_: nn.Module) -> Any:
        return model.configure_optimizers()

    vars(loss)["stands_for"] = "training_step"
    vars(metrics)["stands_for"] = "validation_step"
    vars(configure_optimizers).update(default_interval="epoch", trainer=adapter.trainer)
    functions = {"training_step": ("loss", loss), "validation_step": ("metrics", metrics)}
    if overrides(model, "configure_optimizers") and takes_no_arguments(model.configure_optimizers):
        functions["configure_optimizers"] = "optimizer", configure_optimizers  # type: ignore[assignment]
    if overrides(model, "training_step") and not script.defines("loss"):
        if not getattr(model, "automatic_optimization", True):
            hint = f"define loss() and optimizer() in the file, or {KEEP_TRAINER}"
            raise LockstepError("training_step() with manual optimization is not supported", hint)
    for method, (name, function) in functions.items():
        if overrides(model, method) and not script.defines(name):
            setattr(script.module, name, function)
            used.update(VALIDATION if name == "metrics" else [method])
    if "validation_step" in used and overrides(model, VALIDATION[-1]) and len(script.evaluation_sets) > 1:
        hint = f"log in validation_step(), or {KEEP_TRAINER}"
        raise LockstepError("on_validation_epoch_end() is not supported with several validation sets", hint)
    replacing = [name + "()" for owner in REPLACING.keys() & used for name in REPLACING[owner] if overrides(model, name)]
    if replacing and not script.record:  # an existing run can still be resumed, evaluated and exported
        problem = f"{listing(sorted(replacing))} of {type(model).__name__} would not be called"
        raise LockstepError(f"{problem}, so the weights would differ from Lightning's", RUN_WITH_TRAINER)
    used.update(adapter.install_hooks() if "training_step" in used else ())
    used.update(LOADERS if type(script.datamodule) is type(model) else ())
    used.update(name[1:] for name in names_used_in(script) if name.startswith("."))
    if script.defines("optimizer"):
        used.add("configure_optimizers")
    events = (name for name in dir(type(model)) if name.startswith("on_"))
    hooks = [name for name in events if "test" not in name and "predict" not in name]
    hooks += ["training_step", "validation_step", "configure_optimizers", *OTHER_HOOKS, *LOADERS]
    if unused := [name + "()" for name in hooks if name not in used and overrides(model, name)]:
        hint = f"put what affects training into loss(), metrics() or optimizer(), or {KEEP_TRAINER}"
        finding("hooks", "warning", f"Lockstep does not call {listing(unused)} of {type(model).__name__}: {hint}")


def takes_no_arguments(function: Any) -> bool:
    try:
        inspect.signature(function).bind()
    except TypeError:
        return False
    return True
