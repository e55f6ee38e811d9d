"""Every private name of PyTorch that Lockstep uses, except those in torch_private_fsdp.py.
tests/torch/test_torch_private*.py has a test for each.

Names that only one feature needs are looked up when it runs, so that a new PyTorch cannot break the
other features.
"""

from __future__ import annotations

import contextlib
import operator
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from datetime import timedelta
from multiprocessing.process import BaseProcess
from types import FrameType
from typing import Any, TypeVar

import torch
import torch.distributed as dist
from torch import nn
from torch.utils._python_dispatch import TorchDispatchMode as TorchDispatchMode

F = TypeVar("F", bound=Callable[..., Any])
Tensors = list[torch.Tensor]
Scope = Callable[[], AbstractContextManager[Any]]

# Tensors and kernels

foreach_copy_: Callable[[Tensors, Tensors], object] = torch._foreach_copy_
foreach_add_: Callable[[Tensors, Tensors], object] = torch._foreach_add_
foreach_zero_: Callable[[Tensors], object] = torch._foreach_zero_
flatten_dense_tensors: Callable[[Tensors], torch.Tensor] = torch._C._nn.flatten_dense_tensors
unflatten_dense_tensors: Callable[[torch.Tensor, Tensors], Tensors] = (
    torch._C._nn.unflatten_dense_tensors
)
# A tensor's version counts its in-place operations.
version_of: Callable[[torch.Tensor], int] = operator.attrgetter("_version")
# Unlike no_grad(), this skips the tracking of views, which takes most of the time of flattening
# small tensors.
without_autograd: Scope = getattr(torch._C, "_AutoDispatchBelowADInplaceOrView", torch.no_grad)
without_autocast: Scope = torch._C._DisableAutocast
# This counts the active dispatch modes, such as the fake tensors of torch.export.
dispatch_modes: Callable[[], int] = torch._C._len_torch_dispatch_stack
VF: Any = torch._VF  # the kernels that torch.nn.functional calls, such as dropout
# This function bypasses watch_cudnn_benchmark().
set_cudnn_benchmark: Callable[[bool], None] = torch._C._set_cudnn_benchmark


def foreach_norm(tensors: Mapping[str, torch.Tensor], precise: bool = False) -> Sequence[Any]:
    """Returns the L2 norm of each tensor: in fp32 for fp16, and if `precise` also for bf16."""
    narrow = [torch.float16, torch.bfloat16] if precise else [torch.float16]  # fp16 could overflow
    if any(each.dtype in narrow for each in tensors.values()):
        types = {name: torch.promote_types(e.dtype, torch.float32) for name, e in tensors.items()}
        return [torch.linalg.vector_norm(e, dtype=types[name]) for name, e in tensors.items()]
    return torch._foreach_norm(list(tensors.values())) if tensors else []


def watch_cudnn_benchmark(setter: Callable[[bool], None]) -> None:
    """Assignments to torch.backends.cudnn.benchmark call `setter` instead."""
    vars(type(torch.backends.cudnn))["benchmark"].setter = setter


def clear_cublas_workspaces() -> None:
    if clear := getattr(torch._C, "_cuda_clearCublasWorkspaces", None):
        clear()


def overload_packet(overload: object) -> object:
    """Returns aten.mm for aten.mm.default, for example, and None for other callables."""
    return getattr(overload, "_overloadpacket", None)


def node_name(node: object) -> str:
    """Returns the operation of an autograd node, such as "Mean" for MeanBackward0."""
    return type(node).__name__.partition("Backward")[0]


def saved_field(node: object, name: str) -> Any:
    """Returns what an autograd node has saved for backward, such as "reduction", or None."""
    return getattr(node, "_saved_" + name, None)


def creation_order(node: Any) -> int:
    """Returns the position of an autograd node among those that its thread has created."""
    return int(node._sequence_nr())


