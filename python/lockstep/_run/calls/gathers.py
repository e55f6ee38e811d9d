"""Sends only the changes of the all-gathers and broadcasts of a group that spans several nodes.

Every receiver gets the sender's bits. A thread of the lane executes the calls in order, on its own
connection and through host memory, so that an asynchronous one overlaps with the computation.
"""

from __future__ import annotations

import functools
import itertools
import threading
from collections.abc import Sequence
from ctypes import byref, c_int64
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor

from ..._base.auto_compression import EXACT, Choice
from ..._base.library import call_private
from ..._base.settings import without
from ..distributed.context import Context
from ..distributed.work import GpuWork, Work
from ..distributed.worker import NAME as WORKER_NAME
from ..distributed.worker import Entry, Task, Worker
from .call import BROADCAST, Call
from .copies import BLOCK, Copies, new_bytes
from .lane import Lane, Marks
from .ledger import KEPT_STEPS

SETTING = "collectives.lossless"
ON = "int8"  # the controller's second level
USUAL_SHARE = 0.3  # of the bytes, until it is measured; that of bf16 weights in pretraining
MEMORY_SHARE = 0.5  # of a node's free memory; the rest is for the script's checkpoints and loaders
FILLING_ROUNDS = 2  # in which there may be no copy yet
ALIGNMENT = 16  # the size of the largest data type


def _layout(tensors: Sequence[Tensor]) -> tuple[list[int], int]:
    """Returns where each tensor begins in a source's bytes, and their padded size."""
    sizes = (each.nbytes + -each.nbytes % ALIGNMENT for each in tensors)
    *starts, end = itertools.accumulate(sizes, initial=0)
    return starts, end + -end % BLOCK


def _views(data: Tensor, tensors: Sequence[Tensor]) -> list[Tensor]:
    pairs = zip(_layout(tensors)[0], tensors)
    return [data[at : at + each.nbytes].view(each.dtype).view(each.shape) for at, each in pairs]


def _write_back(call: Call, rows: Sequence[Sequence[Tensor]]) -> None:
    """Fills the results that are not contiguous, because their rows are copies."""
    for whole, own in zip(call.wholes, zip(*rows)):
        if isinstance(whole, Tensor) and not whole.is_contiguous():
            whole.data.copy_(torch.cat(own).view(whole.shape))


def _run_on_gpu(task: Task, ready: Any, work: GpuWork) -> None:
    """Runs a task on the stream of its Work, after the event `ready`, and waits for the GPU.

    The current device belongs to the thread. A new thread has GPU 0, where leaving the stream's
    block would create a context.
    """
    if threading.current_thread().name == WORKER_NAME:
        torch.cuda.set_device(work.stream.device)
    with torch.cuda.stream(work.stream):
        work.stream.wait_event(ready)
        task()
    work.record_end()
    work.stream.synchronize()  # the script may free its tensors once the Work is complete


