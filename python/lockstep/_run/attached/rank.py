"""A rank that another launcher has started. It has the engine of `lockstep run`, but leaves the
signals, the output, the failures and the exit code to that launcher.

Such a rank must not wait for the others when it exits: it may be failing, and they may be waiting
for it in a collective. So the first rank that ends makes the supervising threads of all ranks
exchange their results, and rank 0 reports those when it ends itself.
"""

from __future__ import annotations

import contextlib
import multiprocessing
import multiprocessing.util
import os
import sys
import threading
from collections.abc import Callable
from typing import Any

import torch.distributed as dist

from ..._base.group import Group
from ..._base.library import LockstepError
from .. import patches
from ..distributed.groups import Groups, sum_counts
from ..engine import Engine
from ..observers import Observers
from ..options import Options
from ..progress.progress import Progress
from ..progress.steps import Steps
from ..run_directory import RunDirectory
from ..supervision.gpu_position import GpuPosition

INTERVAL_S = 0.5  # between two rounds
LAST_STEP_WITHIN_S = LAST_ROUND_WITHIN_S = 5


def _failure() -> BaseException | None:
    """Returns the exception with which the script is ending, as far as that can be seen."""
    raised = sys.exc_info()[1] or (
        None if hasattr(sys, "ps1") else getattr(sys, "last_value", None)
    )
    return None if isinstance(raised, SystemExit) and not raised.code else raised


class AttachedRank:
    def __init__(self, options: Options, world: Group) -> None:
        """Collective."""
        self.groups = Groups(world)
        self.observers = Observers()
        self.directory = directory = RunDirectory(options, self.groups, self.observers)
        self.steps = Steps()
        progress = Progress(self.steps, options, directory, self.observers)
        self.engine = engine = Engine(
            options, directory, progress, [], GpuPosition(directory.print)
        )
        self.observers.members += [engine.monitor, engine.interception, engine.receipt, engine.log]
        self.observers.members += engine.others
        self.ended = threading.Event()
        self.results: dict[str, object] = {}  # of the last round, for summary.json
        self.thread = threading.Thread(target=self._rounds, name="lockstep rounds", daemon=True)

    def install(self, ends_with_group: bool) -> None:
        """Collective. If it `ends_with_group`, the process may never exit in an orderly way."""
        with patches.also_where_imported():
            self.engine.install(self.steps, self.engine.after_step, lambda _: None)
            if ends_with_group:
                patches.wrap(patches.DESTROY_GROUP, self._destroy)
        self.engine.announce("Gloo", {})
        if multiprocessing.parent_process():  # a forked worker calls no exit handlers
            multiprocessing.util.Finalize(None, self.end, exitpriority=0)
        self.thread.start()

    def _destroy(self, destroy: Callable[..., None], *arguments: Any, **keywords: Any) -> None:
        destroy(*arguments, **keywords)
        if not dist.is_initialized():
            self.end()

    def _rounds(self) -> None:
        """Collective. Exchanges statistics until a rank ends. The launcher reports a lost one."""
        control, engine = self.groups.control, self.engine
        with contextlib.suppress(LockstepError):
            while True:
                flags: list[int] = [self.ended.is_set(), engine.communication.twins.has_news]
                ended, wishing = sum_counts(control, flags, "a round of supervision")
                if ended:
                    break
                engine.exchange(bool(wishing))
                self.ended.wait(INTERVAL_S)
            self.results = engine.conclude(control)

    def end(self) -> None:
        """Writes and prints the results, once. Later steps are served, but not measured."""
        if self.ended.is_set() or os.getpid() != self.groups.world.process:
            return
        failure = _failure()
        # The script may be leaving because of a lost rank or a failed GPU, without an exception.
        with contextlib.suppress(RuntimeError):
            self.engine.log.poll_device(0 if failure else LAST_STEP_WITHIN_S)
        self.engine.communication.end_lanes()
        self.ended.set()
        self.engine.interception.passes.stop_tracing()
        self.thread.join(LAST_ROUND_WITHIN_S)
        self.engine.monitor.sampler.stop()  # even without a last round
        self.observers.members[:] = [self.engine.interception, *self.engine.others]
        status = "done" if failure is None else "failed"
        self.engine.finish(status, self.results, is_stopped=False)
        if self.directory.rank == 0:
            reason = "" if failure is None else f"script error: {failure!r}"
            self.directory.record(status=status, exit_code=int(bool(reason)), reason=reason)
        if failure is None:
            self.engine.receipt.print()

    def before_exit(self) -> None:
        """Ends the threads, which would abort the process if they were inside PyTorch's C++ code
        while Python shuts down."""
        if os.getpid() == self.groups.world.process:
            self.end()
            self.groups.end_workers(waits=_failure() is None)