def after_backward(callback: Callable[[], None]) -> None:
    """During a backward pass, queues `callback` to run after all nodes and before later
    callbacks."""
    torch.autograd.Variable._execution_engine.queue_callback(callback)


# This returns the hooks that read a parameter's gradient during the backward pass, or None.
gradient_hooks: Callable[[torch.Tensor], object] = operator.attrgetter(
    "_post_accumulate_grad_hooks"
)

# Modules and optimizers

BatchNorm = nn.modules.batchnorm._BatchNorm  # the base class of all batch norm layers
CONVERT_MODULE = "_apply"  # the method of nn.Module behind to(), cpu() and half()
EXTRA_STATE = "_extra_state"  # the key of get_extra_state() in a state_dict()
# A module's own entries, including those that are None or tied.
own_parameters: Callable[[nn.Module], Mapping[str, nn.Parameter | None]] = operator.attrgetter(
    "_parameters"
)
own_buffers: Callable[[nn.Module], Mapping[str, torch.Tensor | None]] = operator.attrgetter(
    "_buffers"
)
own_modules: Callable[[nn.Module], Mapping[str, nn.Module | None]] = operator.attrgetter("_modules")


def is_persistent(module: nn.Module, buffer: str) -> bool:
    return buffer not in module._non_persistent_buffers_set


def keywords_of_hooked_call() -> Mapping[str, Any]:
    """Returns the keyword arguments of the module call that has invoked a global forward pre-hook.
    The hook itself gets only the positional ones."""
    return sys._getframe(2).f_locals.get("kwargs") or {}


def check_input_dim(layer: nn.SyncBatchNorm, x: torch.Tensor) -> None:
    layer._check_input_dim(x)


def has_step_hooks(optimizer: torch.optim.Optimizer) -> bool:
    """Returns whether step() has any hooks, its own or global ones. A wrapper may lack the
    attributes."""
    module = sys.modules["torch.optim.optimizer"]
    own = any(getattr(optimizer, f"_optimizer_step_{when}_hooks", None) for when in ("pre", "post"))
    return bool(own or module._global_optimizer_pre_hooks or module._global_optimizer_post_hooks)


def has_step_pre_hooks(optimizer: torch.optim.Optimizer) -> bool:
    return bool(optimizer._optimizer_step_pre_hooks)


def without_step_hooks(step: F) -> F:
    """Marks a step() method, so that load_state_dict() does not wrap it in the step hooks again."""
    vars(step)["hooked"] = True
    return step


def watch_grad_scaler(optimizer_class: type, before_check: Callable[[Any, Tensors], None]) -> None:
    """GradScaler.step() calls before_check(optimizer, flags) before it looks for Inf in the
    gradients.

    The flags are the results of an earlier unscale_(). This relies on an attribute that step()
    reads at that point.
    """
    name = "_step_supports_amp_scaling"

    def read(optimizer: Any) -> bool:
        caller = sys._getframe(1)
        if caller.f_code.co_name == "step":
            state = getattr(caller.f_locals.get("self"), "_per_optimizer_states", {}).get(
                id(optimizer), {}
            )
            before_check(optimizer, list(state.get("found_inf_per_device", {}).values()))
        return bool(
            vars(optimizer).get(name, getattr(super(optimizer_class, optimizer), name, False))
        )

    setattr(optimizer_class, name, property(read))


is_scaler_enabled: Callable[[Any], bool] = operator.attrgetter("_enabled")
# This returns the scale of a GradScaler, as a tensor on its device.
grad_scale: Callable[[Any], "torch.Tensor | None"] = operator.attrgetter("_scale")


# DataLoader

LoaderIterator = torch.utils.data.dataloader._BaseDataLoaderIter
NEXT_INDICES = "_next_index"  # the iterator's method that reads the sampler


def batch_epoch(iterator: Any) -> int | None:
    """Returns a number that changes when the iterator starts again, or None unless the DataLoader
    forms the batches itself."""
    return id(iterator._sampler_iter) if iterator._auto_collation else None


