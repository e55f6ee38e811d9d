"""lockstep.allgather() and the other collectives inside the passes of `lockstep train`.

All ranks call a barrier at the end of describe(). From the first collective in a training pass on,
each training callback ends with one too, so that a rank that fails or skips a collective cannot
leave the others waiting.
"""

from __future__ import annotations

import contextlib
import math
import os
from collections.abc import Iterator

import torch
from torch import nn

from .._base import abi
from .._base.batch_norm import TAG
from .._base.job import job as current_job
from .._base.library import UNFIT, LockstepError
from .._base.messages import as_error, note, warn
from .autograd import nodes_of
from .command_job import CommandJob, Mode, read_place
from .settings import Settings
from .task import Plan


def _command() -> CommandJob:
    job = current_job()
    assert isinstance(job, CommandJob)
    return job


def _trains(settings: Settings, plan: Plan | None) -> bool:
    return plan is not None and settings.training and not settings.plan_only


@contextlib.contextmanager
def describing(settings: Settings, plan: Plan | None) -> Iterator[None]:
    """Lets the ranks communicate during describe(), which builds the model and runs the trial
    passes.

    It is collective in training.
    """
    job = _command()
    if not _trains(settings, plan):
        job.mode = Mode.ALONE  # also afterwards, for predictions
        yield
        return
    guessed = job.place
    job.place = read_place()
    job.settings = {"run.deadline_s": settings.deadline_s, "transport.name": settings.transport}
    job.mode = Mode.APART
    try:
        if job.consulted and guessed[:2] != job.place[:2]:
            message = (
                f"before MPI started, this rank was reported as {guessed.rank} of {guessed.size}, "
                "which is wrong"
            )
            raise LockstepError(
                message, "with this launcher, call rank() and size() only in model() or later"
            )
        with job.running(Mode.TOGETHER):
            yield
        if job.place.size > 1:
            job.barrier("the end of the trial passes")
    except BaseException as error:
        job.in_step = False
        if job.place.size > 1:
            job.report(as_error(error))
        raise
    finally:
        if not job.in_step:
            job.disconnect()


@contextlib.contextmanager
def callback(call: abi.Pass) -> Iterator[None]:
    """Wraps each callback after describe(), and reports its error to the other ranks.

    Only code within PassCollectives.active() can communicate.
    """
    job = _command()
    training = call.mode != abi.EVALUATE
    try:
        with job.running(Mode.ALONE):
            yield
        if training and job.in_step:
            if not 0 <= call.count[0] < math.inf:
                # The trainer would notice an invalid count too late to release the other ranks.
                hint = "return the number of labels, which is 0 or more"
                raise LockstepError(f"the loss has the count {call.count[0]}", hint)
            job.barrier("the end of the forward or backward pass")
    except BaseException as raised:
        # After a hardware fault the trainer does not finish the step, and notifies the other ranks
        # itself.
        if training and job.in_step:
            error = as_error(raised)
            if error.status != UNFIT:
                job.report(error)
        raise


def alone() -> contextlib.AbstractContextManager[None]:
    """Returns a context for a request that calls the user's code on only some ranks."""
    return _command().running(Mode.ALONE)


def obstacle_to_collectives(settings: Settings, plan: Plan) -> tuple[str, str] | None:
    """Returns why the ranks do not run their passes together, with the remedy, or None if they
    do."""
    if settings.local_steps or settings.delayed:
        return f"sync.name is '{settings.rule}'", "set sync.name to bulk"
    if settings.balanced:
        return "batch.balance moves microbatches between ranks", "set batch.balance to false"
    if plan.has_empty_microbatches:
        reason = "a shard is so small that some steps have none of its samples"
        return reason, "raise batch.global or batch.microbatch, or give that host more samples"
    if plan.microbatches % plan.ranks:
        hint = (
            f"make batch.global a multiple of {plan.ranks} x batch.microbatch, or set "
            "batch.per_rank instead"
        )
        return (
            f"{plan.ranks} ranks cannot share {plan.microbatches} microbatches per step equally",
            hint,
        )
    return None


