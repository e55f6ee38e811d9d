"""Applies Lockstep's compressors to the gradients of DDP (ddp.py) and HSDP (fsdp.py), and to the
deltas of a synchronisation rule (../relaxed/links.py).

A backend cannot do this, because it sees neither shapes nor which tensors are gradients. The
residuals are not part of the script's checkpoints, so a restart drops them. GPU gradients use
device_exchange.py if it has their compressors.
"""

from __future__ import annotations

import contextlib
import itertools
import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import torch
import torch.distributed as dist

from ..._base.buckets import Bucket
from ..._base.exchange import Exchange
from ..._base.settings import for_library
from . import device_exchange
from .context import Context
from .device_codecs import Ranks

RATE = 1.0  # residuals are not weighted by the learning rate, as in PyTorch's own PowerSGD hook
# Small buckets let encoding overlap with sending, as under `lockstep train`.
CPU_BUCKET_MIB = 4
SHARD_BUCKET_VALUES = 1 << 24  # bounds the temporary tensors of HSDP on a GPU
# Uncompressed steps and a slow first step must not time out before the script's own collectives
# would.
PATIENT = {"run.deadline_s": 1800}
MEASURED_STEPS = 3
NO_SAVING = 0.9  # a compressor that sends this share of the bytes gets a warning
COMPRESSIBLE = (torch.float32, torch.bfloat16, torch.float16)


def _filled(bucket: Bucket, gradients: Mapping[str, torch.Tensor]) -> torch.Tensor:
    """Returns the bucket's flat tensor, filled with the gradients.

    On a CPU, copying a whole bucket costs more than a call per gradient, so it is filled in place.
    """
    parts = [gradients.get(name) for name in bucket.names]
    if not all(each is not None and each.is_cpu for each in parts):
        return bucket.pack(parts)
    end = 0
    for name, place in bucket.ranges.items():
        bucket.flat[end : place.start].zero_()  # the padding is undefined after a step
        bucket.views[name].copy_(gradients[name])
        end = place.stop
    return bucket.flat


@contextlib.contextmanager
def _exclusively(device: torch.device) -> Iterator[None]:
    """Keeps the GPU free of other work during the block.

    Kernels of two NCCL communicators, here PyTorch's and ours, can deadlock if they run together.
    """
    if device.type == "cuda":
        torch.cuda.synchronize(device)
    yield
    if device.type == "cuda":
        torch.cuda.synchronize(device)


class LibraryExchange:
    """Sends the gradients with the compressors and the collectives of liblockstep."""

    def __init__(self, exchange: Exchange, ranks: int) -> None:
        self.exchange = exchange
        self.names = exchange.names
        self.ranks = ranks
        self.sent = 0  # buckets of this step

    def send(self, gradients: Mapping[str, torch.Tensor], complete: bool) -> None:
        device = self.exchange.channel.device  # the CPU, unless the exchange runs on the GPU
        if complete:
            with _exclusively(device):
                self._start(gradients, complete)
                self.exchange.finish(gradients, self.ranks, RATE)
            self.sent = 0
        elif self.exchange.overlap and device.type != "cuda":
            # On a GPU nothing starts early, because PyTorch may use NCCL until the backward pass
            # ends.
            self._start(gradients, complete)

    def _start(self, gradients: Mapping[str, torch.Tensor], complete: bool) -> None:
        for bucket in self.exchange.buckets[self.sent :]:
            if not (complete or all(name in gradients for name in bucket.names)):
                return
            self.exchange.send(self.sent, _filled(bucket, gradients), RATE)
            self.sent += 1

    def bytes_sent(self) -> int:
        self.exchange.wait_for_readers()
        return self.exchange.bytes_sent()

    def free(self) -> None:
        self.exchange.free()


