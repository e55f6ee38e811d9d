"""Replaces what is expected to depend on the microbatch: dropout, noise and the statistics of batch
norm.

Both sides of a comparison run their passes with these replacements, so a sample has the same loss
in any batch. A random tensor varies only along its last axis. If it has just one axis, it is
constant, because that axis may be the batch.
"""

from __future__ import annotations

import contextlib
import functools
import math
from collections.abc import Callable, Iterator
from typing import Any

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from .._base.patching import replaced
from .._base.torch_private import VF, is_dynamo_imported

DROPOUT = ("dropout", "feature_dropout", "alpha_dropout", "feature_alpha_dropout")
RECURRENT = ("lstm", "gru", "rnn_tanh", "rnn_relu")
# Later draws in a pass stay random, because rejection sampling would never end with fixed numbers.
MOST_DRAWS = 2000
GOLDEN_RATIO = (math.sqrt(5) - 1) / 2  # its multiples fill the unit interval evenly


def _normal(uniform: Tensor, mean: Any = 0.0, std: Any = 1.0, *_: Any, **__: Any) -> Any:
    """Maps numbers from the unit interval to a normal distribution."""
    return mean + std * math.sqrt(2) * (2 * uniform - 1).erfinv()


def _integers(uniform: Tensor, *arguments: Any, **options: Any) -> Any:
    """Maps numbers from the unit interval to the range in the arguments of randint() or
    randint_like()."""
    bounds = [
        each
        for each in arguments
        if not isinstance(each, (tuple, list)) and getattr(each, "ndim", 0) == 0
    ]
    low, high = [0, *bounds, *(options[name] for name in ("low", "high") if name in options)][-2:]
    return (low + uniform.double() * (high - low)).floor()


def _between(uniform: Tensor, _: Tensor, low: float = 0, high: float = 1, **options: Any) -> Any:
    """Maps numbers from the unit interval to the range in the arguments of Tensor.uniform_()."""
    low, high = options.get("from", low), options.get("to", high)
    return low + uniform * (high - low)


# Each of PyTorch's random functions maps to a function that computes its result from fixed numbers
# in the unit interval, followed by the arguments of the original call.
DISTRIBUTIONS: dict[tuple[Any, str], Callable[..., Any]] = {
    (torch, "rand"): lambda uniform, *_, **__: uniform,
    (torch, "rand_like"): lambda uniform, *_, **__: uniform,
    (torch, "randn"): lambda uniform, *_, **__: _normal(uniform),
    (torch, "randn_like"): lambda uniform, *_, **__: _normal(uniform),
    (torch, "normal"): _normal,
    (torch, "randint"): _integers,
    (torch, "randint_like"): _integers,
    (torch, "randperm"): lambda _, n, **__: torch.arange(n),
    (torch, "bernoulli"): lambda uniform, input, p=None, **_: uniform < (input if p is None else p),
    (Tensor, "bernoulli_"): lambda uniform, _, p=0.5, **__: uniform < p,
    (Tensor, "uniform_"): _between,
    (Tensor, "normal_"): lambda uniform, _, *arguments, **options: _normal(
        uniform, *arguments, **options
    ),
    (Tensor, "exponential_"): lambda uniform, _, lambd=1.0, **__: -uniform.log() / lambd,
}


