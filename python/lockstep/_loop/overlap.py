"""Sends gradients during backward, although only step() knows which backward pass was the last.

A bucket is sent once its gradients have been accumulated as often as in recent steps. They stay in
`.grad`, so if that guess was wrong the all-reduce can be cancelled and repeated. Writes through
`.data` and by GradScaler leave the version counter unchanged, so a copy of each bucket is kept
until step(), which compares it with `.grad` bit by bit.
"""

from __future__ import annotations

import itertools
import warnings
from collections import deque
from collections.abc import Mapping
from typing import NamedTuple

import torch

from .._base.buckets import Bucket
from .._base.drift import INTEGERS
from .._base.exchange import Exchange
from .._base.torch_private import version_of

HISTORY = 8  # steps; covers the usual five critic updates per generator update
# Overlap pauses for this many steps after an edit, so at most 1 % of the steps repeat an
# all-reduce.
PAUSE = 100


class Sent(NamedTuple):
    """A bucket that is in flight, and what it was packed from."""

    bucket: Bucket
    passes: list[int | None]  # the accumulations of each gradient; None if it was missing
    copy: torch.Tensor  # from PyTorch's allocator, so it can reuse the memory of activations


def _changed_bits(sent: Sent, gradients: Mapping[str, torch.Tensor]) -> torch.Tensor:
    """Returns the XOR of the sent bucket and the current gradients. Unlike a comparison of floats,
    it finds NaN equal to itself."""
    now = sent.bucket.pack([gradients.get(name) for name in sent.bucket.names])
    integer = INTEGERS[sent.copy.itemsize]
    if (now.dtype, now.shape) != (sent.copy.dtype, sent.copy.shape):
        return torch.ones_like(sent.copy, dtype=integer)
    return now.view(integer).bitwise_xor_(sent.copy.view(integer))


def _edited(sent: list[Sent], gradients: Mapping[str, torch.Tensor]) -> list[str]:
    """Returns the names of the gradients that differ from what was sent. If none does, it waits for
    a GPU only once."""
    if not sent:
        return []
    # On the CPU, the maximum of the bytes is about twice as fast as any().
    flags = [
        _changed_bits(each, gradients).view(torch.uint8).max().to(sent[0].copy.device)
        for each in sent
    ]
    edited = []
    for each in itertools.compress(sent, torch.stack(flags).tolist()):
        changed = _changed_bits(each, gradients)
        names = [name for name, place in each.bucket.ranges.items() if changed[place].any()]
        edited += names or each.bucket.names
    return edited


class Overlap:
    """Counts the accumulations of each gradient, and sends a bucket when it expects no more."""

    def __init__(self) -> None:
        self.passes: dict[str, int] = {}  # accumulations since the last all-reduce
        # This has each gradient's id() and version after its last accumulation, in the order of
        # backward.
        self.versions: dict[str, tuple[int, int]] = {}
        self.history: deque[dict[str, int]] = deque(maxlen=HISTORY)
        self.expected: dict[str, int] = {}  # the most passes of any step in the history
        self.paused = 0  # remaining steps
        self.forget_sent()

    def forget_sent(self) -> None:
        self.sent: list[Sent] = []  # the first buckets
        # These gradients of the next bucket have not had their expected passes yet.
        self.awaited: set[str] = set()
        self.rate = 0.0

    def next_step(self) -> None:
        self.history.append(self.passes)
        self.expected = dict(self.passes)
        for passes in self.history:
            if passes != self.expected:
                self.expected.update(
                    {name: n for name, n in passes.items() if n > self.expected.get(name, 0)}
                )
        self.passes = {}
        self.versions = {}
        self.paused = max(self.paused - 1, 0)
        self.forget_sent()

    def accumulated(self, name: str, gradient: torch.Tensor) -> bool:
        """Counts an accumulation, and returns whether it is time to call send(). It runs for every
        gradient, so it must be cheap."""
        passes = self.passes[name] = self.passes.get(name, 0) + 1
        if passes > 1:
            del self.versions[name]
        self.versions[name] = id(gradient), version_of(gradient)
        if self.paused or passes != self.expected.get(name):
            return False
        self.awaited.discard(name)
        return not self.awaited

    def count_passes(
        self, bucket: Bucket, gradients: list[torch.Tensor | None]
    ) -> list[int | None]:
        return [
            None if each is None else self.passes.get(name, 0)
            for name, each in zip(bucket.names, gradients)
        ]

    def send(self, exchange: Exchange, parameters: Mapping[str, torch.Tensor]) -> None:
        """Sends the next buckets, as far as they are complete."""
        for index in range(len(self.sent), len(exchange.buckets)):
            bucket = exchange.buckets[index]
            self.awaited = {
                name
                for name in bucket.names
                if self.passes.get(name, 0) < self.expected.get(name, 0)
            }
            if self.awaited:
                return
            gradients = [
                parameters[name].grad if name in parameters else None for name in bucket.names
            ]
            copy = bucket.pack(gradients)
            if copy.shape != bucket.flat.shape:
                # A parameter was resized, so step() will rebuild the buckets.
                return
            exchange.send(index, copy, self.rate)
            self.sent.append(Sent(bucket, self.count_passes(bucket, gradients), copy))

    def is_stale(self, gradients: Mapping[str, torch.Tensor], rate: float) -> bool:
        """Returns whether a sent bucket is out of date. On a GPU, it waits for backward if any was
        sent."""
        edited = [
            name
            for name, each in gradients.items()
            if name in self.versions and self.versions[name] != (id(each), version_of(each))
        ]
        stale = any(
            passes != self.count_passes(bucket, [gradients.get(name) for name in bucket.names])
            for bucket, passes, _ in self.sent
        )
        if not stale and not edited:
            edited = _edited(self.sent, gradients)
        if edited and not self.paused:
            self._warn_of_edits(edited, gradients)
        if edited or (self.sent and rate != self.rate):
            self.paused = PAUSE
            stale = True
        return stale and bool(self.sent)

    def _warn_of_edits(self, edited: list[str], gradients: Mapping[str, torch.Tensor]) -> None:
        """Warns if the script has changed a gradient of this step, other than by zeroing it."""
        ours = (gradients[name] for name in edited if name in self.passes and name in gradients)
        if any(each.to_dense().any() for each in ours):
            warnings.warn(
                "gradients were modified before they were averaged, so each rank modified its "
                "own; to clip or unscale the average, call optimizer.synchronize() first",
                stacklevel=1,
            )
