"""Finds the script's DistributedDataParallel models, and gives them a communication hook."""

from __future__ import annotations

import functools
import inspect
import weakref
from collections.abc import Callable
from typing import Any

from torch.nn.parallel import DistributedDataParallel

from ..._base import torch_private
from ..._base.search import parameters_in
from .. import patches
from ..calls.callers import calling_line
from .groups import Groups

# Small buckets let encoding overlap with sending, as under `lockstep train`.
CPU_BUCKET_MIB = 4
DEFAULT_BUCKET = None, 25  # Accelerate passes the default of DDP, in MiB
hooks: weakref.WeakKeyDictionary[DistributedDataParallel, Any] = weakref.WeakKeyDictionary()
# For the ledger, such as "DDP in train.py:31".
sources: weakref.WeakKeyDictionary[DistributedDataParallel, str] = weakref.WeakKeyDictionary()


def _call_hook(state: Any, bucket: Any) -> Any:
    state.calls += 1  # the model's process group may not see this bucket
    return state(bucket)


# DDP compares the annotations with its own types, but in this file they are strings.
_call_hook.__annotations__ = {}


def obstacle(model: DistributedDataParallel, groups: Groups) -> str:
    """Returns what keeps the model from getting a hook of ours, or an empty string."""
    if torch_private.ddp_comm_hooks(model):
        return "a communication hook that DDP already has"
    if torch_private.uses_python_reducer(model):
        return "DDP's Python reducer"
    if getattr(model, "skip_all_reduce_unused_params", False):
        return "DDP's skip_all_reduce_unused_params"
    return "" if groups.has_torch_ranks() else "a script that numbers its ranks itself"


def alive(models: list[weakref.ref[DistributedDataParallel]]) -> list[DistributedDataParallel]:
    """Returns the models that the script still has."""
    return [model for reference in models if (model := reference()) is not None]


def parameter_shapes(models: list[weakref.ref[DistributedDataParallel]]) -> list[list[int]]:
    """Returns the shapes of the trainable parameters of the models that the script still has."""
    parameters = (each for model in alive(models) for each in parameters_in(model).values())
    return [list(each.shape) for each in parameters if each.requires_grad and each.numel()]


def _with_small_buckets(
    construct: Callable[..., None], arguments: tuple[Any, ...], keywords: dict[str, Any]
) -> dict[str, Any]:
    """Returns DDP's keywords with the buckets of the exchange on CPUs, unless the script has chosen
    a size. With DDP's large ones, most gradients would arrive too late to overlap."""
    given = inspect.signature(construct).bind(*arguments, **keywords).arguments
    sizes = {name: value for name, value in given.items() if name.startswith("bucket_cap_mb")}
    is_default = all(name in keywords and value in DEFAULT_BUCKET for name, value in sizes.items())
    if is_default and all(each.is_cpu for each in parameters_in(given["module"]).values()):
        return {**keywords, "bucket_cap_mb": CPU_BUCKET_MIB}
    return keywords


def install(
    attach: Callable[[DistributedDataParallel], Any] | None,
    compresses: bool,
    models: list[weakref.ref[DistributedDataParallel]],
) -> None:
    """Appends each new model to `models`, and registers the hook that `attach` returns for it.

    That hook's give_way() gets any hook that the script registers later.
    """
    construct = DistributedDataParallel.__init__
    register = DistributedDataParallel.register_comm_hook

    @functools.wraps(construct)
    def construct_and_attach(
        model: DistributedDataParallel, *arguments: Any, **keywords: Any
    ) -> None:
        if compresses:
            keywords = _with_small_buckets(construct, (model, *arguments), keywords)
        construct(model, *arguments, **keywords)
        models.append(weakref.ref(model))
        sources[model] = f"DDP in {calling_line()}"
        hook = None if attach is None else attach(model)
        if hook is not None:
            register(model, hook, _call_hook)
            # DDP would register the hook in a copy of the model, which could not share the
            # connection.
            torch_private.ddp_comm_hooks(model).clear()
            hooks[model], hook.calls = hook, 0

    @functools.wraps(register)
    def register_or_replace(model: DistributedDataParallel, state: object, hook: Any) -> None:
        """Lets the script's hook replace ours, because DDP accepts only one."""
        if (ours := hooks.pop(model, None)) is None:
            return register(model, state, hook)
        ours.give_way(functools.partial(hook, state))
        torch_private.ddp_comm_hooks(model).append((hook, state))

    patches.assign(f"{patches.DDP}.__init__", construct_and_attach)
    if attach is not None:
        patches.assign(f"{patches.DDP}.register_comm_hook", register_or_replace)