class Noise:
    """Provides the deterministic replacements of PyTorch's functions for one step."""

    def __init__(self, step: int) -> None:
        self.step = step
        self.draws = 0
        self.batch_norm = F.batch_norm

    def replacements(self) -> Iterator[tuple[Any, str, Any]]:
        """Yields the owner, the name and the replacement of each function."""
        for name in DROPOUT:
            yield VF, name, _dropout
            yield VF, name + "_", _dropout_in_place
        for name in RECURRENT:
            yield VF, name, functools.partial(_without_dropout, getattr(VF, name))
        attention = functools.partial(_attend_without_dropout, F.scaled_dot_product_attention)
        yield F, "scaled_dot_product_attention", attention
        yield F, "batch_norm", self._normalise_samples
        yield nn.SyncBatchNorm, "forward", self._with_batch_norm(nn.SyncBatchNorm.forward)
        for (owner, name), distribution in DISTRIBUTIONS.items():
            yield owner, name, self._fixed(getattr(owner, name), distribution)

    def _fixed(
        self, original: Callable[..., Tensor], distribution: Callable[..., Any]
    ) -> Callable[..., Tensor]:
        """Returns a replacement for a random function, whose values depend only on the step and
        column."""

        def draw(*arguments: Any, **options: Any) -> Tensor:
            drawn = original(*arguments, **options)
            self.draws += 1
            if self.draws <= MOST_DRAWS and drawn.numel():
                columns = drawn.new_zeros(())
                if drawn.ndim > 1:
                    columns = torch.arange(drawn.shape[-1], device=drawn.device)
                multiples = (columns.real.double() + self.step + 1) * GOLDEN_RATIO
                uniform = multiples.frac().clamp(0.01, 0.99)
                with torch.no_grad():
                    drawn.copy_(distribution(uniform.float(), *arguments, **options))
            return drawn

        return draw

    def _normalise_samples(
        self,
        input: Tensor,
        running_mean: Tensor | None,
        running_var: Tensor | None,
        weight: Tensor | None = None,
        bias: Tensor | None = None,
        training: bool = False,
        momentum: float = 0.1,
        eps: float = 1e-5,
    ) -> Tensor:
        """Replaces F.batch_norm(). In training, it normalises each sample with its own
        statistics."""
        if not training:
            return self.batch_norm(
                input, running_mean, running_var, weight, bias, False, momentum, eps
            )
        # This call keeps PyTorch's error for a batch with a single value per channel.
        self.batch_norm(input.detach(), None, None, training=True)
        return F.group_norm(input, 1, weight, bias, eps)

    def _with_batch_norm(self, forward: Callable[..., Tensor]) -> Callable[..., Tensor]:
        """Returns a forward() for SyncBatchNorm that uses the real F.batch_norm().

        Synchronised statistics do not depend on the number of ranks, so they need no replacement.
        """

        def synchronised(module: nn.Module, input: Tensor) -> Tensor:
            with replaced(F, "batch_norm", self.batch_norm):
                return forward(module, input)

        return synchronised


def _dropout(tensor: Tensor, p: float, training: bool) -> Tensor:
    """Replaces dropout with a constant factor, so that a layer in the wrong mode is still
    noticed."""
    return tensor * (1 - p / 8) if training else tensor


def _dropout_in_place(tensor: Tensor, p: float, training: bool) -> Tensor:
    return tensor.mul_(1 - p / 8) if training else tensor


def _without_dropout(original: Callable[..., Any], *arguments: Any) -> Any:
    """Calls an RNN kernel with a dropout probability of 0. That is the kernel's only float
    argument."""
    return original(*(0.0 if isinstance(each, float) else each for each in arguments))


def _attend_without_dropout(
    original: Callable[..., Tensor], *arguments: Any, **options: Any
) -> Tensor:
    """Calls scaled_dot_product_attention() with 0 for dropout_p, its fifth parameter."""
    if len(arguments) > 4:
        return original(*arguments[:4], 0.0, *arguments[5:], **options)
    return original(*arguments, **{**options, "dropout_p": 0.0})


_active = contextlib.ExitStack()
_step: int | None = None


def fix(step: int | None) -> None:
    """Installs the replacements for a step, or removes them if `step` is None."""
    global _step
    _active.close()
    _step = step
    if step is not None:
        for owner, name, value in list(Noise(step).replacements()):
            _active.enter_context(replaced(owner, name, value))
        if is_dynamo_imported() and hasattr(torch.compiler, "set_stance"):
            _active.enter_context(torch.compiler.set_stance("force_eager"))


@contextlib.contextmanager
def fixed(step: int | None) -> Iterator[None]:
    """Applies fix(step) within the block, and then restores the previous replacements."""
    before = _step
    fix(step)
    try:
        yield
    finally:
        fix(before)
