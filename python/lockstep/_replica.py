"""A module whose weights the trainer owns: the callbacks of lockstep_model for training."""

from __future__ import annotations

import ctypes
import itertools
from typing import Any

from torch import nn

from . import _abi, _constants, _model, _profile
from ._library import LockstepError
from ._messages import listing, note
from ._objective import Loss
from ._parameters import Parameters
from ._probe import Probe, restore, snapshot
from ._runner import Runner
from ._state import State
from ._unsaved import Unsaved
from ._weights import other_constants


def trim_heap() -> None:
    """Returns freed memory to the system, because the trainer's large arrays cannot reuse it."""
    if trim := getattr(ctypes.CDLL(None), "malloc_trim", None):
        trim(0)


class Replica(Runner):
    def describe(self, task: _abi.Task) -> _abi.Spec:
        model, settings = self.model, self.settings
        _model.reject_unsupported(model)
        if any(map(nn.parameter.is_lazy, itertools.chain(model.parameters(), model.buffers()))):
            self._loss(self.example(task, 0), 0)
        stored = self._select_parameters(task)
        if settings.recompute:
            _model.recompute_blocks(model)
        self.set_training(True)

        def trial(i: int) -> Loss:
            return self._loss(self.example(task, i), i * self.microbatch)

        probe = Probe(model, stored, trial, settings)
        self.objective.warn_of_padding(self.example(task, 0), probe.loss)
        relaxed = settings.local_steps or settings.delayed
        self.state = State(probe.plan, self.device, settings.rule if relaxed else "")
        self.constants, self.passes = probe.constants, 0
        initial = snapshot(self.state.variables)
        if settings.plan_only:
            self.profile = _profile.measure(model, stored, lambda: trial(0).mean)
        self.set_training(False)
        spec = super().describe(task)
        restore(initial, self.state.variables)
        self.unsaved = Unsaved(probe.unsaved)
        spec.counts_labels = self.counts = self.counts or probe.loss.labels is not None
        if settings.compile and not settings.plan_only:
            _model.compile_blocks(model)
        self.parameters = Parameters(model, stored, probe.fired, settings)
        self._declare(spec)
        del initial
        trim_heap()
        return spec

    def _select_parameters(self, task: _abi.Task) -> dict[nn.Parameter, str]:
        """What optimizer.rates freezes stays in checkpoints, so that a resumed run can unfreeze it."""
        named = self.model.named_parameters()
        stored = {each: _model.stored_name(name) for name, each in named if each.requires_grad and each.numel()}
        for parameter, name in stored.items():
            parameter.grad = None
            parameter.requires_grad_(not task.is_frozen(ctypes.addressof(task), name.encode()))
        if not any(each.requires_grad for each in stored):
            raise LockstepError("the model has no trainable parameters", "check requires_grad and optimizer.rates")
        return stored

    def _declare(self, spec: _abi.Spec) -> None:
        parameters, buffers = self.parameters.declarations(), self.state.declarations()
        if self.constants:
            parameters.append(_abi.parameter(_constants.FINGERPRINTS, [len(self.constants), 3], _abi.FROZEN))
        spec.parameters, spec.parameter_count = (_abi.Parameter * len(parameters))(*parameters), len(parameters)
        spec.buffers, spec.buffer_count = (_abi.Parameter * len(buffers))(*buffers), len(buffers)
        spec.reports_usage = True
        total = sum(each.numel() for each in self.model.parameters())
        stored = sum(each.numel() for each in self.parameters.all)
        spec.other_parameters = total - stored - 3 * len(self.constants)
        if stored < total:
            note(f"{stored:,} of {total:,} parameters require gradients; constant ones are neither sent nor saved")

    def initialise(self, call: _abi.Pass) -> None:
        self.parameters.initialise(call)
        self.state.initialise(call.buffers)
        if self.constants:
            address = call.parameters[len(self.parameters.all)]
            self.fingerprints = _abi.tensor_at(address, [len(self.constants), 3], self.device)
            self.fingerprints.copy_(_constants.fingerprints(self.constants))
        super().initialise(call)
        trim_heap()

    def set_training(self, training: bool) -> None:
        self.training = training
        self.model.train(training)

    def _loss(self, batch: Any, position: int) -> Loss:
        with self.computing(True, position, True):
            loss = self.objective.loss(batch, True)
            return Loss(loss.mean.float(), loss.labels)

    def _check_constants(self) -> None:
        self.unsaved.check_all()
        trained = set(self.parameters.trainable)
        if added := [
            name
            for name, each in self.model.named_parameters()
            if each.requires_grad and each.numel() and each not in trained
        ]:
            message = f"{listing(added)} became trainable after model() returned, which is not supported"
            raise LockstepError(message, "create all parameters in model(); freeze some with optimizer.rates")
        if not self.constants or not (names := _constants.changed(self.constants, self.fingerprints)):
            return
        if self.passes == 0:
            raise other_constants(names, "the checkpoint" if self.script.record else "rank 0")
        hint = f'start a new run with model.torch.buffers: ["{names[0]}=first"], so that it is synchronised and saved'
        raise LockstepError(f"{listing(names)} seemed constant, but changed during training", hint)

    def forward(self, call: _abi.Pass) -> None:
        training = call.mode != _abi.EVALUATE
        # The check reads the whole frozen model, so it runs ever more rarely, and before each evaluation.
        if self.passes in (0, 8, 128, 2048, 32768) or (self.training and not training):
            self._check_constants()
        self.passes += 1
        if training != self.training:
            self.set_training(training)
        self.mean = None
        if call.mode == _abi.COUNT and not self.objective.own:
            if (count := self.objective.count(self.batch(call.batch.contents))) is not None:
                call.count[0] = count
            return
        self.parameters.load(call)
        self.state.load(call.buffers)
        if training:
            mean = self.report_loss(self._loss(self.batch(call.batch.contents), call.batch.contents.position), call)
        else:
            super().forward(call)
        self.parameters.check_bound()
        if call.mode == _abi.TRAIN:
            self.mean = mean
            self.state.report(call)
            self.unsaved.check_written()

    def backward(self, call: _abi.Pass) -> None:
        mean, self.mean = self.mean, None
        self.parameters.backward(mean, self.scalar_at(call.scale).clone(), call)

    def release(self) -> None:
        self.mean = None
        self.parameters.release()
        super().release()
