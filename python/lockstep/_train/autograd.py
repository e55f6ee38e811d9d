"""Reads the autograd graph of a loss, in particular what its terms were divided by.

A mean over unmasked labels, or over class weights, has another denominator in each microbatch.
Knowing it, the trainer can weight the microbatches so that they add up to the mean over the global
batch.
"""

from __future__ import annotations

import collections
import contextlib
import math
from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

import torch
from torch import nn
from torch.utils.hooks import RemovableHandle

from .._base.torch_private import node_name, saved_field

MEAN = 1  # at::Reduction::Mean
ARITHMETIC = ("Add", "Sub", "Mul", "Div", "Neg")
REARRANGEMENTS = ("ToCopy", "View", "Reshape", "Squeeze", "Unsqueeze", "Clone", "Alias", "Stack")


def hook_gradient(parameter: nn.Parameter, hook: Callable[[nn.Parameter], None]) -> RemovableHandle:
    """Registers a hook that runs after the gradient is accumulated, even on a frozen parameter."""
    before = parameter.requires_grad
    handle: RemovableHandle = parameter.requires_grad_().register_post_accumulate_grad_hook(hook)
    parameter.requires_grad_(before)
    return handle


@contextlib.contextmanager
def on_gradients(
    parameters: Iterable[nn.Parameter], hook: Callable[[nn.Parameter], None]
) -> Iterator[None]:
    """Calls `hook` for each parameter whose gradient has been accumulated."""
    with contextlib.ExitStack() as hooks:
        for parameter in parameters:
            hooks.enter_context(hook_gradient(parameter, hook))
        yield


def nodes_of(
    loss: torch.Tensor, descends: Callable[[Any], bool] = lambda node: True
) -> Iterator[Any]:
    """Yields the nodes of the loss's autograd graph, depth first and from left to right.

    A term that was added to the loss later therefore comes later.
    """
    pending: list[Any] = [loss.grad_fn]
    seen = {None}
    while pending:
        if (node := pending.pop()) not in seen:
            seen.add(node)
            yield node
            if descends(node):
                pending += [each for each, _ in reversed(node.next_functions)]


class Denominator(NamedTuple):
    """What one term of a loss was divided by."""

    value: Any  # a number, or a tensor that has not been read yet
    # Class weights or a custom ignore_index make the value depend on the labels.
    by_labels: bool = False


def denominators(loss: torch.Tensor) -> dict[str, Denominator]:
    """Returns the denominator of each term, by a key that is equal in all passes of the same
    code."""
    found: dict[str, Denominator] = {}
    times: collections.Counter[str] = collections.Counter()
    for node in nodes_of(loss, descends=has_scalar_inputs):
        name = node_name(node)
        if denominator := denominator_of(name, node):
            times[name] += 1
            found[f"{name}{times[name]}"] = denominator
    return found


def has_scalar_inputs(node: Any) -> bool:
    """Returns whether a node with a scalar result only combines or rearranges terms of the loss."""
    name = node_name(node)
    if name in ("Sum", "Mean") and node_name(node.next_functions[0][0]).startswith("Stack"):
        return True
    return (
        name in ARITHMETIC
        or name in REARRANGEMENTS
        or (name == "Mean" and not saved_field(node, "self_sym_sizes"))
    )


def denominator_of(name: str, node: Any) -> Denominator | None:
    """Returns what a division or a mean reduction has divided by, or None for other nodes."""
    if name == "Div" and len(node.next_functions) == 2 and node.next_functions[1][0] is None:
        divisor = saved_field(node, "other")
        return Denominator(divisor) if math.prod(getattr(divisor, "shape", ())) == 1 else None
    if name == "Mean":
        return Denominator(math.prod(saved_field(node, "self_sym_sizes")))
    if saved_field(node, "reduction") != MEAN:
        return None
    if name.startswith("NllLoss"):
        # Some versions of PyTorch return ignore_index as an unsigned number.
        default_index = saved_field(node, "ignore_index") % 2**64 == -100 % 2**64
        by_labels = saved_field(node, "weight") is not None or not default_index
        return Denominator(saved_field(node, "total_weight"), by_labels)
    return None if (values := saved_field(node, "self")) is None else Denominator(values.numel())
