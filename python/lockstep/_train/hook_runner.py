"""Calls the hooks of a LightningModule between epochs and after training, and watches what all
hooks do.

A hook may act only in a later step, which no trial call shows. The guards therefore run in ever
rarer steps, and in each evaluation. They end the run with an error instead of a wrong result.
"""

from __future__ import annotations

import contextlib
import math
import socket
from collections.abc import Iterator
from pathlib import Path

import torch

from .._base import abi
from .._base.kept.code import replacing
from .._base.library import LockstepError
from .._base.messages import note, warn_at_once
from .checks.hook_check import calls, keeping_metrics, watching_data
from .data.edits import DIRECTORY
from .command_job import Mode
from .own_optimizer import OwnOptimizer
from .recipe.lightning_hooks import (
    END,
    EPOCH,
    PASS,
    UPDATE,
    VALIDATION,
    WITH_OPTIMIZER,
    overrides,
    reads_argument,
)
from .replica import Replica
from .state.unsaved import checksum
from .state.weights import FINAL_CHANGES


def is_guarded(step: int) -> bool:
    """Returns whether the guards run in this step, which they do in step 0 and at powers of two."""
    return step & (step - 1) == 0


class HookRunner:
    """Calls and guards the hooks. Create it after the optimizer.

    The hooks around the optimizer's step are called only if the file has its own optimizer.
    """

    def __init__(self, replica: Replica, optimizer: OwnOptimizer | None) -> None:
        assert replica.plan
        self.replica, self.optimizer, self.plan = replica, optimizer, replica.plan
        self.script, self.check = replica.script, replica.hook_check
        hooks = self.hooks = replica.script.hooks
        self.trainer = hooks.adapter.trainer
        self.together = replica.settings.rule == "bulk"
        uncalled = [name for name in WITH_OPTIMIZER if not optimizer and hooks.called.pop(name, [])]
        owners = *self.trainer.callbacks, hooks.adapter.model
        with replica.collectives.job.running(Mode.ALONE):
            self.check.check_uncalled(
                [(each, name) for each in owners for name in uncalled if overrides(each, name)]
            )
        self._watch_logged_values()
        if hooks.has("on_validation_epoch_end"):
            note(
                "on_validation_epoch_end() sees the whole split as one batch, so a mean over "
                "batches may differ from the Trainer's"
            )
        self.guarded: dict[str, int] = {}  # the last step in which each hook was guarded
        # True if the ranks agreed on the loss before any hook had run; None until that is tested.
        self.compares: bool | None = None
        # Closing this restores the torchmetrics objects of training after an evaluation.
        self.training_metrics = contextlib.ExitStack()
        self.reported = -1
        self.awaits_edits = self.together and self.plan.ranks > 1 and hooks.has(*EPOCH)
        replica.before_step, replica.before_evaluation = self.before_step, self._before_evaluation
        if hooks.closed:
            hooks.guard = self._guard

    def _watch_logged_values(self) -> None:
        """Averages the logged values over all ranks if a hook may read them.

        This costs a small all-reduce per step.
        """
        at_batch_end = self.hooks.called.get("on_train_batch_end", ())
        with_loss = self.hooks.has("optimizer_step") or any(
            reads_argument(each, 0) for each in at_batch_end
        )
        reads_logged_values = with_loss or self.hooks.has(*END)
        if self.optimizer and self.together and self.hooks.closed and reads_logged_values:
            self.script.logged.watch_all(with_loss)
        if self.plan.microbatches > 1 and any(reads_argument(each, 1) for each in at_batch_end):
            note(
                "on_train_batch_end() gets the loss of the global batch, but only the last "
                "microbatch of its rank"
            )

    @contextlib.contextmanager
    def _guard(self, name: str) -> Iterator[None]:
        """Raises if the hook `name` changes, inside the block, something that Lockstep cannot
        follow."""
        step, hooks = self.script.task.step, self.hooks
        due = name in VALIDATION or (
            is_guarded(step) and name in (*PASS, *UPDATE, "before the gradients")
        )
        if not due or self.guarded.get(name) == step:
            yield
            return
        self.guarded[name] = step
        if name == "before the gradients":
            before = list(map(checksum, self.replica.parameters.trainable))
            yield
            if before != list(map(checksum, self.replica.parameters.trainable)):
                names = calls(list(filter(hooks.has, ("on_before_zero_grad", "optimizer_step"))))
                raise hooks.rejection(
                    f"{names} changes the weights before their gradients are computed"
                )
            return
        signature = self.trainer.signature()
        with watching_data(self.replica, f"{name}()"):
            yield
        if name in VALIDATION and signature != self.trainer.signature():
            raise hooks.rejection(
                f"{name}() changes the optimizer or a scheduler, which is not supported during "
                "validation"
            )

    def before_step(self, call: abi.Pass) -> None:
        """Calls the hooks between epochs, and raises if hooks have made the ranks differ.

        It is collective in the steps in which the ranks are compared.
        """
        hooks, step = self.hooks, call.step
        if not hooks.has(*PASS, *UPDATE, *EPOCH):
            return
        self.training_metrics.close()
        if self.awaits_edits:
            self._require_equal_edits(step)
        between_epochs = hooks.has(*EPOCH) and step % self.script.task.steps_per_epoch == 0
        if self.optimizer and (between_epochs or hooks.has("on_train_batch_start")):
            self.optimizer.remember_state()  # a resume repeats these hooks
        compares = self._is_comparison_due(call, between_epochs)
        try:
            if between_epochs:
                self._between_epochs(call)
        except BaseException:
            if compares:
                self._gather(None)  # the other ranks wait for this rank in the comparison
            raise
        if compares and not self._ranks_agree(call):
            names = calls(list(filter(hooks.has, (*UPDATE, "on_train_epoch_end"))))
            raise hooks.rejection(
                f"after {names}, the ranks train differently: a hook uses the data of its own rank"
            )

    def _require_equal_edits(self, step: int) -> None:
        """Collective. Raises if a host has resumed without the stored edits of the datasets. They
        are pickles, so they are not sent between hosts."""
        loader, self.awaits_edits = self.replica.loader, False
        if step and loader:
            found = self._gather((len(loader.edits.all.values), socket.gethostname()))
            if min(found)[0] < max(found)[0]:
                raise LockstepError(
                    f"{min(found)[1]} lacks the changes that hooks have made to the datasets",
                    f"copy {DIRECTORY} in the run directory from {max(found)[1]} to that host",
                )

    def _is_comparison_due(self, call: abi.Pass, between_epochs: bool) -> bool:
        """Returns whether to check in this step that the hooks have kept the ranks equal.

        The first call is collective. It tests whether the ranks agree before any hook has run,
        because otherwise a later difference would prove nothing.
        """
        hooks, step = self.hooks, call.step
        has_equal_replicas = self.together and self.plan.ranks > 1
        may_differ = (
            hooks.closed and has_equal_replicas and hooks.has(*UPDATE, "on_train_epoch_end")
        )
        if may_differ and self.compares is None:
            self.compares = self._ranks_agree(call)
        return bool(self.compares) and step > 0 and (between_epochs or is_guarded(step))

    def _gather(self, value: tuple[float, str] | None) -> list[tuple[float, str]]:
        """Collective. Returns the values of all ranks, without those that are None."""
        with self.replica.collectives.between_passes():
            return [each for each in self.replica.collectives.job.allgather_object(value) if each]

    def _ranks_agree(self, call: abi.Pass) -> bool:
        """Collective. Returns whether all ranks have the same test loss and optimizer settings."""
        self.replica.state.load(call.buffers)
        (loss, signature), *others = self._gather((self.check.loss(), self.trainer.signature()))
        return not any(self.check.differ(loss, each[0]) or signature != each[1] for each in others)

    def _between_epochs(self, call: abi.Pass) -> None:
        """Calls on_train_epoch_end() and on_train_epoch_start() before the first step of an epoch.

        The end of the previous epoch is delayed until here, because Lightning calls it after
        validation.
        """
        replica, loader, step = self.replica, self.replica.loader, call.step
        hook = " or ".join(name + "()" for name in EPOCH if self.hooks.has(name))
        data = loader.following_edits(hook, step, replica.model, True) if loader else None
        with (
            data or contextlib.nullcontext(),
            replica.state.editing(replica.settings.delayed, stage=True),
        ):
            with replica.parameters.masters():
                if step > 0:
                    self._call_after(step, "on_train_epoch_end")
                replica.reseed("epoch", step)
                self.hooks.call("on_train_epoch_start")
            replica.model.training = True
            if replica.switches:
                replica.switches.capture_modes()
        replica.parameters.load(call)
        if loader and loader.edits.all.values and replica.counts and replica.settings.reproducible:
            problem = (
                f"{hook} changes the dataset after the labels of the epoch's first step are counted"
            )
            warn_at_once(f"{problem}: if it changes their number, turn off train.reproducible")

    def _call_after(self, step: int, name: str, *arguments: str) -> None:
        """Calls a hook that follows `step` completed steps, with the same seed on all ranks."""
        if not self.hooks.has(name):
            return
        self.replica.reseed(name, step)
        try:
            with (
                self.replica.collectives.in_hooks(),
                self.trainer.after(step, name != "on_train_epoch_end"),
            ):
                self.hooks.call(name, *arguments)
        except Exception as error:
            if self.replica.trained_passes or isinstance(error, LockstepError):
                raise
            # Right after a resume, the hook lacks the outputs that the steps have collected for it,
            # because checkpoints do not hold them.
            warn_at_once(
                f"{name}() is incomplete for the epoch before the resume, because it raised "
                f"{error!r}"
            )

    def _before_evaluation(self) -> None:
        """Saves the model's torchmetrics objects, because an evaluation resets them before the
        hooks at the end of the epoch can read them."""
        if self.hooks.has(*END):
            self.training_metrics.close()
            self.training_metrics = keeping_metrics(self.replica.model)

    def evaluated(self, step: int, values: list[tuple[str, float | None]]) -> None:
        """Stores the results of an evaluation, and lets the validation hooks print them on rank
        0."""
        self.script.logged.evaluation = {
            name: math.nan if value is None else value for name, value in values
        }
        replica = self.replica
        has_new_results = bool(values) and self.reported != step
        has_just_evaluated = replica.passes > 0 and not replica.training
        if has_new_results and has_just_evaluated and self.plan.rank == 0:
            with (
                replica.collectives.job.running(Mode.ALONE),
                replica.on_stream(replica.stream),
                replica.evaluating(0),
            ):
                self.hooks.adapter.report()
        self.reported = step

    def finish(self, step: int, values: list[tuple[str, float | None]]) -> None:
        """Collective. Calls the hooks at the end of training.

        The last checkpoint is already written, so the tensors that they change go to a separate
        file.
        """
        self.evaluated(step, values)
        replica, model = self.replica, self.replica.model
        if not self.hooks.has(*END):
            return
        self.script.task.step = step
        self.training_metrics.close()
        replica.empty_cache()  # waits for the trainer's stream
        with torch.no_grad():
            replica.parameters.detach()
            if replica.training:
                replica.state.load()
        replica.set_training(True)
        if self.optimizer:
            self.optimizer.advance(step)  # as Lightning does after the last step
        before = self._checksums()
        for name in END:
            arguments = ["fit"] if name == "teardown" else []
            self._call_after(step, name, *arguments)
        after, state = self._checksums(), model.state_dict()
        if before.keys() != after.keys():
            raise self.hooks.rejection(
                "a hook at the end of training replaces a part of the model, which is not saved"
            )
        if self.script.keeper:
            path = Path(self.script.keeper[1], FINAL_CHANGES)
            path.unlink(missing_ok=True)
            changed = {name: state[name].cpu() for name in after if after[name] != before[name]}
            if changed:
                with replacing(path) as partial:
                    torch.save({"step": step, "tensors": changed}, partial)

    def _checksums(self) -> dict[str, object]:
        """Returns a checksum of each tensor of the model, only on the rank that writes the run's
        files."""
        state = self.replica.model.state_dict() if self.script.keeper else {}
        return {
            name: checksum(each) for name, each in state.items() if isinstance(each, torch.Tensor)
        }
