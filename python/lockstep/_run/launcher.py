"""One rank of `lockstep run`, from start to end.

The script runs on the main thread. Two threads supervise it: one exchanges stop requests over MPI,
and so also notices a lost rank; the other talks to the store, which still answers when a rank does
not, to report hangs and drift.
"""

from __future__ import annotations

import contextlib
import os
import threading
import time
from collections.abc import Callable
from typing import NoReturn, TypeVar

from torch.optim import Optimizer

from .._base import job, stop
from .._base.library import COMMUNICATION, CONFIG, LockstepError
from .._base.messages import as_error
from . import exits, patches, script
from .check.probe import Probe
from .distributed import backend, compression, ddp, gpu_setup, rendezvous
from .distributed.groups import Groups
from .frozen import use as frozen
from .isolation import Observer
from .nonfinite.watch import Watch
from .progress.progress import Progress
from .progress.step_log import StepLog
from .progress.steps import Steps
from .restart.restart import Restart
from .run_directory import STOPPED, RunDirectory
from .startup.early import Early
from .startup.startup import Startup
from .supervision import workers
from .supervision.drift import Drift
from .supervision.hangs import Hangs
from .supervision.mistakes import Mistakes
from .supervision.stack_timer import StackTimer
from .supervision.stop import Stop
from .supervision.usage import MEMORY_STOP, Usage
from .timing.monitor import Monitor

T = TypeVar("T")
INTERVAL_S = 0.25  # between two rounds of a supervising thread


def run_script(early: Early) -> int:
    """Returns the exit code. A failure ends the whole job instead."""
    return Launcher(early).run()


