"""Calls the function that makes a batch of samples, and keeps its mixup out of the evaluation."""

from __future__ import annotations

import copy
import functools
import inspect
from typing import Any

import torch
from torch.utils.data import default_collate

from ..._base.library import DATA, LockstepError
from ..._base.messages import as_error
from ..._base.nested import map_leaves, tensors_in
from ..._base.swallowed import swallowed
from ..recipe.script import Script
from ..seeds import seed_host

OTHERS = 4  # samples that accompany the observed one
SEEDS = 6  # mixup is often applied with a probability, and may pair a sample with itself


def file_collate(script: Script, split: str, training: bool) -> Any:
    """Returns the model file's collate() with `training` and `split` bound if it has these
    parameters, or None if the file defines no collate()."""
    if not script.defines("collate"):
        return None
    function = script.module.collate
    with swallowed(ValueError):  # a built-in function
        wanted = list(inspect.signature(function).parameters)[1:]
        options = {
            name: value
            for name, value in dict(training=training, split=split).items()
            if name in wanted
        }
        return functools.partial(function, **options) if options else function
    return function


def collate_with(function: Any, samples: list[Any]) -> Any:
    """Makes a batch with `function`, or with default_collate if that is None."""
    try:
        return (function or default_collate)(samples)
    except Exception as error:
        hint = (
            ""
            if function
            else "return tensors of one shape from the dataset, or define collate(samples)"
        )
        raise LockstepError(
            as_error(error, DATA, "collating samples raised ").message, hint, DATA
        ) from None


def mixes(function: Any, samples: list[Any]) -> bool:
    """Returns whether `function` mixes samples, as mixup does. Sorting and padding do not count.

    It collates the first of 2 x OTHERS + 1 samples with two groups of others, and compares the
    rows.
    """

    def floats(company: list[Any], seed: int) -> list[torch.Tensor]:
        seed_host(seed)
        batch = function(copy.deepcopy([samples[0], *company]))
        return [
            each
            for each in tensors_in(batch)
            if each.is_floating_point() and each.shape[:1] == (OTHERS + 1,)
        ]

    def is_row_of(row: torch.Tensor, tensor: torch.Tensor) -> bool:
        return any(torch.allclose(row, each, equal_nan=True) for each in tensor)

    if function is None or len(samples) <= 2 * OTHERS:
        return False
    with swallowed():
        for seed in range(SEEDS):
            for first, second in zip(
                floats(samples[1 : OTHERS + 1], seed), floats(samples[-OTHERS:], seed)
            ):
                if first.shape == second.shape and not any(is_row_of(row, second) for row in first):
                    return True
    return False


def unmixed(function: Any, samples: list[Any]) -> Any:
    """Returns a batch in which `function` has mixed each sample only with a copy of itself."""
    pairs = [function([each, copy.deepcopy(each)]) for each in samples]
    columns = zip(*map(tensors_in, pairs))

    def joined(leaf: Any) -> Any:
        parts = next(columns) if isinstance(leaf, torch.Tensor) else ()
        if parts and leaf.shape[:1] == (2,):
            return torch.cat([each[:1] for each in parts])
        return leaf  # for example the mixing ratio, which no longer matters

    return map_leaves(joined, pairs[0])


def only_blends(function: Any, samples: list[Any]) -> bool:
    """Returns whether `function` keeps the sum and the range of the rows, as mixup and CutMix do.

    A function that normalises the batch does not, and must keep seeing whole batches.
    """

    def observe(make: Any, seed: int) -> tuple[str, list[torch.Tensor]]:
        seed_host(seed)
        batch = make(copy.deepcopy(samples[: 2 * OTHERS]))
        form = repr(map_leaves(lambda leaf: getattr(leaf, "shape", type(leaf)), batch))
        return form, [
            each.double() for each in tensors_in(batch) if each.shape[:1] == (2 * OTHERS,)
        ]

    def is_blend(rows: torch.Tensor, own: torch.Tensor) -> bool:
        pairs = (rows.sum(0), own.sum(0)), (rows, rows.clamp(own.amin(0), own.amax(0)))
        return all(torch.allclose(*each, rtol=1e-4, atol=1e-4) for each in pairs)

    with swallowed():  # padded samples cannot be concatenated, and the function may reject a pair
        own_form, own = observe(functools.partial(unmixed, function), 0)
        batches = (observe(function, seed) for seed in range(SEEDS))
        return all(form == own_form and all(map(is_blend, rows, own)) for form, rows in batches)
    return False
