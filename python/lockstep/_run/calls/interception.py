"""Sees each collective of the script, counts it in the ledger, and offers it to its lane (lane.py).

torch.distributed's functions all end in a method of ProcessGroup. Functional collectives, which
compiled code and DTensors use, are operators, and DDP sends from C++.
"""

from __future__ import annotations

import contextlib
import functools
import threading
import weakref
from collections.abc import Callable, Iterator
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor
from torch.nn.parallel import DistributedDataParallel
from torch.optim import Optimizer

from ..._base import torch_private, torch_private_dispatch
from ..._base.search import parameters_in
from ..._base.stepping import is_capturing
from ..._base.user_code import is_script_thread
from .. import patches
from ..compression.average import COMPRESSIBLE
from ..distributed import ddp
from ..distributed.context import CAN_COMPRESS_SUMS, Context
from ..distributed.groups import precede_collective
from ..distributed.worker import NAME as WORKER_NAME
from ..observers import Observer
from . import functional
from .call import (
    ALL_GATHER,
    ALL_REDUCE,
    ALL_TO_ALL,
    BROADCAST,
    REDUCE_SCATTER,
    SEND,
    TO_ROOT,
    Call,
    tensors_in,
)
from .gathers import Gathers
from .lane import LARGE_BYTES, Lane, Marks
from .ledger import BUFFERS, FIRST_STEPS, GRADIENTS, OTHER, WEIGHTS
from .order import BACKEND, Order
from .passes import Passes
from .sums import Sums

# For each method: its collective, and the positions of the wholes and of the parts.
METHODS = {
    **dict.fromkeys(("allreduce", "allreduce_coalesced"), (ALL_REDUCE, 0, 0)),
    **dict.fromkeys(patches.REDUCE_SCATTERS, (REDUCE_SCATTER, 1, 0)),
    **dict.fromkeys(patches.ALL_GATHERS, (ALL_GATHER, 0, 1)),
    **dict.fromkeys(("all_to_all_single", "alltoall_base", "alltoall"), (ALL_TO_ALL, 1, 0)),
    "broadcast": (BROADCAST, 0, 0),
    "reduce": (TO_ROOT, 0, 0),
    "gather": (TO_ROOT, 1, 1),
    "send": (SEND, 0, 0),
}
SUMS = ALL_REDUCE, REDUCE_SCATTER
Backend = Callable[[], Any]  # executes a call as PyTorch would


def _call_of(name: str, group: Any, arguments: tuple[Any, ...], options: Any) -> Call:
    collective, whole, part = METHODS[name]
    wholes = arguments[whole] if isinstance(arguments[whole], list) else [arguments[whole]]
    call = Call(collective, group, wholes, tensors_in(arguments[part]))
    call.averages = collective in SUMS and getattr(options, "reduceOp", None) == dist.ReduceOp.AVG
    call.root, call.is_async = getattr(options, "rootRank", 0), getattr(options, "asyncOp", True)
    return call


def _is_ordinary(collective: str, options: Any) -> bool:
    """Returns whether a lane can do what these options of a method ask for."""
    if collective in SUMS:
        reduction = getattr(options, "reduceOp", None)
        linear = dist.ReduceOp.SUM, dist.ReduceOp.AVG
        return reduction is not None and any(reduction == each for each in linear)
    return collective == ALL_GATHER or (collective == BROADCAST and hasattr(options, "rootRank"))


def _is_large_and_dense(tensors: list[Tensor]) -> bool:
    is_dense = all(each.layout == torch.strided for each in tensors)
    return is_dense and sum([each.nbytes for each in tensors]) >= LARGE_BYTES


def _is_training_thread() -> bool:
    """Returns whether this thread's calls have the same order among those of the training on all
    ranks. That holds for autograd and for callbacks, but not for an asynchronous checkpoint."""
    name = threading.current_thread().name
    is_started_by_cpp = name.startswith("Dummy-")  # as autograd's threads are
    return is_script_thread() or is_started_by_cpp or name == WORKER_NAME


