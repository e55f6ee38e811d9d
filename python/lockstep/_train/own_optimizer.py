"""Runs the torch.optim optimizers of the user's file on the trainer's master weights and reduced
gradients.

The public methods are the requests of trainer/external/torch_optimizer.cpp.
"""

from __future__ import annotations

import contextlib
import ctypes
import functools
import io
import threading
from collections.abc import Callable, Iterator
from typing import Any

import torch

from .._base import abi
from .._base.library import LockstepError
from .._base.messages import listing, note, recipe, warn
from .._base.swallowed import swallowed
from .._base.torch_private import has_step_hooks, has_step_pre_hooks
from .closure import needs_closure, reevaluate, steps_without_closure
from .command_job import Mode
from .recipe.lightning_hooks import GRADIENT, UPDATE
from .recipe.lightning_update import Update, call_gradient_hooks
from .recipe.optimizers import (
    call_file,
    has_modes,
    layout_of,
    load_states,
    match_layout,
    read_state,
)
from .replica import Replica
from .schedule import Schedule, Scheduler, direction_of
from .state.optimizer_objects import OptimizerObjects, is_foreign
from .state.variables import on_own_device


def is_fused_adam(optimizer: Any) -> bool:
    """Returns whether the optimizer's kernels can scale the gradients and skip a step
    themselves."""
    if type(optimizer) not in (torch.optim.Adam, torch.optim.AdamW) or has_step_pre_hooks(
        optimizer
    ):
        return False
    return all(group.get("fused") for group in optimizer.param_groups)


def closure_needs_bulk() -> LockstepError:
    return LockstepError(
        "an optimizer with a closure needs all ranks in each step", "set sync.name to bulk"
    )


