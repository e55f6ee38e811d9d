"""Applies Lockstep's compressors to the gradients of DDP (see ddp.py), and between the replicas of
HSDP.

A backend cannot do this, because it sees neither shapes nor which tensors are gradients. The
residuals are not part of the script's checkpoints, so a restart drops them. GPU gradients use
device_exchange.py if it has their compressors.
"""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import torch
import torch.distributed as dist

from ..._base import torch_private
from ..._base.buckets import Bucket
from ..._base.exchange import Exchange
from ..._base.library import LockstepError
from ..options import Options
from ..run_directory import RunDirectory
from . import device_exchange
from .device_codecs import Ranks
from .groups import Groups

RATE = 1.0  # residuals are not weighted by the learning rate, as in PyTorch's own PowerSGD hook
# Small buckets let encoding overlap with sending, as under `lockstep train`.
CPU_BUCKETS = {"exchange.bucket_mib": 4}
SHARD_BUCKET_VALUES = 1 << 24  # bounds the temporary tensors of HSDP on a GPU
MEASURED_STEPS = 3
EXPECTED_BY_STEP = 3  # a model to compress exists by then
NO_SAVING = 0.9  # a compressor that sends this share of the bytes gets a warning
COMPRESSIBLE = (torch.float32, torch.bfloat16, torch.float16)
Predicate = Callable[[Bucket], bool]


class Context(NamedTuple):
    """What all compressed models of a job share."""

    options: Options
    groups: Groups
    directory: RunDirectory
    averages: list[Average]
    reasons: set[str]  # those that warn_not_applied() has printed
    warnings: set[str]  # those that warn_once() has printed

    def warn_once(self, text: str) -> None:
        if text not in self.warnings:
            self.warnings.add(text)
            self.directory.note(f"warning: {text}")

    def warn_not_applied(self, reason: str) -> None:
        self.reasons.add(reason)
        self.warn_once(f"{self.options.compressor} is not applied{reason}")

    def warn_if_unused(self) -> None:
        if not (self.averages or self.reasons or self.groups.own_loop):
            # A script with Lockstep's DistributedOptimizer needs no warning, because that
            # compresses too.
            self.warn_not_applied(
                ": the script uses neither DistributedDataParallel on several ranks nor "
                "lockstep.compress_replicas()"
            )


_context: Context | None = None  # set if the job compresses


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
        if not complete:
            if self.exchange.overlap and device.type != "cuda":
                # On a GPU nothing starts early, because PyTorch may use NCCL until the backward
                # pass ends.
                self._start(
                    gradients, lambda bucket: all(name in gradients for name in bucket.names)
                )
            return
        with _exclusively(device):
            self._start(gradients, lambda bucket: True)
            self.exchange.finish(gradients, self.ranks, RATE)
        self.sent = 0

    def _start(self, gradients: Mapping[str, torch.Tensor], ready: Predicate) -> None:
        for bucket in itertools.takewhile(ready, self.exchange.buckets[self.sent :]):
            self.exchange.send(self.sent, _filled(bucket, gradients), RATE)
            self.sent += 1

    def bytes_sent(self) -> int:
        self.exchange.wait_for_readers()
        return self.exchange.bytes_sent()

    def free(self) -> None:
        self.exchange.free()


