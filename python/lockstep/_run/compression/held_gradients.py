"""Adds up gradients within each node, so that they need not cross the link yet.

Each gradient is cut into one *chunk* for each rank of the node, and that rank holds the node's sum
of it. Later, it adds the sum to the same place of its own last gradient. The total over all ranks
is then that of all microbatches, and nothing has to be gathered.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import NamedTuple

import torch
from torch import Tensor

from .pieces import PIECE_VALUES, pieces_of
from .ranks import Ranks, Stage

# The bytes per value of a piece: as waiting, as joined and as received, and its sum in fp32.
PIECE_BYTES = 16


class Held(NamedTuple):
    """What this rank holds of one parameter's gradients."""

    chunk: Tensor
    shape: torch.Size
    dtype: torch.dtype  # of the gradients


class HeldGradients:
    """All ranks of the group must add the same gradients in the same order."""

    def __init__(self, ranks: Ranks, dtype: torch.dtype) -> None:
        """The sums have at least this precision."""
        self.ranks, self.dtype = ranks, dtype
        node = [each for each, host in enumerate(ranks.hosts) if host == ranks.hosts[ranks.rank]]
        self.stage = Stage(dict.fromkeys(node, 1), node, range(1))
        self.chunks, self.place = len(node), node.index(ranks.rank)
        # Gloo needs the same calls on all nodes, so each cuts its pieces as the fullest one does.
        self.most_chunks = max(map(ranks.hosts.count, ranks.hosts))
        self.held: dict[Tensor, Held] = {}
        self.waiting: list[tuple[Tensor, Tensor]] = []  # gradients, each with its chunk
        self.waiting_values = 0

    def needed_bytes(self, sizes: Iterable[int]) -> int:
        """Returns the memory for the gradients of parameters with so many values."""
        chunks = [math.ceil(each / self.chunks) for each in sizes]
        piece = min(sum(chunks) * self.chunks, PIECE_VALUES) if self.most_chunks > 1 else 0
        return sum(chunks) * self.dtype.itemsize + PIECE_BYTES * piece

    def add(self, key: Tensor, gradient: Tensor) -> None:
        """Collective. Adds a gradient to the node's sum, at the latest in complete()."""
        if key not in self.held:
            dtype = torch.promote_types(self.dtype, gradient.dtype)
            chunk = gradient.new_zeros(math.ceil(gradient.numel() / self.chunks), dtype=dtype)
            self.held[key] = Held(chunk, gradient.shape, gradient.dtype)
        if self.most_chunks == 1:
            self.held[key].chunk.add_(gradient.reshape(-1))
            return
        if self.waiting and self.waiting[0][0].dtype != gradient.dtype:
            self.complete()
        self.waiting.append((gradient.reshape(-1), self.held[key].chunk))
        self.waiting_values += gradient.numel()
        if self.waiting_values >= PIECE_VALUES:
            self.complete()

    def complete(self) -> None:
        """Collective. Reduce-scatters the waiting gradients within each node."""
        waiting, self.waiting, self.waiting_values = self.waiting, [], 0
        sizes = [len(gradient) for gradient, _ in waiting]
        rows = [self._as_rows(gradient, len(chunk)) for gradient, chunk in waiting]
        for piece in pieces_of(sizes, PIECE_VALUES):
            # A range of the values stands for the same share of the columns, on every node.
            columns = [self._columns(each.values) for each in piece]
            sent = torch.cat([rows[each.tensor][:, at] for each, at in zip(piece, columns)], 1)
            sums = self.ranks.all_to_all(sent, self.stage).sum(0, dtype=torch.float32)
            chunks = [waiting[each.tensor][1][at] for each, at in zip(piece, columns)]
            for chunk, part in zip(chunks, sums.split(list(map(len, chunks)))):
                chunk.add_(part)

    def _as_rows(self, gradient: Tensor, columns: int) -> Tensor:
        if padding := self.chunks * columns - len(gradient):
            gradient = torch.nn.functional.pad(gradient, (0, padding))
        return gradient.view(self.chunks, columns)

    def _columns(self, values: slice) -> slice:
        return slice(math.ceil(values.start / self.chunks), math.ceil(values.stop / self.chunks))

    def take(self, key: Tensor, gradient: Tensor | None) -> Tensor:
        """Returns the gradient, or zeros, with the held chunk added. It forgets that."""
        assert not self.waiting
        chunk, shape, dtype = self.held.pop(key)
        total = chunk.new_zeros(shape, dtype=dtype) if gradient is None else gradient.contiguous()
        own = total.view(-1)[self.place * len(chunk) :][: len(chunk)]
        own.add_(chunk[: len(own)])
        return total
