"""Sends only the changes of the all-gathers and broadcasts of a group that spans several nodes.

Every receiver gets the sender's bits. The differences are computed in host memory, so an
asynchronous call is deferred to the channel's thread, where it overlaps with the computation.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from ctypes import byref, c_int64
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor

from ..._base.auto_compression import EXACT, Choice
from ..._base.library import call_private
from ..distributed.context import Context
from .call import BROADCAST, Call
from .channel import Channel
from .copies import BLOCK, Copies, new_bytes
from .lane import Lane, Marks, Note
from .ledger import KEPT_STEPS
from .links import HostLink, Link, ScriptLink

SETTING = "collectives.lossless"
ON = "differences"  # the name of the controller's second level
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


class Gathers(Lane):
    def __init__(self, context: Context, channel: Channel, marks: Marks, first: Call) -> None:
        super().__init__(context, channel, marks, first)
        self.hosts = [context.nodes()[each] for each in self.ranks]
        self.rounds_on = 0
        self.has_begun = False  # there has been a call since the lane was turned on
        # This round's bytes with and without the lane, and the values of one source.
        self.sent = self.exact = self.values = 0.0
        self.share = USUAL_SHARE

    def begin(self) -> None:
        is_on_host = self.members.device.type == "cpu"
        kind = ScriptLink if is_on_host else HostLink.take
        self.link: Link = kind(self.context, self.members, self.hosts)
        self.copies = Copies(self.link, self.group.rank(), self.hosts)
        setting = "auto" if self.context.options.lossless == "auto" else ON
        names, link = ("none", ON), self.context.link_of(self.group)
        self.choice = Choice(setting, self.link.deciders, self._probe, lambda _: None, names, link)
        self.context.gathers.append(self)
        self.context.has_gathered = True
        self._find_room()

    def close(self) -> None:
        if self.choice is not None:
            if self.is_on:
                self.context.report_ledger()
            self.context.gathers.remove(self)
            self.link.release()
        self.choice = None

    @property
    def is_on(self) -> bool:
        choice = self.choice
        return choice is not None and choice.name == ON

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
        self.copies.room = min(self.link.deciders.gather_integers(own, "room for copies"))

    def _costs(self) -> list[dict[str, Any]]:
        return [*EXACT, {"share": self.share, "cpu_values": self.values, "overlaps": False}]

    def end_round(self) -> int:
        assert self.choice is not None
        was_on, copies = self.is_on, self.copies
        is_filled = self.rounds_on >= FILLING_ROUNDS
        if is_filled:
            sent, exact = self.link.deciders.sum_floats([self.sent, self.exact], "changes")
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
        return self.rounds_to_skip()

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

    def blocks(self, call: Call, note: Note) -> bool:
        return self.is_on or super().blocks(call, note)

    def serve(self, call: Call, note: Note) -> bool:
        assert self.choice is not None
        self.choice.clock.add(*call.tensors, share=0.5)
        self.exact += call.exact_bytes
        self.values += sum(each.numel() for each in call.tensors) / len(self.ranks)
        # The channel does not know the backend's earlier calls, so that executes the first one too.
        is_first, self.has_begun = call.device.type == "cuda" and not self.has_begun, self.is_on
        if is_first or not (self.is_on and call.is_regular):
            return False
        is_inference = any(map(torch.is_inference, call.tensors))
        with self.waiting_in(call), self.channel.streaming(call):
            with torch.inference_mode(is_inference), torch.no_grad():
                self._gather(call, note.event)
        return True

    def _gather(self, call: Call, event: int) -> None:
        """Collective. Copies the results into the caller's tensors."""
        rank, ranks, before = self.group.rank(), len(self.ranks), self.copies.sent
        rows = list(zip(*map(call.rows, range(len(call.wholes)))))
        is_broadcast = call.collective == BROADCAST
        if is_broadcast:
            rows = [rows[0] if each == call.root else () for each in range(ranks)]
        sizes = [_layout(each)[1] for each in rows]
        data = new_bytes(sizes[rank]).zero_()
        for view, part in zip(_views(data, rows[rank]), call.parts):
            view.view(part.shape).copy_(part)
        width = 4 if max(call.parts, key=lambda each: each.nbytes).itemsize >= 4 else 2
        results = self.copies.share(data, sizes, width, event)
        if not (is_broadcast and rank == call.root):  # the root's memory may be read-only
            for source, shared in results.items():
                for row, view in zip(rows[source], _views(shared, rows[source])):
                    row.copy_(view)
        if not is_broadcast:
            _write_back(call, rows)
        # In a ring, a rank sends as much as its node does. Here, the ranks of a node divide that.
        sent = (self.copies.sent - before) * (1 if is_broadcast else len(self.copies.neighbours))
        call.count_sent(sent - call.exact_bytes)
        self.sent += sent