class Average:
    """Averages named gradients over the ranks of a process group."""

    def __init__(self, context: Context, process_group: Any) -> None:
        """Collective over the group."""
        self.context = context
        self.process_group = process_group
        self.members = dist.get_process_group_ranks(process_group)
        # Uncompressed steps and a slow first step must not time out before the script's own
        # collectives would.
        settings = {"run.deadline_s": 1800, **context.options.settings}
        self.group = context.groups.connect(self.members, settings, name="compression")
        self.exchange: LibraryExchange | device_exchange.DeviceExchange | None = None
        self.steps = 0
        self.exact_bytes = 0  # per step, without compression
        self.earlier_bytes = 0  # sent during the warm-up
        self.warm_up = max(int(context.options.settings.get("compress.exact_steps", 0)), 0)
        self.reported = False
        context.averages.append(self)

    def plan(self, buckets: Sequence[Mapping[str, torch.Tensor]]) -> None:
        """Collective. Creates the exchange. The gradients are in the order in which they
        complete."""
        gradients = {name: each for bucket in buckets for name, each in bucket.items()}
        plan = self.context.options.compression
        if device_exchange.is_supported(
            plan, next(iter(gradients.values())).device, self.process_group
        ):
            group = Ranks.of(
                self.process_group, [self.context.groups.hosts[each] for each in self.members]
            )
            self.exchange = device_exchange.DeviceExchange(plan, group, buckets, self.warm_up)
            if "allreduce.name" in self.context.options.settings:
                self.context.warn_once(
                    f"{self.context.options.compressor} does not follow allreduce.name on the "
                    "script's NCCL group: powersgd, and bf16 and fp16 without error feedback, take "
                    "NCCL's all-reduce, and the others take the two-shot exchange"
                )
        else:
            self.exchange = self._library_exchange(gradients)
            for text in plan["pattern_notes"]:
                self.context.warn_once(text)
        self.steps = 0
        ranks = len(self.members)
        self.exact_bytes = (
            2 * (ranks - 1) * sum(each.nbytes for each in gradients.values()) // ranks
        )

    def _library_exchange(self, gradients: Mapping[str, torch.Tensor]) -> LibraryExchange:
        first = next(iter(gradients.values()))
        settings = (
            {}
            if first.is_cuda or "exchange.bucket_mib" in self.context.options.settings
            else CPU_BUCKETS
        )
        with _exclusively(first.device):
            exchange = Exchange(self, gradients, settings, self.group)
        if detour := exchange.host_detour():
            self.context.directory.note(
                f"warning: {self.context.options.compressor} {detour}. With an NCCL process "
                "group, bf16, fp16, powersgd and int8 without rotation or stochastic rounding "
                "stay on the GPU"
            )
        return LibraryExchange(exchange, len(self.members))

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
        if self.steps == self.warm_up + MEASURED_STEPS:
            self.report()

    def report(self) -> None:
        """Prints once which share of the uncompressed bytes the compressor has really sent."""
        if self.exchange is None or self.reported or self.steps <= self.warm_up:
            return
        self.reported = True
        share = (
            (self.exchange.bytes_sent() - self.earlier_bytes)
            / (self.steps - self.warm_up)
            / self.exact_bytes
        )
        text = (
            f"{self.context.options.compressor} sends {100 * share:.3g} % of the bytes of an "
            "uncompressed all-reduce"
        )
        if share >= NO_SAVING:
            text = (
                f"warning: {text}, so it saves nothing; 1-D tensors and those below "
                "compress.min_elements are never compressed, and a low-rank compressor needs "
                "matrices that are much larger than its rank"
            )
        self.context.directory.note(text)


def prepare(options: Options, groups: Groups, directory: RunDirectory) -> Context | None:
    """Returns the context of compression, or None if the job does not compress."""
    global _context
    if options.compressor and len(groups.everyone) > 1:
        _context = Context(options, groups, directory, averages=[], reasons=set(), warnings=set())
    return _context


def is_applied() -> bool:
    return _context is not None and bool(_context.averages)


def has_read(key: str) -> bool:
    """Returns whether a DeviceExchange, which bypasses the library, has used this setting."""
    if _context is None or key in _context.options.compression["unread"]:
        return False
    exchanges = (each.exchange for each in _context.averages)
    return any(isinstance(each, device_exchange.DeviceExchange) for each in exchanges)


def has_warned_about(key: str) -> bool:
    """Returns whether a warning that compression is not applied already covers this setting."""
    return _context is not None and bool(_context.reasons) and key.startswith("compress.")


def after_step(step: int) -> None:
    if _context is not None and step == EXPECTED_BY_STEP:
        _context.warn_if_unused()


