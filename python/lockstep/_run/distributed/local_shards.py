"""Ends a job under fsdp.within_nodes whose script sums its local shards over several replicas.

Such a script expects each value on one rank only, so its sum, such as a gradient norm, would be too
large by the number of nodes. A tensor is *local* if it is a shard that the script has taken out of
a DTensor, or if the script has computed it from local tensors. An *observation* follows them until
the next forward pass. Each rank decides alone, and a script that takes no shard is never observed.
"""

from __future__ import annotations

import atexit
import functools
import gc
import math
import os
import sys
from collections.abc import Callable, Iterator
from types import CodeType, FrameType, FunctionType
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor, nn
from torch.overrides import TorchFunctionMode
from torch.utils.weak import WeakIdKeyDictionary

from ..._base import torch_private
from ..._base import torch_private_dispatch as dispatch
from ..._base import torch_private_fsdp as private
from ..._base.library import LockstepError
from ..._base.messages import OWN_FILES, current_line
from ..._base.user_code import is_script_thread, is_users_code
from .. import patches
from ..calls.call import is_plain, tensors_in
from .context import Context

OBSERVED_STEPS = 16  # for each line that takes shards; a script may sum only in every tenth
MOST_NUMBERS = 1024  # of a tensor that passes through Python's floats
TORCH = os.path.join(os.path.dirname(torch.__file__), "")
# These packages know the mesh.
SHARDING = tuple(f"{TORCH}distributed/{each}/" for each in ("tensor", "fsdp", "checkpoint"))
TO_PYTHON = {"item", "__float__", "tolist", "numpy"}
COLLECTIVES = dist.all_reduce, dist.reduce, dist.broadcast
OVERWRITING = {"zero_", "fill_", "copy_"}


