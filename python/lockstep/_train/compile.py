"""model.torch.compile: applies torch.compile to the model's blocks and to the training loss around them."""

from __future__ import annotations

import functools
import types
from collections.abc import Callable
from typing import Any

import torch
from torch import nn

from .model import repeated_blocks


def compile_model(model: nn.Module, loss: Callable[..., Any], separate: bool) -> Callable[..., Any]:
    """Returns the compiled `loss`, which includes the stem and the head of the model.

    One graph of the whole model is fastest, but delivers all gradients at its end, too late to overlap their
    all-reduce. With `separate`, each block is a graph of its own. Evaluation always runs the blocks separately.
    """
    blocks = list(dict.fromkeys(repeated_blocks(model))) or [model]
    allow_recompiles(4 * len(blocks))  # in training and evaluation, with a static and a dynamic shape
    entries: dict[str, Callable[..., Any]] = {}
    for block in blocks:
        kind = repr((type(block), block, [each.shape for each in block.parameters()]))
        if kind not in entries:
            entry = torch.compile(new_entry_point(f"{type(block).__name__}_{len(entries)}"))
            entries[kind] = opaque(entry) if separate else entry
        block.forward = functools.partial(entries[kind], block.forward)
    compiled: Callable[..., Any] = torch.compile(loss)
    return compiled


def new_entry_point(name: str) -> Callable[..., Any]:
    """Dynamo caches by code object. Equal blocks share one and compile once; others would get dynamic shapes."""

    def call(forward: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        return forward(*args, **kwargs)

    return types.FunctionType(call.__code__.replace(co_name=name), globals())


def opaque(function: Callable[..., Any]) -> Callable[..., Any]:
    """An outer torch.compile ends its graph at the result, instead of inlining `function`."""
    wrapper: Callable[..., Any] = torch.compiler.disable(lambda *args, **kwargs: function(*args, **kwargs))
    return wrapper


def allow_recompiles(more: int) -> None:
    """After a graph break inside a block, the rest of it is cached under the code that all blocks share."""
    from torch._dynamo import config

    for names in (
        ("recompile_limit", "cache_size_limit"),
        ("accumulated_recompile_limit", "accumulated_cache_size_limit"),
    ):
        if name := next((each for each in names if hasattr(config, each)), None):
            setattr(config, name, getattr(config, name) + more)
