"""model.torch.compile: applies torch.compile to the model's blocks and to the training loss around
them."""

from __future__ import annotations

import functools
import types
from collections.abc import Callable
from typing import Any

import torch
from torch import nn

from .._base.torch_private import allow_recompiles
from .model import repeated_blocks


def compile_model(model: nn.Module, loss: Callable[..., Any], separate: bool) -> Any:
    """Returns the compiled `loss`, which includes the stem and the head of the model.

    One graph of the whole model is fastest, but delivers all gradients at its end, too late to
    overlap their all-reduce. With `separate`, each block is a graph of its own. Evaluation always
    runs the blocks separately.
    """
    blocks = list(dict.fromkeys(repeated_blocks(model))) or [model]
    # After a graph break, the rest of a block is cached under the code that all blocks share. Each
    # block may need four entries: training and evaluation, with static and dynamic shapes.
    allow_recompiles(4 * len(blocks))
    entries: dict[str, Callable[..., Any]] = {}
    for block in blocks:
        kind = repr((type(block), block, [each.shape for each in block.parameters()]))
        if kind not in entries:
            entry = torch.compile(new_entry_point(f"{type(block).__name__}_{len(entries)}"))
            entries[kind] = opaque(entry) if separate else entry
        block.forward = functools.partial(entries[kind], block.forward)
    return torch.compile(loss)


def new_entry_point(name: str) -> Callable[..., Any]:
    """Returns a function with a new code object, which calls its first argument.

    Dynamo caches by code object. Equal blocks share an entry point and compile once. Different
    blocks must not share one, or they would be compiled with dynamic shapes.
    """

    def call(forward: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        return forward(*args, **kwargs)

    return types.FunctionType(call.__code__.replace(co_name=name), globals())


def opaque(function: Callable[..., Any]) -> Any:
    """Wraps `function` so that an outer torch.compile breaks its graph instead of inlining it."""
    return torch.compiler.disable(lambda *args, **kwargs: function(*args, **kwargs))