def _scripts_caller() -> FrameType | None:
    """Returns the frame that is calling PyTorch, or None if it is Lockstep's or knows the mesh."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        file = frame.f_code.co_filename
        if file.startswith(SHARDING):
            return None
        if not (file.startswith(TORCH) or file == __file__):
            return None if file.startswith(OWN_FILES) else frame
        frame = frame.f_back
    return None


def _mentions(code: CodeType, name: str) -> bool:
    inner = (each for each in code.co_consts if isinstance(each, CodeType))
    return name in code.co_names or any(_mentions(each, name) for each in inner)


def _script_bypasses_to_local() -> bool:
    """Returns whether the user's code names the attribute that holds a DTensor's shard."""
    codes = [each.__code__ for each in gc.get_objects() if type(each) is FunctionType]
    frame: FrameType | None = sys._getframe()
    while frame is not None:
        codes.append(frame.f_code)
        frame = frame.f_back
    naming = (each for each in codes if _mentions(each, private.LOCAL_TENSOR))
    return any(is_users_code(each.co_filename, sys.path[0]) for each in naming)


def _summing_group(function: Any, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> Any:
    """Returns the process group if this call is a sum or a mean over ranks, and otherwise None."""
    if function is dist.all_reduce or function is dist.reduce:
        is_linear = any(keywords["op"] == each for each in (dist.ReduceOp.SUM, dist.ReduceOp.AVG))
        return (keywords["group"] or dist.group.WORLD) if is_linear else None
    if dispatch.functional_name(function) == "all_reduce" and arguments[1] in ("sum", "avg"):
        return dispatch.functional_group(arguments[2])
    return None


class LocalShards(TorchFunctionMode):
    """Sees the script's calls of PyTorch during an observation, and changes none. Unlike a dispatch
    mode, it can begin and end anywhere outside a backward pass."""

    def __init__(self, context: Context, setting: str) -> None:
        self.context, self.setting = context, setting
        self.meshes: list[Any] = []  # those of the setting
        self.models: list[nn.Module] = []  # those whose shards the script may read directly
        self.local: Any = WeakIdKeyDictionary()
        # For each line that turns local tensors into floats: their sum, and that of their squares.
        self.totals: dict[tuple[CodeType, int], tuple[float, float]] = {}
        self.first_steps: dict[object, int] = {}  # of each line that takes shards
        self.depth = 0  # of backward passes

    def add_mesh(self, mesh: Any) -> None:
        if not self.meshes:
            patches.install(patches.TO_LOCAL, self._watching)
            atexit.register(self.end)
            os.register_at_fork(after_in_child=self.end)
        self.meshes.append(mesh)

    def add_model(self, model: nn.Module) -> None:
        """Observes what follows the model's first backward passes, if to_local() may not tell."""
        if _script_bypasses_to_local():
            # A mode of the script is off inside Tensor.backward(), and must stay below this one.
            for name in () if self.models else patches.BACKWARD:
                patches.wrap(name, self._backward, torch_private.uncompiled)
            self.models.append(model)

    def _backward(self, backward: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> None:
        self.depth += 1
        try:
            backward(*arguments, **keywords)
        finally:
            self.depth -= 1
        if self._begin("backward"):
            self.local.update(dict.fromkeys(self._shards()))

    def _shards(self) -> Iterator[Tensor]:
        for parameter in (each for model in self.models for each in private.fsdp_parameters(model)):
            if parameter.device_mesh in self.meshes:
                yield from map(private.local_tensor, tensors_in([parameter, parameter.grad]))

    def _watching(self, method: Callable[..., Tensor]) -> Callable[..., Tensor]:
        """Returns a replacement for DTensor.to_local()."""

        @torch_private.uncompiled
        def note(whole: Any, shard: Tensor) -> None:
            caller = _scripts_caller()
            if caller is None or whole.device_mesh not in self.meshes:
                return
            if whole.placements[0].is_replicate() and not whole.placements[1].is_replicate():
                outer = caller.f_back or caller  # the caller may be a helper for all purposes
                if self._begin((caller.f_code, caller.f_lineno, outer.f_code, outer.f_lineno)):
                    self.local[shard] = None

        @functools.wraps(method)
        def to_local(whole: Any, *arguments: Any, **keywords: Any) -> Tensor:
            shard = method(whole, *arguments, **keywords)
            if not torch_private.is_compiling():
                note(whole, shard)
            return shard

        return to_local

    def _begin(self, line: object) -> bool:
        """Begins an observation if this line is still new, and returns whether there is one."""
        if self.depth or dispatch.is_in_backward() or not is_script_thread():
            return False
        modes, step = dispatch.function_modes(), self.context.directory.step
        if self in modes:
            return True
        is_new = step < self.first_steps.setdefault(line, step) + OBSERVED_STEPS
        # The end of a block with the script's own mode would remove this one instead.
        if is_new and all(map(dispatch.is_default_device_mode, modes)):
            dispatch.set_function_modes([*modes, self])
            return True
        return False

    def end(self) -> None:
        """Ends the observation, if there is one."""
        modes = dispatch.function_modes()
        if self in modes:
            dispatch.set_function_modes([each for each in modes if each is not self])
            self.local.clear()
            self.totals.clear()

    def __torch_function__(  # type: ignore[no-untyped-def]
        self, function, types, args=(), kwargs=None
    ):
        keywords = kwargs or {}
        if torch_private.is_compiling():
            return function(*args, **keywords)
        return self._follow(function, args, keywords)

    @torch_private.uncompiled
    def _follow(self, function: Any, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> Any:
        """Executes a call, unless it is a wrong sum, and notes which of its results are local."""
        if (group := _summing_group(function, arguments, keywords)) is not None:
            self._check_sum(arguments[0], group)
        if function in COLLECTIVES or dispatch.functional_name(function):
            self._before_collective(arguments[0])
            return function(*arguments, **keywords)
        result = function(*arguments, **keywords)
        name = getattr(function, "__name__", "")
        if name in OVERWRITING:
            self.local.pop(arguments[0], None)
        inputs = tensors_in([*arguments, *keywords.values()])
        if any(each in self.local for each in inputs) and (caller := _scripts_caller()):
            if name in TO_PYTHON:
                self._add_to_totals(arguments[0], caller)
            else:
                self._mark(name, arguments, result)
        return result

    def _mark(self, name: str, arguments: tuple[Any, ...], result: Any) -> None:
        """Marks the tensors that a call with a local argument has returned or written."""
        takes_only_type = name in ("to", "type_as") and arguments[0] not in self.local
        if takes_only_type or name.startswith("new_") or name.endswith("like"):
            return
        is_in_place = name == "__setitem__" or (name.endswith("_") and not name.endswith("__"))
        for each in tensors_in(arguments[:1] if is_in_place else result):
            # A sum of flags, as for an overflow, is only compared with zero.
            if is_plain(each) and each.dtype != torch.bool:
                self.local[each] = None
                if is_in_place:
                    self.local[dispatch.base_of(each)] = None

    def _add_to_totals(self, tensor: Tensor, caller: FrameType) -> None:
        if tensor.is_floating_point() and tensor.numel() <= MOST_NUMBERS:
            line, values = (caller.f_code, caller.f_lineno), tensor.detach().flatten().tolist()
            total, squares = self.totals.get(line, (0, 0))
            self.totals[line] = total + sum(values), squares + sum(each * each for each in values)

    def _holds_total(self, tensor: Tensor) -> bool:
        """Returns whether a tensor has one of the totals. An integer may be equal by chance."""
        if not (self.totals and tensor.is_floating_point() and tensor.numel() <= MOST_NUMBERS):
            return False
        totals = [each for pair in self.totals.values() for each in pair if each % 1]
        values = tensor.detach().flatten().tolist()
        return any(math.isclose(one, other, rel_tol=1e-6) for one in values for other in totals)

    def _check_sum(self, tensor: Tensor, group: Any) -> None:
        """Ends the job if this sum would count local values more than once."""
        if not (isinstance(group, dist.ProcessGroup) and is_plain(tensor) and _scripts_caller()):
            return
        if not (tensor in self.local or self._holds_total(tensor)):
            return
        ranks, per_node = dist.get_process_group_ranks(group), self.meshes[-1].shape[1]
        if len({each % per_node for each in ranks}) < len(ranks):
            problem = (
                f"{self.setting} does not work with the sum of local shards over several nodes at "
                f"{current_line()}: each node has a whole replica, so each value would count "
                "once per node"
            )
            hint = (
                "remove the setting, or sum over the parameters' "
                "device_mesh.get_group('dp_shard'), or use DTensors, as clip_grad_norm_() does"
            )
            self.context.directory.abort(LockstepError(problem, hint))

    def _before_collective(self, argument: Any) -> None:
        """Notes that local values will be combined, and then stand for the whole model."""
        for each in tensors_in(argument) if _scripts_caller() else ():
            if each in self.local or (is_plain(each) and self._holds_total(each)):
                self.local.pop(each, None)
                self.totals.clear()