class Launcher:
    """Connects the components of `lockstep run`, and decides how the job ends."""

    def __init__(self, early: Early) -> None:
        """Collective. Connects the ranks and prepares the script's environment."""
        self.options = options = early.options
        self.startup = Startup(early)
        self.probe = Probe.if_checked()
        self.groups = Groups(early.connect())
        self.ranks = self.groups.world.place.size
        self.directory = RunDirectory(options, self.groups)
        self.ended = threading.Event()  # the script, on this rank
        self.all_ended = threading.Event()
        self.stop = Stop(self.groups, self.directory)
        self.steps = Steps()
        self.except_hook = exits.ExceptHook()
        self.threads: list[threading.Thread] = []
        Observer.warn = self.directory.print
        self.restart = Restart(options, self.groups, self.directory)
        try:
            self.store = rendezvous.prepare(options, self.groups, self.directory)
        except Exception as raised:
            self.directory.abort(as_error(raised, COMMUNICATION))
        self.usage = Usage(options, self.groups, self.directory, self.stop, self.restart)
        self.directory.announce_end = self.store.announce_end
        self.hangs = Hangs(options, self.groups, self.directory, self.steps)
        self.stop.before_abort = lambda: self.hangs.before_abort(self.store)
        self.drift = Drift(self.groups, self.directory)
        self.mistakes = Mistakes(self.groups, self.directory, self.drift.models, self.hangs.home)
        self.progress = Progress(self.steps, options.steps, self.directory.rank)
        self.nonfinite = Watch(
            options, self.groups, self.directory, self.progress.samples, self.steps
        )
        observers = self.progress, self.hangs.gpu, self.nonfinite.observations, self.mistakes
        self.monitor = Monitor(self.groups, self.directory, self.drift.models, *observers)
        self.restart.saves.before_save = self.before_save
        if self.restart.recorder is not None:
            self.nonfinite.avoid_saves = self.restart.recorder.avoid_saves
        self.monitor.latest_save = self.restart.latest_save
        try:
            self.log = StepLog(self.directory.path, self.groups.world, options, self.progress)
        except OSError as raised:
            self.directory.abort(as_error(raised, CONFIG))
        self.directory.flush_metrics = self.log.flush

    def run(self) -> int:
        self.guarded(self.install)
        # a stop must not wait for the copy of --stage
        self.threads = [self.supervise(self.exchange_rounds)]
        self.guarded(self.prepare)
        self.threads.append(self.supervise(self.store_rounds))  # a long copy is not a hang
        self.guarded(self.execute)
        return self.end()

    def end(self) -> int:
        """Collective, after the script."""
        self.ended.set()
        for thread in self.threads:
            thread.join()
        return self.guarded(self.finish)

    def install(self) -> None:
        options = self.options
        job.default_settings.update(options.settings)
        stop.supervisor = self.stop.poll
        patches.assign("sys.excepthook", self.except_hook)
        self.restart.install()
        served_by = backend.install(options, self.groups)
        ddp.install(compression.prepare(options, self.groups, self.directory), self.drift.models)
        self.steps.install(self.before_step, self.after_step)
        if options.measures:
            self.progress.install()
            self.monitor.install()
            self.mistakes.install(self.progress.samples)
        self.stop.install()
        self.startup.install(self.groups.world, self.directory, self.stop)
        is_frozen = frozen.install(
            self.restart.command, self.directory.path, self.directory.rank, self.directory.note
        )
        workers.install(preloads_script=not is_frozen)
        if self.probe is not None:
            self.probe.install(options.name, self.directory.rank, lambda: bool(self.stop.requested))
        ranks = f"{self.ranks} ranks" if self.ranks > 1 else "1 rank"
        self.directory.note(
            f"running {options.name} on {ranks}; CPU collectives use {served_by}; run directory "
            f"{self.directory.path}"
        )

    def prepare(self) -> None:
        try:
            self.command = self.startup.prepare(self.groups.world, self.restart.command)
        except KeyboardInterrupt:
            self.directory.abort_stopped("SIGINT")

    def before_step(self, completed: int, optimizer: Optimizer) -> None:
        self.drift.before_step(completed, optimizer)
        self.restart.before_step(optimizer)
        if self.probe is not None:
            self.probe.before_step(completed)
        self.nonfinite.before_step(completed, optimizer)
        self.monitor.before_step()

    def before_save(self) -> None:
        self.nonfinite.before_save()
        self.monitor.phases.before_save()

    def after_step(self, step: int, optimizer: Optimizer) -> None:
        self.directory.step = step
        if step == 1:
            self.startup.after_first_step()
        self.monitor.after_step(step, optimizer)
        if self.probe is not None:
            self.probe.after_step()
        self.restart.after_step(optimizer)
        self.usage.after_step(step, optimizer)
        self.log.record(step, optimizer)
        self.mistakes.after_step(step, optimizer, self.progress.samples.last)
        if (own := job.current()) is not None and own.optimizers:
            self.groups.own_loop = True
        self.drift.after_step(optimizer)
        self.nonfinite.after_step(step, optimizer)
        compression.after_step(step)
        gpu_setup.after_step(step)
        if step == 1 and self.options.steps:  # for the forecast of a scaling study
            self.log.facts["parameter_shapes"] = ddp.parameter_shapes(self.drift.models)
        if 0 < self.options.steps <= step:
            raise script.Ended
        self.stop.after_step(step)

    def execute(self) -> None:
        with patches.temporarily("os._exit", self.exit_at_once):
            raised = None
            try:
                self.startup.before_script()
                with workers.noticing_deaths():
                    script.execute(self.command)
            except BaseException as error:
                raised = error
            if os.getpid() != self.groups.world.process:
                exits.end_fork(raised)
            if isinstance(raised, KeyboardInterrupt):
                self.hangs.leave_script(raised)
                self.stop.abort("SIGINT")
            if isinstance(raised, SystemExit):
                exits.print_message(raised)
            if raised is not None and not (
                isinstance(raised, SystemExit) and self.accept(exits.status_of(raised))
            ):
                raise raised
            # now, because the script's threads and handlers may still communicate
            exits.shut_down()

    def accept(self, status: int) -> bool:
        """Whether this exit status of the script means that it has completed or stopped, rather
        than failed."""
        if status == STOPPED:
            self.stop.reason = self.stop.reason or f"the script exited with status {STOPPED}"
        return status in (0, STOPPED) or (
            status - 128 in stop.SIGNALS and bool(self.stop.cause_of_end())
        )

    def exit_at_once(self, status: int) -> NoReturn:
        """The script's os._exit(). MPI takes a rank that exits without finalising for a lost
        one."""
        self.directory.flush()
        is_rank = (
            os.getpid() == self.groups.world.process
            and threading.current_thread() is threading.main_thread()
        )
        if is_rank and not self.ended.is_set() and self.accept(status):
            status = self.end()
        elif is_rank:
            self.log.flush()
        exits.exit_at_once(status)

    def exchange_rounds(self) -> None:
        while True:
            ended = self.stop.exchange(self.ended.is_set(), self.hangs.is_blocked)
            if ended == self.ranks:
                break
            self.hangs.some_ended = ended > 0
            self.log.exchange(self.groups.control)
            self.monitor.exchange()
            self.nonfinite.exchange(self.groups.control)
            self.directory.flush()
            if self.ended.is_set():
                time.sleep(INTERVAL_S / 10)
            self.ended.wait(INTERVAL_S)
            self.usage.exchange()  # last, so that the next round passes on its stop request
            self.log.flush()  # before the next round, which may wait for another rank
        self.all_ended.set()

    def store_rounds(self) -> None:
        interval_s = max(INTERVAL_S, self.ranks / 2000)  # bounds the load on the store
        with contextlib.closing(StackTimer(self.directory.log)) as timer:
            last = False
            while not last:
                last = self.all_ended.wait(interval_s)
                self.hangs.watch_nccl()
                with self.store.connection() as store:
                    if store is not None and not self.store.is_ending(store):
                        self.hangs.poll(store, self.ended.is_set(), timer)
                        self.hangs.watch_stop(store, *self.stop.latest_signal())
                        self.drift.poll(store)
                        self.mistakes.poll(store)

    def finish(self) -> int:
        """Collective."""
        cause = self.stop.cause_of_end()  # first, because it depends on the script's handlers
        self.stop.ignore_signals()
        causes = self.groups.world.allgather_object(self.usage.cause(cause))
        reason = MEMORY_STOP if MEMORY_STOP in causes else next(filter(None, causes), "")
        if self.drift.samples:  # the first rank may have published its last ones only just now
            with self.store.connection() as store:
                if store is not None:
                    self.drift.poll(store)
        self.drift.finish(stopped=bool(reason))
        compression.finish()
        nonfinite, divergence = self.nonfinite.finish()
        status = "failed" if divergence else "stopped" if reason else "done"
        code = divergence.status if divergence else STOPPED if reason else 0
        if reason:
            self.directory.note(f"stopped by {reason} after {self.steps.count} steps")
        fields = {**self.restart.end(stopped=bool(reason)), **self.startup.summary}
        self.startup.finish(is_done=not reason)
        self.log.close(
            status, {**fields, **nonfinite, **self.monitor.finish(prints=not divergence)}
        )
        self.usage.finish("a divergence" if divergence else reason, has_failed=bool(divergence))
        if divergence:
            self.directory.report_common(divergence, "diverged error")
        elif self.groups.world.place.rank == 0:
            self.directory.record(status=status, exit_code=code, reason=reason)
        self.groups.close(code)
        return code

    def supervise(self, rounds: Callable[[], None]) -> threading.Thread:
        thread = threading.Thread(
            target=self.guarded, args=(rounds,), name="lockstep " + rounds.__name__, daemon=True
        )
        thread.start()
        return thread

    def guarded(self, work: Callable[[], T]) -> T:
        try:
            return work()
        except BaseException as raised:
            if threading.current_thread() is threading.main_thread():
                self.hangs.leave_script(raised)
            self.fail(script.describe(raised, self.groups.failure), raised)

    def fail(self, error: LockstepError, raised: BaseException) -> NoReturn:
        """The first rank to get here reports, and ends the job."""
        if not self.usage.is_stopping and (reason := self.stop.explains(raised)):
            self.stop.abort(reason)
        error = gpu_setup.explain(error, self.groups.world.place)
        if error.status == COMMUNICATION and not isinstance(raised, SystemExit):
            error = self.hangs.explain(error, self.store)
        on_main = threading.current_thread() is threading.main_thread()
        self.directory.abort(error, lambda: self.except_hook.clean_up(raised) if on_main else None)
