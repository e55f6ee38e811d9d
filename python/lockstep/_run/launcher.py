"""One rank of `lockstep run`, from start to end.

The script runs on the main thread. Two threads supervise it: one exchanges stop requests over MPI,
and so also notices a lost rank; the other talks to the store, which still answers when a rank does
not, to report hangs and drift.
"""

from __future__ import annotations

import contextlib
import functools
import os
import threading
import time
from collections.abc import Callable
from typing import NoReturn, TypeVar

from torch.optim import Optimizer

from .._base import job, stop
from .._base.library import COMMUNICATION, CONFIG, STOPPED, LockstepError
from .._base.messages import as_error
from .._base.relaxed.rule import resolve
from .._base.torch_private_dispatch import HAS_KERNELS
from .._base.user_code import is_script_thread
from . import exits, patches, script
from .check.probe import Probe
from .distributed import backend, ddp, gpu_setup, rendezvous
from .distributed.groups import Groups
from .engine import Engine
from .frozen import use as frozen
from .nonfinite.watch import Watch
from .observers import Observers
from .progress.progress import Progress
from .progress.steps import Steps
from .relaxed.rule_state import RuleState
from .restart.restart import Restart
from .run_directory import RunDirectory
from .startup import trial
from .startup.early import Early
from .startup.startup import Startup
from .supervision import workers
from .supervision.drift import Drift
from .supervision.hangs import Hangs
from .supervision.mistakes import Mistakes
from .supervision.stack_timer import StackTimer
from .supervision.stop import Stop
from .supervision.usage import MEMORY_STOP, Usage
from .timing.monitor import Supervision

T = TypeVar("T")
INTERVAL_S = 0.25  # between two rounds of a supervising thread
MANY_STEPS = 5  # in that interval


