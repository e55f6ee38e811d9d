"""Applies Lockstep's compressors to the gradients of DistributedDataParallel, and between the replicas of HSDP.

A backend cannot do this, because it sees neither shapes nor which tensors are gradients. The residuals are not part of
the script's checkpoints, so a restart drops them.
"""

from __future__ import annotations

import functools
import itertools
import weakref
from collections.abc import Mapping
from typing import Any, NamedTuple

import torch
import torch.distributed as dist
from torch.nn.parallel import DistributedDataParallel

from .._base.buckets import Bucket
from .._base.exchange import Exchange
from .._base.library import LockstepError
from .groups import Groups
from .options import Options
from .run_directory import RunDirectory

RATE = 1.0  # residuals are not weighted by the learning rate, as in PyTorch's own PowerSGD hook
CPU_BUCKETS = {"exchange.bucket_mib": 4}  # as for `lockstep train`: encoding then overlaps with sending
MEASURED_STEPS = 3
NO_SAVING = 0.9  # of the bytes of an uncompressed all-reduce
COMPRESSIBLE = (torch.float32, torch.bfloat16, torch.float16)


class Context(NamedTuple):
    options: Options
    groups: Groups
    directory: RunDirectory
    averages: list[Average]


_context: Context | None = None  # set if the job compresses


def _filled(bucket: Bucket, gradients: Mapping[str, torch.Tensor]) -> torch.Tensor:
    """On the CPU, a copy of the bucket costs more than a call per gradient, so this writes into the bucket itself."""
    parts = [gradients.get(name) for name in bucket.names]
    if not all(each is not None and each.is_cpu for each in parts):
        return bucket.pack(parts)
    end = 0
    for name, place in bucket.ranges.items():
        bucket.flat[end : place.start].zero_()  # the padding is undefined after a step
        bucket.views[name].copy_(gradients[name])
        end = place.stop
    return bucket.flat


class Average:
    """Averages named gradients over the ranks of a process group."""

    def __init__(self, context: Context, process_group: Any) -> None:
        """Collective over the group."""
        self.context, self.members = context, dist.get_process_group_ranks(process_group)
        # Uncompressed steps and a slow first step must not time out before the script's own collectives would.
        self.group = context.groups.connect(
            self.members, {"run.deadline_s": 1800, **context.options.settings}, "compression"
        )
        self.exchange: Exchange | None = None
        self.sent = self.steps = self.exact_bytes = self.earlier_bytes = 0
        self.warm_up = max(int(context.options.settings.get("compress.exact_steps", 0)), 0)
        self.reported = False
        context.averages.append(self)

    def plan(self, gradients: Mapping[str, torch.Tensor]) -> None:
        """Collective. They are listed in the order in which backward completes them."""
        on_cpu = (
            not next(iter(gradients.values())).is_cuda and "exchange.bucket_mib" not in self.context.options.settings
        )
        self.exchange = Exchange(self, gradients, CPU_BUCKETS if on_cpu else {}, self.group)
        ranks, self.steps = len(self.members), 0
        self.exact_bytes = 2 * (ranks - 1) * sum(each.nbytes for each in gradients.values()) // ranks

    def send(self, gradients: Mapping[str, torch.Tensor], complete: bool) -> None:
        """Starts the buckets whose gradients are all there. If `complete`, it writes the averages into them."""
        assert self.exchange is not None
        for bucket in self.exchange.buckets[self.sent :]:
            if not complete and not (self.exchange.overlap and all(name in gradients for name in bucket.names)):
                return
            self.exchange.send(self.sent, _filled(bucket, gradients), RATE)
            self.sent += 1
        if complete:
            self.exchange.finish(gradients, len(self.members), RATE)
            self.sent, self.steps = 0, self.steps + 1
            if self.steps == self.warm_up:
                self.earlier_bytes = self._bytes_sent()
            if self.steps == self.warm_up + MEASURED_STEPS:
                self.report()

    def _bytes_sent(self) -> int:
        assert self.exchange is not None
        self.exchange.wait_for_readers()
        return self.exchange.bytes_sent()

    def report(self) -> None:
        if self.reported or self.steps <= self.warm_up:
            return
        self.reported, name = True, self.context.options.compressor
        share = (self._bytes_sent() - self.earlier_bytes) / (self.steps - self.warm_up) / self.exact_bytes
        text = f"{name} sends {100 * share:.3g} % of the bytes of an uncompressed all-reduce"
        if share >= NO_SAVING:
            text = (
                f"warning: {text}, so it saves nothing; 1-D tensors and those below compress.min_elements are never "
                "compressed, and a low-rank compressor needs matrices that are much larger than its rank"
            )
        self.context.directory.note(text)


