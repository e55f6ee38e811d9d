"""A *lane* is the sequence of large calls of one kind in one process group. It decides only at
agreed numbers of calls, between its *rounds* (comm/lanes/rounds.h).

A call reaches the lane twice. notice() runs on the caller's thread, and notes what only this rank
knows. run() follows when it is the call's turn in the channel, perhaps on another thread. What it
sends depends only on what the members share or have agreed.
"""

from __future__ import annotations

import contextlib
from dataclasses import dataclass
from typing import Any

import torch
import torch.distributed as dist

from ..._base.auto_compression import Choice
from ..distributed.context import Context
from .call import Call
from .channel import Channel
from .members import Members
from .protocol import Duty, Protocol

SMALL_BYTES = 8191  # a call of at most this size costs mostly latency


@dataclass
class Marks:
    """How far this rank has come. Without a torch.optim optimizer, a backward pass is a step."""

    steps: int = 0
    passes: int = 0  # those that have begun
    passes_in_step: int = 0
    events: int = 0  # the ends of steps, and the beginnings and ends of passes
    has_optimizer: bool = False
    is_bypassed: bool = False  # the last step had no call of torch.autograd.backward()
    stream: Any = None  # a GPU's compute stream: that which was current at the last step's end

    @property
    def has_gradients(self) -> bool:
        return self.passes_in_step > 0 or self.is_bypassed


@dataclass
class Note:
    """What this rank has known of a call when the script made it."""

    number: int  # in the lane
    step: int
    event: int
    overlaps: bool  # the computation continues during the call
    finding: Any = None  # that of the subclass


class Lane:
    """Counts calls and rounds. A subclass serves the calls in which it can save bytes."""

    def __init__(self, context: Context, channel: Channel, marks: Marks, first: Call) -> None:
        self.context, self.channel, self.marks = context, channel, marks
        self.group, self.device = channel.group, first.device
        self.ranks = dist.get_process_group_ranks(self.group)
        self.members = Members(self.group, first.device)
        self.protocol = Protocol(len(self.ranks))
        self.calls = self.rounds = 0
        self.choice: Choice | None = None

    def count(self) -> bool:
        """Counts a call, and returns False if the lane is skipping it."""
        self.calls += 1
        return self.calls >= self.protocol.first_awake

    def notice(self, call: Call) -> Note:
        """Returns the note on the call that has just been counted."""
        is_gpu = call.device.type == "cuda"
        is_aside = is_gpu and torch.cuda.current_stream(call.device) != self.marks.stream
        return Note(self.calls, self.marks.steps, self.marks.events, call.is_async or is_aside)

    def blocks(self, call: Call, note: Note) -> bool:
        """Returns whether run() may wait for other ranks, if the channel is idle."""
        return note.number >= self.protocol.due

    def run(self, call: Call, note: Note) -> bool:
        """Collective. Executes the call, or returns False on all members to leave it to the
        backend."""
        with self.context.groups.own_traffic():
            if self.choice is None:
                self.protocol.count(note.step)
            self._do_duties(note.number)
            if self.choice is None or note.number < self.protocol.first_awake:
                return False
            if note.overlaps:
                self.choice.clock.overlap(call.device)
            self.channel.orders_streams |= self.is_on and call.device.type == "cuda"
            return self.serve(call, note)

    def _do_duties(self, number: int) -> None:
        """Collective. Begins or ends a round if that is due before this call."""
        duty = self.protocol.duty(number)
        if duty == Duty.ATTEMPT:
            self.protocol.attempt(number, self.members.sum_integers(self.protocol.recurrence()))
            duty = self.protocol.duty(number)
        if duty == Duty.WAKE:
            if self.choice is None:
                self.begin()
            else:
                self.choice.clock.resume()
            assert self.choice is not None
            self.choice.clock.stream = self.marks.stream
        elif duty == Duty.END:
            self.rounds += 1
            self.protocol.end_round(self.end_round())

    def rounds_to_skip(self) -> int:
        """Returns the rounds to skip after one in which nothing was changed."""
        is_idle = self.choice is not None and self.choice.name == "none" and self.choice.is_settled
        return self.protocol.rounds_to_skip(is_idle)

    def waiting(self) -> contextlib.AbstractContextManager[None]:
        """Times a block in which the caller waits for a call of this lane."""
        choice = self.choice
        return choice.clock.waiting(self.device) if choice else contextlib.nullcontext()

    def waiting_in(self, call: Call) -> contextlib.AbstractContextManager[None]:
        """Times the execution of a call, unless it is deferred, so that the caller continues."""
        return contextlib.nullcontext() if self.channel.is_deferring else self.waiting()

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

    def serve(self, call: Call, note: Note) -> bool:
        """Collective. Like run(), within a round. It corrects the call's bytes in the ledger."""
        raise NotImplementedError

    def close(self) -> None:
        """Frees what the lane has used, without the other members."""
        raise NotImplementedError
