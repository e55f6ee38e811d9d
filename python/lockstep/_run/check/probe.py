"""Observes a script in one rank of a trial: journals its state at each step, and sends it the stop
signal.

The record of a step has the state before the update, the forward passes since the previous update,
and the result.
"""

from __future__ import annotations

import atexit
import collections
import functools
import gc
import json
import os
import pickle
import random
import signal
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import torch
import torch.distributed as dist
from torch import nn
from torch.optim import Optimizer

from ..._base import job
from ..._base.search import parameters_in
from ..._base.nested import tensors_in
from ..._base.patching import wrapped
from ..._base.swallowed import swallowed
from ..._base.torch_private import uncompiled, watch_cudnn_benchmark
from ..._base.user_code import is_script_thread
from ..frameworks import how_to_save
from ..observers import Observer
from ..restart import record
from ..script import Ended
from . import confinement, journal, variables
from .allocation import job_variables
from .journal import Journal, Record
from .saves import declared_saves, saves_among
from .state import State, buffers, combined, digest, random_state

PLAN_VARIABLE = "LOCKSTEP_CHECK_PLAN"
KEPT_PASSES = 64  # only the last forward passes of a step are recorded
# A script is ended after this many backward passes without a step. Gradient accumulation needs far
# fewer.
MOST_BACKWARD_PASSES = 1024
AGREEMENT_S = 10  # a timeout; the ranks normally agree on a stop within a second


class Plan(NamedTuple):
    """When the probe sends the stop signal, and when it searches the script's variables. By
    default, it does neither."""

    signal_at: int = 0  # the step in which the signal is sent
    # If this is set, the signal follows the first checkpoint, or this many seconds of training.
    await_save_s: float = 0
    observed: Sequence[int] = ()  # the steps before which the variables are searched


