"""Times the calls in which the training thread waits for other ranks, and Python's full garbage
collections.

DistributedDataParallel waits in C++, in a callback at the end of the backward pass. A callback that
was queued before it marks the start of that wait.
"""

from __future__ import annotations

import contextlib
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
from ..distributed import ddp
from ..distributed.groups import precede_collective
from ..distributed.work import GpuWork, Work
from ..supervision.gpu_position import GpuPosition
from .timeline import BACKWARD, FORWARD, GARBAGE, OPTIMIZER, OWN_WAIT, WAIT, Timeline, failsafe

# Most collectives wait in Work.wait(). NCCL runs the synchronous ones on the caller's stream
# instead.
WAITING_CALLS = (
    *(f"{patches.GROUP}.{name}" for name in patches.COLLECTIVES + patches.SHARDING_COLLECTIVES),
    patches.BROADCAST_BUFFERS,
)
OLDEST_GENERATION = 2


class Waits:
    """Charges these calls to WAIT or GARBAGE, in whichever phase they occur."""

    def __init__(
        self,
        timeline: Timeline,
        models: list[weakref.ref[DistributedDataParallel]],
        ranks: int,
        gpu: GpuPosition,
    ) -> None:
        self.gpu = gpu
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
        for name in *patches.WAITS, *WAITING_CALLS:
            with contextlib.suppress(AttributeError):  # releases differ in their names
                patches.install(name, self._timed)
        for name in WAITING_CALLS if self.gpu.stream is not None else ():
            precede_collective(name, self._mark_collective)
        Work.wait = self._timed(Work.wait)  # type: ignore[method-assign]
        GpuWork.wait = self._timed(GpuWork.wait)  # type: ignore[method-assign]
        Group.attempt = self._timed(Group.attempt)  # type: ignore[method-assign]
        OptionalBarrier.wait = self._timed(OptionalBarrier.wait)  # type: ignore[method-assign]
        Exchange.finish = self._timed(Exchange.finish, of_gradients=True)  # type: ignore[method-assign]

    def _timed(self, function: Callable[..., Any], of_gradients: bool = False) -> Any:
        """Returns a wrapper that charges the function's time to WAIT or OWN_WAIT."""
        timeline = self.timeline

        @functools.wraps(function)
        def timed(owner: Any, /, *arguments: Any, **keywords: Any) -> Any:
            # The backward pass of a GPU has its own thread.
            is_training = get_ident() == timeline.thread or (
                of_gradients and timeline.activity == BACKWARD
            )
            if not is_training or timeline.activity in (WAIT, OWN_WAIT):
                return function(owner, *arguments, **keywords)
            self.seen = True
            self.seen_gradients |= of_gradients
            in_step = of_gradients or timeline.activity in (FORWARD, BACKWARD, OPTIMIZER)
            outer = timeline.switch(WAIT if in_step else OWN_WAIT)
            try:
                return function(owner, *arguments, **keywords)
            finally:
                timeline.switch(outer)

        return torch_private.as_override(timed)

    def _mark_collective(self, group: Any, name: str) -> None:
        """Records the GPU's position before a call of a collective."""
        self.gpu.mark(group, self.gpu.count(group), name)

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
