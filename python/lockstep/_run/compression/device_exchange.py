"""Averages compressed gradients on their own device, with the collectives of the script's process
group.

On a GPU, a second stream encodes, waits for NCCL and decodes, while the backward pass continues on
the first.
"""

from __future__ import annotations

import contextlib
import functools
import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import torch
import torch.distributed as dist

from ..._base import torch_private
from ..._base.compression_plan import NEED_SHAPES, CompressionPlan
from .codecs import Codec, Normalised, Tensors, TwoShot, in_memory_order, make_codec
from .own_codec import OwnCodec
from .pieces import PIECE_VALUES, pieces_of, spans_of
from .ranks import Ranks

DEVICE_TYPES = {"cuda"}  # on CPUs, the compressors of the library are faster
# Uncompressed tensors wait for later buckets until they have this many values, and share an
# all-reduce.
EXACT_VALUES = 1 << 18
# With more ranks, latency dominates, so compressed tensors wait until each rank has this share.
FEW_RANKS, SHARE_VALUES = 16, 1 << 16


def is_supported(plan: CompressionPlan, device: torch.device, group: Any) -> bool:
    """Returns whether all compressors of `plan` can run here.

    Gloo has no all-to-all for GPU tensors.
    """
    names = {plan.name, *(name for _, name in plan.rules)}
    uses_gloo = device.type == "cuda" and "cuda:gloo" in dist.get_backend_config(group)
    suits_device = "own" in names or (device.type in DEVICE_TYPES and not uses_gloo)
    return suits_device and names <= plan.on_device.keys()


def _spans(name: str, gradient: torch.Tensor) -> dict[str, torch.Tensor]:
    """Returns a gradient by its name, or if it is larger than a piece, views of its spans."""
    if gradient.numel() <= PIECE_VALUES:
        return {name: gradient}
    flat = in_memory_order(gradient).view(-1)
    return {f"{name}[{each.start}:]": flat[each] for each in spans_of(len(flat), PIECE_VALUES)}


def _with_spans(gradients: Tensors) -> Tensors:
    """Returns the gradients under all names that a part may have for them."""
    named = dict(gradients)
    for name, each in gradients.items():
        named.update(_spans(name, each))
    return named


def _divide(
    plan: CompressionPlan, buckets: Sequence[Tensors], ranks: int
) -> Iterator[tuple[str, Tensors]]:
    """Yields each compressor with the gradients of one data type that it sends together: those of
    a bucket, or of several small ones. Unless the compressor needs the shapes, it gets a large
    bucket in pieces."""
    groups: dict[tuple[str, torch.dtype], dict[str, torch.Tensor]] = {}
    fewest = plan.part_values(each for bucket in buckets for each in bucket.values())
    fewest = max(fewest, SHARE_VALUES * ranks if ranks > FEW_RANKS else 0)
    for bucket in buckets:
        for name, each in bucket.items():
            groups.setdefault((plan.compressor_of(name, each), each.dtype), {})[name] = each
        for (compressor, dtype), tensors in list(groups.items()):
            wanted = max(fewest, EXACT_VALUES) if compressor == "none" else fewest
            if bucket is not buckets[-1] and sum(map(torch.numel, tensors.values())) < wanted:
                continue
            del groups[compressor, dtype]
            if compressor in NEED_SHAPES:
                yield compressor, tensors
            else:
                yield from ((compressor, each) for each in _pieces(tensors, fewest))


def _pieces(tensors: Tensors, fewest: int) -> Iterator[Tensors]:
    """Yields the tensors and their spans in pieces, which may have `fewest` values if that is
    more."""
    spans = [span for name, each in tensors.items() for span in _spans(name, each).items()]
    for piece in pieces_of([each.numel() for _, each in spans], max(PIECE_VALUES, fewest)):
        yield dict(spans[each.tensor] for each in piece)


