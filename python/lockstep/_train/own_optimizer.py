"""Runs the torch.optim optimizers of the user's file on the trainer's master weights and reduced gradients.

The public methods are the requests of trainer/external/torch_optimizer.cpp.
"""

from __future__ import annotations

import contextlib
import copy
import ctypes
import inspect
import io
import threading
from collections.abc import Iterator
from typing import Any

import torch
from torch import nn

from .._base import abi, collectives
from .._base.library import CHECKPOINT, LockstepError
from .._base.messages import listing, note, recipe, warn
from .._base.torch_private import has_step_pre_hooks
from .recipe.script import Script
from .replica import Replica
from .schedule import Schedule, direction_of, unpack
from .state.variables import on_own_device

SAVED_KIND = "own_optimizer"  # kOpaqueOptimizer in trainer/optim/optimizer.h


def is_selected(script: Script, named: bool, saved_kind: str) -> bool:
    """Whether the file's optimizer trains. `named`: the config selects or configures one of Lockstep's."""
    function = getattr(script.module, "optimizer", None)
    defined = script.defines("optimizer") and takes_model(function)
    if saved_kind == SAVED_KIND and (named or not defined):
        hint = "resume with optimizer() in the file and no optimizer in the config, "
        hint += "or start a new run with init.weights"
        raise LockstepError("the checkpoint holds the state of the file's optimizer", hint, CHECKPOINT)
    if not defined:
        if script.defines("optimizer"):
            warn("optimizer() is not used, because its parameters are not (model) or (model, task)")
        return False
    if named or saved_kind not in ("", SAVED_KIND):
        reason = "the config names an optimizer; remove that setting to use it"
        reason = "the run was started with one of Lockstep's optimizers" if saved_kind else reason
        warn(f"{getattr(function, '__name__', 'optimizer')}() is not used, because {reason}")
        return False
    return True


def takes_model(function: Any) -> bool:
    required = [
        each.name
        for each in inspect.signature(function).parameters.values()
        if each.default is each.empty and each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD)
    ]
    return len(required) == 1 or required[1:] == ["task"]


def call_file(script: Script, model: nn.Module) -> tuple[list[Any], list[Any]]:
    function = script.module.optimizer
    wants_parameters = next(iter(inspect.signature(function).parameters)) in ("params", "parameters")
    made = script.call_with_task("optimizer", model.parameters() if wants_parameters else model)
    optimizers, schedulers = unpack(made, getattr(function, "default_interval", "step"))
    if trainer := getattr(function, "trainer", None):  # of a LightningModule
        trainer.optimizers, trainer.lr_scheduler_configs = optimizers, schedulers
    if script.defines("scheduler") and not schedulers and takes_model(script.module.scheduler):
        return unpack([[each, script.call_with_task("scheduler", each)] for each in optimizers], "step")
    return optimizers, schedulers


def needs_closure(optimizer: Any) -> bool:
    closure = inspect.signature(type(optimizer).step).parameters.get("closure")
    return closure is not None and closure.default is closure.empty


def is_fused_adam(optimizer: Any) -> bool:
    """These kernels scale the gradients and skip the step themselves, as they do for GradScaler."""
    plain = type(optimizer) in (torch.optim.Adam, torch.optim.AdamW) and not has_step_pre_hooks(optimizer)
    return plain and all(group.get("fused") for group in optimizer.param_groups)


def numbers_of(optimizer: Any) -> dict[str, Any]:
    """Some optimizers keep a counter or a flag in an attribute, which state_dict() leaves out."""
    return {name: value for name, value in vars(optimizer).items() if type(value) in (bool, int, float)}