def sampler_of(iterator: Any) -> object:
    """Returns the sampler of a DataLoader's iterator, without the batch sampler around it."""
    return getattr(iterator._index_sampler, "sampler", iterator._index_sampler)


def delivers_in_order(iterator: Any) -> bool:
    """Returns whether batches arrive in the order of their indices, unlike with in_order=False."""
    return getattr(iterator, "_in_order", True)


def loader_of(source: Any) -> tuple[int, int]:
    """Returns a number that identifies a DataLoader, and its number of workers. `source` is the
    loader or one of its iterators."""
    workers = source._num_workers if isinstance(source, LoaderIterator) else source.num_workers
    return id(source._index_sampler), workers


def awaited_batch(frame: FrameType) -> tuple[int, int] | None:
    """Returns an ID of the batch if a DataLoader waits for its workers in this frame, or else
    None."""
    iterator = frame.f_locals.get("self") if frame.f_code.co_name == "_try_get_data" else None
    return (id(iterator), iterator._num_yielded) if isinstance(iterator, LoaderIterator) else None


def worker_processes(frame: FrameType) -> list[BaseProcess]:
    """Returns the workers of a DataLoader's iterator, if the frame belongs to one of its
    methods."""
    iterator = (
        frame.f_locals.get("self")
        if frame.f_globals.get("__name__") == LoaderIterator.__module__
        else None
    )
    return [each for each in getattr(iterator, "_workers", ()) if isinstance(each, BaseProcess)]


# torch.compile

COMPILED_PREFIX = "_orig_mod."  # what the wrapper adds to the names of parameters


CHECKPOINTED = "_checkpoint_wrapped_module"  # the child of a checkpoint_wrapper()


def original_module(module: nn.Module) -> nn.Module:
    """Returns the module without the wrapper of torch.compile."""
    return getattr(module, "_orig_mod", module)


def uncompiled(function: F) -> F:
    """Like torch.compiler.disable(), but it imports Dynamo only at the first call."""
    disable: Callable[[F], F] = vars(torch)["_disable_dynamo"]
    return disable(function)


def never_compiled(function: F) -> F:
    """Like uncompiled(), for a function that is called very often. From PyTorch 2.7 on, it marks
    the function's own copy of its code, instead of adding wrappers that take microseconds."""
    frames = vars(torch._C)["_dynamo"].eval_frame
    if not hasattr(frames, "set_code_exec_strategy"):
        return uncompiled(function)
    skip = frames._FrameAction.SKIP
    function.__code__ = function.__code__.replace()
    frames.set_code_exec_strategy(function.__code__, frames._FrameExecStrategy(skip, skip))
    vars(function)["_torchdynamo_disable"] = True  # Dynamo does not inline it either
    return function


def as_override(wrapper: Any) -> Any:
    """Returns the wrapper of a method of pybind11, uncompiled, and with its code object renamed to
    that method. For a subclass in Python, pybind11 would otherwise call the wrapper again."""
    wrapper.__code__ = wrapper.__code__.replace(co_name=wrapper.__name__)
    return never_compiled(wrapper)


def break_graph_if_fake(tensor: torch.Tensor) -> None:
    """Keeps the calling layer out of the graph. Before PyTorch 2.5, Dynamo calls a layer of
    torch.nn with fake tensors, even if its code is uncompiled()."""
    fake = sys.modules["torch._subclasses.fake_tensor"]
    if isinstance(tensor, fake.FakeTensor):
        raise fake.DataDependentOutputException(torch.ops.aten.item.default)


def skip_own_frame(function: F) -> F:
    """Keeps Dynamo, which must be imported, from starting a graph in this function. It may still
    inline it."""
    sys.modules["torch._dynamo.eval_frame"].skip_code(function.__code__)
    return function