def _without_nan(gradients: tuple[torch.Tensor | None, ...]) -> tuple[torch.Tensor | None, ...]:
    return tuple(
        None if each is None else each.nan_to_num(0, math.inf, -math.inf) for each in gradients
    )


class PassCollectives:
    """Lets the training passes communicate. Create it within describing(), once the model is
    built."""

    def __init__(
        self, model: nn.Module, settings: Settings, plan: Plan | None, global_batch: int
    ) -> None:
        self.global_batch = global_batch
        # This becomes True once a training pass calls a collective, other than for SyncBatchNorm.
        self.used = False
        self.settings = settings
        self.plan = plan if _trains(settings, plan) else None
        self.job = _command()
        self.job.mode = Mode.ALONE
        self.job.before_collective = self.expect_use
        if self.plan and any(isinstance(each, nn.SyncBatchNorm) for each in model.modules()):
            # An obstacle is not an error yet, because the layers may stay in evaluation mode.
            if not obstacle_to_collectives(settings, self.plan):
                self._keep_in_step()

    def expect_use(self, tag: bytes = b"") -> None:
        """Raises unless the ranks can communicate in a training pass, and logs what a collective
        covers.

        It runs before each such collective. A restart that skips the trial passes calls it
        directly.
        """
        for_norm = tag == TAG.encode()
        plan = self.plan
        if plan is None or self.used:
            self.used = self.used or not for_norm
            return
        what = TAG if for_norm else "a collective in the training pass"
        obstacle = obstacle_to_collectives(self.settings, plan)
        if plan.ranks > 1 and obstacle:
            raise LockstepError(
                f"{what} needs all ranks to run each pass together, but {obstacle[0]}", obstacle[1]
            )
        self.used = not for_norm
        self._keep_in_step()
        if self.used and self.settings.evaluates:
            note(
                "in evaluation, collectives cover only one microbatch, so the evaluation loss may "
                "depend on its size: choose the best checkpoint by a metric of the whole split "
                "(eval.best)"
            )
        if plan.microbatches > plan.real_ranks:
            concurrent = plan.real_ranks * self.global_batch // plan.microbatches
            (note if for_norm else warn)(
                f"with gradient accumulation, {what} covers only the {concurrent} samples of the "
                f"concurrent microbatches, not the global batch of {self.global_batch}; raise "
                "batch.microbatch to cover more"
            )

    def _keep_in_step(self) -> None:
        """Makes every training callback end with a barrier from here on."""
        if self.job.place.size > 1 and not self.job.in_step:
            self.job.in_step = True
            # NCCL allows this communicator to run during the all-reduce of the gradients only with
            # this variable.
            os.environ.setdefault("NCCL_LAUNCH_ORDER_IMPLICIT", "1")

    def active(self) -> contextlib.AbstractContextManager[None]:
        """Returns the context for the forward or backward half of a training pass, which all ranks
        run."""
        return self.job.running(Mode.TRAINING if self.plan else Mode.ALONE)

    def between_passes(self) -> contextlib.AbstractContextManager[None]:
        """Returns the context for collectives that every rank calls once, whatever its
        microbatches."""
        return self.job.running(Mode.TOGETHER)

    def in_hooks(self) -> contextlib.AbstractContextManager[None]:
        """Returns the context for the hooks after a step. They can communicate only under sync.name
        bulk."""
        return self.job.running(Mode.TOGETHER if self.settings.rule == "bulk" else Mode.ALONE)

    def without_labels(self, loss: torch.Tensor) -> torch.Tensor:
        """Returns the tensor to differentiate for a microbatch whose loss does not count and may be
        NaN.

        The losses of other ranks may depend on this rank's activations, so it has to take part in
        the backward pass.
        """
        if not self.job.in_step:
            return torch.zeros_like(loss)
        for node in nodes_of(loss):
            node.register_prehook(_without_nan)
        with torch.enable_grad():
            return loss * 0

    def release(self) -> None:
        """Closes the connection. It is called once, after the last pass or after an error."""
        self.job.in_step = False
        self.job.disconnect()