class OwnOptimizer:
    """The optimizers and schedulers that optimizer() returns, with their checkpoint state."""

    def __init__(self, replica: Replica, peak: float, sets_peak: bool, best: str, periodic: bool) -> None:
        """`peak`, `best`: rate.peak and eval.best. `periodic`: there are evaluations during training."""
        self.replica, self.parameters = replica, replica.parameters
        self.on_gpu = replica.device.type == "cuda"
        script = replica.script
        with self.parameters.masters():
            self.optimizers, schedulers = call_file(script, replica.model)
        for each in schedulers:
            if each.follows_evaluations and each.scheduler.mode == direction_of(best):
                each.monitor = each.monitor or best.partition("=")[0]
            if each.follows_evaluations and not periodic:
                warn("ReduceLROnPlateau has no effect without evaluations: set eval.every_epochs or eval.every_steps")
        self.schedule = Schedule(self.optimizers, schedulers, script.task, runs_ahead=self.on_gpu)
        self.definition = repr((script.digest, script.task.args, script.task.steps, script.task.steps_per_epoch))
        first = self.schedule.groups[0]
        own_peak = float(first.get("max_lr", first.get("initial_lr", first.get("lr"))) or 1)
        # The config's schedule, divided by this, multiplies the learning rates of the file. Both are f32.
        self.unit = ctypes.c_float(own_peak if sets_peak else peak).value
        self.factor = 1.0
        self.fused = all(map(is_fused_adam, self.optimizers))
        self.may_draw = any(not type(each).__module__.startswith("torch.optim") for each in self.optimizers)
        # PyTorch's other optimizers compute the same from a dense gradient. Others may not, as row-wise Adagrad.
        self.sparse = {
            each
            for optimizer in self.optimizers
            for group in optimizer.param_groups
            for each in group["params"]
            if isinstance(optimizer, torch.optim.SparseAdam)
            or (each in replica.preparation.sparse and not type(optimizer).__module__.startswith("torch."))
        }
        self.used = [False] * len(self.parameters.trainable)  # in any step so far
        self.evaluation: tuple[int, dict[str, float]] | None = None
        self.lock = threading.Lock()  # another thread may save a checkpoint while the next step begins
        self._check()
        self.initial_numbers = list(map(numbers_of, self.optimizers))
        names = " and ".join(type(each).__name__ for each in self.optimizers)
        rate = f"{peak:g} (rate.peak)" if sets_peak else f"{own_peak:g}"
        function = getattr(script.module.optimizer, "__name__", "optimizer")
        recipe["optimizer"] = f"{names} from {function}() with lr {rate}"
        if schedulers:
            recipe["schedule"] = " and ".join(dict.fromkeys(map(str, schedulers)))

    def _check(self) -> None:
        stepped = {each for group in self.schedule.groups for each in group["params"]}
        if any(each.requires_grad for each in stepped.difference(self.replica.model.parameters())):
            hint = "register all parameters in the module that model() returns, so that they are synchronised and saved"
            raise LockstepError("the optimizer has parameters that are not in the model", hint)
        named = zip(self.parameters.names, self.parameters.trainable)
        if left := [name for name, each in named if each not in stepped]:
            note(f"the optimizer does not update {listing(left)}; with requires_grad=False they would not be sent")
        if any(map(needs_closure, self.optimizers)):
            if self.replica.settings.rule != "bulk":
                raise LockstepError("an optimizer with a closure needs all ranks in each step", "set sync.name to bulk")
            self.replica.kept = []
        for each in self.optimizers:
            if callable(getattr(each, "train", None)) and callable(getattr(each, "eval", None)):
                each.train()
                warn(f"{type(each).__name__}.eval() is not called: evaluation and export use the training weights")

    def begin_step(self, step: int, scheduled: float) -> float:
        """Returns the learning rate of the first parameter group."""
        with self.lock:
            self.schedule.advance(step, self.evaluation)
        self.factor = scheduled / self.unit
        rate = self.optimizers[0].param_groups[0].get("lr")
        return self.factor * (1.0 if rate is None else float(rate))

    def step(
        self, values: int, gradients: int, scale: int, clip: int, skip: int, used: int, once_used: bool, stream: int
    ) -> None:
        """The arguments are addresses of device memory. Only fused Adam needs none of them on the host."""
        replica = self.replica
        with replica.on_stream(stream):
            skipped = replica.scalar_at(skip).view(torch.int32)
            if not (self.fused and self.on_gpu) and skipped.item():
                return
            factor = replica.scalar_at(scale) * replica.scalar_at(clip)
            flat, views = self.parameters.trainable_array(gradients)
            if self.fused:
                for each in self.optimizers:
                    each.grad_scale = factor.reciprocal()
                    each.found_inf = (skipped != 0).float() if self.on_gpu else None
            elif self.on_gpu or factor.item() != 1:
                flat.mul_(factor)
            if self.may_draw:
                replica.reseed("optimizer", self.schedule.step)  # the same on all ranks
            with self.parameters.masters(values), self._scaled_rates():
                for parameter, view, flag in zip(self.parameters.trainable, views, self._usage(used, once_used)):
                    if flag:
                        parameter.grad = view.to_sparse(1) if self.sparse and parameter in self.sparse else view
                try:
                    for each in self.optimizers:
                        if replica.kept is not None and needs_closure(each):
                            each.step(lambda: self._reevaluate(flat, views))
                        else:
                            each.step()
                finally:
                    for parameter in self.parameters.trainable:
                        parameter.grad = None

    def _usage(self, address: int, once_used: bool) -> list[bool]:
        """Which parameters have a gradient on any rank. If this rank has used all, the GPU need not be asked."""
        if self.replica.used_all and not self.replica.settings.delayed:
            self.used = [True] * len(self.used)
            return self.used
        flags = list(map(bool, abi.tensor_at(address, [len(self.used)], self.replica.device).tolist()))
        self.used = list(map(max, self.used, flags))
        return self.used if once_used else flags

    @contextlib.contextmanager
    def _scaled_rates(self) -> Iterator[None]:
        """Schedulers compute each learning rate from the previous one, so the factor must not remain in it."""
        groups = [] if self.factor == 1 else [each for each in self.schedule.groups if each.get("lr") is not None]
        rates = [each["lr"] for each in groups]
        for group, rate in zip(groups, rates):
            group["lr"] = rate * self.factor
        yield
        for group, rate in zip(groups, rates):
            group["lr"] = rate

    def _reevaluate(self, flat: torch.Tensor, views: list[torch.Tensor]) -> torch.Tensor:
        """The closure of L-BFGS: the loss and the gradients of the global batch at the current weights."""
        replica = self.replica
        totals = flat.new_zeros(2)  # of the weighted losses and of the weights
        flat.zero_()
        with replica.collectives.active():
            for batch, position in replica.kept or ():
                loss = replica.eager_loss(copy.deepcopy(batch), position)
                if (weight := 1.0 if loss.labels is None else loss.labels) == 0:
                    continue
                gradients = torch.autograd.grad(loss.mean, self.parameters.trainable, allow_unused=True)
                for view, gradient in zip(views, gradients):
                    if gradient is not None:
                        view.add_(gradient, alpha=weight)
                totals += weight * torch.stack([loss.mean.detach(), flat.new_ones(())])
        if replica.settings.ranks > 1:
            with replica.collectives.between_passes():
                for each in flat, totals:
                    collectives.sum_in_place(each)
        flat.div_(totals[1].clamp_(min=1e-30))
        if replica.settings.clip_norm:
            flat.mul_((replica.settings.clip_norm / (flat.norm() + 1e-6)).clamp(max=1))
        return totals[0] / totals[1]

    def _layout(self) -> list[tuple[str, list[list[str]]]]:
        """A state dict identifies parameters only by their position."""
        names = {each: name for name, each in self.replica.model.named_parameters()}
        return [
            (type(each).__name__, [[names.get(one, "") for one in group["params"]] for group in each.param_groups])
            for each in self.optimizers
        ]

    def save(self) -> dict[str, int]:
        """The bytes stay valid until free_saved()."""
        self.saved = io.BytesIO()
        with self.lock:
            state = {
                "layout": self._layout(),
                "definition": self.definition,
                "optimizers": [each.state_dict() for each in self.optimizers],
                "numbers": [
                    dict(numbers_of(each).items() - initial.items())
                    for each, initial in zip(self.optimizers, self.initial_numbers)
                ],
                "schedule": self.schedule.state(),
                "initial": self.schedule.initial,
                "previous": self.schedule.previous,
                "used": self.used,
            }
            torch.save(state, self.saved)
        memory = self.saved.getbuffer()
        return {"address": ctypes.addressof(ctypes.c_char.from_buffer(memory)), "size": len(memory)}

    def free_saved(self) -> None:
        del self.saved

    def load(self, address: int, size: int) -> None:
        # Optimizers may keep any object in their state. Resuming runs the code in the run directory anyway.
        file = io.BytesIO((ctypes.c_char * size).from_address(address))
        saved = torch.load(file, map_location=on_own_device if self.on_gpu else "cpu", weights_only=False)
        if saved["layout"] != self._layout():
            message = "optimizer() returns other optimizers or parameter groups than the checkpoint has"
            raise LockstepError(message, "restore them, or start a new run with init.weights", CHECKPOINT)
        self.schedule.keep_implementation([group for each in saved["optimizers"] for group in each["param_groups"]])
        with self.parameters.masters():
            for each, state, numbers in zip(self.optimizers, saved["optimizers"], saved["numbers"]):
                each.load_state_dict(state)
                vars(each).update(numbers)
        if len(saved["used"]) == len(self.used):
            self.used = saved["used"]
        if saved["definition"] == self.definition:
            self.schedule.restore(saved["schedule"])
            self.schedule.previous = saved["previous"]
        else:
            self.schedule.redefine(saved["schedule"], saved["initial"])
        if self.on_gpu:
            torch.cuda.synchronize()  # the trainer's stream does not wait for the default stream