class Hook:
    """The communication hook of one DDP model. One exchange covers all of DDP's buckets, however it cuts them."""

    def __init__(self, context: Context, model: DistributedDataParallel) -> None:
        self.average, self.process_group = Average(context, model.process_group), model.process_group
        self.names = {id(each): name for name, each in model.module.named_parameters()}
        self.device = next(each for each in model.module.parameters() if each.requires_grad).device
        self.gradients: dict[str, torch.Tensor] = {}
        self.waiting: list[tuple[torch.futures.Future[torch.Tensor], torch.Tensor]] = []
        self.steps = 0
        self.replacement: Any = None  # the script's own hook

    def __call__(self, bucket: Any) -> torch.futures.Future[torch.Tensor]:
        if self.replacement is not None:
            return self.replacement(bucket)  # type: ignore[no-any-return]
        buffer, planned = bucket.buffer(), self.average.exchange is not None
        compressible = not buffer.is_sparse and buffer.dtype in COMPRESSIBLE and buffer.device == self.device
        if compressible:
            pairs = zip(bucket.parameters(), bucket.gradients())
            self.gradients.update({self.names[id(each)]: gradient for each, gradient in pairs if each.numel()})
        if compressible and planned:
            result: torch.futures.Future[torch.Tensor] = torch.futures.Future()
            self.waiting.append((result, buffer))
        else:
            work = dist.all_reduce(buffer.div_(len(self.average.members)), group=self.process_group, async_op=True)
            result = work.get_future().then(lambda done: done.value()[0])
        if planned:
            self.average.send(self.gradients, bucket.is_last())
        if bucket.is_last():
            self._end_step()
        return result

    def _end_step(self) -> None:
        self.steps += 1
        if self.steps == 2 and self.gradients:  # DDP has now ordered its buckets as backward completes them
            self.average.plan(self.gradients)
        for result, buffer in self.waiting:
            result.set_result(buffer)
        self.gradients, self.waiting = {}, []


def _call_hook(state: Hook, bucket: Any) -> Any:
    return state(bucket)


_call_hook.__annotations__ = {}  # DDP compares them with its own types, but here they are strings


def _attach(context: Context, model: DistributedDataParallel) -> Hook | None:
    if model.process_group.size() == 1:
        return None
    if (
        getattr(model, "_comm_hooks", None)
        or getattr(model, "_use_python_reducer", False)
        or not context.groups.has_torch_ranks()
    ):
        problem = (
            "DDP already has a communication hook or uses its Python reducer, or the script numbers its ranks itself"
        )
        context.directory.note(f"warning: {context.options.compressor} is not applied: {problem}")
        return None
    hook = Hook(context, model)
    model.register_comm_hook(hook, _call_hook)
    # A copy of the model could not share the connection. DDP would register these hooks again in a copy.
    getattr(model, "_comm_hooks", []).clear()
    return hook


def install(options: Options, groups: Groups, directory: RunDirectory) -> None:
    global _context
    if not options.compressor or len(groups.everyone) == 1:
        return
    context = _context = Context(options, groups, directory, [])
    construct, register = DistributedDataParallel.__init__, DistributedDataParallel.register_comm_hook
    hooks: weakref.WeakKeyDictionary[DistributedDataParallel, Hook] = weakref.WeakKeyDictionary()

    @functools.wraps(construct)
    def construct_and_attach(model: DistributedDataParallel, *arguments: Any, **keywords: Any) -> None:
        construct(model, *arguments, **keywords)
        if (hook := _attach(context, model)) is not None:
            hooks[model] = hook

    @functools.wraps(register)
    def register_or_replace(model: DistributedDataParallel, state: object, hook: Any) -> None:
        """DDP accepts only one hook."""
        if (ours := hooks.pop(model, None)) is None:
            return register(model, state, hook)
        ours.replacement = functools.partial(hook, state)
        directory.note(f"warning: {options.compressor} is not applied, because the script registers its own DDP hook")

    DistributedDataParallel.__init__ = construct_and_attach  # type: ignore[assignment]
    DistributedDataParallel.register_comm_hook = register_or_replace  # type: ignore[assignment]


