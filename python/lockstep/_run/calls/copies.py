"""Sends bytes to all nodes of a group as nothing, as a difference or whole, whichever is least.

A *source* keeps a copy of what it has sent in a numbered *slot*, and so does one rank of each other
node, its *keeper* there. Only the source chooses the slot, by the contents. A keeper checks its
result against the source's checksum, and gets everything if it differs. So a wrong slot or a
damaged copy costs only bytes. The code is that of comm/compress/cpu/differences.h.
"""

from __future__ import annotations

import collections
from collections.abc import Mapping, Sequence
from ctypes import c_size_t, c_uint64, c_void_p
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor

from ..._base.library import library
from .links import Link

BLOCK, SLACK = 256, 20480  # kDifferenceBlock and kDifferenceSlack
SKETCH = 128  # the values by which a source recognises an earlier version
RELATED_SHARE = 1 / 8  # of equal values in two sketches; unrelated weights have a few per cent
EXPECTED_SHARE = 1 / 2  # spares the search, so it must rule out that another slot is closer
NO_SLOT = -1
UNUSED_ROUNDS = 64  # after which a copy is dropped


def new_bytes(size: int) -> Tensor:
    with torch.inference_mode(False):  # a copy outlives an evaluation
        return torch.empty(size, dtype=torch.uint8, device="cpu")


def _span(data: Tensor) -> tuple[c_void_p, c_size_t]:
    return c_void_p(data.data_ptr()), c_size_t(len(data))


def checksum(data: Tensor) -> int:
    library().lockstep_private_copy_checksum.restype = c_uint64
    return int(library().lockstep_private_copy_checksum(*_span(data))) >> 1  # it fits int64


def encode(now: Tensor, old: Tensor, width: int, code: Tensor) -> Tensor:
    """Returns the code of the difference, or `now` if that is no larger. It writes to `code`, which
    it enlarges if necessary, because touching new pages would take longer than encoding."""
    if len(code) < len(now) + SLACK:
        code.data = new_bytes(len(now) + SLACK)
    library().lockstep_private_encode_difference.restype = c_size_t
    arguments = *_span(now), _span(old)[0], width, _span(code)[0]
    size = library().lockstep_private_encode_difference(*arguments)
    return code[:size] if size < len(now) else now


def apply(code: Tensor, copy: Tensor, width: int) -> None:
    library().lockstep_private_apply_difference(*_span(copy), _span(code)[0], width)


