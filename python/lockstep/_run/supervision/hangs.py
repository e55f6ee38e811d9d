"""Reports which ranks have not arrived at a collective, and the line of Python that each rank has
reached.

A rank is blocked while its stack, its step and its counts of collectives stay the same. After
run.deadline_s it starts an inquiry, which the others answer through the store. Only a rank that
waits reports, unless none does. PyTorch's watchdog aborts the process when an NCCL collective times
out, so there is also an inquiry after half of that time. A stop signal starts one too if it finds a
rank blocked, since users rarely wait for the deadline.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import sys
import threading
import time
import traceback
import zlib
from types import FrameType

from ..._base import torch_private
from ..._base.library import COMMUNICATION, LockstepError
from ..._base.lines import other_frames
from ..._base.messages import OWN_FILES
from ..distributed.groups import Groups
from ..distributed.rendezvous import Rendezvous, Store
from ..options import Options
from ..progress.steps import Steps
from ..run_directory import RunDirectory
from .gpu_position import GpuPosition
from .inquiries import ANSWER_WITHIN_S, Inquiries
from .positions import SAME_CALLS, Position, Positions, line_of
from .stack_timer import StackTimer

BLOCKED_AT_A_STOP_S = 5
KILLED_AFTER_S = 30  # torchrun kills its workers that long after SIGINT or SIGTERM
# once a rank has finished the script, those that wait for it need not wait for the deadline
AFTER_AN_END_S = 3
AFTER_A_HANG_S = 30  # an error within this time is its result
# between two polls while the steps advance, because each poll takes the GIL from them
WHILE_TRAINING_S = 1
ABORTING = "1", "3"  # the modes in which the watchdog ends the process
LET_CAUSE_REPORT_S = 2.0  # a communication error is usually the result of another rank's error
COMMUNICATING = (
    "distributed/distributed_c10d.py",
    "distributed/rendezvous.py",
    OWN_FILES + "_base/group.py",
    OWN_FILES + "_loop/lifetime.py",
    OWN_FILES + "_run/distributed/backend.py",
    OWN_FILES + "_run/timing/waits.py",
)
# These also call the model, so only the innermost frame counts.
COMMUNICATING_ITSELF = ("torch/nn/parallel/distributed.py", "torch/distributed/utils.py")


class Hangs:
    """Watches the main thread from a supervising thread, and starts and answers inquiries."""

    def __init__(
        self, options: Options, groups: Groups, directory: RunDirectory, steps: Steps
    ) -> None:
        self.groups = groups
        self.directory = directory
        self.steps = steps
        self.deadline_s = options.deadline_s
        script = options.command[0]
        self.home = os.getcwd() if script == "-m" else os.path.dirname(os.path.abspath(script))
        # Otherwise the timeouts that the script has chosen end the job, as under torchrun.
        self.ends_job = "run.deadline_s" in options.settings
        self.rank = groups.world.place.rank
        self.some_ended = self.ended = False
        self.state: object = None
        self.polled_step = 0
        # the main thread has left the script with an error
        self.failed_at: traceback.StackSummary | None = None
        self.left_at = 0.0  # the time of that error
        self.changed_at = self.armed_at = self.asked_at = 0.0
        # the longest limit that has been investigated since the state has changed
        self.reported_s = 0.0
        self.hang: Positions | None = None  # the result of the last such investigation
        self.hung_at = 0.0  # when this rank was last seen in that state
        self.nccl_failed_at: float | None = None
        self.gpu = GpuPosition()
        self.records = f"{directory.path}/flight-records"
        self.inquiries = Inquiries(self.rank, len(groups.everyone), self._locate)
        self.is_blocked = False  # for long enough to report it at a stop
        self.at_stop: Positions | None = None  # reported since the state has changed
        self.stopped_at = 0.0  # the time of that report
        self.reporting = threading.Lock()  # guards `at_stop`

    def leave_script(self, raised: BaseException) -> None:
        """Keeps the position at which the main thread has got this error."""
        self.left_at = time.monotonic()
        self.failed_at = traceback.extract_tb(raised.__traceback__)

    def _frames(self) -> list[tuple[FrameType, int]]:
        """Of the main thread, with their line numbers, the innermost first."""
        main = threading.main_thread()
        if threading.current_thread() is main:
            return list(traceback.walk_stack(sys._getframe(1)))
        with other_frames() as frames:
            return list(traceback.walk_stack(frames[main.ident or 0]))

    def poll(self, store: Store, ended: bool, timer: StackTimer) -> None:
        now = time.monotonic()
        self.ended = ended
        if self.failed_at is not None:
            return self.inquiries.poll(store)
        step, self.polled_step = self.polled_step, self.steps.count
        if step != self.polled_step and now - self.changed_at < min(
            WHILE_TRAINING_S, self.deadline_s / 8
        ):
            return
        if (state := (self._stack(), self.steps.count, self.groups.counts())) != self.state:
            self.state = state
            self.changed_at = now
            self.reported_s = 0.0
            self.at_stop = None
        elif self.reported_s:
            self.hung_at = now
        if now - self.armed_at > self.deadline_s / 8:
            # If a call holds the GIL, this thread cannot answer, but the timer still writes the
            # stacks.
            timer.set(max(self.deadline_s, ANSWER_WITHIN_S) * 0.9)
            self.armed_at = now
        self.inquiries.poll(store)
        blocked_s = now - self.changed_at
        self.is_blocked = blocked_s >= BLOCKED_AT_A_STOP_S and not ended
        limits = (
            self.deadline_s,
            *(each / 2 for each in torch_private.nccl_timeouts() if each / 2 < self.deadline_s),
        )
        limit_s = max((each for each in limits if self.reported_s < each <= blocked_s), default=0.0)
        abandoned = self.some_ended and min(blocked_s, (now - self.asked_at) / 4) >= AFTER_AN_END_S
        if not ended and (limit_s or abandoned):
            self.reported_s = max(self.reported_s, limit_s)
            self.asked_at = now
            self._investigate(store, limit_s)

    def _stack(self) -> list[tuple[int, int]]:
        """Stays the same while the main thread is in one call, or waits for one batch from the
        workers of a loader."""
        stack: list[tuple[int, int]] = []
        for frame, _ in self._frames():
            # that function polls, so the calls inside it change
            awaited = torch_private.awaited_batch(frame)
            stack = [awaited] if awaited else [*stack, (id(frame), frame.f_lasti)]
        return stack

    def _locate(self) -> Position:
        stack = self.failed_at or traceback.StackSummary.from_list(
            traceback.StackSummary.extract(self._frames())[::-1]
        )
        counts = {name: count.collectives for name, count in self.groups.counts().items()}
        gpu = self.gpu.read()
        counts.update(
            {f"process group {name}": count for name, count in (gpu.counts or {}).items()}
        )
        files = [each.filename for each in stack]
        communicates = any(each.endswith(COMMUNICATING) for each in files)
        communicates = communicates or files[-1].endswith(COMMUNICATING_ITSELF)
        only_collectives = not self.groups.has_messages  # the counts do not show sends and receives
        position = Position(
            line="has finished the script" if self.ended else "at " + line_of(stack, self.home),
            step=self.steps.count,
            counts=counts,
            communicating=communicates and not self.ended,
            ended=self.ended,
            blocked_s=round((self.left_at or time.monotonic()) - self.changed_at, 1),
            gpu_busy=gpu.busy,
            runs_ahead=gpu.busy and gpu.counts is None,
            in_backward=only_collectives and "torch/autograd/" in files[-1],
            calls=gpu.calls if only_collectives else (),
        )
        if not self.some_ended:
            self._keep_records(stack)
        return position

    def _keep_records(self, stack: traceback.StackSummary) -> None:
        with contextlib.suppress(OSError, RuntimeError):
            os.makedirs(self.records, exist_ok=True)
            with open(f"{self.records}/rank-{self.rank}.stack", "w") as file:
                file.writelines(stack.format())
            if (trace := torch_private.nccl_trace()) is not None:
                with open(f"{self.records}/nccl_trace_rank_{self.rank}", "wb") as binary:
                    binary.write(trace)

    def _inquire(self, store: Store, is_hang: bool = False) -> Positions:
        return Positions(self.inquiries.ask(store), self.groups.hosts, self.rank, is_hang)

    def _is_abandoned(self, positions: Positions) -> bool:
        """Whether a rank has finished the script without a collective that this one has begun."""
        own = positions.answers[self.rank].counts
        exact = [
            name for name, count in self.groups.counts().items() if count.exact and name in own
        ]
        ended = [each.counts for each in positions.answers.values() if each.ended]
        return any(counts.get(name, own[name]) < own[name] for counts in ended for name in exact)

    def _investigate(self, store: Store, limit_s: float) -> None:
        """`limit_s` is the limit that this rank has just exceeded, or 0."""
        positions = self._inquire(store, is_hang=limit_s > 0)
        report = positions.report(self.records)
        if self._is_abandoned(positions):
            problem = (
                "a collective cannot complete, because a rank has finished the script without it"
            )
            self.directory.abort(LockstepError(f"{problem}\n{report}", SAME_CALLS, COMMUNICATION))
        if not limit_s:
            return
        self.hang, self.hung_at = positions, time.monotonic()
        answers = positions.answers
        waits = self.rank in positions.waiting or bool(positions.silent)
        all_blocked = all(
            each.blocked_s >= limit_s / 2 and not each.ended for each in answers.values()
        )
        if not (waits or (all_blocked and not positions.waiting)):
            return
        stalled = (
            "and all others have made no progress" if len(answers) > 1 else "has made no progress"
        )
        text = (
            f"rank {self.rank} {'has waited for other ranks' if waits else stalled} for "
            f"{limit_s:g} s\n{report}"
        )
        if self.ends_job and limit_s == self.deadline_s:
            work = "between two collectives" if waits else "for one call"
            hint = positions.hint() or f"if a rank needs longer {work}, increase run.deadline_s"
            self.directory.blamed_host = self._stuck_host(positions)
            self.directory.abort(LockstepError(text, hint, COMMUNICATION))
        advice = "" if self.ends_job else "set run.deadline_s to end the job at this point"
        self._print_once(store, "warned", positions, f"warning: {text}", positions.hint(), advice)

    def _print_once(self, store: Store, topic: str, positions: Positions, *parts: str) -> None:
        """Prints a text and its hints. The counts identify a hang, which has many inquiries."""
        answers = sorted(positions.answers.items())
        progress = json.dumps([(each.step, each.counts) for _, each in answers], sort_keys=True)
        if store.add(f"{topic}/{zlib.crc32(progress.encode())}", 1) == 1:
            self.directory.print("\n  hint: ".join(filter(None, parts)))

    def watch_stop(self, store: Store, signalled_at: float, number: int) -> None:
        """Reports a hang that a signal has found. It ends the job if the signal cannot do so."""
        if not (self.is_blocked and self.changed_at < signalled_at):
            return
        positions = self._report_stop(store)
        is_overdue = time.monotonic() - self.stopped_at > KILLED_AFTER_S
        if number == signal.SIGINT:  # a collective does not raise KeyboardInterrupt
            is_hopeless = positions.is_deadlock or is_overdue
        else:
            cannot_step = positions.is_deadlock or bool(positions.silent)
            is_hopeless = number == signal.SIGTERM and is_overdue and cannot_step
        if is_hopeless:
            self.directory.abort_stopped(signal.Signals(number).name)

    def before_abort(self, server: Rendezvous) -> None:
        """Reports the hang that a stop is about to end. Any thread may call it."""
        with server.connection() as store:
            if store is not None:
                self._report_stop(store)

    def _report_stop(self, store: Store) -> Positions:
        with self.reporting:
            if (positions := self.at_stop) is None:
                self.at_stop = positions = self._inquire(store)
                self.stopped_at = time.monotonic()
                level = "warning" if positions.is_deadlock else "note"
                longest_s = max(each.blocked_s for each in positions.answers.values())
                text = f"{level}: at the stop, a rank had been in one call for {longest_s:.0f} s"
                report = f"{text}\n{positions.report(self.records)}"
                hint = positions.hint() if positions.is_deadlock else ""
                self._print_once(store, "stopped", positions, report, hint)
            return positions

    def _stuck_host(self, positions: Positions) -> str:
        return self.groups.hosts[min(positions.stuck_gpus)] if positions.stuck_gpus else ""

    def watch_nccl(self) -> None:
        """Raises if the watchdog is about to abort this process. It aborts all that wait, so none
        could report later."""
        if (
            os.environ.get("TORCH_NCCL_ASYNC_ERROR_HANDLING") not in ABORTING
            or not torch_private.nccl_has_failed()
        ):
            self.nccl_failed_at = None
        elif self.nccl_failed_at is None:
            # the script's next collective raises an error with a traceback
            self.nccl_failed_at = time.monotonic()
        elif time.monotonic() - self.nccl_failed_at > LET_CAUSE_REPORT_S:
            hint = "PyTorch has printed NCCL's error above; NCCL_DEBUG=WARN shows its cause"
            raise LockstepError("an NCCL collective has failed or timed out", hint, COMMUNICATION)

    def explain(self, error: LockstepError, server: Rendezvous) -> LockstepError:
        """Adds the positions to a communication error. Unless a rank is lost, it first lets the
        cause be reported."""
        hang = self.hang if time.monotonic() - self.hung_at < AFTER_A_HANG_S else None
        if hang is not None and hang.on_gpu and not hang.silent:
            # The ranks that the watchdog has released or aborted are those that have waited, so
            # they are healthy.
            self.directory.blamed_host = self._stuck_host(hang)
            hint = hang.hint() or (
                "if a rank needs longer between two collectives, increase the process group's "
                "timeout"
            )
            return LockstepError(
                f"{error.message}\nwhile the ranks waited:\n{hang.report(self.records)}",
                hint,
                error.status,
            )
        if not self.groups.lost_host():
            time.sleep(LET_CAUSE_REPORT_S)
        if self.groups.lost_host():
            return error
        with server.connection() as store:
            if store is not None:
                positions = self._inquire(store)
                hint = positions.hint() if positions.is_deadlock else error.hint
                message = f"{error.message}\n{positions.report(self.records)}"
                return LockstepError(message, hint, error.status)
        return error