def keep_step_hooks_when_compiling() -> None:
    """Keeps the step hooks of torch.optim, which the first torch.compile() removes before PyTorch
    2.3."""
    if torch.__version__ >= "2.3":
        return
    from torch._dynamo.eval_frame import TorchPatcher

    patch = TorchPatcher.patch
    classes = [
        each
        for each in vars(torch.optim).values()
        if isinstance(each, type) and hasattr(each, "step")
    ]

    def patch_and_restore() -> None:
        hooked = {each: each.step for each in classes if getattr(each.step, "hooked", False)}
        patch()
        for each in classes:
            if each in hooked:
                each.step = hooked[each]
            else:  # its first instance will add the hooks
                vars(each.step).pop("hooked", None)

    TorchPatcher.patch = staticmethod(patch_and_restore)  # type: ignore[method-assign, assignment]


def is_dynamo_imported() -> bool:
    return "torch._dynamo" in sys.modules


is_compiling: Callable[[], bool] = (
    getattr(torch.compiler, "is_compiling", None) or vars(torch._utils)["is_compiling"]
)


def compiles_backward() -> bool:
    """Returns whether compiled autograd would trace the hooks of a backward pass."""
    return getattr(
        sys.modules.get("torch._dynamo.compiled_autograd"), "compiled_autograd_enabled", False
    )


def dynamo_wrapper_class() -> Any:
    """Returns the class of torch.compile(module), or None until Dynamo has been imported."""
    return getattr(sys.modules.get("torch._dynamo"), "OptimizedModule", None)


def compiled_wrapper_class() -> Any:
    """Returns the class of torch.compile(module), or None until Dynamo has traced code, which
    need not have given a graph."""
    dynamo = sys.modules.get("torch._dynamo")
    if dynamo is None:
        return None
    counters = dynamo.utils.counters  # with fullgraph=True, it counts no frames
    has_traced = counters["frames"]["total"] or counters["stats"]["unique_graphs"]
    return dynamo.OptimizedModule if has_traced else None


def before_compiling(callback: Callable[[], None]) -> None:
    """Makes Dynamo call `callback` before it traces a frame. This needs PyTorch 2.3 or newer, and
    does nothing unless Dynamo has been imported."""
    if register := getattr(sys.modules.get("torch._dynamo"), "on_compile_start", None):
        register(lambda *_: callback())


def allow_recompiles(more: int) -> None:
    """Raises Dynamo's limits for the compilations of one code object."""
    from torch._dynamo import config

    for prefix in "", "accumulated_":
        for name in prefix + "recompile_limit", prefix + "cache_size_limit":
            if hasattr(config, name):
                setattr(config, name, getattr(config, name) + more)
                break


# torch.distributed

STORE_FACTORY = "_create_c10d_store"  # a function of torch.distributed.rendezvous
# DistributedDataParallel calls this function of torch.distributed before forward.
BROADCAST_BUFFERS = "_broadcast_coalesced"
# This function of torch.distributed passes a hook that DDP has checked to its reducer.
REGISTER_COMM_HOOK = "_register_comm_hook"


def _c10d(name: str) -> Any:
    return getattr(getattr(torch._C, "_distributed_c10d", None), name, None)


def group_backend(group: Any, device: torch.device) -> Any:
    return group._get_backend(device)


def backend_of(device: torch.device, group: Any = None) -> str:
    """Returns the name of the backend that serves a group, or the default one, or else ""."""
    if not dist.is_initialized():
        return ""
    try:
        backend = group_backend(group or dist.group.WORLD, device)
    except RuntimeError:
        return str(dist.get_backend(group))
    return "lockstep" if type(backend).__name__ == "LockstepBackend" else str(backend.name())


def group_device_types(group: Any) -> list[str]:
    return [each.type for each in group._device_types]


def group_timeout(group: Any) -> timedelta:
    """Returns the timeout of a process group. A backend without options has PyTorch's default."""
    backend = group_backend(group, group._device_types[0])
    return getattr(getattr(backend, "options", None), "_timeout", dist.default_pg_timeout)


def group_names() -> dict[Any, str]:
    """Returns all process groups of this rank, with names that are equal on all members."""
    return dict(dist.distributed_c10d._world.pg_names)