class OwnOptimizer:
    """The optimizers and schedulers that optimizer() returns, with their checkpoint state."""

    def __init__(
        self, replica: Replica, peak: float, sets_peak: bool, best: str, periodic: bool, ema: bool
    ) -> None:
        """`peak`, `best` and `ema` are the settings rate.peak, eval.best and train.ema. `periodic`
        means that there are evaluations during training."""
        self.replica, self.parameters = replica, replica.parameters
        self.on_gpu = replica.device.type == "cuda"
        script = replica.script
        self.optimizers, schedulers = self._create()
        self._connect_monitors(schedulers, best, periodic)
        self.schedule = Schedule(self.optimizers, schedulers, script.task, runs_ahead=self.on_gpu)
        assert replica.plan
        self.definition = repr(
            (script.digest, script.task.args, replica.plan.steps, replica.plan.steps_per_epoch)
        )
        first = self.schedule.groups[0]
        own_peak = first.get("max_lr", first.get("initial_lr", first.get("lr")))
        # The model file's learning rates are multiplied by the config's schedule, divided by this
        # f32 value.
        self.unit = ctypes.c_float(float(own_peak or 1) if sets_peak else peak).value
        self.factor = 1.0
        self.stream: int | None = None  # the CUDA stream of the last step
        self.hooked = script.hooks.has(*UPDATE)
        shows_gradients = script.hooks.has(*GRADIENT, "optimizer_step")
        self.fused = all(map(is_fused_adam, self.optimizers)) and not shows_gradients
        # Hooks may drop the gradients of a step that has NaN or Inf. This says whether they last
        # did.
        self.discarded = False
        self.foreign = any(map(is_foreign, self.optimizers))
        self.sparse = self._sparse_parameters()
        self.used = [False] * len(self.parameters.trainable)  # True after a first gradient
        self.evaluation: tuple[int, dict[str, float]] | None = None
        # Another thread may save a checkpoint while the next step begins.
        self.lock = threading.Lock()
        self.closures = list(map(needs_closure, self.optimizers))
        self._check()
        self._use_modes(ema)
        # Until a step is done, checkpoints save the state from before its hooks, which a resume
        # repeats.
        self.before_hook: dict[str, Any] | None = None
        self.initial_groups = [len(each.param_groups) for each in self.optimizers]
        self.objects = OptimizerObjects(self.optimizers, replica.model)
        if sets_peak:
            self._summarise(f"{peak:g} (rate.peak)")
        else:
            self._summarise("unset" if own_peak is None else f"{float(own_peak):g}")

    def _create(self) -> tuple[list[Any], list[Scheduler]]:
        """Calls the model file's optimizer() on the master weights. Returns optimizers and
        schedulers."""
        model = self.replica.model
        known = set(model.state_dict(keep_vars=True))
        with self.parameters.masters():
            made = call_file(self.replica.script, model)
        if added := [name for name in model.state_dict(keep_vars=True) if name not in known]:
            warn(
                f"optimizer() adds {listing(added)} to the model, which is too late to save it: "
                "create it in model()"
            )
        return made

    def _connect_monitors(self, schedulers: list[Scheduler], best: str, periodic: bool) -> None:
        """Gives each plateau scheduler its metric: a value logged in training, or a result of the
        evaluation."""
        replica, logged = self.replica, self.replica.script.logged
        for each in schedulers:
            if each.follows_evaluations and logged.watch(each.monitor, replica.result_names()):
                each.follows_evaluations, each.logged = False, logged
                if replica.settings.rule != "bulk":
                    message = f"monitoring '{each.monitor}' needs all ranks in each step"
                    raise LockstepError(message, "set sync.name to bulk")
        for each in (each for each in schedulers if each.follows_evaluations):
            if each.mode == direction_of(best):
                each.monitor = each.monitor or best.partition("=")[0]
            if not periodic:
                warn(
                    "ReduceLROnPlateau has no effect without evaluations: set eval.every_epochs "
                    "or eval.every_steps"
                )
            elif (results := replica.result_names()) is not None:
                each.metric_among(results)

    def _sparse_parameters(self) -> set[torch.Tensor]:
        """Returns the parameters whose optimizer must get a sparse gradient.

        Except for SparseAdam, PyTorch's optimizers compute the same from a dense gradient. Those
        of other libraries, such as row-wise Adagrad, may not.
        """
        sparse = set()
        for optimizer in self.optimizers:
            own = [each for group in optimizer.param_groups for each in group["params"]]
            if isinstance(optimizer, torch.optim.SparseAdam):
                sparse.update(own)
            elif not type(optimizer).__module__.startswith("torch."):
                sparse.update(each for each in own if each in self.replica.preparation.sparse)
        return sparse

    def _summarise(self, rate: str) -> None:
        """Adds the optimizers and the schedulers to the start-up summary."""
        names = " and ".join(type(each).__name__ for each in self.optimizers)
        function = getattr(self.replica.script.module.optimizer, "__name__", "optimizer")
        recipe["optimizer"] = f"{names} from {function}() with lr {rate}"
        if schedulers := self.schedule.schedulers:
            recipe["schedule"] = " and ".join(dict.fromkeys(map(str, schedulers)))

    def _check(self) -> None:
        stepped = {each for group in self.schedule.groups for each in group["params"]}
        if any(each.requires_grad for each in stepped.difference(self.replica.model.parameters())):
            hint = (
                "register all parameters in the module that model() returns, so that they are "
                "synchronised and saved"
            )
            raise LockstepError("the optimizer has parameters that are not in the model", hint)
        named = zip(self.parameters.names, self.parameters.trainable)
        if left := [name for name, each in named if each.requires_grad and each not in stepped]:
            note(
                f"the optimizer does not update {listing(left)}; with requires_grad=False they "
                "would not be sent"
            )
        if self.replica.settings.rule != "bulk" and any(self.closures):
            raise closure_needs_bulk()
        self._reject_local_gradients()
        self._keep_batches()

    def _reject_local_gradients(self) -> None:
        """Raises if the optimizer may read per-sample gradients of only one microbatch, as in
        Opacus."""
        assert self.replica.plan
        own = [each for each in self.optimizers if is_foreign(each)]
        if own and self.replica.pass_attributes and self.replica.plan.microbatches > 1:
            problem = f"a pass stores {listing(self.replica.pass_attributes)} on the parameters"
            problem += (
                f", but the optimizer {type(own[0]).__name__} would see only those of one "
                "microbatch"
            )
            raise LockstepError(
                problem,
                "use one rank without gradient accumulation, or your own loop with `lockstep run`",
            )
        self._clear_own_gradients()

    def _clear_own_gradients(self) -> None:
        for each in self.optimizers if self.replica.pass_attributes else ():
            if is_foreign(each):
                each.zero_grad()

    def _keep_batches(self) -> None:
        """Makes the replica keep each step's microbatches as long as a closure may need them."""
        if not any(each is not False for each in self.closures):
            self.replica.kept = None
        elif self.replica.kept is None:
            self.replica.kept = []

    def _use_modes(self, ema: bool) -> None:
        """Evaluates with the weights of a schedule-free optimizer's eval(), unless train.ema is
        set."""
        self.with_modes = list(filter(has_modes, self.optimizers))
        for each in self.with_modes:
            each.train()
        if self.with_modes and self.replica.settings.local_steps:
            name = type(self.with_modes[0]).__name__
            warn(
                f"{name}.eval() is not called, because its state differs between replicas: set "
                "sync.name to bulk"
            )
        elif self.with_modes and not ema:
            self.replica.evaluation_weights = functools.lru_cache(1)(self._evaluation_weights)

    def _evaluation_weights(self, _step: int) -> torch.Tensor:
        """Applies eval() to a copy of the weights, because train() undoes it only up to
        rounding."""
        scratch = self.parameters.scratch()
        with self.lock:
            with self.parameters.masters(scratch.data_ptr()):
                for each in self.with_modes:
                    each.eval()
            weights = scratch.clone()
            with self.parameters.masters(scratch.data_ptr()):
                for each in self.with_modes:
                    each.train()
        return scratch.copy_(weights)

    def advance(self, step: int) -> None:
        """Steps the schedulers until `step` steps are complete."""
        with self.lock:
            if self.on_gpu and self.schedule.schedulers:
                self._advance_on_gpu(step)
            else:
                self.schedule.advance(step, self.evaluation)

    def begin_step(self, step: int, scheduled: float) -> float:
        """Advances the schedulers, and returns the learning rate of the first parameter group."""
        self.advance(step)
        self.factor = scheduled / self.unit
        rate = self.optimizers[0].param_groups[0].get("lr")
        return self.factor * (1.0 if rate is None else float(rate))

    def _advance_on_gpu(self, step: int) -> None:
        """Advances on the last step's stream, because that step may still read a scheduler's
        tensors."""
        with self.replica.on_stream(self.stream):
            self.schedule.advance(step, self.evaluation)
            values = (value for group in self.schedule.groups for value in group.values())
            # The log and checkpoints read such values on the default stream, for which the first
            # step does not wait.
            if self.stream is None or any(
                [isinstance(each, torch.Tensor) and each.is_cuda for each in values]
            ):
                torch.cuda.current_stream().synchronize()

    def step(
        self,
        values: int,
        gradients: int,
        scale: int,
        clip: int,
        skip: int,
        used: int,
        once_used: bool,
        stream: int,
    ) -> None:
        """Updates the weights. Most arguments are addresses of device memory, and only fused Adam
        steps without reading any of them on the host."""
        replica, self.stream = self.replica, stream
        with replica.on_stream(stream):
            if replica.script.logged.watched:
                with replica.collectives.between_passes():
                    script = replica.script
                    begins_epoch = self.schedule.step % (script.task.steps_per_epoch or 1) == 0
                    script.logged.end_step(replica.device, replica.settings.ranks, begins_epoch)
            skipped = replica.scalar_at(skip).view(torch.int32)
            if (self.hooked or not (self.fused and self.on_gpu)) and skipped.item():
                return self._show_nonfinite(gradients)
            factor = replica.scalar_at(scale) * replica.scalar_at(clip)
            flat, views = self.parameters.trainable_array(gradients)
            if self.fused:
                for each in self.optimizers:
                    each.grad_scale = factor.reciprocal()
                    each.found_inf = (skipped != 0).float() if self.on_gpu else None
            elif self.on_gpu or factor.item() != 1:
                flat.mul_(factor)
            if self.foreign or self.hooked:
                replica.reseed("optimizer", self.schedule.step)  # the same on all ranks
            self.before_hook = None
            flags = self._usage(used, once_used)
            attach = functools.partial(self._attach, views, flags)

            def closure() -> torch.Tensor:
                if replica.settings.rule != "bulk":
                    raise closure_needs_bulk()
                loss = reevaluate(replica, flat, views)
                attach()
                call_gradient_hooks(replica.script.hooks, self.optimizers[0])
                return loss

            with self.parameters.masters(values), self._keeping_changes():
                self._update(attach, closure)
                self._clear_own_gradients()
            self._keep_batches()

    def _update(self, attach: Callable[[], bool], closure: Callable[[], torch.Tensor]) -> None:
        def step() -> None:
            with self._scaled_rates():
                for i in range(len(self.optimizers)):
                    self._step_one(i, attach, closure)

        try:
            if self.hooked:
                with self.replica.collectives.in_hooks():
                    Update(self.replica.script.hooks, attach, step).run()
            elif attach():  # without gradients, the loss has skipped the batch
                step()
        finally:
            for parameter in self.parameters.trainable:
                parameter.grad = None

    def _show_nonfinite(self, gradients: int) -> None:
        """Shows gradients with NaN or Inf to the hooks, which may set them to None to skip the
        step."""
        hooks, trainable = self.replica.script.hooks, self.parameters.trainable
        self.discarded = False
        if hooks.has(*GRADIENT):
            views = self.parameters.trainable_array(gradients)[1]
            self._attach([each.clone() for each in views], [True] * len(views))
            # If a hook raises, the trainer reports the NaN or Inf that has caused it.
            with swallowed(), self.replica.collectives.job.running(Mode.ALONE):
                call_gradient_hooks(hooks, self.optimizers[0])
                self.discarded = all(each.grad is None for each in trainable)
            for parameter in trainable:
                parameter.grad = None

    def _keeping_changes(self) -> contextlib.AbstractContextManager[None]:
        """Returns a context that keeps what a hook or a third-party optimizer changes in the
        buffers."""
        replica = self.replica
        if self.foreign or self.hooked or any(map(has_step_hooks, self.optimizers)):
            return replica.state.editing(replica.settings.delayed)
        return contextlib.nullcontext()

    def _step_one(
        self, i: int, attach: Callable[[], bool], closure: Callable[[], torch.Tensor]
    ) -> None:
        optimizer = self.optimizers[i]
        if self.closures[i] is None:
            self.closures[i] = not steps_without_closure(
                optimizer, self.parameters.trainable, attach
            )
        elif not self.closures[i]:
            optimizer.step()
        if self.closures[i]:
            optimizer.step(closure)

    def _attach(self, views: list[torch.Tensor], flags: list[bool]) -> bool:
        """Sets .grad of the flagged parameters, and returns whether there are any. Third-party
        optimizers get copies, because they may keep a gradient after the step."""
        for parameter, view, flag in zip(self.parameters.trainable, views, flags):
            if flag and self.sparse and parameter in self.sparse:
                parameter.grad = view.to_sparse(1)
            elif flag:
                parameter.grad = view.clone() if self.foreign else view
        return any(flags)

    def _usage(self, address: int, once_used: bool) -> list[bool]:
        """Returns which parameters have a gradient on any rank. If possible, it avoids reading the
        GPU."""
        if self.replica.used_all and not self.replica.settings.delayed:
            self.used = [True] * len(self.used)
            return self.used
        on_any_rank = abi.tensor_at(address, [len(self.used)], self.replica.device)
        flags = list(map(bool, on_any_rank.tolist()))
        self.used = list(map(max, self.used, flags))
        return self.used if once_used else flags

    @contextlib.contextmanager
    def _scaled_rates(self) -> Iterator[None]:
        """Scales the learning rates only inside the block, because schedulers build on the last
        rate."""
        groups = []
        if self.factor != 1:
            groups = [each for each in self.schedule.groups if each.get("lr") is not None]
        rates = [each["lr"] for each in groups]
        for group, rate in zip(groups, rates):
            group["lr"] = rate * self.factor
        yield
        for group, rate in zip(groups, rates):
            group["lr"] = rate

    def _state(self) -> dict[str, Any]:
        return {
            "layout": layout_of(self.optimizers, self.replica.model),
            "added_groups": [
                len(each.param_groups) - n for each, n in zip(self.optimizers, self.initial_groups)
            ],
            "closures": self.closures,
            "definition": self.definition,
            "optimizers": [each.state_dict() for each in self.optimizers],
            "objects": self.objects.save(),
            "schedule": self.schedule.state(),
            "initial": self.schedule.initial,
            "previous": self.schedule.previous,
            "used": self.used,
            "logged": self.replica.script.logged.state(),
        }

    def remember_state(self) -> None:
        with self.lock:
            self.before_hook = self._state()

    def save(self) -> dict[str, int]:
        """Serialises the state, and returns its address and size. They are valid until
        free_saved()."""
        self.saved = io.BytesIO()
        with self.lock:
            torch.save(self.before_hook or self._state(), self.saved)
        memory = self.saved.getbuffer()
        address = ctypes.addressof(ctypes.c_char.from_buffer(memory))
        return {
            "address": address,
            "size": len(memory),
            "modes": self.replica.evaluation_weights is not None,
        }

    def free_saved(self) -> None:
        del self.saved

    def load(self, address: int, size: int) -> None:
        saved = read_state(address, size, on_own_device if self.on_gpu else "cpu")
        match_layout(self.optimizers, self.replica.model, saved)
        tables = (  # the state of a wrapper may have another form
            state.get("param_groups") or [{} for _ in each.param_groups]
            for each, state in zip(self.optimizers, saved["optimizers"])
        )
        self.schedule.keep_implementation([group for table in tables for group in table])
        with self.parameters.masters():
            load_states(self.optimizers, self.objects, saved)
        self.replica.script.logged.restore(saved.get("logged", {}))
        if len(saved["used"]) == len(self.used):
            self.used = saved["used"]
        if saved["definition"] == self.definition:
            self.schedule.restore(saved["schedule"])
            self.schedule.previous = saved["previous"]
            self.closures = saved.get("closures", self.closures)
        else:
            self.schedule.redefine(saved["schedule"], saved["initial"])
        if self.on_gpu:
            torch.cuda.synchronize()  # the trainer's stream does not wait for the default stream