class Interception(Observer):
    def __init__(
        self, context: Context, models: list[weakref.ref[DistributedDataParallel]]
    ) -> None:
        self.context, self.ledger, self.models = context, context.ledger, models
        self.own = context.groups.own
        self.marks, self.order = Marks(), Order()
        self.lanes: dict[tuple[Any, str, str], Lane | None] = {}  # by group, kind and device
        self.sums: list[Sums] = []
        self.spanning: weakref.WeakKeyDictionary[Any, bool] = weakref.WeakKeyDictionary()
        self.passes = Passes(self.marks, self.sums, self._end_step)
        self.in_flight: set[tuple[Lane, torch.device]] = set()  # those of this step's Works
        self.batching: set[Any] = set()  # the groups whose backend defers all calls
        self.operators = functional.Operators(self)
        self.compresses = self.has_lanes = self.has_nodes = self.is_installed = False
        self.on_step: Callable[[int], None] = lambda _: None  # if there is no optimizer

    def install(self) -> None:
        """Wraps the calls, unless there is nothing to count or to serve."""
        options, plan = self.context.options, self.context.options.compression
        self.compresses = self.context.compresses and plan.suits_any_layout and CAN_COMPRESS_SUMS
        self.has_lanes = self.compresses or bool(options.lossless)
        if len(self.context.groups.everyone) == 1 or not (self.has_lanes or options.measures):
            return
        self.is_installed, self.has_nodes = True, len(set(self.context.nodes())) > 1
        for name in METHODS:
            with contextlib.suppress(AttributeError):  # releases differ in their names
                patches.install(f"{patches.GROUP}.{name}", functools.partial(self._method, name))
        patches.wrap(patches.BROADCAST_BUFFERS, self._broadcast_buffers, torch_private.uncompiled)
        patches.precede(patches.DDP_PASS, self._count_ddp, torch_private.uncompiled)
        patches.wrap("torch.autograd.backward", self.passes.backward, torch_private.uncompiled)
        if self.has_lanes and (plan.levels or options.lossless == "auto"):
            # These come first, because _complete_all() would do nothing inside a timed wait.
            for name in patches.GPU_WAITS:
                patches.wrap(name, self._time_wait, torch_private.uncompiled)
        if self.has_lanes:
            self.operators.register()
            patches.precede(patches.BATCH_START, lambda group, *_: self.batching.add(group))
            patches.precede(patches.BATCH_END, lambda group, *_: self.batching.discard(group))
            for name in patches.WAITS:
                patches.install(name, self._wait)
            precede_collective(patches.BARRIER, lambda group, _: self._complete(group))
            for name in patches.DEVICE_WAITS:
                with contextlib.suppress(AttributeError):  # torch.accelerator is new in 2.6
                    patches.precede(name, self._complete_all, torch_private.uncompiled)

    def after_step(self, step: int, optimizer: Optimizer) -> None:
        self.passes.has_optimizer = True
        if self.is_installed:
            self._end_step()

    def _end_step(self) -> None:
        """Ends a step in the ledger, and decides whether the next one is counted: all are if a
        setting has changed the traffic, and otherwise only the first ones and a few samples."""
        marks, context = self.marks, self.context
        marks.steps, marks.events, marks.has_gradients = marks.steps + 1, marks.events + 1, False
        self._note_compute_stream()
        self.in_flight.clear()
        self.order.keep(self.lanes.values())
        is_changed = any(each.plan.label for each in context.averages)
        is_changed = is_changed or any(each.is_on for each in context.gathers)
        # The bottleneck report reads the ledger at powers of two, so the steps before those count.
        is_sampled = marks.steps < FIRST_STEPS or (marks.steps + 1) & (marks.steps + 2) == 0
        counts = context.directory.rank == 0 and not context.groups.own_loop
        self.ledger.end_step(counts and (is_changed or is_sampled))
        is_due = marks.steps >= FIRST_STEPS and marks.steps & (marks.steps - 1) == 0  # 16, 32, ...
        if is_due and is_changed and self.ledger.has_reported:  # its share may have been early
            context.report_ledger()
        if not self.has_lanes:  # an operator in Python takes as long as a small collective
            self.operators.register() if self.ledger.is_counting else self.operators.remove()
        if not self.passes.has_optimizer:
            self.on_step(marks.steps)

    def _note_compute_stream(self) -> None:
        """Takes the stream that is current at the end of a step for the one that computes."""
        for _, device in self.in_flight:
            if device.type == "cuda":
                self.marks.stream = torch.cuda.current_stream(device)

    def lane_of(self, group: Any, collective: str, wholes: Any) -> Lane | None:
        """Counts a call in its lane and returns the lane. Returns None if no lane suits the call,
        or if its lane is skipping calls until the one with the number `wakes`."""
        tensors = tensors_in(wholes)
        if not _is_large_and_dense(tensors) or group in self.batching:
            return None
        kind = collective if collective in SUMS else WEIGHTS
        if (kind != WEIGHTS and tensors[0].dtype not in COMPRESSIBLE) or is_capturing():
            return None
        if not _is_training_thread():
            return None
        key = group, kind, tensors[0].device.type
        if key not in self.lanes:
            self._forget_destroyed_groups()
            self.lanes[key] = self._new_lane(group, kind)
        if (lane := self.lanes[key]) is not None:
            lane.calls += 1
        return lane if lane is not None and lane.calls >= lane.wakes else None

    def _forget_destroyed_groups(self) -> None:
        alive = torch_private.group_names()
        self.lanes = {key: lane for key, lane in self.lanes.items() if key[0] in alive}
        self.sums[:] = (each for each in self.sums if each.group in alive)
        self.context.gathers[:] = (each for each in self.context.gathers if each.group in alive)

    def _new_lane(self, group: Any, kind: str) -> Lane | None:
        """Returns Gathers or Sums for a group, or None if the settings do not apply to it."""
        context = self.context
        if group not in torch_private.group_names() or group.size() == 1:
            return None
        if not context.groups.has_torch_ranks():
            return None
        if kind == WEIGHTS:
            is_wanted = context.options.lossless and self._spans_nodes(group)
            return Gathers(context, group, self.marks) if is_wanted else None
        # A script's own DDP hook has chosen its own format, and sends from callbacks.
        if not self.compresses or any(map(torch_private.ddp_comm_hooks, ddp.alive(self.models))):
            return None
        self.sums.append(Sums(context, group, self.marks, kind))
        return self.sums[-1]

    def _spans_nodes(self, group: Any) -> bool:
        if group not in self.spanning:
            nodes = self.context.nodes()
            ranks = dist.get_process_group_ranks(group)
            self.spanning[group] = len({nodes[each] for each in ranks}) > 1
        return self.spanning[group]

    def _is_counted(self, group: Any) -> bool:
        """Returns whether a group uses the job's slowest link, which is between nodes if it has
        several."""
        is_known = group in torch_private.group_names() and self.context.groups.has_torch_ranks()
        is_local = is_known and self.has_nodes and not self._spans_nodes(group)
        return bool(group.size() > 1 and not is_local)

    def kind_of(self, call: Call) -> str:
        """Returns the kind of a call's bytes. Unless a lane has observed it, that follows from its
        place in the step; nothing is rounded for that reason."""
        tensors = (*call.tensors, *call.parts)
        is_computed = any(map(torch_private_dispatch.is_computed, tensors))
        if call.collective in (ALL_GATHER, BROADCAST):
            return WEIGHTS if tensors[0].is_floating_point() and not is_computed else OTHER
        is_sum = call.collective in (*SUMS, TO_ROOT) and tensors[0].is_floating_point()
        follows_pass = self.marks.has_gradients or not self.passes.has_optimizer
        is_other = is_computed or tensors[0].numel() == 1 or call.line in self.ledger.not_gradients
        return GRADIENTS if is_sum and follows_pass and not is_other else OTHER

    def run(self, call: Call, lane: Lane | None, backend: Backend, kind: str = "") -> Any:
        """Collective. Returns the Work of the call, from its lane or else from `backend`."""
        if self.ledger.is_counting and call.tensors and self._is_counted(call.group):
            source = f"{call.collective} in {call.line}"
            call.entry = self.ledger.add(kind or self.kind_of(call), source, call.exact_bytes)
        work = None
        if lane is not None:
            with self.context.groups.own_traffic():
                lane.enter(call)
                if lane.is_on:
                    self.order.enter(lane)
                work = lane.serve(call) if lane.calls >= lane.wakes else None
            self.in_flight.add((lane, call.device))
            if work is not None and call.is_async:
                self.order.note(call.group, lane, work)
        if work is not None:
            return work
        if call.entry.source:
            call.entry.counted += call.exact_bytes
        if lane is None:
            return self._run_backend(call, backend)
        with lane.waiting(call.device), self.context.groups.own_traffic():
            return self._run_backend(call, backend)

    def _run_backend(self, call: Call, backend: Backend) -> Any:
        """Executes a call after those of the group's lanes. A send is not ordered with them."""
        if call.collective == SEND or call.group not in self.order.latest:
            return backend()
        self.order.follow(call.group)
        work = backend()
        is_on_stream = call.is_async and any(each.is_cuda for each in call.tensors)
        if is_on_stream and call.group not in self.batching and not is_capturing():
            self.order.note(call.group, BACKEND, work)
        return work

    @property
    def is_watching(self) -> bool:
        """Returns whether the current call may matter. Lockstep's own calls do not."""
        is_wanted = self.has_lanes or self.ledger.is_counting
        return is_wanted and not hasattr(self.own, "is_sending")

    def _method(self, name: str, method: Callable[..., Any]) -> Any:
        """Returns a replacement for this method of ProcessGroup, which passes calls to run()."""
        collective, whole, part = METHODS[name]

        @functools.wraps(method)
        def intercepted(group: Any, /, *arguments: Any, **keywords: Any) -> Any:
            # pybind11 requires a direct call for a subclass in Python.
            is_ours = type(group) is dist.ProcessGroup and len(arguments) > max(whole, part)
            if not (is_ours and self.is_watching):
                return method(group, *arguments, **keywords)
            options, lane = keywords.get("opts", arguments[-1]), None
            if self.has_lanes and _is_ordinary(collective, options):
                lane = self.lane_of(group, collective, arguments[whole])
            if lane is None and not self.ledger.is_counting and group not in self.order.latest:
                return method(group, *arguments, **keywords)
            backend = functools.partial(method, group, *arguments, **keywords)
            return self.run(_call_of(name, group, arguments, options), lane, backend)

        return torch_private.as_override(intercepted)

    def _complete(self, group: Any) -> None:
        """Waits for a group's lanes, before a call that waits only for the backend's calls."""
        if self.is_watching and _is_training_thread():
            self.order.follow(group)

    def _complete_all(self, *_: object, **__: object) -> None:
        for group in list(self.order.latest):
            self._complete(group)

    def _broadcast_buffers(
        self, broadcast: Any, group: Any, tensors: list[Tensor], size: int, src: int = 0
    ) -> None:
        """Replaces DDP's coalesced broadcast, which is in C++ and would otherwise go unseen."""
        backend = functools.partial(broadcast, group, tensors, size, src)
        if not (self.is_watching and isinstance(group, dist.ProcessGroup)):
            return backend()  # type: ignore[no-any-return]
        lane = self.lane_of(group, BROADCAST, tensors) if self.has_lanes else None
        work = self.run(Call(BROADCAST, group, tensors, tensors, root=src), lane, backend, BUFFERS)
        if work is not None:
            work.wait()

    def _count_ddp(self, reducer: object, *_: object) -> None:
        """Counts the gradients that DDP will all-reduce without a hook."""
        for model in ddp.alive(self.models) if self.ledger.is_counting else ():
            has_hook = model in ddp.hooks or torch_private.ddp_comm_hooks(model)
            if model.reducer is reducer and not has_hook and self._is_counted(model.process_group):
                trained = [each for each in parameters_in(model).values() if each.requires_grad]
                size = Call(ALL_REDUCE, model.process_group, trained, trained).exact_bytes
                self.ledger.add(GRADIENTS, ddp.sources[model], size, size)

    @contextlib.contextmanager
    def waiting(self) -> Iterator[None]:
        """Times a wait for the lanes that may have a call in flight. On a GPU, it counts only as
        far as the compute stream stands still."""
        with contextlib.ExitStack() as timers:
            for lane, device in list(self.in_flight) if self.is_watching else ():
                timers.enter_context(lane.waiting(device))
            timers.enter_context(self.context.groups.own_traffic())
            yield

    def _time_wait(self, wait: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Any:
        """Calls a function that waits, and times that for `auto`."""
        if not (self.in_flight and _is_training_thread()):
            return wait(*arguments, **keywords)
        with self.waiting():
            return wait(*arguments, **keywords)

    def _wait(self, wait: Callable[..., Any]) -> Any:
        """Returns a replacement for the wait() of a Work or Future, which times it for `auto`."""

        @functools.wraps(wait)
        def timed(*arguments: Any, **keywords: Any) -> Any:
            return self._time_wait(wait, *arguments, **keywords)

        return torch_private.as_override(timed)
