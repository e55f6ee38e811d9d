"""All-reduces whatever `.grad` holds for the parameters of one optimizer.

Dense gradients of up to 32 bits use the buckets of an Exchange. Sparse and double-precision ones
follow, uncompressed.
"""

from __future__ import annotations

import functools
import itertools
import threading
import warnings
import weakref
import zlib
from array import array
from collections.abc import Mapping
from typing import Any

import torch

from .._base.audit.optimizers import kinds_of, make_replicas_equal
from .._base.collectives import reduce_sparse, reduce_with_gradient
from .._base.compression_plan import CompressionPlan
from .._base.exchange import Exchange
from .._base.group import Group
from .._base.library import ArgumentError, LockstepError
from .._base.reduction import Average, ReduceOp, Reduction, Sum
from .._base.relaxed.links import Tensors, nan_unless_finite
from .._base.settings import for_library, setting_list
from .._base.torch_private import uncompiled
from .levels import LoopLevels
from .overlap import Overlap

CPU = torch.device("cpu")


def _hook(reference: weakref.ref[Reducer], name: str, parameter: torch.Tensor) -> None:
    reducer, gradient = reference(), parameter.grad
    if reducer is not None and gradient is not None:
        with reducer.lock:  # autograd has one thread per device
            reducer.averaged = None
            if reducer.overlap.accumulated(name, gradient):
                reducer.send()


def _remove_hooks(hooks: dict[str, Any]) -> None:
    while hooks:
        hooks.popitem()[1].remove()


