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
from ..._base.messages import OWN_FILES, line_of, running_statement
from ..._base.run_files import FLIGHT_RECORDS_DIRECTORY
from ..distributed.groups import Groups
from ..distributed.rendezvous import Rendezvous, Store
from ..observers import Observer
from ..options import Options
from ..progress.steps import Steps
from ..run_directory import RunDirectory
from .gpu_position import GpuPosition
from .inquiries import ANSWER_WITHIN_S, Inquiries
from .positions import SAME_CALLS, SETTLED_S, Position, Positions
from .stack_timer import StackTimer

BLOCKED_AT_A_STOP_S = 5
KILLED_AFTER_S = 30  # torchrun kills its workers that long after SIGINT or SIGTERM
# Once a rank has finished the script, ranks that wait for it ask after this time, not at the
# deadline.
AFTER_AN_END_S = 3
# A communication error within this time after a hang is taken to be its result.
AFTER_A_HANG_S = 30
# The interval of the polls while the steps advance. Each poll takes the GIL from the script.
WHILE_TRAINING_S = 1
# The values of TORCH_NCCL_ASYNC_ERROR_HANDLING with which PyTorch's watchdog ends the process.
ABORTING = "1", "3"
LET_CAUSE_REPORT_S = 2.0  # a communication error is usually the result of another rank's error
COMMUNICATING = (
    "distributed/distributed_c10d.py",
    "distributed/rendezvous.py",
    OWN_FILES + "_base/group.py",
    OWN_FILES + "_loop/lifetime.py",
    OWN_FILES + "_run/distributed/backend.py",
    OWN_FILES + "_run/calls/entry.py",
    OWN_FILES + "_run/timing/waits.py",
)
# These files also call the model, so they mean communication only in the innermost frame.
COMMUNICATING_ITSELF = ("torch/nn/parallel/distributed.py", "torch/distributed/utils.py")