def group_ranks(group: Any) -> list[int]:
    """Returns the global ranks of a group. Raises KeyError if the group has been destroyed."""
    return list(dist.distributed_c10d._world.pg_group_ranks[group])


def collective_count(group: Any) -> int:
    """Returns how many collectives the group has begun. Raises RuntimeError if it does not count
    them."""
    return int(group._get_sequence_number_for_group())


def _nccl_backends() -> list[Any]:
    """Returns the NCCL backends of all groups. Any thread may call it, even while one is
    destroyed."""
    backends = []
    for group in group_names() if torch.cuda.is_initialized() else ():
        with contextlib.suppress(RuntimeError):  # the group serves no GPUs
            backends.append(group_backend(group, torch.device("cuda")))
    return [each for each in backends if "nccl" in each.name()]


def nccl_timeouts() -> set[float]:
    """Returns the timeouts of all NCCL process groups, in seconds."""
    return {
        each.options._timeout.total_seconds()
        for each in _nccl_backends()
        if hasattr(each, "options")
    }


def nccl_has_failed() -> bool:
    """Returns whether the watchdog of any process group has seen an error or a timeout."""
    return any(
        each.get_error().name != "SUCCESS"
        for each in _nccl_backends()
        if hasattr(each, "get_error")
    )


def nccl_trace() -> bytes | None:
    """Returns the contents of NCCL's flight recorder, or None. The backend "nccl2" has a separate
    one."""
    names = {each.name() for each in _nccl_backends()}
    if "nccl2" in names:
        return bytes(_c10d("_dump_fr_trace")(backend="nccl2"))
    dump = _c10d("_dump_nccl_trace")
    return dump() if dump and names else None


class Backend(_c10d("Backend") or object):  # type: ignore[misc]
    """The base class of a backend in Python. Subclasses increment `collectives`, which
    collective_count() returns."""

    collectives = 0

    def _get_sequence_number_for_group(self) -> int:
        return self.collectives

    def _set_sequence_number_for_group(self) -> None:
        pass


def gloo_creator() -> Callable[[Any, Any], Any] | None:
    """Returns the function that creates a Gloo backend, or None if this PyTorch does not accept a
    Python Backend in its place."""
    registry: Any = dist.Backend
    if not hasattr(registry, "_ensure_backend_registered") or not hasattr(
        Backend, "all_gather_single_coalesced"
    ):
        return None
    try:
        Backend(0, 1)
    except TypeError:
        return None
    registry._ensure_backend_registered("gloo")
    return registry._plugins["GLOO"].creator_fn  # type: ignore[no-any-return]


def gloo_device(interface: str, address: str) -> Any:
    """Returns a Gloo device, whose port and thread several groups can share. It listens on the
    network interface with this name, or on the address if that is empty."""
    gloo: Any = dist.ProcessGroupGloo
    return gloo.create_device(**({"interface": interface} if interface else {"hostname": address}))


def gloo_group(store: Any, rank: int, size: int, device: Any, timeout: timedelta) -> Any:
    """Collective. Returns a Gloo backend on this device, unknown to torch.distributed."""
    gloo: Any = dist.ProcessGroupGloo
    options = gloo._Options()
    options._devices, options._threads, options._timeout = [device], 1, timeout
    return gloo(store, rank, size, options)


def ddp_comm_hooks(model: nn.Module) -> list[Any]:
    """Returns the list from which a copy of a DDP model registers its communication hooks again."""
    return getattr(model, "_comm_hooks", [])


def broadcast_coalesced(group: Any, tensors: Tensors) -> None:
    """Collective. Broadcasts the tensors of the group's first rank, in buckets of DDP's size."""
    getattr(dist, BROADCAST_BUFFERS)(group, tensors, 250 << 20, 0)


def uses_python_reducer(model: nn.Module) -> bool:
    return getattr(model, "_use_python_reducer", False)