class Launcher:
    """Connects the components of `lockstep run`, and decides how the job ends."""

    def __init__(self, early: Early) -> None:
        """Collective. Connects the ranks and prepares the script's environment."""
        self.options = options = early.options
        self.startup = Startup(early)
        self.probe = Probe.if_checked()
        self.groups = groups = Groups(early.connect())
        self.ranks = groups.world.place.size
        self.observers = observers = Observers()
        self.directory = directory = RunDirectory(options, groups, observers)
        self.ended = threading.Event()  # is set once the script has ended on this rank
        self.all_ended = threading.Event()
        self.steps = Steps()
        self.stop = Stop(groups, directory, observers, self.steps, is_staged=bool(options.stage))
        self.except_hook = exits.ExceptHook()
        self.threads: list[threading.Thread] = []
        self.restart = Restart(options, directory, observers, self.stop)
        try:
            self.store = rendezvous.prepare(options, groups, directory)
        except Exception as raised:
            directory.abort(as_error(raised, COMMUNICATION))
        self.usage = Usage(options, groups, directory, self.stop, self.restart)
        self.hangs = Hangs(options, groups, directory, self.steps, self.store)
        self.drift = Drift(groups, directory)
        models = self.drift.models
        progress = Progress(self.steps, options, directory, observers)
        samples = progress.samples
        self.mistakes = Mistakes(groups, directory, models, samples, self.hangs.home)
        self.nonfinite = Watch(options, groups, directory, samples, self.steps, observers)
        supervision = Supervision(self.restart, self.nonfinite.observations, self.mistakes)
        try:
            engine = Engine(options, directory, progress, models, self.hangs.gpu, supervision)
        except OSError as raised:
            directory.abort(as_error(raised, CONFIG))
        self.engine, self.log = engine, engine.log
        self.rule_state: RuleState | None = None
        observers.members += [
            engine.monitor,  # is first, so that a step's time excludes the other observers
            *filter(None, [self.probe]),
            engine.interception,
            engine.receipt,
            self.restart,
            self.usage,
            engine.log,
            self.mistakes,  # reads the samples that the log has just counted
            self.drift,
            self.nonfinite,
            self.hangs,
            self.store,
            self.startup,
            *engine.others,
        ]

    def run(self) -> int:
        """Collective. Runs the script with its supervising threads, and returns the exit code. A
        failure ends the whole job."""
        self.guarded(self.install)
        # This thread starts first, because a stop must not wait for the copy of --stage.
        self.threads = [self.supervise(self.exchange_rounds)]
        self.guarded(self.prepare)
        # This thread starts after the copy, which it would take for a hang.
        self.threads.append(self.supervise(self.store_rounds))
        self.guarded(self.execute)
        return self.end()

    def end(self) -> int:
        """Collective, after the script. Waits for the other ranks, and returns the exit code."""
        self.ended.set()
        self.engine.interception.passes.stop_tracing()
        if self.engine.relaxation is not None:
            self.guarded(self.engine.relaxation.close)
        for thread in self.threads:
            thread.join()
        return self.guarded(self.finish)

    def install(self) -> None:
        """Installs the patches and hooks through which the components see the script."""
        options, communication = self.options, self.engine.communication
        stop.supervisor = self.stop.poll
        patches.assign("sys.excepthook", self.except_hook)
        self.restart.install()
        served_by = backend.install(options, self.groups, communication.nodes())
        resolved = resolve(options.loop_settings, self.ranks, lambda: self.groups.hosts)
        if resolved.rule is not None and not HAS_KERNELS:
            communication.warn_once(
                f"{options.rule_setting} is not applied, because it needs PyTorch 2.4"
            )
            resolved = resolved._replace(rule=None)
        self.engine.install(self.steps, self.after_step, self.on_complete_step, resolved.rule)
        if options.measures:
            self.mistakes.install()
        self.stop.handlers.install()
        self.startup.install(self.groups.world, self.directory)
        is_frozen = frozen.install(
            self.restart.command, self.directory.path, self.directory.rank, self.directory.note
        )
        workers.install(preloads_script=not is_frozen)
        if self.probe is not None:
            self.probe.install(options.name, self.directory.rank, lambda: bool(self.stop.requested))
        self.engine.announce(served_by, resolved.unused)
        if options.preset_note and resolved.rule is None:  # a rule has its own note
            self.directory.note(options.preset_note)
        if resolved.rule is not None:
            self.rule_state = RuleState(resolved.rule, communication, self.stop)
            self.observers.members.append(self.rule_state)

    def prepare(self) -> None:
        """Collective. Stages the data, and completes the script's command line."""
        try:
            self.command = self.startup.prepare(self.groups.world, self.restart.command)
        except KeyboardInterrupt:
            self.directory.abort_stopped("SIGINT")
        if self.options.is_trial:
            trial.begin(self.options.trial_seed, self.groups.world.place, self.directory.path)

    def after_step(self, step: int, optimizer: Optimizer) -> None:
        """Notifies the observers of a step."""
        if step == 1:
            self.startup.after_first_step()
        self.engine.after_step(step, optimizer)
        gpu_setup.after_step(step)
        if step == 1 and self.options.steps:
            # A scaling study needs the shapes for its forecast.
            self.log.facts["parameter_shapes"] = ddp.parameter_shapes(self.drift.models)

    def on_complete_step(self, step: int) -> None:
        """Notifies or ends the script if it is time to stop."""
        if 0 < self.options.steps <= step:
            raise script.Ended
        self.stop.after_step(step)

    def execute(self) -> None:
        """Runs the script until it completes or stops. Raises its error if it fails."""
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
            is_accepted = False
            if isinstance(raised, SystemExit):
                exits.print_message(raised)
                is_accepted = self.accept(exits.status_of(raised))
            if raised is not None and not is_accepted:
                raise raised
            # The script's threads and exit handlers run now, while they can still communicate.
            exits.shut_down()

    def accept(self, status: int) -> bool:
        """Returns whether the script's exit status means that it has completed or stopped."""
        if status == STOPPED:
            self.stop.reason = self.stop.reason or f"the script exited with status {STOPPED}"
        if status in (0, STOPPED):
            return True
        # By the shell's convention, 128 + N means an end by signal N.
        return status - 128 in stop.SIGNALS and bool(self.stop.cause_of_end())

    def exit_at_once(self, status: int) -> NoReturn:
        """Replaces os._exit(). It finalises MPI first, or the other ranks would report a loss."""
        self.directory.flush()
        is_rank = os.getpid() == self.groups.world.process and is_script_thread()
        if is_rank and not self.ended.is_set() and self.accept(status):
            status = self.end()
        elif is_rank:
            self.log.flush()
        exits.exit_at_once(status)

    def exchange_rounds(self) -> None:
        """Collective. Exchanges stop requests and statistics until the script has ended
        everywhere."""
        while True:
            replication = self.restart.replication
            flags = self.hangs.is_blocked, self.nonfinite.is_bad, *replication.flags()
            twins = self.engine.communication.twins
            counts = self.stop.exchange(
                self.ended.is_set(), *flags, twins.has_news, *self.usage.flags()
            )
            ended, bad_ranks, wanting, forbidding, wishing, *saving = counts
            if ended == self.ranks:
                break
            replication.exchange(wanting, forbidding)
            self.hangs.some_ended = ended > 0
            self.engine.exchange(bool(wishing))
            self.nonfinite.exchange(self.groups.control, bad_ranks)
            self.directory.flush()
            if self.ended.is_set():
                time.sleep(INTERVAL_S / 10)
            step = self.steps.count
            self.ended.wait(INTERVAL_S)
            if self.options.uses_store and self.steps.count - step > MANY_STEPS:
                # Rounds slow short steps down, and only mpirun kills ranks soon after a signal.
                self.ended.wait(INTERVAL_S)
            # The memory check comes last, so that the next round passes on its stop request.
            self.usage.exchange(saving)
            # The next round may wait for another rank, so the log is written before it.
            self.log.flush()
        self.all_ended.set()

    def store_rounds(self) -> None:
        """Looks for hangs, drift and mistakes through the store until the script has ended."""
        # The interval grows with the ranks, to bound the load on rank 0's store.
        interval_s = max(INTERVAL_S, self.ranks / 2000)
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
        """Collective. Writes the results of the run, ends MPI, and returns the exit code."""
        # The cause depends on the script's signal handlers, which ignore() removes.
        cause = self.stop.cause_of_end()
        self.engine.communication.end_lanes()
        causes = self.groups.world.allgather_object(self.usage.cause(cause))
        reason = MEMORY_STOP if MEMORY_STOP in causes else next(filter(None, causes), "")
        self.directory.tell_reason(reason)
        self.restart.hand_over(reason)
        self.stop.handlers.ignore()
        if self.drift.samples:
            # The first rank may have published its last samples only just now.
            with self.store.connection() as store:
                if store is not None:
                    self.drift.poll(store)
        self.drift.finish(stopped=bool(reason))
        nonfinite, divergence = self.nonfinite.finish()
        status, code = ("stopped", STOPPED) if reason else ("done", 0)
        if divergence:
            status, code = "failed", divergence.status
        if reason and self.directory.has_terminal:
            self.directory.print_stop(reason, self.steps.count)
        fields = {**self.restart.end(stopped=bool(reason)), **self.startup.summary}
        if self.rule_state is not None:
            fields.update(self.rule_state.finish(stopped=bool(reason)))
        self.startup.finish(is_done=not reason)
        self.directory.collect_study_files()
        self.log.wait_for_device()
        fields.update(nonfinite, **self.engine.conclude(self.groups.world))
        self.engine.finish(status, fields, is_stopped=bool(reason))
        self.usage.finish("a divergence" if divergence else reason, has_failed=bool(divergence))
        if divergence:
            self.directory.report_common(divergence, "diverged error")
        elif self.groups.world.place.rank == 0:
            self.directory.record(status=status, exit_code=code, reason=reason)
            self.engine.receipt.print()
        if reason == MEMORY_STOP and job.hosts is not None:
            job.hosts.tell_agent(needs_memory=int(os.environ.get("LOCKSTEP_RELAUNCH", 0)))
        self.groups.close(code)
        return code

    def supervise(self, rounds: Callable[[], None]) -> threading.Thread:
        """Starts and returns a supervising thread. An error on it ends the job."""
        thread = threading.Thread(
            target=self.guarded, args=(rounds,), name="lockstep " + rounds.__name__, daemon=True
        )
        thread.start()
        return thread

    def guarded(self, work: Callable[[], T]) -> T:
        """Returns the result of `work`, or ends the job with its error."""
        try:
            return work()
        except BaseException as raised:
            if is_script_thread():
                self.hangs.leave_script(raised)
            self.fail(script.describe(raised, self.groups.failure), raised)

    def fail(self, error: LockstepError, raised: BaseException) -> NoReturn:
        """Ends the job because of an error. Only the first rank that fails reports it."""
        reason = self.stop.explains(raised)
        if reason and not self.usage.is_stopping:
            self.stop.abort(reason)
        error = gpu_setup.explain(error, self.groups.world.place)
        if error.status == COMMUNICATION and not isinstance(raised, SystemExit):
            error = self.hangs.explain(error)
        clean_up = functools.partial(self.except_hook.clean_up, raised)
        self.directory.abort(error, clean_up if is_script_thread() else None)
