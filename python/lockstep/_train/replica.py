"""A module whose weights the trainer owns: the callbacks of lockstep_model for training."""

from __future__ import annotations

import copy
import ctypes
import functools
import itertools
import os
import sys
from collections.abc import Callable
from typing import Any

import torch
from torch import nn

from .._base import abi
from .._base.library import LockstepError
from .._base.messages import finding, listing, note
from .._base.nested import tensors_in
from . import profile
from .checks.hook_check import HookCheck, rehearsal
from .checks.preparation import Preparation
from .checks.probe import restore, snapshot
from .compile import compile_model
from .data.loader import request_of
from .gradients import Backward, Gradients
from .model import TRAINABLE_DTYPES, is_dense, recompute_blocks, reject_unsupported, stored_name
from .objective import Loss
from .parameters import Parameters
from .pass_collectives import PassCollectives
from .recipe.lightning_hooks import EPOCH, UPDATE
from .recipe.trials import Trials
from .runner import Batch, Runner, c_array
from .shard_norm import synchronise_norm
from .state import constants
from .state.buffers import State
from .state.copies import Copies
from .state.unsaved import Unsaved
from .state.variables import Switches, Trainability
from .state.weights import other_constants


BATCH_NORMS = nn.BatchNorm1d, nn.BatchNorm2d, nn.BatchNorm3d


def added_tensor_attributes(before: dict[nn.Parameter, set[str]]) -> list[str]:
    """Returns the names of the attributes with tensors that the parameters have gained. `before`
    has the names that each parameter had earlier."""
    added = {key for each, known in before.items() for key in vars(each).keys() - known}
    return sorted(key for key in added if any(tensors_in(vars(each).get(key)) for each in before))


def trim_heap() -> None:
    """Returns freed memory to the system, because the trainer's large arrays cannot reuse it."""
    if trim := getattr(ctypes.CDLL(None), "malloc_trim", None):
        trim(0)


