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
    # After a graph break inside a block, the rest of it is cached under the code that all blocks
    # share. in training and evaluation, with a static and a dynamic shape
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
    """Dynamo caches by code object. Equal blocks share one and compile once; others would get
    dynamic shapes."""

    def call(forward: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        return forward(*args, **kwargs)

    return types.FunctionType(call.__code__.replace(co_name=name), globals())


def opaque(function: Callable[..., Any]) -> Any:
    """An outer torch.compile ends its graph at the result, instead of inlining `function`."""
    return torch.compiler.disable(lambda *args, **kwargs: function(*args, **kwargs))