class Reducer:
    """The communication of one DistributedOptimizer. It follows changes to the optimizer's
    parameters."""

    def __init__(
        self,
        optimizer: torch.optim.Optimizer,
        names: Mapping[int, str],
        op: ReduceOp,
        settings: Mapping[str, object],
        plan: CompressionPlan,
        group: Group,
        sparse_as_dense: bool,
        within: Group | None = None,
    ) -> None:
        """Under a synchronisation rule, gradients are reduced only `within` a part of `group`."""
        self.group = group
        self.within = within or group
        self.optimizer = weakref.proxy(optimizer)
        self.names = names  # by the id() of a parameter
        self.op = op
        self.reduction = Reduction(op, widens_integers=True)
        self.settings = settings
        self.levels = LoopLevels(plan, self.within, optimizers=kinds_of(optimizer))
        self.clock = self.levels.choice.clock
        if op not in (Average, Sum):
            raise ArgumentError(
                f"gradients cannot be reduced with {op.name}",
                "use lockstep.Average or lockstep.Sum",
            )
        self.sparse_as_dense = sparse_as_dense
        self.group.call("comm_check", setting_list(for_library(settings)))
        self.group.optimizers += 1
        self.number = self.group.optimizers
        self.overlap = Overlap()
        self.lock = threading.Lock()
        self.exchange: Exchange | None = None
        self.parameters: dict[str, torch.Tensor] = {}
        self.trainable = array("i")  # a flag for each parameter
        self.hooks: dict[str, Any] = {}
        self.sparse: set[str] = set()  # the parameters that have had a sparse gradient
        # These are weak references to the averaged gradients, until step() uses them.
        self.averaged: dict[str, Any] | None = None
        self.layout = 0  # the result of find_parameters() that the buckets were built for
        self.earlier_bytes = self.reductions = 0
        # Most steps are like the one before. These remember the inputs of work that can then be
        # skipped.
        self.described: tuple[list[Any], int] = [], 0  # with the result of find_parameters()
        self.bucketed: set[str] = set()
        weakref.finalize(self, _remove_hooks, self.hooks)
        self.find_parameters()

    def find_parameters(self) -> int:
        """Follows add_param_group() and unfreezing. Returns a hash of the names, shapes and
        types."""
        self.group.require_active()
        every = [each for group in self.optimizer.param_groups for each in group["params"]]
        # A lazy parameter has no shape yet.
        lazy = torch.nn.parameter.UninitializedTensorMixin  # type: ignore[attr-defined]
        description = [
            issubclass(type(p), lazy) or (id(p), p.shape, p.dtype, p.is_cuda, p.requires_grad)
            for p in every
        ]
        if description != self.described[0]:
            self.described = description, self._adopt(every)
        return self.described[1]

    def _adopt(self, parameters: list[torch.Tensor]) -> int:
        """Names these parameters and hooks the trainable ones. Returns the hash of their layout."""
        listed = {id(each): each for each in parameters}
        named = {
            self.names.get(key, f"#{index}"): each
            for index, (key, each) in enumerate(listed.items())
        }
        found = {name: each for name, each in named.items() if not torch.nn.parameter.is_lazy(each)}
        if any(found.get(name) is not each for name, each in self.parameters.items()):
            _remove_hooks(self.hooks)
        self.parameters = found
        self.trainable = array("i", [each.requires_grad for each in found.values()])
        for name, each in found.items():
            if each.requires_grad and each.is_leaf and name not in self.hooks:
                hook = functools.partial(_hook, weakref.ref(self), name)
                self.hooks[name] = each.register_post_accumulate_grad_hook(hook)
        layout = [(name, each.shape, each.dtype, each.is_cuda) for name, each in found.items()]
        return zlib.crc32(repr(layout).encode())

    def rate(self) -> float:
        """Returns the largest learning rate, which error feedback needs, or 1 without
        compression."""
        if self.exchange is None or not self.exchange.compresses:
            return 1.0
        rates = [group.get("lr") for group in self.optimizer.param_groups]
        return max((abs(float(rate)) for rate in rates if rate is not None), default=1.0)

    def send(self) -> None:
        if self.exchange is not None and self.exchange.overlap and self.group.active:
            if not self.overlap.sent:
                self.overlap.rate = self.rate()
            self.overlap.send(self.exchange, self.parameters)
            if self.overlap.sent:
                self.clock.overlap(self.exchange.channel.device)

    def synchronize(self, caller: str) -> None:
        """Collective. Reduces all gradients, unless no rank has new ones. `caller` is for
        messages."""
        layout = self.find_parameters()
        rate = self.rate()
        tag = f"{caller} of optimizer {self.number} with {self.op} and parameters {layout:x}"
        if self.exchange is not None and self.exchange.compresses:
            tag += f" at learning rate {rate:.9g}"
        gradients = {
            name: gradient
            for name, each in self.parameters.items()
            if (gradient := each.grad) is not None
        }
        # On a slow link, this message arrives only after the buckets in flight.
        with self.clock.waiting(self.exchange.channel.device if self.exchange else CPU):
            new, stale, dense, sparse, trainable = self.survey(tag, gradients, rate)
        if not new:
            return
        self.sparse |= sparse
        if stale:
            self.cancel()
        with torch.inference_mode(False), torch.no_grad():
            self.update_buckets(layout, dense | (trainable - self.sparse))
            self.reduce_dense(dense, gradients)
            for name in sorted(sparse - dense):
                gradients[name] = self.parameters[name].grad = self.sparse_result(
                    self.parameters[name]
                )
            if self.within is not self.group and gradients:
                self.share_nonfinite(list(gradients.values()))
            if self.levels.end_step(gradients) and self.exchange is not None:
                if self.levels.audit.failure:
                    make_replicas_equal(self.within, self.parameters, gradients)
                self.rebuild(layout, self.exchange.names, {})
        self.overlap.next_step()
        self.reductions += 1
        self.averaged = {name: weakref.ref(each) for name, each in gradients.items()}

    def widen(self) -> None:
        """Collective. Reduces all further gradients over the whole group."""
        if self.within is not self.group:
            self.within = self.group
            self.rebuild(0, [], {})

    def share_nonfinite(self, gradients: list[torch.Tensor]) -> None:
        """Collective. Makes the gradients of all groups NaN if one has NaN or Inf, so that all skip
        the same steps. It also scales a group's sum to one over all ranks."""
        factor = self.allreduce(nan_unless_finite(gradients))
        factor += self.group.place.size / self.within.place.size if self.op is Sum else 1
        for each in gradients:
            each.mul_(factor.to(each.device))

    @uncompiled
    def allreduce(self, tensor: torch.Tensor, group: Group | None = None) -> torch.Tensor:
        return reduce_with_gradient(tensor, self.reduction, group or self.group)

    def sparse_result(self, parameter: torch.Tensor) -> torch.Tensor:
        """Collective. Returns the reduced gradient of a parameter whose gradient is sparse."""
        if not self.sparse_as_dense:
            own = parameter.grad
            if own is None and self.within is not self.group:  # only other groups may have one
                own = torch.zeros_like(parameter).to_sparse(min(parameter.ndim, 1))
            return reduce_sparse(own, self.op, self.within).to(parameter.device)
        dense = torch.zeros_like(parameter)
        if parameter.grad is not None:
            mine = parameter.grad.coalesce()
            # This avoids to_dense(), which drops a single value with stride 0.
            dense[tuple(mine.indices())] = mine.values()
        # The result is sparse by rows, like the gradient of an embedding.
        return self.allreduce(dense, self.within).to_sparse(min(dense.ndim, 1))

    def survey(
        self, tag: str, gradients: Mapping[str, torch.Tensor], rate: float
    ) -> tuple[bool, bool, set[str], set[str], set[str]]:
        """Collective. Returns whether any rank has new gradients, whether any has sent stale ones,
        and the parameters that are dense, sparse and trainable on any rank."""
        old = self.averaged
        names = list(self.parameters)
        flags = array("i", [1]) * len(names) + array("i", [0]) * len(names) + self.trainable
        if len(gradients) < len(names) or any([each.is_sparse for each in gradients.values()]):
            for index, name in enumerate(names):
                flags[index] = name in gradients and not gradients[name].is_sparse
                flags[len(names) + index] = name in gradients and gradients[name].is_sparse
        flags.append(
            old is None
            or any(name not in old or old[name]() is not each for name, each in gradients.items())
        )
        # This check comes last, because it waits for the GPU, which is busy during the work above.
        flags.append(self.overlap.is_stale(gradients, rate))
        self.group.allreduce_counts(flags, tag)
        dense, sparse, trainable = (
            set(itertools.compress(names, flags[i * len(names) :])) for i in range(3)
        )
        return bool(flags[-2]), bool(flags[-1]), dense, sparse, trainable

    def cancel(self) -> None:
        if self.exchange is not None:
            self.exchange.call("cancel")
        self.overlap.forget_sent()

    def bucketable(self, names: list[str]) -> list[str]:
        """Returns the parameters that fit into fp32 buckets on one device, preferably the GPU."""
        doubles = torch.float64, torch.complex128
        names = [
            name
            for name in names
            if self.parameters[name].dtype not in doubles and self.parameters[name].numel()
        ]
        return [name for name in names if self.parameters[name].is_cuda] or names

    def update_buckets(self, layout: int, wanted: set[str]) -> None:
        """Collective. Rebuilds the buckets in the order of rank 0's backward pass if the parameters
        have changed."""
        if layout == self.layout and wanted <= self.bucketed:
            return
        present = self.exchange.views if self.exchange is not None else {}
        names = self.bucketable(
            [name for name in self.parameters if name in wanted or name in present]
        )
        if layout == self.layout and set(names) == set(present):
            self.bucketed = wanted
            return
        position = {name: index for index, name in enumerate(self.overlap.versions)}
        order = self.group.broadcast_object(
            sorted(names, key=lambda name: position.get(name, len(position)))
        )
        resized = any(
            name in present and present[name].shape != self.parameters[name].shape for name in names
        )
        self.rebuild(layout, order, {} if resized else self.state_dict())

    def rebuild(self, layout: int, order: list[str], state: Mapping[str, Any]) -> None:
        self.cancel()
        squares = {}
        if self.exchange is not None:
            squares = self.exchange.running_squares() if self.levels.audit.normalised else {}
            self.earlier_bytes += self.exchange.bytes_sent()
            self.exchange.free()
        self.exchange = None
        self.layout = layout
        self.bucketed = set()
        if order:
            parameters = {name: self.parameters[name] for name in order}
            settings = self.levels.start(self.settings, parameters)
            self.exchange = Exchange(self, parameters, settings, self.within)
            reports = self.exchange.compresses and self.group.place.rank == 0
            detour = self.exchange.host_detour() if reports else ""
            if detour:
                warnings.warn(
                    f"DistributedOptimizer {detour}, because this build has no CUDA support",
                    stacklevel=1,
                )
            if state:
                self.exchange.load_state_dict(state)
            else:
                self.exchange.continue_from(squares)

    def reduce_dense(self, used: set[str], mine: dict[str, torch.Tensor]) -> None:
        """Collective. Reduces the `used` gradients in place, and adds to `mine` those that only
        other ranks have."""
        for name in [name for name in used if name not in mine or mine[name].is_sparse]:
            dense = torch.zeros_like(self.parameters[name]).add_(mine.get(name, 0))
            mine[name] = self.parameters[name].grad = dense
        gradients = mine if len(mine) == len(used) else {name: mine[name] for name in used}
        if self.exchange is not None:
            rate = self.rate()
            for index, bucket in list(enumerate(self.exchange.buckets))[len(self.overlap.sent) :]:
                self.exchange.send(
                    index, bucket.pack([gradients.get(name) for name in bucket.names]), rate
                )
            divisor = self.within.place.size if self.op is Average else 1
            self._finish(self.exchange, gradients, divisor, rate)
        unbucketed = used if self.exchange is None else used.difference(self.exchange.names)
        if unbucketed:
            self._reduce_unbucketed([mine[name] for name in sorted(unbucketed)])

    def _finish(self, exchange: Exchange, gradients: Tensors, divisor: int, rate: float) -> None:
        """Collective. Completes and times the exchange, and lets the audit sample both sides."""
        audit = self.levels.audit
        names = exchange.names if audit.is_due else []
        audited = {name: gradients[name] for name in names if name in gradients}
        audit.before(audited)
        for bucket in exchange.buckets:
            self.clock.add(bucket.flat)
        with self.clock.waiting(exchange.channel.device):
            exchange.finish(gradients, divisor, rate)
        audit.after(audited, 1 / divisor)

    def _reduce_unbucketed(self, gradients: list[torch.Tensor]) -> None:
        """Collective. Reduces the gradients in place, with one all-reduce per type and device."""
        groups: dict[object, list[torch.Tensor]] = {}
        for each in gradients:
            groups.setdefault((each.dtype, each.device), []).append(each)
        for group in groups.values():
            total = self.allreduce(torch.cat([each.reshape(-1) for each in group]), self.within)
            for gradient, result in zip(group, total.split([each.numel() for each in group])):
                gradient.copy_(result.view(gradient.shape))

    def state_dict(self) -> dict[str, Any]:
        self.group.call("barrier", f"compression_state_dict() of optimizer {self.number}".encode())
        self.cancel()
        if self.exchange is None:
            return {}
        state = self.exchange.state_dict()
        if self.settings.get("compress.name") == "auto":
            state.update(selected=self.levels.plan.name, limits=dict(self.levels.limits.coarsest))
        return state

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        self.group.call(
            "barrier", f"load_compression_state_dict() of optimizer {self.number}".encode()
        )
        if state and "order" not in state:
            raise LockstepError("this is not the result of compression_state_dict()")
        layout = self.find_parameters()
        order = state.get("order", [])
        for name in order:
            if name not in self.parameters:
                hint = "pass the same named_parameters as in the run that saved it"
                raise LockstepError(
                    f"the compression state has parameter '{name}', but the optimizer does not",
                    hint,
                )
        if "selected" in state and self.settings.get("compress.name") == "auto":
            if state["selected"] != "none":
                self.levels.exact_steps = 0
            self.levels.resume(state["selected"], state.get("limits", {}))
        self.rebuild(layout, self.bucketable(order), state)
