"""Passes each collective of the script to the channel of its group, and to its lane (lane.py).

Which lane takes a call follows only from what all members share: the collective, and the size and
the type of its tensors. The calling thread and the class or the layout of a tensor play no part.
"""

from __future__ import annotations

import contextlib
import functools
import gc
import sys
import weakref
from collections.abc import Callable
from typing import Any

import torch
from torch.nn.parallel import DistributedDataParallel
from torch.optim import Optimizer

from ..._base import torch_private, torch_private_dispatch
from ..._base.stepping import is_capturing
from .. import patches
from ..compression import deferral
from ..compression.average import COMPRESSIBLE
from ..distributed import ddp
from ..distributed.context import CAN_SERVE_CALLS, Context
from ..observers import Observer
from . import lane as lanes
from .call import ALL_GATHER, AVG, BROADCAST, MESSAGES, SUM, SUMS, Call
from .channel import Channel
from .counting import Counting
from .entry import CallObserver
from .gathers import Gathers
from .lane import Lane
from .ledger import FIRST_STEPS, WEIGHTS
from .passes import Passes
from .sums import Sums

# The caller of a deferred call on a GPU waits this long for it to be enqueued, so that NCCL's calls
# keep the script's order. Only a rank that is far ahead of another one waits in vain.
PATIENCE_S = 0.2
SERVED = *SUMS, ALL_GATHER, BROADCAST
END_S = 5  # for the thread of a destroyed group