class Hangs(Observer):
    """Watches the main thread from a supervising thread, and starts and answers inquiries."""

    def __init__(
        self,
        options: Options,
        groups: Groups,
        directory: RunDirectory,
        steps: Steps,
        server: Rendezvous,
    ) -> None:
        self.server = server
        self.groups = groups
        self.directory = directory
        self.steps = steps
        self.deadline_s = options.deadline_s
        script = options.command[0]
        self.home = os.getcwd() if script == "-m" else os.path.dirname(os.path.abspath(script))
        # Without this setting, only the script's own timeouts end the job, as under torchrun.
        self.ends_job = "run.deadline_s" in options.settings
        self.rank = groups.world.place.rank
        self.some_ended = self.ended = False
        self.state: object = None
        self.polled_step = 0
        # Where the main thread was when it left the script with an error.
        self.failed_at: traceback.StackSummary | None = None
        self.failed_after_s = 0.0  # how long it had been blocked before that error
        self.last_block = 0.0, 0.0  # the beginning and end of the last state that lasted
        self.changed_at = self.armed_at = self.asked_at = 0.0
        # The longest time limit that has been investigated since the state last changed.
        self.reported_s = 0.0
        self.hang: Positions | None = None  # the result of the last such investigation
        self.hung_at = 0.0  # when this rank was last seen in that state
        self.nccl_failed_at: float | None = None
        self.gpu = GpuPosition(directory.print)
        self.records = f"{directory.path}/{FLIGHT_RECORDS_DIRECTORY}"
        self.inquiries = Inquiries(self.rank, len(groups.everyone), self._locate)
        self.is_blocked = False  # blocked long enough for a stop to report it
        self.at_stop: Positions | None = None  # what a stop has reported in this state
        self.stopped_at = 0.0  # the time of that report
        self.reporting = threading.Lock()  # guards `at_stop`

    def leave_script(self, raised: BaseException) -> None:
        """Keeps the position at which the main thread has got this error."""
        since, now = self.changed_at, time.monotonic()
        began_at, ended_at = self.last_block
        if now - ended_at < SETTLED_S:  # a poll has seen the error unwind the stack
            since = began_at
        self.failed_after_s = now - since
        self.failed_at = traceback.extract_tb(raised.__traceback__)

    def _frames(self) -> list[tuple[FrameType, int]]:
        """Returns the main thread's frames with their line numbers, the innermost first."""
        main = threading.main_thread()
        if threading.current_thread() is main:
            return list(traceback.walk_stack(sys._getframe(1)))
        with other_frames() as frames:
            return list(traceback.walk_stack(frames[main.ident or 0]))

    def poll(self, store: Store, ended: bool, timer: StackTimer) -> None:
        """Answers inquiries, and starts one if the main thread has been blocked for too long."""
        now = time.monotonic()
        self.ended = ended
        if self.failed_at is not None:
            return self.inquiries.poll(store)
        has_stepped = self.steps.count != self.polled_step
        self.polled_step = self.steps.count
        if has_stepped and now - self.changed_at < min(WHILE_TRAINING_S, self.deadline_s / 8):
            return
        self._update_state(now)
        if now - self.armed_at > self.deadline_s / 8:
            # If a call holds the GIL, this thread cannot answer, but the timer writes the stacks.
            timer.set(max(self.deadline_s, ANSWER_WITHIN_S) * 0.9)
            self.armed_at = now
        self.inquiries.poll(store)
        blocked_s = now - self.changed_at
        self.is_blocked = blocked_s >= BLOCKED_AT_A_STOP_S and not ended
        limit_s = self._newly_exceeded_limit(blocked_s)
        is_overdue = min(blocked_s, (now - self.asked_at) / 4) >= AFTER_AN_END_S
        may_be_abandoned = self.some_ended and is_overdue
        if not ended and (limit_s or may_be_abandoned):
            self.reported_s = max(self.reported_s, limit_s)
            self.asked_at = now
            self._investigate(store, limit_s)

    def _update_state(self, now: float) -> None:
        """Notes whether the main thread has moved since the last poll."""
        state = self._stack(), self.steps.count, self.groups.counts()
        if state != self.state:
            if self.state is not None and now - self.changed_at >= SETTLED_S:
                self.last_block = self.changed_at, now
            self.state = state
            self.changed_at = now
            self.reported_s = 0.0
            self.at_stop = None
        elif self.reported_s:
            self.hung_at = now

    def _newly_exceeded_limit(self, blocked_s: float) -> float:
        """Returns the longest time limit that is exceeded but not yet investigated, or 0."""
        halves = [timeout_s / 2 for timeout_s in torch_private.nccl_timeouts()]
        limits = [self.deadline_s, *(each for each in halves if each < self.deadline_s)]
        return max((each for each in limits if self.reported_s < each <= blocked_s), default=0.0)

    def _stack(self) -> list[tuple[int, int]]:
        """Returns a fingerprint of the main thread's stack.

        It stays the same while the thread is in one call, or waits for one batch from a loader.
        """
        stack: list[tuple[int, int]] = []
        for frame, _ in self._frames():
            # The DataLoader polls its workers, so the frames inside that call keep changing.
            awaited = torch_private.awaited_batch(frame)
            stack = [awaited] if awaited else [*stack, (id(frame), frame.f_lasti)]
        return stack

    def _quoted_stack(self) -> traceback.StackSummary:
        return traceback.StackSummary.from_list(
            [
                (frame.f_code.co_filename, line, frame.f_code.co_name, running_statement(frame))
                for frame, line in reversed(self._frames())
            ]
        )

    def _locate(self) -> Position:
        """Returns this rank's answer to an inquiry, and stores its stack in the run directory."""
        stack = self.failed_at or self._quoted_stack()
        counts = {name: count.collectives for name, count in self.groups.counts().items()}
        gpu = self.gpu.read()
        counts.update(
            {f"process group {name}": count for name, count in (gpu.counts or {}).items()}
        )
        files = [each.filename for each in stack]
        communicates = any(each.endswith(COMMUNICATING) for each in files)
        communicates = communicates or files[-1].endswith(COMMUNICATING_ITSELF)
        # The counts do not show sends and receives, so they prove less if the script uses those.
        only_collectives = not self.groups.has_messages
        position = Position(
            line="has finished the script" if self.ended else "at " + line_of(stack, self.home),
            step=self.steps.count,
            counts=counts,
            communicating=communicates and not self.ended,
            ended=self.ended,
            blocked_s=round(self.failed_after_s or time.monotonic() - self.changed_at, 1),
            gpu_busy=gpu.busy,
            runs_ahead=gpu.busy and gpu.counts is None,
            in_backward=only_collectives and "torch/autograd/" in files[-1],
            calls=gpu.calls if only_collectives else (),
        )
        if not self.some_ended:
            self._keep_records(stack)
        return position

    def _keep_records(self, stack: traceback.StackSummary) -> None:
        """Writes this rank's stack and NCCL's flight record to the run directory."""
        with contextlib.suppress(OSError, RuntimeError):
            os.makedirs(self.records, exist_ok=True)
            with open(f"{self.records}/rank-{self.rank}.stack", "w") as file:
                file.writelines(stack.format())
            if (trace := torch_private.nccl_trace()) is not None:
                with open(f"{self.records}/nccl_trace_rank_{self.rank}", "wb") as binary:
                    binary.write(trace)

    def _inquire(self, store: Store, is_hang: bool = False) -> Positions:
        """Returns the positions of all ranks that answer."""
        return Positions(self.inquiries.ask(store), self.groups.hosts, self.rank, is_hang)

    def _is_abandoned(self, positions: Positions) -> bool:
        """Returns whether a rank has finished the script without a collective that this rank
        began."""
        own = positions.answers[self.rank].counts
        exact = [
            name for name, count in self.groups.counts().items() if count.exact and name in own
        ]
        ended = [each.counts for each in positions.answers.values() if each.ended]
        return any(counts.get(name, own[name]) < own[name] for counts in ended for name in exact)

    def _investigate(self, store: Store, limit_s: float) -> None:
        """Asks all ranks for their positions, and reports a hang if there is one.

        `limit_s` is the time limit that this rank has just exceeded, or 0.
        """
        positions = self._inquire(store, is_hang=limit_s > 0)
        if self._is_abandoned(positions):
            problem = (
                "a collective cannot complete, because a rank has finished the script without it"
            )
            report = positions.report(self.records)
            self.directory.abort(LockstepError(f"{problem}\n{report}", SAME_CALLS, COMMUNICATION))
        if not limit_s:
            return
        self.hang, self.hung_at = positions, time.monotonic()
        answers = positions.answers.values()
        waits = self.rank in positions.waiting or bool(positions.silent)
        all_blocked = all(each.blocked_s >= limit_s / 2 and not each.ended for each in answers)
        if waits or (all_blocked and not positions.waiting):
            self._report_hang(store, positions, limit_s, waits)

    def _report_hang(self, store: Store, positions: Positions, limit_s: float, waits: bool) -> None:
        """Warns of a hang, or ends the job if it has reached the deadline that the user has set."""
        if waits:
            state = "has waited for other ranks"
        elif len(positions.answers) > 1:
            state = "and all others have made no progress"
        else:
            state = "has made no progress"
        text = f"rank {self.rank} {state} for {limit_s:g} s\n{positions.report(self.records)}"
        if self.ends_job and limit_s == self.deadline_s:
            work = "between two collectives" if waits else "for one call"
            hint = positions.hint() or f"if a rank needs longer {work}, increase run.deadline_s"
            self.directory.blamed_host = self._stuck_host(positions)
            self.directory.abort(LockstepError(text, hint, COMMUNICATION))
        advice = "" if self.ends_job else "set run.deadline_s to end the job at this point"
        self._print_once(store, "warned", positions, f"warning: {text}", positions.hint(), advice)

    def _print_once(self, store: Store, topic: str, positions: Positions, *parts: str) -> None:
        """Prints a text and its hints, once per hang. The counts of collectives identify the
        hang."""
        answers = sorted(positions.answers.items())
        progress = json.dumps([(each.step, each.counts) for _, each in answers], sort_keys=True)
        if store.add(f"{topic}/{zlib.crc32(progress.encode())}", 1) == 1:
            self.directory.print("\n  hint: ".join(filter(None, parts)))

    def watch_stop(self, store: Store, signalled_at: float, number: int) -> None:
        """Reports a hang that was there when a stop signal came, and ends the job if it cannot
        stop."""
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

    def before_blocked_stop(self) -> None:
        """Reports the hang that a stop is about to end. Any thread may call it."""
        with self.server.connection() as store:
            if store is not None:
                self._report_stop(store)

    def _report_stop(self, store: Store) -> Positions:
        """Prints the ranks' positions at a stop, once per state, and returns them."""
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
        """Returns the host of a GPU that is stuck in a kernel, or ""."""
        return self.groups.hosts[min(positions.stuck_gpus)] if positions.stuck_gpus else ""

    def watch_nccl(self) -> None:
        """Raises LockstepError if PyTorch's watchdog is about to abort this process.

        The watchdog aborts all ranks that wait, so none of them could report the error later.
        """
        if (
            os.environ.get("TORCH_NCCL_ASYNC_ERROR_HANDLING") not in ABORTING
            or not torch_private.nccl_has_failed()
        ):
            self.nccl_failed_at = None
        elif self.nccl_failed_at is None:
            # The script gets time to fail by itself, since its next collective raises with a
            # traceback.
            self.nccl_failed_at = time.monotonic()
        elif time.monotonic() - self.nccl_failed_at > LET_CAUSE_REPORT_S:
            hint = "PyTorch has printed NCCL's error above; NCCL_DEBUG=WARN shows its cause"
            raise LockstepError("an NCCL collective has failed or timed out", hint, COMMUNICATION)

    def explain(self, error: LockstepError) -> LockstepError:
        """Returns a communication error together with the positions of the ranks.

        Unless a rank is lost, it first gives the rank with the real cause time to report that.
        """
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
            return self.groups.with_loss(error)
        with self.server.connection() as store:
            if store is not None:
                positions = self._inquire(store)
                hint = positions.hint() if positions.is_deadlock else error.hint
                message = f"{error.message}\n{positions.report(self.records)}"
                return LockstepError(message, hint, error.status)
        return error