class Probe(Observer):
    """Journals what the script does in one rank. The launcher calls it before and after each
    step."""

    @staticmethod
    def if_checked() -> Probe | None:
        """Returns a probe if `lockstep check` has started this process, and otherwise None."""
        plan = os.environ.pop(PLAN_VARIABLE, None)
        return Probe(Plan(*json.loads(plan))) if plan else None

    def __init__(self, plan: Plan) -> None:
        self.plan = plan
        self.directory = Path(os.environ[confinement.DIRECTORY_VARIABLE])
        self.process = os.getpid()
        self.state: State | None = None
        self.record: Record = {}
        self.passes: collections.deque[Record] = collections.deque(maxlen=KEPT_PASSES)
        self.in_forward = False
        self.in_backward = False
        self.backward_passes = 0  # counted only until the first step
        self.restored: set[str] = set()  # the parts of the state loaded before the first step
        self.began = 0.0  # the time of the first step, or 0 until then
        self.signalled = False

    def install(self, name: str, rank: int, is_stopping: Callable[[], bool]) -> None:
        """Patches PyTorch to observe the script, and makes the process look like a rank of job
        `name`.

        `is_stopping` returns whether the ranks have agreed on a stop.
        """
        # These variables are set only after MPI has started, because MPI would look for Slurm.
        os.environ.update(job_variables(name, rank))
        self.is_stopping = is_stopping
        self.journal = Journal(self.directory / f"journal-{rank}")
        confinement.journal_to(self.journal.path)
        # With cudnn.benchmark on, each launch could choose other kernels, which round differently.
        watch_cudnn_benchmark(lambda _: None)
        self._watch_forward_passes()
        backward = wrapped(torch.autograd.backward, self._backward)
        vars(torch.autograd)["backward"] = uncompiled(backward)
        vars(torch)["load"] = vars(torch.serialization)["load"] = wrapped(torch.load, self._load)
        setters = [(torch, "set_rng_state"), (torch.random, "set_rng_state"), (random, "setstate")]
        setters += [(torch.cuda, "set_rng_state"), (torch.cuda, "set_rng_state_all")]
        if "numpy" in sys.modules:
            setters.append((sys.modules["numpy"].random, "set_state"))
        for module, setter in setters:
            self._watch_restore(module, setter, module.__name__.replace("torch.random", "torch"))
        # Accelerate loads an optimizer's own, empty state to move it to the device.
        self._watch_restore(
            Optimizer, "load_state_dict", "optimizer", lambda optimizer, *_: bool(optimizer.state)
        )
        self._watch_restore(nn.Module, "load_state_dict", "weights")
        atexit.register(self._record_end)
        gc.freeze()  # this limits the search in State to objects that the script creates

    def _event(self, **fields: object) -> None:
        journal.append(self.journal.path, journal.EVENT, fields)

    def _watch_restore(
        self, owner: object, name: str, part: str, counts: Callable[..., bool] = lambda *_: True
    ) -> None:
        """Wraps the function `name` of `owner`, so that a call before training journals `part` as
        restored.

        `counts` gets the positional arguments after the call, and returns whether that call counts.
        """

        def restore(original: Any, /, *arguments: Any, **options: Any) -> Any:
            result = original(*arguments, **options)
            is_starting = not self.in_forward and not self.began and os.getpid() == self.process
            if is_starting and counts(*arguments):
                self.restored.add(part)
                self._event(restored=sorted(self.restored))
            return result

        setattr(owner, name, wrapped(getattr(owner, name), restore))

    def _load(self, load: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        """Calls torch.load(), and journals whether a failed call has passed weights_only=True.

        The hint depends on that, because no environment variable overrides the explicit argument.
        """
        try:
            return load(*arguments, **options)
        except pickle.UnpicklingError:
            self._event(passes_weights_only=options.get("weights_only") is True)
            raise

    def _watch_forward_passes(self) -> None:
        """Wraps Module.__call__() to record each outermost forward pass.

        A global forward hook would not do, because it does not get the keyword arguments.
        """
        call = nn.Module.__call__
        # uncompiled() sets attributes on its argument, which a bound method does not allow.
        record_pass = uncompiled(functools.partial(self._record_pass))
        end_pass = uncompiled(functools.partial(self._end_pass))

        @functools.wraps(call)
        def record_and_call(module: nn.Module, /, *arguments: Any, **options: Any) -> Any:
            if self.in_forward or not record_pass(module, (arguments, options)):
                return call(module, *arguments, **options)
            self.in_forward = True
            try:
                return call(module, *arguments, **options)
            finally:
                self.in_forward = False
                end_pass()

        nn.Module.__call__ = record_and_call  # type: ignore[method-assign]

    def _backward(self, backward: Callable[..., None], *arguments: Any, **options: Any) -> None:
        """Calls backward(), or ends a script that trains without a torch.optim optimizer.

        Such a script makes no step that the probe sees, so it would never get the stop signal.
        """
        # Activation checkpointing nests backward passes, and only the outermost one counts.
        if self.began or self.in_backward or os.getpid() != self.process:
            return backward(*arguments, **options)
        if self.backward_passes == MOST_BACKWARD_PASSES:
            self._event(passes_without_step=self.backward_passes)
            raise Ended
        self.backward_passes += 1
        self.in_backward = True
        try:
            backward(*arguments, **options)
        finally:
            self.in_backward = False

    def _record_pass(self, module: nn.Module, inputs: object) -> bool:
        """Records the batch, the random state and the buffers at the start of a forward pass.

        Returns False, and records nothing, for a call of a transform, of a loss or in an
        evaluation.
        """
        if os.getpid() != self.process or not is_script_thread() or not torch.is_grad_enabled():
            return False
        if not any(each.requires_grad for each in parameters_in(module).values()):
            return False
        data = []
        with swallowed():
            data = [digest(each) for each in tensors_in(inputs) if each.grad_fn is None]
        # If all inputs are computed tensors, the call is a later part of the model or a
        # recomputation.
        if data:
            self.passes.append(
                dict(batch=combined(data), random=random_state(), buffers=buffers(module))
            )
        return True

    def _end_pass(self) -> None:
        if self.passes:
            self.passes[-1]["random_after"] = random_state()

    def before_step(self, completed: int, optimizer: Optimizer) -> None:
        """Records the state before an optimizer step, and sends the stop signal if it is due."""
        if self.state is None:
            self.state = State()
            self.began = time.monotonic()
            self._event(
                distributed=dist.is_initialized() or job.current() is not None,
                how_to_save=how_to_save(),
                idle_scaler=any(not each.is_enabled() for each in self.state.scalers),
            )
        self.record = dict(self.state.snapshot(), random=random_state())
        if completed + 1 in self.plan.observed:
            with swallowed(RuntimeError):  # another thread may change a container
                self.record["variables"] = variables.observe(self.state)
        if not self.signalled and self._is_due(completed):
            self._signal(completed + 1)

    def _is_due(self, completed: int) -> bool:
        """Returns whether the plan calls for the stop signal after `completed` steps."""
        if not self.plan.await_save_s:
            return completed + 1 == self.plan.signal_at
        return self._has_saved() or time.monotonic() - self.began > self.plan.await_save_s

    def _has_saved(self) -> bool:
        """Returns whether the script has saved since the previous call."""
        seen = len(self.journal.accesses)
        accesses = self.journal.update().accesses[seen:]
        recorded = record.Record.read(self.directory / "trial/run")
        return bool(declared_saves(recorded) or saves_among(accesses, lambda path: path, recorded))

    def _signal(self, step: int) -> None:
        """Sends the stop signal to this process, and waits until the ranks have agreed on the stop.

        Waiting makes the script stop at the same step however fast it is.
        """
        self.signalled = True
        self._event(signal_at=step)
        deadline = time.monotonic() + AGREEMENT_S
        os.kill(self.process, signal.SIGUSR1)
        while not self.is_stopping() and time.monotonic() < deadline:
            time.sleep(0.01)

    def after_step(self, step: int, optimizer: Optimizer) -> None:
        """Completes the step's record with its passes, gradients and new weights, and journals
        it."""
        assert self.state is not None
        gradients, norm = self.state.gradients()
        result = combined(sorted(self.state.weights().items()))
        if self.in_forward:  # Lightning's manual optimization under DDP steps within forward()
            self._end_pass()
        self.record.update(passes=list(self.passes), gradients=gradients, norm=norm, result=result)
        self.record.update(random_after=random_state(), time=time.monotonic())
        self.passes.clear()
        if self.signalled or self.is_stopping():
            self._event(after_last_step=self.state.snapshot())
        journal.append(self.journal.path, journal.STEP, self.record)

    def _record_end(self) -> None:
        if dist.is_initialized():  # the script may have failed before its first step
            self._event(distributed=True)
        if self.state is not None and os.getpid() == self.process:
            self._event(at_exit=self.state.snapshot())