class Average:
    """Averages named gradients over the ranks of a process group."""

    def __init__(self, context: Context, process_group: Any, period: int = 1) -> None:
        """Collective over the group. It exchanges once in `period` steps."""
        self.context = context
        self.process_group = process_group
        self.members = dist.get_process_group_ranks(process_group)
        settings = {**PATIENT, **for_library(context.options.settings)}
        self.group = context.groups.connect(self.members, settings, name="compression")
        self.exchange: LibraryExchange | device_exchange.DeviceExchange | None = None
        self.steps = 0
        self.exact_bytes = 0  # per step, without compression
        self.earlier_bytes = 0  # sent during the warm-up
        self.choice = context.choice(
            self.group, math.ceil(context.options.compression.exact_steps / period)
        )
        self.warm_up = 0  # of the current exchange
        self.reported = False
        context.averages.append(self)

    @property
    def compressor(self) -> str:
        """Returns the name of the compressor for messages, or "" without compression."""
        return self.context.options.compression._replace(name=self.choice.name).label

    def plan(self, buckets: Sequence[Mapping[str, torch.Tensor]]) -> None:
        """Collective. Creates or replaces the exchange. The gradients are in the order in which
        they complete."""
        if self.exchange is not None:
            self.exchange.free()
        self.warm_up = self.choice.exact_steps
        self.exchange = self._new_exchange(self.choice.name, buckets, self.warm_up)
        self._warn_about_route(self.exchange)
        self.steps = 0
        ranks = len(self.members)
        size = sum(each.nbytes for bucket in buckets for each in bucket.values())
        self.exact_bytes = 2 * (ranks - 1) * size // ranks

    def _new_exchange(
        self, name: str, buckets: Sequence[Mapping[str, torch.Tensor]], exact_steps: int
    ) -> LibraryExchange | device_exchange.DeviceExchange:
        """Collective. Returns an exchange with this compressor, on the device if it can."""
        options = self.context.options
        plan = options.compression._replace(name=name)
        gradients = {key: each for bucket in buckets for key, each in bucket.items()}
        first = next(iter(gradients.values()))
        if device_exchange.is_supported(plan, first.device, self.process_group):
            nodes = self.context.nodes()
            ranks = Ranks.of(self.process_group, [nodes[each] for each in self.members])
            return device_exchange.DeviceExchange(plan, ranks, buckets, exact_steps)
        settings: dict[str, object] = {}
        if name != options.compression.name:
            settings["compress.name"] = name
        if exact_steps != options.compression.exact_steps:
            settings["compress.exact_steps"] = exact_steps
        if not (first.is_cuda or "exchange.bucket_mib" in options.settings):
            settings["exchange.bucket_mib"] = CPU_BUCKET_MIB
        with _exclusively(first.device):
            exchange = Exchange(self, gradients, settings, self.group)
        return LibraryExchange(exchange, len(self.members))

    def _warn_about_route(self, exchange: LibraryExchange | device_exchange.DeviceExchange) -> None:
        """Warns if the data takes another way than the settings suggest."""
        context = self.context
        for text in () if isinstance(exchange, LibraryExchange) else exchange.notes:
            context.note_once(text)
        if isinstance(exchange, LibraryExchange):
            if detour := exchange.exchange.host_detour():
                context.warn_once(
                    f"{self.compressor or 'the exchange'} {detour}. With an NCCL process group, "
                    "bf16, fp16, powersgd, and int8 and int4 without stochastic rounding, stay on "
                    "the GPU"
                )
            for text in context.options.compression.pattern_notes:
                context.warn_once(text)
        elif "allreduce.name" in context.options.settings and exchange.has_two_shot():
            context.warn_once(
                f"{self.compressor} does not follow allreduce.name on the script's NCCL group, "
                "where it takes the two-shot exchange; powersgd, and bf16 and fp16 without error "
                "feedback, follow ring and tree"
            )

    def bytes_sent(self) -> int:
        return 0 if self.exchange is None else self.exchange.bytes_sent()

    def send(self, gradients: Mapping[str, torch.Tensor], complete: bool) -> None:
        """Starts the buckets whose gradients are all there. If `complete`, it writes the averages
        into them."""
        assert self.exchange is not None
        self.exchange.send(gradients, complete)
        if not complete:
            return
        self.steps += 1
        if self.steps == self.warm_up:
            self.earlier_bytes = self.exchange.bytes_sent()
        if self.choice.is_final and self.steps >= self.warm_up + MEASURED_STEPS:
            self.report()

    def end_step(self) -> None:
        """Collective. Drops the exchange if `auto` changes the compressor, so plan() it again."""
        if self.choice.end_step() and self.exchange is not None:
            self.exchange.free()
            self.exchange = None

    def report(self) -> None:
        """Prints once which share of the uncompressed bytes the compressor has really sent."""
        if (
            self.exchange is None
            or self.reported
            or self.steps <= self.warm_up
            or not self.compressor
        ):
            return
        self.reported = True
        share = (
            (self.exchange.bytes_sent() - self.earlier_bytes)
            / (self.steps - self.warm_up)
            / self.exact_bytes
        )
        text = (
            f"{self.compressor} sends {100 * share:.3g} % of the bytes of an "
            "uncompressed all-reduce"
        )
        if share >= NO_SAVING:
            text = (
                f"warning: {text}, so it saves nothing; 1-D tensors and those below "
                "compress.min_elements are never compressed, and a low-rank compressor needs "
                "matrices that are much larger than its rank"
            )
        self.context.directory.note(text)


def in_buckets(shards: Mapping[str, torch.Tensor]) -> list[dict[str, torch.Tensor]]:
    """Returns the shards in groups of about SHARD_BUCKET_VALUES values."""
    buckets: dict[int, dict[str, torch.Tensor]] = {}
    for (name, shard), end in zip(
        shards.items(), itertools.accumulate(map(torch.numel, shards.values()))
    ):
        buckets.setdefault(end // SHARD_BUCKET_VALUES, {})[name] = shard
    return list(buckets.values())
