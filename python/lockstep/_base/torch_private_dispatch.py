"""The private names of PyTorch's dispatcher that Lockstep uses. See torch_private.py."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Iterator, Sequence
from datetime import timedelta
from typing import Any, NamedTuple

import torch
import torch.distributed as dist

from .torch_private import TorchDispatchMode, compiled_wrapper_class, never_compiled

FUNCTIONAL = "_c10d_functional"
CAST = "_to_copy"
UNSCALE = "_amp_foreach_non_finite_check_and_unscale_"  # that of GradScaler
HAS_KERNELS = torch.__version__ >= "2.4"  # a kernel in Python can pass a call on
Kernel = Callable[[Callable[[], Any], "tuple[Any, ...]"], Any]


def plain_name(operator: Any) -> str:
    """Returns an ATen operator's name without "_foreach_" and a final "_", and else ""."""
    namespace, name, *_ = *str(operator).split("."), ""
    name = name if namespace == "aten" else ""
    return name if name == UNSCALE else name.removeprefix("_foreach_").removesuffix("_")


def is_constructed(module: torch.nn.Module) -> bool:
    return "_modules" in vars(module)


def written_arguments(operator: Any) -> list[tuple[int, str]]:
    """Returns the position and the name of each argument that an operator modifies."""
    arguments = enumerate(getattr(getattr(operator, "_schema", None), "arguments", ()))
    return [(i, each.name) for i, each in arguments if each.alias_info and each.alias_info.is_write]


def can_observe() -> bool:
    """Returns whether a dispatch mode would leave compiled functions as they are."""
    return hasattr(TorchDispatchMode, "ignore_compile_internals") or not compiled_wrapper_class()


def innermost_mode() -> object:
    """Returns the calling thread's innermost dispatch mode, or None."""
    return torch.utils._python_dispatch._get_current_dispatch_mode()


def functional_group(name: object) -> Any:
    """Returns the process group that the argument of a functional collective stands for."""
    if isinstance(name, torch.ScriptObject):
        return dist.ProcessGroup.unbox(name)
    c10d: Any = dist.distributed_c10d
    return c10d._resolve_process_group(name) if isinstance(name, str) else name


def timeout_of(backend: Any) -> timedelta:
    timeout: timedelta = backend.options._timeout
    return timeout


def group_timeout(group: Any, device: torch.device) -> timedelta:
    """Returns the timeout of a process group's collectives on this device."""
    return timeout_of(group._get_backend(device))


class Operator(NamedTuple):
    """An operator of the dispatcher."""

    namespace: str
    name: str
    arguments: Sequence[str]  # their names
    results: int  # how many it returns


def _operator(namespace: str, name: str) -> Operator:
    schema = getattr(getattr(torch.ops, namespace), name).default._schema
    return Operator(namespace, name, [each.name for each in schema.arguments], len(schema.returns))


def collective_operators() -> list[Operator]:
    """Returns the operators in which all calls on a process group end."""
    names = (each.partition("::") for each in torch._C._dispatch_get_all_op_names())
    found = (_operator("c10d", name) for space, _, name in names if space == "c10d")
    return [each for each in found if "process_group" in each.arguments]


def functional_wait() -> Operator:
    """Returns the operator that waits for a functional collective."""
    return _operator(FUNCTIONAL, "wait_tensor")


@functools.cache
def _library(namespace: str) -> Any:
    return torch.library.Library(namespace, "IMPL")


def precede_operator(operator: Operator, kernel: Kernel) -> None:
    """Passes each call of the operator to `kernel` for the rest of the process. Its first argument
    executes the call, and the second has the call's arguments. Needs HAS_KERNELS."""
    overload = getattr(getattr(torch.ops, operator.namespace), operator.name).default
    redispatch = getattr(getattr(overload, "_handle", None), "redispatch_boxed", None)
    redispatch = redispatch or overload.redispatch  # the same, with some microseconds of checks
    key = torch._C.DispatchKey.BackendSelect

    def call(keys: Any, *arguments: Any, **keywords: Any) -> Any:
        own = functools.partial(redispatch, keys.remove(key), *arguments, **keywords)
        return kernel(own, arguments)

    library = _library(operator.namespace)
    library.impl(operator.name, never_compiled(call), key.name, with_keyset=True)