class Interception(Observer):
    def __init__(
        self, context: Context, models: list[weakref.ref[DistributedDataParallel]]
    ) -> None:
        self.context, self.ledger, self.models = context, context.ledger, models
        self.groups = context.groups
        self.channels: dict[Any, Channel] = {}  # by process group
        self.lanes: dict[tuple[Any, str, str], Lane | None] = {}  # by group, kind and device
        self.sums: list[Sums] = []
        self.passes = Passes(self.sums, self._end_step, context.directory.print)
        self.marks = self.passes.marks
        self.ledger.current_pass = lambda: self.marks.passes_in_step
        self.in_flight: set[Lane] = set()  # those of this step's Works
        self.compresses = self.is_installed = False
        self.on_step: Callable[[int], None] = lambda _: None  # if there is no optimizer

    def install(self) -> None:
        """Counts the calls, and serves them if a setting asks for that."""
        options, plan = self.context.options, self.context.options.compression
        self.compresses = self.context.compresses and plan.suits_any_layout
        serves = CAN_SERVE_CALLS and (self.compresses or bool(options.lossless))
        if len(self.groups.everyone) == 1 or not (serves or options.measures):
            return
        self.is_installed = True
        counting = Counting(self.context, self.marks, self.models)
        self.groups.entrance.observe(CallObserver(counting.notice, "the bytes of a step"))
        patches.wrap("torch.autograd.backward", self.passes.backward, torch_private.uncompiled)
        if serves:
            self._install_server(times_waits=bool(plan.levels) or options.lossless == "auto")
        if serves and self.compresses and plan.levels:
            deferral.install(self.context, self.passes, self.sums)

    def _install_server(self, times_waits: bool) -> None:
        uncompiled = torch_private.uncompiled
        self.groups.entrance.serve(self._serve)
        patches.wrap(patches.DESTROY_GROUP, self._destroy, uncompiled)
        patches.precede(patches.BATCH_START, functools.partial(self._batch, True), uncompiled)
        patches.precede(patches.BATCH_END, functools.partial(self._batch, False), uncompiled)
        for name in patches.WAITS:
            patches.install(name, self._timed_method)
        if times_waits:
            # These come before _drain_all(), so that its waits are not timed twice.
            for name in patches.GPU_WAITS:
                patches.wrap(name, self._time_wait, uncompiled)
            torch_private_dispatch.precede_operator(
                torch_private_dispatch.functional_wait(), lambda wait, _: self._time_wait(wait)
            )
        for name in patches.DEVICE_WAITS:
            patches.precede(name, self._drain_all, uncompiled)

    def before_step(self, completed: int, optimizer: Optimizer) -> None:
        self.passes.end_trace()

    def after_step(self, step: int, optimizer: Optimizer) -> None:
        self.marks.has_optimizer = True
        if self.is_installed:
            self._end_step()

    def _end_step(self) -> None:
        """Ends a step in the ledger, and decides whether the next one is counted: all are if a
        setting has changed the traffic, and otherwise only the first ones and a few samples."""
        marks, context = self.marks, self.context
        marks.steps, marks.events = marks.steps + 1, marks.events + 1
        self._end_step_of_lanes()
        is_changed = any(each.plan.label for each in list(context.averages))
        is_changed = is_changed or any(each.is_on for each in list(context.gathers))
        # The bottleneck report reads the ledger at powers of two, so the steps before those count.
        is_sampled = marks.steps < FIRST_STEPS or (marks.steps + 1) & (marks.steps + 2) == 0
        counts = context.directory.rank == 0 and not self.groups.own_loop
        self.ledger.end_step(counts and (is_changed or is_sampled))
        is_due = marks.steps >= FIRST_STEPS and marks.steps & (marks.steps - 1) == 0  # 16, 32, ...
        if is_due and is_changed and self.ledger.has_reported:  # its share may have been early
            context.report_ledger()
        if not marks.has_optimizer:
            self.on_step(marks.steps)

    def _end_step_of_lanes(self) -> None:
        """Takes the stream that is current now for the one that computes. Unless a lane is on, a
        channel forgets the backend's last Work, which holds its tensors."""
        for lane in list(self.in_flight):
            if lane.device.type == "cuda":
                self.marks.stream = torch.cuda.current_stream(lane.device)
        self.in_flight = set()
        served = {each.channel for each in list(self.lanes.values()) if each and each.is_on}
        for channel in set(self.channels.values()) - served:
            channel.stop_ordering()
        self.passes.begin_step()

    def _serve(self, call: Call) -> Any:
        """Collective. Returns the result of the call's operator."""
        if self.groups.is_own_traffic():
            if (channel := self._channel_of(call)) is not None:
                channel.drain()
            return call.backend()
        if call.collective in MESSAGES and call.device.type == "cuda":
            self.context.messaging.add(call.group)
        is_large = call.collective in SERVED and call.dense_bytes > lanes.SMALL_BYTES
        lane = self._lane_of(call) if is_large else None
        note = None if lane is None else lane.notice(call)
        if self.passes.trace is not None:
            self.passes.trace.note_call(call)
        if lane is None or note is None:
            return self._pass_on(call)
        self.in_flight.add(lane)
        patience_s = PATIENCE_S if call.device.type == "cuda" else 0
        serve = functools.partial(lane.run, call, note)
        return lane.channel.execute(call, serve, lane.blocks(call, note), patience_s, lane.waiting)

    def _channel_of(self, call: Call) -> Channel | None:
        """Returns the channel that orders a call, if any. Finding the call's group takes time."""
        if not self.channels or call.collective in MESSAGES:
            return None
        return self.channels.get(call.group)

    def _pass_on(self, call: Call) -> Any:
        """Lets the backend execute a call, in its order among those of the group's lanes."""
        channel = self._channel_of(call)
        if channel is None or channel.is_transparent:
            return call.backend()
        return channel.execute(call, None, blocks=False, patience_s=0)

    def _lane_of(self, call: Call) -> Lane | None:
        """Counts a large call in its lane and returns the lane. Returns None if no lane suits the
        call, or if its lane is skipping it."""
        is_sum = call.collective in SUMS
        if is_sum and not (call.tensors[0].dtype in COMPRESSIBLE and call.reduction in (SUM, AVG)):
            return None
        key = call.group, call.collective if is_sum else WEIGHTS, call.device.type
        if key not in self.lanes and self.context.is_in_job(call.group):
            self.lanes[key] = self._new_lane(call)
        lane = self.lanes.get(key)
        if lane is None or lane.channel.is_batching or is_capturing():
            return None
        return lane if lane.count() else None

    def _new_lane(self, call: Call) -> Lane | None:
        """Returns Gathers or Sums for a call, or None if the settings do not apply to its group."""
        context, group = self.context, call.group
        if group.size() == 1:
            return None
        if call.collective not in SUMS:
            is_wanted = context.options.lossless and context.spans_nodes(group)
            return Gathers(context, self._channel(group), self.marks, call) if is_wanted else None
        # DDP without our hook has the script's own, or the log has said why it stays exact.
        models = (each for each in ddp.alive(self.models) if each.process_group is group)
        if not self.compresses or any(each not in ddp.hooks for each in models):
            return None
        self.sums.append(Sums(context, self._channel(group), self.passes, call))
        return self.sums[-1]

    def _channel(self, group: Any) -> Channel:
        return self.channels.setdefault(group, Channel(group, self.groups))

    def _batch(self, begins: bool, group: Any, *_: object) -> None:
        """Precedes the start or the end of a batch, whose calls go to the backend together."""
        if self.groups.is_own_traffic():
            if begins and group in self.channels:
                self.channels[group].drain()
        elif self.context.is_in_job(group):
            channel = self._channel(group)
            channel.drain()
            channel.follow()
            channel.is_batching = begins

    def _destroy(self, destroy: Callable[..., None], *arguments: Any, **keywords: Any) -> None:
        """Destroys process groups, and frees what they have used. Other members may still need this
        rank's deferred calls, unless it is failing."""
        given = next(iter([*arguments, *keywords.values()]), None)
        is_world = given is None or given is torch.distributed.group.WORLD
        doomed = [each for each in list(self.channels.values()) if is_world or each.group is given]
        if sys.exc_info()[0] in (None, SystemExit):
            for channel in doomed:
                channel.drain()
        destroy(*arguments, **keywords)
        has_had_rounds = self._forget_lanes()
        for channel in doomed:
            del self.channels[channel.group]
            channel.end(0 if channel.is_busy else END_S)
        if has_had_rounds and not is_world:
            gc.collect()  # an exchange is in reference cycles, and would keep the group's threads

    def _forget_lanes(self) -> bool:
        """Closes the lanes of destroyed groups, and returns whether any had begun its rounds."""
        alive = torch_private.group_names()
        dropped = [self.lanes.pop(key) for key in list(self.lanes) if key[0] not in alive]
        self.sums[:] = (each for each in self.sums if each.group in alive)
        self.in_flight = {each for each in self.in_flight if each.group in alive}
        begun = [each for each in dropped if each and each.choice and not each.channel.is_busy]
        for lane in begun:
            lane.close()
        return bool(begun)

    def _drain_all(self, *_: object, **__: object) -> None:
        """Precedes a wait for the device, which would miss the calls that are not enqueued yet."""
        if not self.groups.is_own_traffic():
            for channel in list(self.channels.values()):
                if channel.stream is not None:
                    self._time_wait(channel.drain)

    def _time_wait(self, wait: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Any:
        """Calls a function that waits, and times that for the lanes that may have a call in flight.
        On a GPU, it counts only as far as the compute stream stands still."""
        if not self.in_flight or self.groups.is_own_traffic():
            return wait(*arguments, **keywords)
        if not self.passes.awaited:
            self.passes.end_trace()
        with contextlib.ExitStack() as timers:
            for lane in list(self.in_flight):
                timers.enter_context(lane.waiting())
            timers.enter_context(self.groups.own_traffic())  # a wait within a wait counts once
            return wait(*arguments, **keywords)

    def _timed_method(self, wait: Callable[..., Any]) -> Any:
        """Returns a replacement for the wait() of a Work or Future."""

        @functools.wraps(wait)
        def timed(*arguments: Any, **keywords: Any) -> Any:
            if not self.in_flight:
                return wait(*arguments, **keywords)
            return self._time_wait(wait, *arguments, **keywords)

        return torch_private.as_override(timed)