class Gathers(Lane):
    def __init__(self, context: Context, group: Any, marks: Marks) -> None:
        super().__init__(context, group, marks)
        self.hosts = [context.nodes()[each] for each in self.members]
        self.rounds_on = 0
        self.has_begun = False  # there has been a call since the lane was turned on
        # This round's bytes with and without the lane, and the values of one source.
        self.sent = self.exact = self.values = 0.0
        self.share = USUAL_SHARE
        self.device = torch.device("cpu")
        self.stream: Any = None

    def begin(self) -> None:
        groups, rank = self.context.groups, self.group.rank()
        settings = without("compress", self.context.settings_for(self.group))
        self.deciders = groups.connect(self.members, settings, name="changes")
        link = groups.connect(self.members, settings)
        neighbours = [e for e, host in zip(self.members, self.hosts) if host == self.hosts[rank]]
        node = (
            groups.connect(neighbours, without("debug", settings)) if len(neighbours) > 1 else None
        )
        for each in filter(None, (link, node)):
            each.prepare_for_thread()
        self.copies, self.worker = Copies(link, node, self.hosts), Worker(groups)
        setting = "auto" if self.context.options.lossless == "auto" else ON
        self.choice = Choice(setting, self.deciders, self._probe, lambda _: None)
        self.context.gathers.append(self)
        self._find_room()

    @property
    def is_on(self) -> bool:
        return self.choice is not None and self.choice.name == ON

    def _probe(self, values: Tensor) -> Any:
        return dist.all_reduce(values, group=self.group, async_op=True)

    def _find_room(self) -> None:
        """Collective. Gives each source an equal part of the memory of the fullest node."""
        groups, free = self.context.groups, c_int64()
        ranks = groups.hosts.count(groups.hosts[groups.world.place.rank])
        limit = c_int64(int(self.context.options.memory_gib * 2**30))
        call_private("free_memory", limit, ranks, byref(free))
        # Each rank of the node holds copies of several sources, in each lane.
        claims = ranks * len(self.copies.held) * len(self.context.gathers)
        own = int(MEMORY_SHARE * max(free.value, 0)) // claims
        self.copies.room = min(self.deciders.gather_integers(own, "room for copies"))

    def _submit(self, task: Task, work: Work, outputs: list[Tensor], is_async: bool) -> Work:
        self.worker.submit(Entry(task, outputs, work.source, False), is_async, None)
        return work

    def _costs(self) -> list[dict[str, Any]]:
        return [*EXACT, {"share": self.share, "cpu_values": self.values, "overlaps": False}]

    def end_round(self) -> int:
        assert self.choice is not None
        was_on, copies = self.is_on, self.copies
        with self.waiting(self.device):
            marker = self.new_work(torch.device("cpu"))
            self._submit(lambda: None, marker, [], False).wait()  # for the earlier calls
        is_filled = self.rounds_on >= FILLING_ROUNDS
        if is_filled:
            sent, exact = self.deciders.sum_floats([self.sent, self.exact], "changes")
            self.share = min(max(sent / exact, 0.001), 1)  # the controller divides by it
            self._report()
        self.choice.end_step(self._costs, is_filled or not was_on)
        self.rounds_on = self.rounds_on + 1 if self.is_on and was_on else 0
        copies.end_round(keeps=self.is_on)
        self.sent = self.exact = self.values = copies.lacking = 0
        if self.is_on and not was_on:
            self._find_room()
            self._say("sends only the changes of gathered and broadcast tensors, without loss")
        elif was_on and not self.is_on:
            self._say("sends gathered and broadcast tensors whole again, which is no slower")
        return self.idle_rounds()

    def _say(self, text: str) -> None:
        self.context.directory.note(f"{self.context.label} {text}")

    def _report(self) -> None:
        if self.copies.lacking:
            self.context.note_once(
                f"{SETTING} keeps as many copies as fit in half of the free host memory, and sends "
                "the other tensors whole"
            )
        if self.copies.repairs:
            self.context.warn_once(f"{SETTING} has replaced a damaged copy; check the host memory")
        measured = self.rounds_on - FILLING_ROUNDS
        if measured >= KEPT_STEPS and measured & (measured - 1) == 0:
            self.context.report_ledger()

    def serve(self, call: Call) -> Work | None:
        if self.choice is None:
            return None
        self.device = call.device
        self.note_overlap(call)
        self.choice.clock.add(*call.tensors, share=0.5)
        self.exact += call.exact_bytes
        self.values += sum(each.numel() for each in call.tensors) / len(self.members)
        # The backend's earlier calls are unknown to order.py, so it executes the first one too.
        is_first, self.has_begun = call.device.type == "cuda" and not self.has_begun, self.is_on
        if is_first or not (self.is_on and call.is_regular):
            return None
        if call.device.type == "cuda":
            self.stream = self.stream or torch.cuda.Stream(call.device)
        work = self.new_work(call.device, self.stream)
        task: Task = functools.partial(self._gather, call, self.marks.events)
        if isinstance(work, GpuWork):
            ready = torch.cuda.current_stream(call.device).record_event()
            task = functools.partial(_run_on_gpu, task, ready, work)
        with self.waiting(call.device):
            return self._submit(task, work, call.tensors, call.is_async)

    def _gather(self, call: Call, event: int) -> None:
        """Collective, on the lane's thread. Copies the results into the caller's tensors."""
        rank, ranks, before = self.group.rank(), len(self.members), self.copies.sent
        rows = list(zip(*map(call.rows, range(len(call.wholes)))))
        if call.collective == BROADCAST:
            rows = [rows[0] if each == call.root else () for each in range(ranks)]
        sizes = [_layout(each)[1] for each in rows]
        data = new_bytes(sizes[rank]).zero_()
        for view, part in zip(_views(data, rows[rank]), call.parts):
            view.view(part.shape).copy_(part)
        width = 4 if max(call.parts, key=lambda each: each.nbytes).itemsize >= 4 else 2
        for source, shared in self.copies.share(data, sizes, width, event).items():
            for row, view in zip(rows[source], _views(shared, rows[source])):
                row.copy_(view)
        _write_back(call, rows)
        # In a ring, a rank sends as much as its node does. Here, the ranks of a node divide that.
        senders = 1 if call.collective == BROADCAST else len(self.copies.neighbours)
        call.entry.counted += senders * (self.copies.sent - before)
        self.sent += senders * (self.copies.sent - before)
