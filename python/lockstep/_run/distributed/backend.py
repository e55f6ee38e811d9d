"""A torch.distributed backend that gives the script's Gloo process groups Lockstep's collectives.

It wraps the Gloo backend, which keeps what Lockstep would not make faster: sends and receives,
other reductions, sparse and GPU tensors. Each process group has a connection, and a thread that
runs its collectives in order. Between nodes, DDP's all-reduces do not wait for that thread, or for
the check that all ranks make the same call.
"""

from __future__ import annotations

import functools
import os
import weakref
from collections.abc import Callable, Sequence
from ctypes import byref, c_int64, c_void_p
from datetime import timedelta
from typing import Any

import torch
import torch.distributed as dist

from ..._base import torch_private, torch_private_dispatch
from ..._base.abi import DTYPE_CODES
from ..._base.group import HOST, U8, Buffer
from ..._base.settings import for_library, without
from ..calls.callers import direct_caller, is_autograd
from ..options import Options
from .connections import Connection, Connections
from .groups import Groups
from .work import Work
from .worker import Entry, Task

SUMMABLE = (torch.float64, torch.float32, torch.bfloat16, torch.float16, torch.int64, torch.int32)
# Gloo serves these methods. Those in the first list are collectives, which hang reports count.
GLOO_COLLECTIVES = (
    "allreduce_sparse allreduce_coalesced reduce allgather_coalesced gather "
    "gather_single scatter reduce_scatter alltoall"
).split()
GLOO_METHODS = "send recv recv_anysource get_error abort shutdown split merge".split()
FABRICS = "/dev/infiniband", "/dev/cxi0"  # the devices of networks that only MPI can use
Event = tuple[str, Sequence[torch.Tensor]]  # a collective's name in the profiler, and its inputs
left_to_gloo: set[str] = set()  # the methods that have sent data through it, for traffic.py


def _is_direct(*tensors: torch.Tensor) -> bool:
    """Returns whether all tensors are dense and on the CPU. The answer is equal on all ranks."""
    return all(
        each.is_cpu and each.layout == torch.strided and not each.is_quantized for each in tensors
    )


def _sums(tensor: torch.Tensor, op: Any) -> bool:
    """Returns whether Lockstep, rather than Gloo, performs this reduction."""
    averages = op == dist.ReduceOp.AVG and tensor.is_floating_point()
    return _is_direct(tensor) and tensor.dtype in SUMMABLE and (op == dist.ReduceOp.SUM or averages)


def _buffer(tensor: torch.Tensor) -> Buffer:
    return Buffer(tensor.data_ptr(), tensor.numel(), DTYPE_CODES[tensor.dtype], HOST)


def _numbers(tensor: torch.Tensor) -> Any:
    return byref(_buffer(tensor))


def _bytes(tensor: torch.Tensor) -> Any:
    return byref(Buffer(tensor.data_ptr(), tensor.nbytes, U8, HOST))


def _write(tensor: torch.Tensor, fill: Callable[[torch.Tensor], object]) -> None:
    """Lets `fill` modify the tensor, through a contiguous copy if necessary."""
    dense = tensor.contiguous()
    fill(dense)
    if dense is not tensor:
        tensor.copy_(dense)


def _profiled(event: Event, task: Task) -> Task:
    """Begins the event that Gloo would show in torch.profiler, and returns a task that ends it."""
    end_event = torch_private_dispatch.begin_profiler_event(f"gloo:{event[0]}", event[1])

    def run() -> None:
        try:
            task()
        finally:
            end_event()

    return run