def _sketch(data: Tensor) -> Tensor:
    """Returns the signs, exponents and first mantissa bits of some floats."""
    upper_halves = data.view(torch.int16)[1::2]
    return upper_halves[:: max(len(upper_halves) // SKETCH, 1)] >> 4


@dataclass
class Copy:
    data: Tensor
    used: int  # in this round
    # Only a source has the following.
    checksum: int = 0
    sketch: Any = None
    event: int = -1  # Marks.events at its last use
    successor: int = NO_SLOT  # the slot that was used next


class Copies:
    """The copies of one rank. One thread at a time may use it."""

    def __init__(self, link: Link, rank: int, hosts: Sequence[str]) -> None:
        self.link, self.rank = link, rank
        nodes = collections.defaultdict(list)
        for rank, host in enumerate(hosts):
            nodes[host].append(rank)
        self.neighbours = nodes[hosts[self.rank]]
        places = [nodes[host].index(rank) for rank, host in enumerate(hosts)]
        # For each source: itself, and its keepers.
        self.holders = [[each[place % len(each)] for each in nodes.values()] for place in places]
        self.held = [rank for rank, holders in enumerate(self.holders) if self.rank in holders]
        self.room = 0  # the bytes that this rank's further slots may have
        self.lacking = 0  # the bytes that have found no room
        self.own: dict[int, Copy] = {}
        self.by_checksum: dict[int, int] = {}
        self.kept: dict[tuple[int, int], Copy] = {}  # by source and slot
        self.code = new_bytes(0)  # the buffer of encode()
        self.latest = NO_SLOT
        self.slots = self.round = self.sent = self.repairs = 0

    def end_round(self, keeps: bool) -> None:
        """Drops the copies that are long unused, or all unless it `keeps`. All members do so."""
        self.round, self.code = self.round + 1, self.code if keeps else new_bytes(0)
        oldest = self.round - UNUSED_ROUNDS if keeps else self.round
        self.room += sum(len(each.data) for each in self.own.values() if each.used < oldest)
        self.own = {slot: each for slot, each in self.own.items() if each.used >= oldest}
        self.kept = {key: each for key, each in self.kept.items() if each.used >= oldest}
        self.by_checksum = {each.checksum: slot for slot, each in self.own.items()}

    def _earlier_version(self, data: Tensor, sketch: Tensor, event: int) -> int:
        """Returns the most similar slot, or else one that no tensor needs. Weights do not change
        within a pass, so one that this pass has used belongs to another tensor."""

        def is_free(slot: int) -> bool:
            copy = self.own.get(slot)
            return copy is not None and len(copy.data) == len(data) and copy.event != event

        # Calls usually repeat in order.
        expected = self.own[self.latest].successor if self.latest in self.own else NO_SLOT
        enough = EXPECTED_SHARE * len(sketch)
        if is_free(expected) and (self.own[expected].sketch == sketch).sum() > enough:
            return expected
        free = list(filter(is_free, self.own))
        if not free:
            return NO_SLOT
        sketches = torch.stack([self.own[slot].sketch for slot in free])
        equal, best = (sketches == sketch).sum(1).max(0)
        if equal > RELATED_SHARE * len(sketch):
            return free[int(best)]
        # Two tensors of one size would otherwise displace each other in every step.
        return next((slot for slot in free if self.own[slot].used < self.round - 1), NO_SLOT)

    def _offer(self, data: Tensor, width: int, event: int) -> tuple[int, int, Tensor]:
        """Stores this rank's bytes. Returns their slot, their checksum, and what to send."""
        total, sketch = checksum(data), _sketch(data)
        slot = self.by_checksum.get(total, NO_SLOT)
        if slot not in self.own or len(self.own[slot].data) != len(data):
            slot = self._earlier_version(data, sketch, event)
        if slot != NO_SLOT:
            old = self.own[slot]
            self.by_checksum.pop(old.checksum, None)
            payload, successor = encode(data, old.data, width, self.code), old.successor
        elif len(data) <= self.room:
            slot, payload, successor = self.slots, data, NO_SLOT
            self.slots, self.room = self.slots + 1, self.room - len(data)
        else:
            self.lacking += len(data)
            return NO_SLOT, total, data
        self.own[slot] = Copy(data, self.round, total, sketch, event, successor)
        if self.latest in self.own:
            self.own[self.latest].successor = slot
        self.by_checksum[total] = self.latest = slot
        return slot, total, payload

    def _deliver(self, payload: Tensor, sizes: Sequence[int]) -> dict[int, Tensor]:
        """Collective. Sends each source's payload, of these sizes, to its keepers."""
        ranks, own = range(len(sizes)), sizes[self.rank]
        keepers = [each for each in self.holders[self.rank] if each != self.rank and own]
        expected = [sizes[each] if each in self.held and each != self.rank else 0 for each in ranks]
        received = new_bytes(sum(expected) + SLACK)[: sum(expected)]
        if any(sizes):
            sent = torch.cat([payload] * len(keepers)) if len(keepers) > 1 else payload[:own]
            counts = [own if each in keepers else 0 for each in ranks]
            self.link.all_to_all(sent, counts, received, expected)
            self.sent += len(sent)
        return dict(enumerate(received.split(expected)))

    def _restored(self, source: int, slot: int, code: Tensor, size: int, width: int) -> Tensor:
        """Returns a source's bytes, or other ones if this rank's copy is damaged or missing."""
        if len(code) == size:
            data = new_bytes(size).copy_(code)
        else:
            copy = self.kept.get((source, slot))
            data = copy.data if copy is not None and len(copy.data) == size else new_bytes(size)
            if len(code):
                apply(code, data, width)
        if slot != NO_SLOT:
            self.kept[source, slot] = Copy(data, self.round)
        return data

    def share(
        self, data: Tensor, sizes: Sequence[int], width: int, event: int
    ) -> Mapping[int, Tensor]:
        """Collective. Returns the bytes of all sources, until the next call. `data` are this
        rank's, and it keeps them. Sizes are multiples of BLOCK, and words have `width` bytes."""
        slot, total, payload = self._offer(data, width, event) if len(data) else (NO_SLOT, 0, data)
        offers = [0] * (3 * len(sizes))
        offers[3 * self.rank : 3 * self.rank + 3] = slot, total, len(payload)
        offers = self.link.sum_integers(offers)
        slots, totals, lengths = offers[::3], offers[1::3], offers[2::3]
        codes, results = self._deliver(payload, lengths), {self.rank: data}
        failures = [0] * len(sizes)
        for source in (each for each in self.held if each != self.rank and sizes[each]):
            size = sizes[source]
            results[source] = self._restored(source, slots[source], codes[source], size, width)
            failures[source] = (
                lengths[source] < size and checksum(results[source]) != totals[source]
            )
        failures = failures if lengths == list(sizes) else self.link.sum_integers(failures)
        if any(failures):
            self._repair(results, [size if failed else 0 for size, failed in zip(sizes, failures)])
        self._share_within_node(results, sizes)
        return results

    def _repair(self, results: Mapping[int, Tensor], sizes: Sequence[int]) -> None:
        """Collective. Resends all bytes of each source whose entry in `sizes` is not 0."""
        self.repairs += 1
        for source, whole in self._deliver(results[self.rank], sizes).items():
            if len(whole):
                results[source].copy_(whole)

    def _share_within_node(self, results: dict[int, Tensor], sizes: Sequence[int]) -> None:
        """Collective. Adds the results that the other ranks of the node hold."""
        for source in (each for each, size in enumerate(sizes) if size):
            holder = next(each for each in self.holders[source] if each in self.neighbours)
            if source not in results:
                results[source] = new_bytes(sizes[source])
            self.link.share_within_node(results[source], holder)
