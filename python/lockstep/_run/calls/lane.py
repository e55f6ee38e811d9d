"""A *lane* is the sequence of large calls of one kind in one process group.

All members make those calls in the same order, whereas their steps and their code may differ. So a
lane decides only at agreed numbers of calls. Once the calls have recurred on all members, it cuts
them into *rounds* of as many calls as a step has.
"""

from __future__ import annotations

import contextlib
import functools
from dataclasses import dataclass
from typing import Any

import torch
import torch.distributed as dist

from ..._base.auto_compression import Choice
from ..._base.torch_private_dispatch import group_timeout
from ..distributed.context import Context
from ..distributed.work import GpuWork, Work
from .call import Call

LARGE_BYTES = 8192  # a smaller call costs mostly latency
RECURRING_STEPS = 3  # a lane begins once its calls have occurred in this many steps
MOST_GAP = 64  # the gap between two attempts to begin doubles up to this many calls
# The gap is at least calls / GAP_DIVISOR, so that attempts stay rare in a lane that never recurs.
GAP_DIVISOR = 64
# On a fast link, `auto` times this many rounds, and then leaves the calls alone for much longer.
TIMED_ROUNDS, IDLE_ROUNDS = 12, 400


@dataclass
class Marks:
    """How far this rank has come. Without a torch.optim optimizer, a backward pass is a step."""

    steps: int = 0
    passes: int = 0  # those that have begun
    events: int = 0  # the ends of steps, and the beginnings and ends of passes
    has_gradients: bool = False  # a pass has begun since the last step
    stream: Any = None  # a GPU's compute stream: that which was current at the last step's end


class Lane:
    """Counts calls and rounds. A subclass serves the calls in which it can save bytes."""

    def __init__(self, context: Context, group: Any, marks: Marks) -> None:
        self.context, self.group, self.marks = context, group, marks
        self.members = dist.get_process_group_ranks(group)
        self.calls = self.rounds = 0
        self.wakes = 0  # earlier calls are only counted
        self.due = RECURRING_STEPS + 1  # the call that begins a round, or tries to
        self.period = 0  # the calls of a round, once there are rounds
        self.counts: dict[int, int] = {}  # until then, the calls of the latest steps
        self.choice: Choice | None = None
        self.timed_rounds = 0

    def enter(self, call: Call) -> None:
        """Collective. Precedes each call from `wakes` on, and begins or ends a round if due."""
        if not self.period:
            self.counts[self.marks.steps] = self.counts.get(self.marks.steps, 0) + 1
            if self.calls == self.due:
                self._try_to_begin(call.device)
        if self.calls < self.due:
            return
        if self.calls == self.wakes:  # the first round, or the first after skipped ones
            self.due += self.period
            self.wake()
        else:
            self.rounds += 1
            idle = self.end_round()
            self.due += self.period * max(idle, 1)
            self.wakes = self.due if idle else 0

    def _try_to_begin(self, device: torch.device) -> None:
        """Collective. If the calls recur on all members, the rounds begin with the next step. No
        call is then in flight at their ends, where it would delay the decisions."""
        self.counts = dict(list(self.counts.items())[-RECURRING_STEPS:])
        *_, last, current = 0, *self.counts.values()  # the calls of the last and of this step
        own = [1, last, current] if len(self.counts) == RECURRING_STEPS else [0, 0, 0]
        sums = torch.tensor(own, dtype=torch.int64, device=device)
        dist.all_reduce(sums, group=self.group)
        recurring, last, current = (each // len(self.members) for each in sums.tolist())
        if recurring:  # the floor of the mean is 1 only if all members have sent 1
            self.period = last
            self.due = self.wakes = self.calls + (1 - current) % last  # a step's first call
        else:
            self.due += max(min(self.calls, MOST_GAP), self.calls // GAP_DIVISOR)

    def idle_rounds(self) -> int:
        """Returns the rounds to skip: IDLE_ROUNDS after TIMED_ROUNDS uncompressed ones."""
        is_idle = self.choice is not None and self.choice.name == "none" and self.choice.is_settled
        self.timed_rounds = self.timed_rounds % TIMED_ROUNDS + 1 if is_idle else 0
        return IDLE_ROUNDS if self.timed_rounds == TIMED_ROUNDS else 0

    def waiting(self, device: torch.device) -> contextlib.AbstractContextManager[None]:
        """Times a block in which the caller waits for a call of this lane."""
        return self.choice.clock.waiting(device) if self.choice else contextlib.nullcontext()

    def new_work(self, device: torch.device, stream: Any = None) -> Work:
        """Returns the handle of a call that the lane executes, on a GPU with that stream."""
        timeout = functools.partial(group_timeout, self.group, device)
        return GpuWork(stream, timeout) if device.type == "cuda" else Work(0, timeout)

    def note_overlap(self, call: Call) -> None:
        """Tells the clock if the computation continues during this call."""
        is_gpu = call.device.type == "cuda"
        is_aside = is_gpu and torch.cuda.current_stream(call.device) != self.marks.stream
        if self.choice is not None and (call.is_async or is_aside):
            self.choice.clock.overlap(call.device)

    def wake(self) -> None:
        """Collective. Begins the first round, or one after idle ones."""
        if self.choice is None:
            self.begin()
        else:
            self.choice.clock.resume()
        assert self.choice is not None
        self.choice.clock.stream = self.marks.stream

    @property
    def is_on(self) -> bool:
        """Returns whether serve() may execute calls in this round."""
        raise NotImplementedError

    def begin(self) -> None:
        """Collective. Sets `choice`."""
        raise NotImplementedError

    def end_round(self) -> int:
        """Collective. Returns the number of rounds to skip."""
        raise NotImplementedError

    def serve(self, call: Call) -> Any:
        """Collective. Executes the call, counts its bytes, and returns its Work. All members return
        None if the backend has to execute it."""
        raise NotImplementedError