class LockstepBackend(torch_private.Backend):
    """Serves one process group. PyTorch calls these methods by name."""

    def __init__(self, gloo: Any, connection: Connection) -> None:
        super().__init__(gloo.rank(), gloo.size())
        self.gloo = gloo
        self.connection = connection
        self.group = connection.group
        self.timeout_s = 0.0  # from set_timeout()
        # A Work reads it only on request, and must not keep the backend alive.
        self.get_timeout = functools.partial(torch_private_dispatch.timeout_of, weakref.proxy(self))
        weakref.finalize(self, connection.release)

    def count_collective(self) -> None:
        self.collectives += 1
        self.connection.collectives += 1

    def getBackendName(self) -> str:
        return "lockstep"

    @property
    def options(self) -> Any:
        return self.gloo.options

    @property
    def supports_splitting(self) -> bool:
        return bool(self.gloo.supports_splitting)

    def set_timeout(self, timeout: timedelta) -> None:
        self.gloo.set_timeout(timeout)
        self.timeout_s = timeout.total_seconds()

    def _submit(
        self,
        event: Event,
        task: Task,
        outputs: list[torch.Tensor],
        options: Any,
        start: Callable[[], Task] | None = None,
    ) -> Work:
        """Runs a collective in the order of its group, and returns its handle."""
        self.count_collective()
        work = Work(max(options.timeout.total_seconds(), 0) or self.timeout_s, self.get_timeout)
        is_asynchronous = getattr(options, "asyncOp", True) or work.timeout_s > 0
        if torch_private_dispatch.is_profiling():
            task, is_asynchronous, start = _profiled(event, task), True, None
        self.connection.worker.submit(
            Entry(task, outputs, work.source, False), is_asynchronous, start
        )
        return work

    def _with_gloo(self, method: str, *arguments: Any) -> Any:
        self.count_collective()
        if method != "monitored_barrier":
            left_to_gloo.add(method)
        return getattr(self.gloo, method)(*arguments)

    def allreduce(self, tensors: list[torch.Tensor], options: Any) -> Any:
        op = options.reduceOp
        if len(tensors) != 1 or not _sums(tensors[0], op):
            return self._with_gloo("allreduce", tensors, options)
        average = op == dist.ReduceOp.AVG

        def reduce(dense: torch.Tensor) -> None:
            self.group.call("allreduce", _numbers(dense), None)
            if average:
                dense.div_(self.size())

        tensor = tensors[0]

        def start() -> Task:
            return self.group.start_sum(_buffer(tensor))

        # The script's own asynchronous calls wait their turn, because their callbacks may start
        # further collectives. Those of DDP's reducer and of Lockstep itself have no such callback.
        is_plain = tensor.is_contiguous() and tensor.numel() > 0 and not average
        early = None
        if self.connection.starts_early and is_plain:
            is_synchronous = not getattr(options, "asyncOp", True)
            is_own = self.connection.worker.groups.is_own_traffic()
            early = start if is_synchronous or is_own or is_autograd(direct_caller()) else None
        return self._submit(
            ("all_reduce", tensors), lambda: _write(tensor, reduce), tensors, options, early
        )

    def broadcast(self, tensors: list[torch.Tensor], options: Any) -> Any:
        if len(tensors) != 1 or not _is_direct(*tensors):
            return self._with_gloo("broadcast", tensors, options)
        root = options.rootRank

        def spread(dense: torch.Tensor) -> None:
            self.group.call("broadcast", _bytes(dense), root, None)

        return self._submit(
            ("broadcast", tensors), lambda: _write(tensors[0], spread), tensors, options
        )

    def _matches(self, whole: torch.Tensor, part: torch.Tensor) -> bool:
        """Returns whether `whole` holds one `part` per rank. If not, Gloo raises its usual
        error."""
        return (
            _is_direct(whole, part)
            and whole.dtype == part.dtype
            and whole.numel() == part.numel() * self.size()
        )

    def allgather(
        self, outputs: list[list[torch.Tensor]], inputs: list[torch.Tensor], options: Any
    ) -> Any:
        parts, mine = outputs[0], inputs[0]
        kinds = {(each.dtype, each.shape) for each in (mine, *parts)}
        if (len(inputs), len(parts), len(kinds)) != (1, self.size(), 1) or not _is_direct(
            mine, *parts
        ):
            return self._with_gloo("allgather", outputs, inputs, options)

        def gather() -> None:
            dense, whole = mine.contiguous(), mine.new_empty(self.size(), *mine.shape)
            self.group.call("allgather", _bytes(dense), c_void_p(whole.data_ptr()), None)
            for part, received in zip(parts, whole):
                part.copy_(received)

        return self._submit(("all_gather", inputs), gather, parts, options)

    def all_gather_single(self, output: torch.Tensor, mine: torch.Tensor, options: Any) -> Any:
        return self.all_gather_single_coalesced([output], [mine], options)

    def all_gather_single_coalesced(
        self, outputs: list[torch.Tensor], inputs: list[torch.Tensor], options: Any
    ) -> Any:
        if not all(map(self._matches, outputs, inputs)):
            return self._with_gloo("all_gather_single_coalesced", outputs, inputs, options)

        def gather(output: torch.Tensor, mine: torch.Tensor) -> None:
            part = mine.contiguous()
            _write(
                output,
                lambda dense: self.group.call(
                    "allgather", _bytes(part), c_void_p(dense.data_ptr()), None
                ),
            )

        return self._submit(
            ("all_gather", inputs), lambda: list(map(gather, outputs, inputs)), outputs, options
        )

    def reduce_scatter_single(self, output: torch.Tensor, whole: torch.Tensor, options: Any) -> Any:
        return self.reduce_scatter_single_coalesced([output], [whole], options)

    def reduce_scatter_single_coalesced(
        self, outputs: list[torch.Tensor], inputs: list[torch.Tensor], options: Any
    ) -> Any:
        op = options.reduceOp
        if not all(
            self._matches(whole, part) and _sums(whole, op) for whole, part in zip(inputs, outputs)
        ):
            return self._with_gloo("reduce_scatter_single_coalesced", outputs, inputs, options)
        average = op == dist.ReduceOp.AVG

        def scatter(output: torch.Tensor, whole: torch.Tensor) -> None:
            sums = whole.clone(memory_format=torch.contiguous_format)
            self.group.call("reduce_scatter", _numbers(sums), None, None)
            output.copy_(sums.view(self.size(), *output.shape)[self.rank()])
            if average:
                output.div_(self.size())

        return self._submit(
            ("reduce_scatter", inputs),
            lambda: list(map(scatter, outputs, inputs)),
            outputs,
            options,
        )

    def all_to_all_single(
        self,
        output: torch.Tensor,
        source: torch.Tensor,
        received: list[int],
        sent: list[int],
        options: Any,
    ) -> Any:
        if (
            not _is_direct(output, source)
            or output.dtype != source.dtype
            or not (output.ndim and source.ndim)
        ):
            return self._with_gloo("all_to_all_single", output, source, received, sent, options)

        def counts(tensor: torch.Tensor, rows: Sequence[int]) -> Any:
            rows = rows or [len(tensor) // self.size()] * self.size()
            if len(rows) != self.size() or sum(rows) != len(tensor):
                raise RuntimeError(
                    f"the split sizes {list(rows)} do not divide {len(tensor)} rows among the ranks"
                )
            return (c_int64 * len(rows))(
                *(each * tensor.nbytes // max(len(tensor), 1) for each in rows)
            )

        sent_bytes, received_bytes = counts(source, sent), counts(output, received)

        def exchange(dense: torch.Tensor) -> None:
            mine = source.clone() if source.data_ptr() == dense.data_ptr() else source
            mine = mine.contiguous()
            self.group.call(
                "alltoall", _bytes(mine), sent_bytes, _bytes(dense), received_bytes, None
            )

        return self._submit(
            ("all_to_all", [source]), lambda: _write(output, exchange), [output], options
        )

    def barrier(self, options: Any) -> Work:
        """Completes after the earlier collectives of both libraries."""
        return self._submit(("barrier", []), self.gloo.barrier(options).wait, [], options)

    def monitored_barrier(self, options: Any, wait_all_ranks: bool) -> None:
        self._with_gloo("monitored_barrier", options.timeout, wait_all_ranks)


def _delegate(method: str) -> None:
    """Adds a method to LockstepBackend that calls the Gloo method of the same name."""

    def delegated(self: LockstepBackend, *arguments: Any) -> Any:
        if method in GLOO_COLLECTIVES:
            return self._with_gloo(method, *arguments)
        if method == "send":
            left_to_gloo.add(method)
        return getattr(self.gloo, method)(*arguments)

    setattr(LockstepBackend, method, delegated)


def _gains_over_gloo(options: Options, groups: Groups) -> bool:
    """Collective. Returns whether a setting needs the backend, or it has a faster route than Gloo.

    Without MPI, it would only send the same bytes through Gloo. Between single ranks on Ethernet,
    MPI polls its sockets, which takes time from the backward pass if there is no spare core.
    """
    settings = without("collectives", without("run", options.settings))
    if settings.items() - {("compress.name", "auto")}:  # all others need the backend
        return True
    if options.uses_store:
        return False
    shares_memory = len(set(groups.hosts)) < len(groups.hosts) or len(groups.hosts) == 1
    return shares_memory or all(groups.world.allgather_object(any(map(os.path.exists, FABRICS))))


def install(options: Options, groups: Groups, nodes: list[str]) -> str:
    """Registers the backend if it is wanted and possible. Returns the name of what serves CPUs."""
    if options.cpu_backend == "gloo" or not (
        options.cpu_backend or _gains_over_gloo(options, groups)
    ):
        return "Gloo"
    if (create_gloo := torch_private.gloo_creator()) is None:
        return f"Gloo, because PyTorch {torch.__version__} does not accept backends in Python"
    for method in *GLOO_COLLECTIVES, *GLOO_METHODS:
        _delegate(method)
    place = groups.world.place
    settings = without("compress", for_library(options.settings))
    connections = Connections(groups, nodes, settings)

    def create(request: Any, backend_options: Any) -> Any:
        gloo = create_gloo(request, backend_options)
        world_size = dist.get_world_size() if dist.is_initialized() else request.group_size
        # Only a group with processes outside the job has no list of its ranks.
        is_outside = dist.is_initialized() and not request.global_ranks_in_group
        is_in_job = world_size == place.size and os.getpid() == groups.world.process
        if gloo.size() == 1 or is_outside or not is_in_job:
            return gloo
        return LockstepBackend(
            gloo, connections.take(gloo, request.group_id, request.timeout.total_seconds())
        )

    # Registering it this way makes its type CUSTOM. PyTorch would cast a backend of the type GLOO
    # to its own class.
    dist.Backend.register_backend(
        "gloo", create, extended_api=True, devices=dist.Backend.backend_capability["gloo"]
    )
    return "Lockstep's backend"