class Replica(Runner):
    """Adds training to a Runner. The trainer calls describe() and initialise() once, then forward()
    and backward()."""

    mean: torch.Tensor | None = None  # the loss of the pass in progress
    passes = trained_passes = 0
    used_all = False  # whether the last backward pass reached every trainable parameter
    # The step's microbatches and their positions are kept for an optimizer that repeats them.
    kept: list[tuple[Batch, int]] | None = None
    kept_step = 0
    # If the optimizer has other weights for evaluation, this returns them for a given step.
    evaluation_weights: Callable[[int], torch.Tensor] | None = None
    # These attributes hold tensors that a trial pass has left on parameters, such as per-sample
    # gradients.
    pass_attributes: list[str] = []
    switches: Switches | None = None
    begun = -1  # the last step before which the model file's hooks have run
    # HookRunner replaces this to call the hooks of a LightningModule.
    before_step: Callable[[abi.Pass], None] = staticmethod(lambda _: None)

    def describe(self, task: abi.Task, known: dict[str, Any] | None = None) -> abi.Spec:
        """Runs the trial passes, and returns the parameters and buffers that the trainer must
        allocate. Collective. The state of the model is the same afterwards."""
        model, settings = self.model, self.settings
        reject_unsupported(model)
        self._prepare_batch_norm()
        attributes = {each: set(vars(each)) for each in model.parameters()}
        self.collectives = PassCollectives(model, settings, self.plan, self.global_batch)
        self.compute_loss: Callable[[Any], Loss] = functools.partial(
            self.objective.loss, training=True
        )
        if any(map(nn.parameter.is_lazy, itertools.chain(model.parameters(), model.buffers()))):
            with self.collectives.active():
                self.eager_loss(self.example(task, 0), 0)
        trials = Trials(self.script)
        self.foresight = trials.foresight()
        stored, trained = self._select_parameters(task)
        if settings.recompute:
            recompute_blocks(model)

        self.set_training(True)
        flags = Trainability([each for each in stored if each in trained])
        initial = snapshot([flags])
        with rehearsal(self.script.hooks):
            prepared = self.preparation = Preparation(
                self, task, trials, stored, self.collectives, self.eager_loss
            )
        self.state = self._create_state(prepared, flags)
        self.unsaved_flags = None if flags in prepared.plan.exact else (flags, initial[flags])
        self.constants = prepared.constants
        initial = snapshot(self.state.variables) | initial
        if settings.plan_only:
            self.profile = profile.measure(
                model, stored, lambda: self.eager_loss(self.example(task, 0), 0).mean
            )
        self.hook_check = HookCheck(self, task, prepared, self.set_training)
        self.set_training(False)
        with rehearsal(self.script.hooks):
            spec = super().describe(task, prepared.result.get("evaluation"))
        restore(initial)
        self.hook_check.check_read_metrics()

        # A restart may skip the trial passes, and then uses the results that the run has stored.
        found = added_tensor_attributes(attributes)
        self.pass_attributes = prepared.result.setdefault("pass_attributes", found)
        self.script.logged.names = prepared.result.setdefault("logged", self.script.logged.names)
        prepared.finish()
        self.unsaved = Unsaved(prepared.unsaved)
        self.copies: Copies | None = None
        spec.counts_labels = self.counts = self.counts or prepared.counts or self.objective.may_skip
        self._connect_parameters(stored, trained, prepared.fired)
        self._declare(spec)
        if settings.compile and not settings.plan_only:
            self._compile()
        del initial
        self.empty_cache()  # the trainer allocates its arrays next
        if self.device.type == "cuda" and not settings.plan_only:
            self.parameters.make_room()
        trim_heap()
        return spec

    def _create_state(self, prepared: Preparation, flags: Trainability) -> State:
        """Returns the state that the trainer stores: what the trial passes have changed, and the
        flags that only later steps or hooks may change."""
        model, settings, hooks = self.model, self.settings, self.script.hooks
        if self.foresight.freezes and not settings.delayed:
            prepared.plan.exact.append(flags)
        if hooks.closed and hooks.has(*EPOCH, *UPDATE) and not settings.delayed:
            users_layers = list(filter(prepared.objects.is_users, model.modules()))
            self.switches = Switches(model, users_layers)
            prepared.plan.exact.append(self.switches)
        relaxed = settings.local_steps or settings.delayed
        return State(prepared.plan, self.device, relaxed_rule=settings.rule if relaxed else "")

    def _connect_parameters(
        self, stored: dict[nn.Parameter, str], trained: set[nn.Parameter], fired: list[nn.Parameter]
    ) -> None:
        """Orders the parameters as their gradients have arrived (`fired`), and hooks them."""
        parameters = self.parameters = Parameters(self.model, stored, trained, fired)
        self.gradients = Gradients(parameters.trainable, parameters.names, parameters.early)
        self.untrained = [
            each for each in self.model.parameters() if each.numel() and each not in trained
        ]

    def _compile(self) -> None:
        settings = self.settings
        # Reproducible mode needs the same kernels on any number of ranks.
        separate = (settings.overlap and settings.ranks > 1) or settings.reproducible
        compiled = compile_model(self.model, self.compute_loss, separate)
        if not self.objective.needs_graph:  # a compiled loss does not show its denominators
            self.compute_loss = compiled

    def _prepare_batch_norm(self) -> None:
        """Gives microbatches a minimum size if the model has batch norm, synchronises it if
        that is needed, and logs what its statistics cover."""
        layers = {each for each in self.model.modules() if isinstance(each, BATCH_NORMS)}
        if self.loader and layers:
            self.loader.least_samples = 2  # batch norm rejects a single value per channel
        layers.difference_update(*(each.modules() for each in self.always_evaluating.values()))
        plan = self.plan
        if layers and plan and synchronise_norm(layers, self.settings, plan):
            return
        if layers and plan and plan.microbatches > 1:
            size = -(-self.global_batch // plan.microbatches)
            remedies = ["use nn.SyncBatchNorm"] if plan.real_ranks > 1 else []
            if plan.microbatches > plan.real_ranks:
                remedies.append("raise batch.microbatch")
            text = (
                f"batch norm sees the {size} samples of a microbatch, not the global batch of "
                f"{self.global_batch}"
            )
            note(f"{text}; to cover that, {' and '.join(remedies)}")
            finding("statistics", "skipped", f"{text}, so it is not compared with a plain loop")

    def _select_parameters(
        self, task: abi.Task
    ) -> tuple[dict[nn.Parameter, str], set[nn.Parameter]]:
        """Returns the parameters that checkpoints store, with their names, and those that may get
        gradients. A resumed run can unfreeze any stored parameter."""
        stored, trained = {}, set()
        for name, each in self.model.named_parameters():
            reserved = (
                self.foresight.unfreezes and each.dtype in TRAINABLE_DTYPES and is_dense(each)
            )
            if (each.requires_grad and each.numel()) or reserved:
                stored[each] = stored_name(name)
                each.grad = None
                if task.is_frozen(ctypes.addressof(task), stored[each].encode()):
                    each.requires_grad_(False)
                else:
                    trained.add(each)
        if not any(each.requires_grad for each in stored):
            raise LockstepError(
                "the model has no trainable parameters", "check requires_grad and optimizer.rates"
            )
        if frozen := [
            name for each, name in stored.items() if each in trained and not each.requires_grad
        ]:
            note(
                f"{listing(frozen)} are frozen, but synchronised and saved, because the file may "
                "unfreeze them"
            )
        return stored, trained

    def _declare(self, spec: abi.Spec) -> None:
        """Fills in the parameters and buffers that the trainer must allocate."""
        parameters = self.parameters.declarations()
        if self.constants:
            parameters.append(
                abi.parameter(constants.FINGERPRINTS, [len(self.constants), 3], abi.FROZEN)
            )
        spec.parameters, spec.parameter_count = c_array(abi.Parameter, parameters)
        spec.buffers, spec.buffer_count = c_array(abi.Parameter, self.state.declarations())
        spec.reports_usage = True
        total = sum(each.numel() for each in self.model.parameters())
        stored = sum(each.numel() for each in self.parameters.all)
        spec.other_parameters = total - stored - 3 * len(self.constants)
        if stored < total:
            note(
                f"{stored:,} of {total:,} parameters require gradients; constant ones are neither "
                "sent nor saved"
            )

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
        if self.switches:
            self.switches.apply_modes()

    def eager_loss(self, batch: Batch, position: int) -> Loss:
        """Seeds the generators for this position, and returns the training loss with its graph."""
        self.seed(training=True, position=position)
        with self.computing(gradients=True):
            loss = self.compute_loss(batch.data)
            return batch.counted(Loss(loss.mean.float(), loss.labels))

    def _reject_unfrozen(self) -> None:
        """Raises if a parameter without room for a gradient has become trainable."""
        trained = set(self.parameters.trainable)
        named = self.model.named_parameters()
        if added := [
            name
            for name, each in named
            if each.requires_grad and each.numel() and each not in trained
        ]:
            message = (
                f"{listing(added)} became trainable after model() returned, which is not supported"
            )
            hint = (
                "start a new run in which model() returns it as trainable, and loss() freezes it "
                "at first"
            )
            raise LockstepError(message, hint)

    def _check_constants(self) -> None:
        """Raises or warns if something that checkpoints leave out has changed."""
        self.unsaved.check_all()
        if self.copies:
            self.copies.check()
        elif self.plan and self.plan.rank == 0:
            # This is the first pass, so the weights are loaded and the optimizer exists.
            self.copies = Copies(self.script, self.model)
        self._reject_unfrozen()
        unsaved = self.unsaved_flags
        if unsaved and not torch.equal(unsaved[0].get(), unsaved[1]):
            self.unsaved_flags = None
            problem = "requires_grad changed in training, but checkpoints leave it out"
            print(f"warning: {problem}; for an exact resume, set it in every step", file=sys.stderr)
        names = constants.changed(self.constants, self.fingerprints) if self.constants else []
        if not names:
            return
        if self.passes == 0:
            raise other_constants(names, "the checkpoint" if self.script.record else "rank 0")
        pattern = os.path.commonprefix(names) + "*" if len(names) > 1 else names[0]
        hint = (
            f'start a new run with model.torch.buffers: ["{pattern}=first"], or with train.ema '
            "for an average"
        )
        raise LockstepError(f"{listing(names)} seemed constant, but changed during training", hint)

    def _run_due_checks(self, evaluation_begins: bool) -> None:
        # This check reads the whole frozen model, so it runs ever more rarely.
        if evaluation_begins or self.passes in (0, 8, 128, 2048, 32768):
            self._check_constants()

    def forward(self, call: abi.Pass) -> None:
        training = call.mode != abi.EVALUATE
        self._run_due_checks(evaluation_begins=self.training and not training)
        self.passes += 1
        if training != self.training:
            self.set_training(training)
        self.mean = None
        if call.mode == abi.COUNT and not self.counts_in_pass:
            self._count(call)
            return
        self.parameters.load(call, None if training else self.evaluation_weights)
        if call.step != self.begun or not training:
            self.state.staged = None
            if call.mode == abi.TRAIN:
                self.begun = call.step
                self.objective.step_samples = (
                    self.loader.global_batch(call.step) if self.loader else 0
                )
                self.before_step(call)
        self.state.load(call.buffers)
        if call.mode == abi.TRAIN:
            self.parameters.mark_predicted()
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
        """Reports the number of labels in a microbatch, which stays in the loader for the next
        pass."""
        request = call.batch.contents
        data = None if self.loader is None else self.loader.peek(request_of(request))
        size = None if self.loader is None else self.loader.size(request_of(request))
        if self.counts_in_pass:
            batch = (
                self.batch(request) if data is None else self._prepare(copy.deepcopy(data), size)
            )
            self.report_loss(self.eager_loss(batch, request.position), call)
        elif (count := self.objective.inspect(data, size)) is not None:
            call.count[0] = count

    def _train(self, call: abi.Pass) -> None:
        """Runs the forward half of a training pass, and reports its loss and buffers to the
        trainer."""
        batch = self.batch(call.batch.contents)
        position = call.batch.contents.position
        self.trained_passes += 1
        if self.uploader is not None and self.tuning.notes:
            call.note(self.tuning.notes.pop())
        if self.kept is not None:
            # Reproducible mode starts new gradients for each microbatch, so `accumulate` does not
            # mark a new step.
            if self.kept_step != call.step:
                self.kept, self.kept_step = [], call.step
            self.kept.append((copy.deepcopy(batch), position))
        self.script.logged.begin_pass()
        loss = self.eager_loss(batch, position)
        if self.script.logged.watched:
            size = (
                None if self.loader is None else self.loader.size(request_of(call.batch.contents))
            )
            self.script.logged.end_pass(
                call.step, call.batch.contents.size if size is None else size
            )
        if any([each.requires_grad for each in self.untrained]):
            self._reject_unfrozen()  # before a step is taken without its gradient
        self.mean = self.report_loss(loss, call)
        if loss.labels == 0:
            self.mean = self.collectives.without_labels(loss.mean)
        self.parameters.check_bound()
        self.unsaved.check_written()
        self.state.report(call)
        self.keeps_gpu_seed = self.has_rnn_dropout

    @functools.cached_property
    def has_rnn_dropout(self) -> bool:
        """Whether cuDNN applies dropout in a recurrent layer, so that the GPU should not be
        reseeded.

        After each reseeding, cuDNN would initialise its dropout state again and wait for the GPU.
        """
        dropout = any(
            isinstance(each, nn.RNNBase) and each.dropout for each in self.model.modules()
        )
        return dropout and self.device.type == "cuda" and not self.settings.reproducible

    def backward(self, call: abi.Pass) -> None:
        mean, self.mean = self.mean, None
        reports = self.settings.overlap and self.settings.ranks > 1
        ready = functools.partial(call.ready, ctypes.addressof(call)) if reports else None
        targets = self.parameters.gradient_views(call)
        backward = Backward(
            targets, accumulate=bool(call.accumulate), ready=ready, used=[False] * len(targets)
        )
        with self.collectives.active():
            self.gradients.run(mean, self.scalar_at(call.scale), backward)
        self.parameters.reject_edits(self.settings.rule)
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