def is_subgroup_of_world(group: Any) -> bool:
    """Returns whether all members of a process group are ranks of the default group. A group with
    other processes, such as inference servers, has met in another store."""
    world: Any = dist.distributed_c10d._world
    if group not in world.pg_map or group not in world.pg_group_ranks:
        return False
    stores = [world.pg_map[each][1] for each in (group, dist.group.WORLD)]
    own, default = (getattr(each, "_underlying_non_prefix_store", each) for each in stores)
    return own is default and world.pg_group_ranks[group].get(dist.get_rank()) == group.rank()


def can_batch(group: Any, device: torch.device) -> bool:
    """Returns whether a group's backend can start several sends and receives together."""
    is_ordinary = type(group) is torch.distributed.ProcessGroup
    return is_ordinary and bool(
        getattr(group._get_backend(device), "supports_coalescing", torch.__version__ < "2.7")
    )


def run_batch(group: Any, device: torch.device, transfers: Sequence[Callable[[], Any]]) -> None:
    """Starts sends and receives together, and waits for them. batch_isend_irecv() would also take
    into its batch whatever collective another thread calls meanwhile."""
    if not can_batch(group, device):
        for work in [start() for start in transfers]:
            work.wait()
        return
    group._start_coalescing(device)
    for start in transfers:
        start()
    group._end_coalescing(device).wait()


def without_subclass(tensor: torch.Tensor) -> torch.Tensor:
    """Returns a tensor with the same memory, whose methods run no code of the script."""
    if type(tensor) in (torch.Tensor, torch.nn.Parameter):
        return tensor
    with torch._C.DisableTorchFunction():
        plain: torch.Tensor = torch.Tensor._make_subclass(torch.Tensor, tensor)
    return plain


def begin_profiler_event(name: str, tensors: Sequence[torch.Tensor]) -> Callable[[], None]:
    """Begins an event of torch.profiler, and returns what ends it, on any thread."""
    autograd: Any = torch.autograd
    handle = autograd._record_function_with_args_enter(name, *tensors)
    return functools.partial(autograd._record_function_with_args_exit, handle)


def is_profiling() -> bool:
    return bool(vars(torch.autograd)["_profiler_enabled"]())


@contextlib.contextmanager
def unprofiled() -> Iterator[None]:
    """Keeps this thread's operators within the block out of a running profile."""
    enable = vars(torch.autograd)["_enable_record_function"] if is_profiling() else lambda _: None
    enable(False)
    try:
        yield
    finally:
        enable(True)


def is_computed(tensor: torch.Tensor) -> bool:
    """Returns whether autograd has recorded a tensor's origin. A view's own `grad_fn` raises an
    error if the view was made under no_grad() and its base has changed since."""
    return base_of(tensor).grad_fn is not None


def base_of(tensor: torch.Tensor) -> torch.Tensor:
    """Returns the tensor of which this one is a view, or else this one."""
    return tensor if tensor._base is None else tensor._base


def is_in_backward() -> bool:
    return torch._C._current_graph_task_id() != -1


def functional_name(function: object) -> str:
    """Returns the name of a functional collective that a TorchFunctionMode sees, and else ""."""
    namespace, _, name = getattr(function, "_qualified_op_name", "").partition("::")
    return str(name) if namespace == FUNCTIONAL else ""


def function_modes() -> list[Any]:
    """Returns this thread's active instances of TorchFunctionMode, with the innermost last."""
    modes: list[Any] = vars(torch.overrides)["_get_current_function_mode_stack"]()
    return modes


def set_function_modes(modes: list[Any]) -> None:
    for _ in function_modes():
        torch._C._pop_torch_function_stack()
    for each in modes:
        torch._C._push_on_torch_function_stack(each)


def is_default_device_mode(mode: object) -> bool:
    """Returns whether a mode is that of torch.set_default_device() or `with torch.device()`. It
    keeps itself outermost."""
    return type(mode).__name__ == "DeviceContext"


def default_store(prefix: str) -> Any:
    """Returns the store of the default process group, for keys that begin with the prefix."""
    return vars(dist)["PrefixStore"](prefix, dist.distributed_c10d._get_default_store())