def finish() -> None:
    if _context is None:
        return
    for average in _context.averages:
        average.report()
    _context.warn_if_unused()


def _in_buckets(shards: Mapping[str, torch.Tensor]) -> list[dict[str, torch.Tensor]]:
    """Returns the shards in groups of about SHARD_BUCKET_VALUES values."""
    buckets: dict[int, dict[str, torch.Tensor]] = {}
    for (name, shard), end in zip(
        shards.items(), itertools.accumulate(map(torch.numel, shards.values()))
    ):
        buckets.setdefault(end // SHARD_BUCKET_VALUES, {})[name] = shard
    return list(buckets.values())


class Replicas:
    """Takes the place of HSDP's all-reduce, and averages the shards of all layers after the
    backward pass instead.

    FSDP reduces each layer as one flat tensor. Afterwards the shards have their shapes again, which
    low-rank compressors need, and one connection serves all layers.
    """

    def __init__(self, average: Average) -> None:
        self.average = average
        self.pending = False
        # These are FSDP's records of the parameters, because to_empty() and loading replace the
        # tensors.
        self.parameters: dict[str, Any] = {}

    def __call__(self, tensor: torch.Tensor, group: Any, op: Any, async_op: bool = False) -> None:
        if op != dist.ReduceOp.AVG:
            tensor.mul_(group.size())  # so that the later average is the sum
        self.pending = True

    @torch.no_grad()
    def after_backward(self) -> None:
        """Averages the gradient shards of all layers over the replicas."""
        if not self.pending:
            return
        self.pending = False
        gradients = {
            name: torch_private.fsdp_parameter(each).grad for name, each in self.parameters.items()
        }
        shards = {name: each.to_local() for name, each in gradients.items() if each is not None}
        shards = {name: each for name, each in shards.items() if each.numel()}
        if self.average.exchange is None or shards.keys() - set(self.average.exchange.names):
            if self.average.exchange is not None:  # parameters were unfrozen
                self.average.exchange.free()
            if not shards:
                return
            self.average.plan(_in_buckets(shards))
        self.average.send(shards, complete=True)


def compress_replicas(model: torch.nn.Module) -> None:
    """Collective. Compresses the gradients that the replicas of an FSDP2 model exchange (HSDP).

    Call it after `fully_shard()` with a two-dimensional mesh of replicas and shards. It applies the
    compressor of `lockstep run --set compress.name=NAME`, and does nothing without one. It warns if
    the model has no replicas, and raises `LockstepError` if the FSDP2 of this PyTorch release has
    no `set_custom_all_reduce()`.
    """
    if _context is None:
        return
    layers: list[Any] = list(filter(torch_private.is_fsdp_layer, model.modules()))
    if layers and not hasattr(layers[0], "set_custom_all_reduce"):
        raise LockstepError(
            f"FSDP2 of PyTorch {torch.__version__} has no set_custom_all_reduce()",
            "upgrade PyTorch",
        )
    names = {id(each): name for name, each in model.named_parameters()}
    by_group: dict[Any, Replicas] = {}
    for layer in layers:
        for group, records in torch_private.fsdp_parameter_groups(layer):
            parameters = list(map(torch_private.fsdp_parameter, records))
            if (
                group is None
                or group.size() == 1
                or any(each.dtype not in COMPRESSIBLE for each in parameters)
            ):
                continue
            if group not in by_group:
                by_group[group] = Replicas(Average(_context, group))
            known = by_group[group].parameters
            keys = [
                names.get(id(each), f"{len(known)}.{index}")
                for index, each in enumerate(parameters)
            ]
            known.update(zip(keys, records))
            layer.set_custom_all_reduce(by_group[group])
    for replicas, layer in itertools.product(by_group.values(), layers):
        torch_private.after_fsdp_backward(layer, replicas.after_backward)
    if not by_group:
        hint = (
            "call it after fully_shard(), with a 2-D mesh whose first dimension has several "
            "replicas"
        )
        _context.warn_not_applied(f": compress_replicas() found no replicas; {hint}")
