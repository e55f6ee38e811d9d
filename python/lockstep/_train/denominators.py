"""Reads from the autograd graph of a loss what its terms were divided by.

A mean over unmasked labels, or over class weights, has another denominator in each microbatch. Knowing it, the trainer
can weight the microbatches so that they add up to the mean over the global batch.
"""

from __future__ import annotations

import collections
import math
from typing import Any, NamedTuple

import torch

MEAN = 1  # at::Reduction::Mean
# The search passes through these and ends at reductions, so it only visits operations on scalars.
SCALAR_OPERATIONS = (
    "Add",
    "Sub",
    "Mul",
    "Div",
    "Neg",
    "ToCopy",
    "View",
    "Reshape",
    "Squeeze",
    "Unsqueeze",
    "Clone",
    "Alias",
    "Stack",
)


class Denominator(NamedTuple):
    value: Any  # a number, or a tensor that has not been read yet
    by_labels: bool = False  # class weights or an ignore_index of the user's make it depend on the labels


def denominators(loss: torch.Tensor) -> dict[str, Denominator]:
    """The keys identify the terms in other passes of the same code."""
    found: dict[str, Denominator] = {}
    times: collections.Counter[str] = collections.Counter()
    pending: list[Any] = [loss.grad_fn]
    seen = {None}
    while pending:
        if (node := pending.pop()) in seen:
            continue
        seen.add(node)
        name = type(node).__name__.partition("Backward")[0]
        inputs = [each for each, _ in node.next_functions]
        denominator = denominator_of(name, node)
        combines_terms = name in ("Sum", "Mean") and type(inputs[0]).__name__.startswith("Stack")
        if denominator is not None:
            times[name] += 1
            found[f"{name}{times[name]}"] = denominator
        if name in SCALAR_OPERATIONS or combines_terms or (name == "Mean" and not node._saved_self_sym_sizes):
            pending += reversed(inputs)  # so that a term that is added later does not renumber the others
    return found


def denominator_of(name: str, node: Any) -> Denominator | None:
    if name == "Div" and len(node.next_functions) == 2 and node.next_functions[1][0] is None:
        divisor = node._saved_other
        return Denominator(divisor) if math.prod(getattr(divisor, "shape", ())) == 1 else None
    if name == "Mean":
        return Denominator(math.prod(node._saved_self_sym_sizes))
    if getattr(node, "_saved_reduction", None) != MEAN:
        return None
    if name.startswith("NllLoss"):
        default_index = node._saved_ignore_index % 2**64 == -100 % 2**64  # some versions return it unsigned
        return Denominator(node._saved_total_weight, node._saved_weight is not None or not default_index)
    return Denominator(node._saved_self.numel()) if hasattr(node, "_saved_self") else None