class DeviceExchange:
    """Averages the gradients of a model in compressed parts, on their own device.

    `buckets` are in the order in which the backward pass completes them. `earlier` is what
    running_squares() of the previous exchange has returned.
    """

    def __init__(
        self,
        plan: CompressionPlan,
        ranks: Ranks,
        buckets: Sequence[Tensors],
        earlier: Mapping[str, Any] | None = None,
    ) -> None:
        self.overlap = plan.overlap
        device = next(iter(buckets[0].values())).device
        self.stream = torch.cuda.Stream(device, priority=-1) if device.type == "cuda" else None
        self.sent = 0  # parts of this step
        # The norms of the parts' results, which are equal on all ranks.
        self.norms: list[torch.Tensor] = []
        with torch.inference_mode(False), self._on_own_stream():
            self.parts = [
                OwnCodec(ranks, each, plan.on_device[name])
                if name == "own"
                else make_codec(name, plan.on_device[name], ranks, each)
                for name, each in self._divide(plan, buckets, ranks.size)
            ]
            self.normalised = [each for each in self.parts if isinstance(each, Normalised)]
            for part in self.normalised:
                part.continue_from(earlier or {})
        self.has_state = any(part.state for part in self.parts)
        self.notes = {note for part in self.parts for note in part.notes}

    _divide = staticmethod(_divide)

    @contextlib.contextmanager
    def _on_own_stream(self) -> Iterator[None]:
        """Runs the block on the exchange's stream, after the work of the current stream.

        All our tensors belong to that stream, so the allocator does not reuse one too early.
        """
        if self.stream is not None:
            self.stream.wait_stream(torch.cuda.current_stream(self.stream.device))
        own = contextlib.nullcontext() if self.stream is None else torch.cuda.stream(self.stream)
        with own, torch.no_grad(), torch_private.without_autocast():
            yield

    def send(self, gradients: Tensors, complete: bool) -> None:
        """Collective. Averages the parts whose gradients are all there. If `complete`, the current
        stream waits."""
        if not (complete or self.overlap):
            return
        gradients = _with_spans(gradients)
        with self._on_own_stream():
            for part in self.parts[self.sent :]:
                if not (complete or part.sizes.keys() <= gradients.keys()):
                    return
                extents = part.average(gradients)
                if self.has_state:
                    norm = torch.linalg.vector_norm(extents, math.inf, dtype=torch.float32)
                    self.norms.append(norm)
                self.sent += 1
            if complete:
                self._end_step()
        if complete and self.stream is not None:
            torch.cuda.current_stream(self.stream.device).wait_stream(self.stream)

    def _end_step(self) -> None:
        """Commits the compressors' state, unless a result of this step was NaN or Inf."""
        if self.has_state:
            is_finite = torch.stack(self.norms).max() < math.inf
            for part in self.parts:
                part.end_step(is_finite)
        self.sent = 0
        self.norms = []

    def has_two_shot(self) -> bool:
        """Returns whether a part is sent by other collectives than all-reduces."""
        return any(isinstance(part, TwoShot) for part in self.parts)

    def running_squares(self) -> dict[str, Any]:
        """Returns the mean squares of the normalised format, for the next exchange."""
        if self.stream is not None:  # that exchange has another stream
            self.stream.synchronize()
        of_parts = (part.running_squares() for part in self.normalised)
        return {name: each for squares in of_parts for name, each in squares.items()}

    def free(self) -> None:
        self.parts, self.normalised = [], []


class CallExchange(DeviceExchange):
    """Each bucket is a call of the script's own all-reduce, so they come in any order."""

    @staticmethod
    def _divide(
        plan: CompressionPlan, buckets: Sequence[Tensors], ranks: int
    ) -> Iterator[tuple[str, Tensors]]:
        return (part for each in buckets for part in _divide(plan, [each], ranks))

    @functools.cached_property
    def part_of(self) -> dict[str, Codec]:
        return {name: part for part in self.parts for name in part.sizes}

    def send(self, gradients: Tensors, complete: bool) -> None:
        """Collective. Averages one bucket. The current stream waits."""
        gradients = _with_spans(gradients)
        names = (name for name in gradients if name in self.part_of)
        with self._on_own_stream():
            for part in dict.fromkeys(self.part_of[name] for name in names):
                extents = part.average(gradients)
                if part.state:
                    part.end_step(extents.isfinite().all())
        if self.stream is not None:
            torch.cuda.current_stream(self.stream.device).wait_stream(self.stream)
