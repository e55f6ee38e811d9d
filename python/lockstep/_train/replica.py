"""A module whose weights the trainer owns: the callbacks of lockstep_model for training."""

from __future__ import annotations

import copy
import ctypes
import functools
import itertools
from collections.abc import Callable
from typing import Any

import torch
from torch import nn

from .._base import abi
from .._base.library import LockstepError
from .._base.messages import listing, note
from . import profile
from .checks.preparation import Preparation
from .checks.probe import restore, snapshot
from .compile import compile_model
from .data.loader import request_of
from .gradients import Backward, Gradients
from .model import recompute_blocks, reject_unsupported, stored_name
from .objective import Loss
from .parameters import Parameters
from .pass_collectives import PassCollectives
from .runner import Batch, Runner, c_array
from .state import constants
from .state.buffers import State
from .state.unsaved import Unsaved
from .state.weights import other_constants


def trim_heap() -> None:
    """Returns freed memory to the system, because the trainer's large arrays cannot reuse it."""
    if trim := getattr(ctypes.CDLL(None), "malloc_trim", None):
        trim(0)


class Replica(Runner):
    """Adds training to a Runner. The trainer calls describe() and initialise() once, then forward() and backward()."""

    mean: torch.Tensor | None = None  # the loss of the pass in progress
    passes = 0
    used_all = False  # whether the last backward pass reached every trainable parameter
    kept: list[tuple[Batch, int]] | None = None  # this step's microbatches, for an optimizer that repeats them
    kept_step = 0

    def describe(self, task: abi.Task, known: dict[str, Any] | None = None) -> abi.Spec:
        model, settings = self.model, self.settings
        reject_unsupported(model)
        self.collectives = PassCollectives(model, settings, self.plan)
        self.compute_loss: Callable[[Any], Loss] = functools.partial(self.objective.loss, training=True)
        if any(map(nn.parameter.is_lazy, itertools.chain(model.parameters(), model.buffers()))):
            with self.collectives.active():
                self.eager_loss(self.example(task, 0), 0)
        stored = self._select_parameters(task)
        if settings.recompute:
            recompute_blocks(model)
        self.set_training(True)
        prepared = self.preparation = Preparation(self, task, stored, self.collectives, self.eager_loss)
        relaxed = settings.local_steps or settings.delayed
        self.state = State(prepared.plan, self.device, relaxed_rule=settings.rule if relaxed else "")
        self.constants = prepared.constants
        initial = snapshot(self.state.variables)
        if settings.plan_only:
            self.profile = profile.measure(model, stored, lambda: self.eager_loss(self.example(task, 0), 0).mean)
        self.set_training(False)
        spec = super().describe(task, prepared.result.get("evaluation"))
        restore(initial)
        prepared.finish()
        self.unsaved = Unsaved(prepared.unsaved)
        spec.counts_labels = self.counts = self.counts or prepared.counts
        self.parameters = Parameters(model, stored, prepared.fired)
        self.gradients = Gradients(self.parameters.trainable, self.parameters.names, self.parameters.early)
        self._declare(spec)
        if settings.compile and not settings.plan_only:
            # Reproducible mode needs the same kernels on any number of ranks.
            separate = (settings.overlap and settings.ranks > 1) or settings.reproducible
            compiled = compile_model(model, self.compute_loss, separate)
            if not self.objective.needs_graph:  # a compiled loss does not show its denominators
                self.compute_loss = compiled
        del initial
        self.empty_cache()  # the trainer allocates its arrays next
        if self.device.type == "cuda" and not settings.plan_only:
            self.parameters.make_room()
        trim_heap()
        return spec

    def _select_parameters(self, task: abi.Task) -> dict[nn.Parameter, str]:
        """What optimizer.rates freezes stays in checkpoints, so that a resumed run can unfreeze it."""
        named = self.model.named_parameters()
        stored = {each: stored_name(name) for name, each in named if each.requires_grad and each.numel()}
        for parameter, name in stored.items():
            parameter.grad = None
            parameter.requires_grad_(not task.is_frozen(ctypes.addressof(task), name.encode()))
        if not any(each.requires_grad for each in stored):
            raise LockstepError("the model has no trainable parameters", "check requires_grad and optimizer.rates")
        return stored

    def _declare(self, spec: abi.Spec) -> None:
        parameters = self.parameters.declarations()
        if self.constants:
            parameters.append(abi.parameter(constants.FINGERPRINTS, [len(self.constants), 3], abi.FROZEN))
        spec.parameters, spec.parameter_count = c_array(abi.Parameter, parameters)
        spec.buffers, spec.buffer_count = c_array(abi.Parameter, self.state.declarations())
        spec.reports_usage = True
        total = sum(each.numel() for each in self.model.parameters())
        stored = sum(each.numel() for each in self.parameters.all)
        spec.other_parameters = total - stored - 3 * len(self.constants)
        if stored < total:
            note(f"{stored:,} of {total:,} parameters require gradients; constant ones are neither sent nor saved")

    def initialise(self, call: abi.Pass) -> None:
        self.parameters.initialise(call)
        self.state.initialise(call.buffers)
        if self.constants:
            address = call.parameters[len(self.parameters.all)]
            self.fingerprints = abi.tensor_at(address, [len(self.constants), 3], self.device)
            self.fingerprints.copy_(constants.fingerprints(self.constants))
        super().initialise(call)
        trim_heap()

    def set_training(self, training: bool) -> None:
        self.training = training
        self.model.train(training)
        for module in self.always_evaluating.values():
            module.eval()

    def eager_loss(self, batch: Batch, position: int) -> Loss:
        self.seed(training=True, position=position)
        with self.computing(gradients=True):
            loss = self.compute_loss(batch.data)
            return batch.counted(Loss(loss.mean.float(), loss.labels))

    def _check_constants(self) -> None:
        self.unsaved.check_all()
        trained = set(self.parameters.trainable)
        named = self.model.named_parameters()
        if added := [name for name, each in named if each.requires_grad and each.numel() and each not in trained]:
            message = f"{listing(added)} became trainable after model() returned, which is not supported"
            raise LockstepError(message, "create all parameters in model(); freeze some with optimizer.rates")
        if not self.constants or not (names := constants.changed(self.constants, self.fingerprints)):
            return
        if self.passes == 0:
            raise other_constants(names, "the checkpoint" if self.script.record else "rank 0")
        hint = f'start a new run with model.torch.buffers: ["{names[0]}=first"], so that it is synchronised and saved'
        raise LockstepError(f"{listing(names)} seemed constant, but changed during training", hint)

    def forward(self, call: abi.Pass) -> None:
        training = call.mode != abi.EVALUATE
        # The check reads the whole frozen model, so it runs ever more rarely, and before each evaluation.
        if self.passes in (0, 8, 128, 2048, 32768) or (self.training and not training):
            self._check_constants()
        self.passes += 1
        if training != self.training:
            self.set_training(training)
        self.mean = None
        if call.mode == abi.COUNT and not self.counts_in_pass:
            self._count(call)
            return
        self.parameters.load(call)
        self.state.load(call.buffers)
        if call.mode == abi.TRAIN:
            with self.collectives.active():
                self._train(call)
            return
        if training:
            with self.collectives.active():
                self._count(call)
        else:
            super().forward(call)
        self.parameters.check_bound()

    @property
    def counts_in_pass(self) -> bool:
        return self.objective.own or self.objective.needs_graph

    def _count(self, call: abi.Pass) -> None:
        """Leaves the batch in the loader for the pass that follows."""
        request = call.batch.contents
        data = None if self.loader is None else self.loader.peek(request_of(request))
        size = None if self.loader is None else self.loader.size(request_of(request))
        if self.counts_in_pass:
            batch = self.batch(request) if data is None else self._prepare(copy.deepcopy(data), size)
            self.report_loss(self.eager_loss(batch, request.position), call)
        elif (count := self.objective.inspect(data, size)) is not None:
            call.count[0] = count

    def _train(self, call: abi.Pass) -> None:
        batch = self.batch(call.batch.contents)
        position = call.batch.contents.position
        if self.uploader is not None and self.tuning.notes:
            call.note(self.tuning.notes.pop())
        if self.kept is not None:
            # Reproducible mode starts new gradients for each microbatch, so `accumulate` does not mark a new step.
            if self.kept_step != call.step:
                self.kept, self.kept_step = [], call.step
            self.kept.append((copy.deepcopy(batch), position))
        loss = self.eager_loss(batch, position)
        self.mean = self.report_loss(loss, call)
        if loss.labels == 0:
            self.mean = self.collectives.without_labels(loss.mean)
        self.parameters.check_bound()
        self.unsaved.check_written()
        self.state.report(call)
        self.keeps_gpu_seed = self.has_rnn_dropout

    @functools.cached_property
    def has_rnn_dropout(self) -> bool:
        """cuDNN would initialise its dropout state again after each reseeding, and wait for the GPU to do so."""
        dropout = any(isinstance(each, nn.RNNBase) and each.dropout for each in self.model.modules())
        return dropout and self.device.type == "cuda" and not self.settings.reproducible

    def backward(self, call: abi.Pass) -> None:
        mean, self.mean = self.mean, None
        reports = self.settings.overlap and self.settings.ranks > 1
        ready = functools.partial(call.ready, ctypes.addressof(call)) if reports else None
        targets = self.parameters.gradient_views(call)
        backward = Backward(targets, accumulate=bool(call.accumulate), ready=ready, used=[False] * len(targets))
        with self.collectives.active():
            self.gradients.run(mean, self.scalar_at(call.scale), backward)
        if self.gradients.order:
            self.gradients.merge_hooks(call.bucket_ends[: call.bucket_count])
        self.used_all = all(backward.used)
        if not self.used_all:
            for i, used in enumerate(backward.used):
                call.used[i] = used

    def release(self) -> None:
        self.mean = None
        self.collectives.release()
        self.gradients.release()
        self.parameters.release()
        super().release()
