"""Times the calls in which the training thread waits for other ranks, and Python's full garbage
collections.

DistributedDataParallel waits in C++, in a callback at the end of the backward pass. A callback that
was queued before it marks the start of that wait.
"""

from __future__ import annotations

import functools
import gc
import weakref
from collections.abc import Callable
from threading import get_ident
from typing import Any

import torch
import torch.distributed as dist
from torch.nn.parallel import DistributedDataParallel

from ..._base import torch_private
from ..._base.exchange import Exchange
from ..._base.group import Group
from ..._base.relaxed.barrier import OptionalBarrier
from .. import patches
from ..calls.call import MESSAGES, Call
from ..calls.callers import direct_caller
from ..calls.channel import Channel
from ..calls.entry import CallObserver, Entrance
from ..distributed import ddp
from ..distributed.work import GpuWork, Work
from ..distributed.worker import Worker
from ..supervision.gpu_position import GpuPosition
from .timeline import BACKWARD, FORWARD, GARBAGE, OPTIMIZER, OWN_WAIT, WAIT, Timeline, failsafe

OLDEST_GENERATION = 2


class Waits:
    """Charges these calls to WAIT or GARBAGE, in whichever phase they occur."""

    def __init__(
        self,
        timeline: Timeline,
        models: list[weakref.ref[DistributedDataParallel]],
        ranks: int,
        gpu: GpuPosition,
        entrance: Entrance,
    ) -> None:
        self.gpu, self.entrance = gpu, entrance
        # DDP's process group, and its count of collectives before this backward pass.
        self.reducing: tuple[Any, int | None] = None, None
        self.timeline = timeline
        self.models = models
        self.ranks = ranks
        self.seen = False  # a wait has occurred
        self.seen_gradients = False  # a wait for the gradients' all-reduce has occurred
        self.reductions = 0  # backward passes that have all-reduced gradients
        self.before_garbage: int | None = None  # the activity that a collection interrupted

    def watch_comm_hooks(self) -> None:
        """Times the DDP communication hooks that the script will register, as waits."""
        register = getattr(dist, torch_private.REGISTER_COMM_HOOK, None)
        if register is None or self.ranks == 1:
            return

        def register_timed(reducer: object, state: object, hook: Callable[..., Any]) -> None:
            register(
                reducer,
                state,
                self._timed(lambda state, bucket: hook(state, bucket), of_gradients=True),
            )

        patches.assign(f"torch.distributed.{torch_private.REGISTER_COMM_HOOK}", register_timed)

    def install(self) -> None:
        """Wraps the calls that wait for other ranks, and starts timing garbage collections."""
        gc.callbacks.append(self._on_garbage)
        if self.ranks == 1:
            return
        for name in *patches.WAITS, patches.BROADCAST_BUFFERS:
            patches.install(name, self._timed)
        if self.timeline.stream is not None:
            self.entrance.observe(CallObserver(self._time_call, "the waits in collectives"))
        else:  # Gloo's calls wait only in Work.wait(), and are spared the observer's cost
            Worker.submit = self._timed(Worker.submit)  # type: ignore[method-assign]
            Channel.execute = self._timed(Channel.execute)  # type: ignore[method-assign]
        if self.gpu.stream is not None:
            self.entrance.observe(CallObserver(self._mark_call, "the position of the GPU"))
        Work.wait = self._timed(Work.wait)  # type: ignore[method-assign]
        GpuWork.wait = self._timed(GpuWork.wait)  # type: ignore[method-assign]
        Group.attempt = self._timed(Group.attempt)  # type: ignore[method-assign]
        OptionalBarrier.wait = self._timed(OptionalBarrier.wait)  # type: ignore[method-assign]
        Exchange.finish = self._timed(Exchange.finish, of_gradients=True)  # type: ignore[method-assign]

    def _timed(self, function: Callable[..., Any], of_gradients: bool = False) -> Any:
        """Returns a wrapper that charges the function's time to WAIT or OWN_WAIT."""

        @functools.wraps(function)
        def timed(owner: Any, /, *arguments: Any, **keywords: Any) -> Any:
            outer = self._begin_wait(of_gradients)
            try:
                return function(owner, *arguments, **keywords)
            finally:
                if outer is not None:
                    self.timeline.switch(outer)

        return torch_private.as_override(timed)

    def _begin_wait(self, of_gradients: bool) -> int | None:
        """Returns the activity that a wait interrupts, or None if it does not count."""
        timeline = self.timeline
        # The backward pass of a GPU has its own thread.
        is_training = get_ident() == timeline.thread or (
            of_gradients and timeline.activity == BACKWARD
        )
        if not is_training or timeline.activity in (WAIT, OWN_WAIT):
            return None
        self.seen = True
        self.seen_gradients |= of_gradients
        in_step = of_gradients or timeline.activity in (FORWARD, BACKWARD, OPTIMIZER)
        return timeline.switch(WAIT if in_step else OWN_WAIT)

    def _time_call(self, call: Call) -> Callable[[], object] | None:
        """Times a synchronous collective, which NCCL runs on the caller's stream. The others wait
        in Work.wait()."""
        outer = None if call.is_async else self._begin_wait(of_gradients=False)
        return None if outer is None else functools.partial(self.timeline.switch, outer)

    def _mark_call(self, call: Call) -> None:
        """Records the GPU's position before a collective. _mark() does so for DDP's reducer."""
        if call.collective not in MESSAGES and direct_caller() is not None:
            self.gpu.mark(call.group, self.gpu.count(call.group), call.signature.name)

    def watch_backward(self, root: Any) -> Any:
        """Arranges to time DDP's wait at the end of this backward pass.

        Returns a hook to remove after the pass, or None.
        """
        if self.ranks == 1 or not (isinstance(root, torch.Tensor) and root.requires_grad):
            return None
        for model in ddp.alive(self.models):
            if model.require_forward_param_sync:
                # DDP clears this flag under no_sync(), when it reduces no gradients.
                self.reductions += 1
                self.reducing = model.process_group, self.gpu.count(model.process_group)
                if torch_private.compiles_backward():
                    return None
                return root.register_hook(self._queue_mark)
        return None

    @failsafe
    def _queue_mark(self, gradient: object) -> None:
        torch_private.after_backward(self._mark)

    def _mark(self) -> None:
        """Begins the wait for the gradients. Autograd calls it just before DDP waits."""
        self.seen = self.seen_gradients = True
        self.timeline.switch(WAIT)
        # A remaining reference would keep a destroyed process group alive.
        reducing, self.reducing = self.reducing, (None, None)
        self.gpu.mark(*reducing, "allreduce")

    def _on_garbage(self, phase: str, info: dict[str, int]) -> None:
        if info["generation"] == OLDEST_GENERATION and get_ident() == self.timeline.thread:
            self._time_garbage(phase)

    @torch_private.uncompiled
    def _time_garbage(self, phase: str) -> None:
        if phase == "start":
            self.before_garbage = self.timeline.switch(GARBAGE)
        elif self.before_garbage is not None:
            self.timeline.switch(self.before_garbage)
            self.before_garbage = None