def finish() -> None:
    if _context is None:
        return
    for average in _context.averages:
        average.report()
    if not _context.averages and not _context.groups.own_loop:  # DistributedOptimizer has the settings too
        _context.directory.note(
            f"warning: {_context.options.compressor} was not applied: the script used neither "
            "DistributedDataParallel nor lockstep.compress_replicas()"
        )


class Replicas:
    """Takes the place of HSDP's all-reduce, and averages the shards of all layers after the backward pass instead.

    FSDP reduces each layer as one flat tensor. Afterwards the shards have their shapes again, which low-rank
    compressors need, and one connection serves all layers.
    """

    def __init__(self, average: Average) -> None:
        self.average, self.pending = average, False
        self.parameters: dict[str, Any] = {}  # FSDP's records, because to_empty() and loading replace the tensors

    def __call__(self, tensor: torch.Tensor, group: Any, op: Any, async_op: bool = False) -> None:
        if op != dist.ReduceOp.AVG:
            tensor.mul_(group.size())  # so that the later average is the sum
        self.pending = True

    def follow(self, state: Any) -> None:
        """FSDP's last callback of a backward pass waits for its streams. Any layer's state may be the one to call it."""
        complete_gradients = state._root_post_backward_final_callback

        def complete_and_average() -> None:
            complete_gradients()
            if self.pending:
                self._average()

        state._root_post_backward_final_callback = complete_and_average

    @torch.no_grad()
    def _average(self) -> None:
        self.pending = False
        gradients = {name: each.sharded_param.grad for name, each in self.parameters.items()}
        shards = {name: each.to_local() for name, each in gradients.items() if each is not None}
        shards = {name: each for name, each in shards.items() if each.numel()}
        if self.average.exchange is None or shards.keys() - set(self.average.exchange.names):
            if self.average.exchange is not None:  # parameters were unfrozen
                self.average.exchange.free()
            if not shards:
                return
            self.average.plan(shards)
        self.average.send(shards, complete=True)


def compress_replicas(model: torch.nn.Module) -> None:
    """Collective, after fully_shard() with a mesh of replicas and shards. Applies the compressor of
    `lockstep run --set compress.name=...` between the replicas. Without one, it does nothing."""
    if _context is None:
        return
    layers: list[Any] = [each for each in model.modules() if hasattr(each, "_get_fsdp_state")]
    if layers and not hasattr(layers[0], "set_custom_all_reduce"):
        raise LockstepError(f"FSDP2 of PyTorch {torch.__version__} has no set_custom_all_reduce()", "upgrade PyTorch")
    names = {id(each): name for name, each in model.named_parameters()}
    by_group: dict[Any, Replicas] = {}
    for layer in layers:
        for sharded in layer._get_fsdp_state()._fsdp_param_groups:
            group = getattr(sharded.mesh_info, "replicate_process_group", None)
            if (
                group is None
                or group.size() == 1
                or any(p.sharded_param.dtype not in COMPRESSIBLE for p in sharded.fsdp_params)
            ):
                continue
            if group not in by_group:
                by_group[group] = Replicas(Average(_context, group))
            known = by_group[group].parameters
            known.update(
                {
                    names.get(id(p.sharded_param), f"{len(known)}.{index}"): p
                    for index, p in enumerate(sharded.fsdp_params)
                }
            )
            layer.set_custom_all_reduce(by_group[group])
    for replicas, layer in itertools.product(by_group.values(), layers):
        replicas.follow(layer._get_fsdp_state())
    if not by_group:
        hint = "call it after fully_shard(), with a 2-D mesh whose first dimension has several replicas"
        _context.directory.note(f"warning: compress_replicas() found no replicas; {hint}")
