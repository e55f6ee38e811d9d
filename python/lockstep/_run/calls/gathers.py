"""Sends only the changes of the all-gathers and broadcasts of a group that spans several nodes.

Every receiver gets the sender's bits. Under NCCL, a call only enqueues work on the channel's
stream. On CPUs, an asynchronous call is deferred to the channel's thread.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Iterator
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor

from ..._base.auto_compression import EXACT, Choice
from ..._base.torch_private import backend_of
from ..compression import memory
from ..compression.ranks import Ranks
from ..distributed.context import Context
from .budget import Budget
from .call import BROADCAST, Call
from .channel import Channel
from .copies import Copies, Layout, Usage
from .delivery import STAGE_BYTES, Delivery, Keepers
from .gpu_copies import open_on_gpu
from .lane import Lane, Marks, Note
from .ledger import KEPT_STEPS
from .links import HostLink
from .parts import Parts

SETTING = "collectives.lossless"
ON = "differences"  # the name of the controller's second level
USUAL_SHARE = 0.25  # of the bytes, until it is measured; that of bf16 weights in pretraining
# A part is seen, and then stored. A GPU also needs a round to get the memory, and one to learn the
# length of the code. Only in these rounds does the host wait for it.
FILLING_ROUNDS = {"cpu": 2, "cuda": 4}
AGREEMENT_PERIOD = 16  # the rounds after which the hosts compare their memory and their bytes
UNUSED = Usage([], 0, 0, False)


class Gathers(Lane):
    def __init__(self, context: Context, channel: Channel, marks: Marks, first: Call) -> None:
        super().__init__(context, channel, marks, first)
        self.hosts = [context.nodes()[each] for each in self.ranks]
        self.keepers = Keepers(self.group.rank(), self.hosts)
        is_nccl = backend_of(first.device, self.group) == "nccl"
        self.codec_device = first.device if is_nccl else self.members.device
        self.budget = Budget(context, self.codec_device)
        self.link: HostLink | None = None
        self.delivery: Delivery | None = None  # while the lane is on
        self.rounds_on = self.room = 0
        self.largest = first.dense_bytes  # of all calls
        self.has_begun = False  # there has been a call since the lane was turned on
        # This round's bytes with and without the lane, and the values of one source.
        self.sent = self.exact = self.values = 0.0
        self.share = USUAL_SHARE

    def begin(self) -> None:
        if self.members.device.type != "cpu":
            self.link = HostLink.take(self.context, self.members)
        self.deciders = self.link.group if self.link else self.members
        setting = "auto" if self.context.options.lossless == "auto" else ON
        names, link = ("none", ON), self.context.link_of(self.group)
        self.choice = Choice(setting, self.deciders, self._probe, lambda _: None, names, link)
        self.context.gathers.append(self)
        self.context.has_gathered = True
        self._follow_choice(self.choice)

    def close(self) -> None:
        if self.choice is not None:
            if self.is_on:
                self.context.report_ledger()
            self._turn_off()
            self.context.gathers.remove(self)
        if self.link is not None:
            self.link.release()
        self.choice = self.link = None

    def end(self) -> None:
        if self.delivery is not None:
            self.delivery.copies.end()

    @property
    def is_on(self) -> bool:
        return self.delivery is not None

    def _probe(self, values: Tensor) -> Any:
        self.context.totals.add(sent=2 * values.nbytes * (1 - 1 / len(self.ranks)))
        return dist.all_reduce(values, group=self.group, async_op=True)

    @contextlib.contextmanager
    def _on_device(self) -> Iterator[None]:
        """Makes the context of the copies' GPU current, as the driver needs it."""
        device = self.codec_device
        with contextlib.ExitStack() as stack:
            if device.type == "cuda":
                stack.enter_context(torch.cuda.device(device))
                self.channel.stream_on(device).query()
            yield

    def _follow_choice(self, choice: Choice) -> None:
        """Collective. Turns the lane on or off."""
        directory, label = self.context.directory, self.context.label
        if choice.name != ON and self.is_on:
            self._turn_off()
            directory.detail(
                f"{label} sends gathered and broadcast tensors whole again, which is no slower"
            )
        elif choice.name == ON and not self.is_on:
            with self._on_device():
                copies = self._open()
            if isinstance(copies, str):
                return self._give_up(copies)
            self.delivery = Delivery(self.members, self.keepers, copies, self.codec_device)
            self.rounds_on = 0
            directory.detail(
                f"{label} sends only the changes of gathered and broadcast tensors, without loss"
            )

    def _give_up(self, reason: str) -> None:
        """Collective. Leaves all further calls to the backend."""
        assert self.choice is not None
        self._turn_off()
        self.context.warn_once(f"{SETTING} is not applied, because {reason}")
        self.choice.follow("none")
        self.choice.stop()

    def _open(self) -> Copies | str:
        """Collective. Returns the copies, or why the members cannot have any."""
        device, gather = self.codec_device, self.deciders.allgather_object
        if device.type not in STAGE_BYTES:
            return "it needs NCCL, or a backend for CPUs"
        if obstacle := self._agree_on_room(UNUSED, self._lack_of_memory()):
            return obstacle
        if device.type == "cpu":
            return Copies(len(self.keepers.kept), self.room)
        stream = self.channel.stream_on(device)
        return open_on_gpu(self.context, self.group, self.keepers, gather, stream, self.room)

    def _turn_off(self) -> None:
        delivery, self.delivery = self.delivery, None
        if delivery is not None:
            with self._on_device():
                delivery.copies.close()

    def _lack_of_memory(self) -> str:
        """Returns why this rank's GPU cannot deliver a piece, or ""."""
        if self.codec_device.type != "cuda":
            return ""
        needed = 3 * min(self.largest, STAGE_BYTES["cuda"])
        lack = memory.lack_of_memory(needed, memory.room_on(self.codec_device))
        if lack or self.rounds_on:  # an earlier trial has already connected the GPUs
            return lack
        return Ranks(self.group, self.hosts).lack_of_shared_memory()

    def _agree_on_room(self, usage: Usage, obstacle: str = "") -> str:
        """Collective. Gives each source an equal part of the memory of the fullest holder. Returns
        the first obstacle that a member has."""
        if self.group in self.context.messaging:  # NCCL could match those with the lane's own
            obstacle = "the script also sends point-to-point messages in that process group"
        own = self.budget.total_bytes(usage) // (1 + len(self.keepers.kept))
        rooms, obstacles = zip(*self.deciders.allgather_object((own, obstacle)))
        self.room = min(rooms)
        return next(filter(None, obstacles), "")

    def _costs(self) -> list[dict[str, Any]]:
        values = self.values if self.codec_device.type == "cpu" else 0
        return [*EXACT, {"share": self.share, "cpu_values": values, "overlaps": False}]

    def end_round(self) -> int:
        assert self.choice is not None
        is_typical = self.delivery is None or self._end_round_of(self.delivery)
        self.choice.end_step(self._costs, is_typical)
        self.sent = self.exact = self.values = 0
        self._follow_choice(self.choice)
        return self.rounds_to_skip()

    def _end_round_of(self, delivery: Delivery) -> bool:
        """Collective. Returns whether the copies were filled before this round."""
        self.rounds_on += 1
        measured = self.rounds_on - FILLING_ROUNDS[self.codec_device.type]
        usage = delivery.copies.usage()
        delivery.count_spills(usage.spilled_bytes)
        is_due = self.rounds_on % AGREEMENT_PERIOD == 0
        if is_due and (obstacle := self._agree_on_room(usage)):
            self._give_up(obstacle)
            return False
        with self._on_device():
            delivery.copies.end_round(int(measured > 0), self.room, self.budget.gpu_bytes(usage))
        if measured <= 0:
            return False
        if self.context.options.lossless == "auto" and (is_due or measured == 1):
            sent, exact = self.deciders.sum_floats([self.sent, self.exact], "changes")
            self.share = min(max(sent / exact, 0.001), 1)  # the controller divides by it
        if usage.lacks_room:
            self.context.note_once(
                f"{SETTING} keeps as many copies as fit in half of the free memory, and sends the "
                "other tensors whole"
            )
        if delivery.repairs:
            self.context.warn_once(f"{SETTING} has replaced a damaged copy; check the host memory")
        if measured > KEPT_STEPS and (measured - 1) & (measured - 2) == 0:
            self.context.report_ledger()
        return True

    def blocks(self, call: Call, note: Note) -> bool:
        is_on_host = self.codec_device.type == "cpu"
        return (self.is_on and is_on_host) or super().blocks(call, note)

    def serve(self, call: Call, note: Note) -> bool:
        assert self.choice is not None
        self.choice.clock.add(*call.tensors, share=0.5)
        self.exact += call.exact_bytes
        self.values += sum(each.numel() for each in call.tensors) / len(self.ranks)
        self.largest = max(self.largest, call.dense_bytes)
        # The channel does not know the backend's earlier calls, so that executes the first one too.
        is_first, self.has_begun = call.device.type == "cuda" and not self.has_begun, self.is_on
        if is_first or self.delivery is None or not call.is_regular:
            return False
        is_inference = any(map(torch.is_inference, call.tensors))
        with self.waiting_in(call), self.channel.streaming(call):
            with torch.inference_mode(is_inference), torch.no_grad():
                self._gather(call, note, self.delivery)
        return True

    def _gather(self, call: Call, note: Note, delivery: Delivery) -> None:
        """Collective. Delivers the results into the caller's tensors, piece by piece."""
        parts = Parts(call)
        sizes = [each.size for each in parts.results]
        layout = Layout.of(max(call.parts, key=lambda each: each.nbytes).dtype)
        stride = delivery.part_bytes(len(sizes) - sizes.count(0))
        for first in range(0, max(sizes), stride):
            piece = [min(max(each - first, 0), stride) for each in sizes]
            fill = functools.partial(parts.own.read, first)
            parts.write(first, delivery.deliver(piece, layout, fill, note.step, note.event))
        parts.write_back()
        # In a ring, a rank sends as much as its node does. Here, the ranks of a node divide that.
        ranks_of_node = 1 if call.collective == BROADCAST else len(self.keepers.held)
        sent, delivery.sent = delivery.sent * ranks_of_node, 0
        call.count_sent(sent - call.exact_bytes)
        self.sent += sent
