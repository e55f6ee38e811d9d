"""The private names of PyTorch's dispatcher that Lockstep uses. See torch_private.py."""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping
from datetime import timedelta
from typing import Any

import torch
import torch.distributed as dist

from .torch_private import TorchDispatchMode, compiled_wrapper_class, uncompiled

FUNCTIONAL = "_c10d_functional"
CAST = "_to_copy"
UNSCALE = "_amp_foreach_non_finite_check_and_unscale_"  # that of GradScaler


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


def precede_functional_collectives(kernels: Mapping[str, Callable[..., Any]]) -> Any:
    """Passes each call of these operators to a kernel, whose first argument executes it. Returns
    what remove_kernels() takes, or None before PyTorch 2.4."""
    if torch.__version__ < "2.4":
        return None
    library: Any = torch.library.Library(FUNCTIONAL, "IMPL")
    key = torch._C.DispatchKey.BackendSelect

    def kernel_of(operator: Any, kernel: Callable[..., Any]) -> Callable[..., Any]:
        def call(keys: Any, *arguments: Any, **keywords: Any) -> Any:
            own = functools.partial(operator.redispatch, keys.remove(key), *arguments, **keywords)
            return kernel(own, *arguments, **keywords)

        return uncompiled(call)

    for name, kernel in kernels.items():
        if operator := getattr(getattr(torch.ops, FUNCTIONAL), name, None):
            library.impl(name, kernel_of(operator.default, kernel), key.name, with_keyset=True)
    return library


def remove_kernels(library: Any) -> None:
    library._destroy()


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
