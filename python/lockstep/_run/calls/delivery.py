"""Brings one piece of a gather from its sources to all members, over the script's process group.

Each part crosses the link once for each node, to the source's keeper there (copies.py). The ranks
of a node then pass on what they hold. All parts of the piece meet in one buffer, the *stage*.
"""

from __future__ import annotations

import collections
from collections.abc import Callable, Mapping, Sequence

import torch
import torch.distributed as dist
from torch import Tensor

from ..compression.ranks import send_and_receive
from .copies import BLOCK_BYTES, CODE_SLACK, HEADER_BYTES, Copies, Layout, Part
from .members import Members

# A delivery takes up to three times this memory. A GPU needs large pieces to keep its link busy.
STAGE_BYTES = {"cpu": 16 << 20, "cuda": 64 << 20}
LENGTH_FIELD = 1  # of a Header, as int64
Send = Callable[[Part], None]  # writes the message of this rank's part


class Keepers:
    """Which rank of each node holds the part of a source."""

    def __init__(self, rank: int, hosts: Sequence[str]) -> None:
        nodes = collections.defaultdict(list)
        for each, host in enumerate(hosts):
            nodes[host].append(each)
        places = [nodes[host].index(each) for each, host in enumerate(hosts)]
        node = nodes.pop(hosts[rank])
        # A rank holds its own part first, and then those that it keeps.
        self.held = {each: [each] for each in node}
        for source, host in enumerate(hosts):
            if host in nodes:
                self.held[node[places[source] % len(node)]].append(source)
        self.kept = self.held[rank][1:]
        self.own = sorted(ranks[places[rank] % len(ranks)] for ranks in nodes.values())
        self.neighbours = [each for each in node if each != rank]
        self.has_full_nodes = len(set(hosts)) < len(hosts)


class Delivery:
    """deliver() and its helpers are collective. Only the channel's executor may use it."""

    def __init__(
        self, members: Members, keepers: Keepers, copies: Copies, device: torch.device
    ) -> None:
        self.members, self.keepers, self.copies, self.device = members, keepers, copies, device
        self.rank, self.size = members.place[:2]
        self.held = keepers.held[self.rank]
        self.sent = 0  # the bytes of codes that the lane has not counted yet
        self.spilled = self.repairs = 0
        self.is_connected = device.type == "cpu"

    def part_bytes(self, sources: int) -> int:
        """Returns the most that each of so many sources contributes to a piece."""
        return max(STAGE_BYTES[self.device.type] // sources // BLOCK_BYTES, 1) * BLOCK_BYTES

    def count_spills(self, total: int) -> None:
        """Adds the spills since the last call to `sent`. The host learns of them only later."""
        self.sent += (total - self.spilled) * len(self.keepers.own)
        self.spilled = total

    def _bytes(self, size: int) -> Tensor:
        return torch.empty(size, dtype=torch.uint8, device=self.device)

    def deliver(
        self,
        sizes: Sequence[int],
        layout: Layout,
        fill: Callable[[Tensor], None],
        step: int,
        event: int,
    ) -> dict[int, Tensor]:
        """Returns the parts of all sources, which have these sizes. `fill` writes this rank's."""
        keepers = self.keepers
        order = [
            source for each in (*keepers.neighbours, self.rank) for source in keepers.held[each]
        ]
        stage = self._bytes(sum(sizes))
        parts = dict(zip(order, stage.split([sizes[each] for each in order])))
        fill(parts[self.rank])

        def send(own: Part) -> None:
            if len(own.values):
                self.copies.send(own, layout, step, event)

        cross = self._cross_on_host if self.device.type == "cpu" else self._cross_on_gpu
        cross([parts[each] for each in self.held], send)
        if keepers.has_full_nodes:
            others = {
                e: sum(sizes[source] for source in keepers.held[e]) for e in keepers.neighbours
            }
            middle = sum(others.values())
            self._exchange(stage[middle:], keepers.neighbours, stage[:middle], others)
        return parts

    def _cross_on_gpu(self, values: Sequence[Tensor], send: Send) -> None:
        """Sends messages of predicted sizes, so that the host only enqueues work."""
        capacities = self.copies.capacities(list(map(len, values)))
        sizes = [
            HEADER_BYTES + capacity if len(each) else 0
            for each, capacity in zip(values, capacities)
        ]
        messages = self._bytes(sum(sizes))
        own, *kept = (
            Part(each, message[:HEADER_BYTES], message[HEADER_BYTES:])
            for each, message in zip(values, messages.split(sizes))
        )
        send(own)
        expected = dict(zip(self.keepers.kept, sizes[1:]))
        self._exchange(messages[: sizes[0]], self.keepers.own, messages[sizes[0] :], expected)
        self.sent += len(own.code) * len(self.keepers.own)
        self.copies.receive(kept)

    def _cross_on_host(self, values: Sequence[Tensor], send: Send) -> None:
        """Sends the codes with their true lengths, and again whole where a copy was damaged."""
        [capacity] = self.copies.capacities([len(values[0])])
        code = self._bytes(capacity + CODE_SLACK)[:capacity]
        send(own := Part(values[0], self._bytes(HEADER_BYTES).zero_(), code))
        self._send_codes(own, values[1:])
        damaged = {each for i, each in enumerate(self.held) if i and self.copies.is_damaged(i)}
        flags = torch.tensor([each in damaged for each in range(self.size)], device="cpu")
        failures = self.members.gather_rows(flags.view(torch.uint8)).any(0).tolist()
        if not any(failures):
            return
        self.repairs += 1
        if failures[self.rank]:
            self.copies.resend()
        else:
            own.header.zero_()
        again = [part if failures[each] else part[:0] for each, part in zip(self.held, values)]
        self._send_codes(own, again[1:])

    def _send_codes(self, own: Part, values: Sequence[Tensor]) -> None:
        headers = self.members.gather_rows(own.header.view(torch.int64))
        lengths = headers[:, LENGTH_FIELD].tolist()
        expected = {each: lengths[each] for each in self.keepers.kept}
        codes = self._bytes(sum(expected.values()) + CODE_SLACK)[:-CODE_SLACK]
        if any(lengths):
            self._exchange(own.code[: lengths[self.rank]], self.keepers.own, codes, expected)
            self.sent += lengths[self.rank] * len(self.keepers.own)
        kept_headers = (headers[each] for each in expected)
        self.copies.receive([*map(Part, values, kept_headers, codes.split([*expected.values()]))])

    def _exchange(
        self, sent: Tensor, targets: Sequence[int], received: Tensor, expected: Mapping[int, int]
    ) -> None:
        """Sends the same bytes to all `targets`, and receives the `expected` ones by rank."""
        group, everyone = self.members.group, range(self.size)
        if self.device.type == "cpu":
            to = [len(sent) if each in targets else 0 for each in everyone]
            back = [expected.get(each, 0) for each in everyone]
            repeated = sent if len(targets) == 1 else sent.repeat(len(targets))
            dist.all_to_all_single(received, repeated, back, to, group=group)
            return
        if not self.is_connected:  # NCCL allocates its buffers outside PyTorch's cache
            self.is_connected = True
            torch.cuda.empty_cache()
        places = zip(expected, received.split([*expected.values()]))
        shares = dict.fromkeys(targets, sent) if len(sent) else {}
        send_and_receive(group, shares, {peer: each for peer, each in places if len(each)})
