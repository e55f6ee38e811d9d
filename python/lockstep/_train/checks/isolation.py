"""Removes the dependence of a sample's loss on its batch that users expect: dropout, noise and
batch norm.

What remains can be compared between a batch and its parts. PyTorch's functions are replaced rather
than intercepted by a TorchFunctionMode, because such a mode is inactive when activation
checkpointing repeats a block during backward.
"""

from __future__ import annotations

import contextlib
import functools
import random
import sys
from collections.abc import Callable, Iterator
from typing import Any

import torch
import torch.nn.functional as F
from torch import nn

from ..._base.patching import replaced, wrapped
from ..._base.torch_private import VF, is_dynamo_imported, set_cudnn_benchmark

DROPOUT = ("dropout", "feature_dropout", "alpha_dropout", "feature_alpha_dropout")
NOISE = ("rand", "randn", "randint", "rand_like", "randn_like", "randint_like", "normal")
NOISE_IN_PLACE = ("bernoulli_", "uniform_", "normal_")
MOST_DRAWS = 2000  # later draws in a pass stay random


class Isolation:
    """Gives each sample the same noise and batch-norm statistics in a whole batch and in its parts.

    The pass on the whole batch of `samples` samples must come first, because it records them.
    """

    def __init__(self, model: nn.Module, device: torch.device, samples: int) -> None:
        self.model = model
        self.samples = samples
        self.generators = [torch.default_generator]
        if device.type == "cuda":
            self.generators.append(torch.cuda.default_generators[device.index])
        self.noise: dict[Any, torch.Tensor] = {}
        self.statistics: dict[Any, tuple[torch.Tensor, torch.Tensor]] = {}
        self.rows = slice(0, samples)
        self.draws = 0
        self.host_draws: set[str] = set()
        self.random = False  # whether the passes have still drawn different random numbers
        self.asked_distributed = False  # whether the model has looked for a process group

    @contextlib.contextmanager
    def of_rows(self, rows: slice) -> Iterator[None]:
        """Installs the replacements for one pass on these rows of the batch, and then updates
        `random`."""
        self.draws = 0
        self.rows = rows
        before = [each.get_state() for each in self.generators]
        with contextlib.ExitStack() as stack:
            for owner, name, value in self._replacements():
                stack.enter_context(replaced(owner, name, value))
            for module in self.model.modules():
                # TorchScript does not call the replacements, so evaluation mode turns its dropout
                # off.
                if isinstance(module, torch.jit.ScriptModule):
                    stack.callback(setattr, module, "training", module.training)
                    module.training = False
            if is_dynamo_imported() and hasattr(torch.compiler, "set_stance"):
                # Without this, torch.compile would compile the model again for each new shape.
                stack.enter_context(torch.compiler.set_stance("force_eager"))
            stack.callback(set_cudnn_benchmark, torch.backends.cudnn.benchmark)
            set_cudnn_benchmark(False)
            yield
        # The host's generators must end each pass in the same state. They do if the model draws
        # from them once per batch, as for mixup or LayerDrop, but not if it draws once per sample.
        numpy = sys.modules.get("numpy")
        self.host_draws.add(repr((random.random(), numpy and numpy.random.random())))
        drawn = not all(
            torch.equal(each.get_state(), state) for each, state in zip(self.generators, before)
        )
        self.random = self.random or drawn or len(self.host_draws) > 1

    def _replacements(self) -> Iterator[tuple[Any, str, Any]]:
        """Yields the owner, the name and the replacement of each function and attribute."""
        for name in DROPOUT:
            for suffix in "", "_":
                yield VF, name + suffix, lambda tensor, *_: tensor
        yield F, "batch_norm", functools.partial(self._batch_norm, F.batch_norm)
        attention = functools.partial(attend, F.scaled_dot_product_attention)
        yield F, "scaled_dot_product_attention", attention
        for module in self.model.modules():
            if isinstance(module, nn.RNNBase):
                yield module, "dropout", 0.0
        for name in NOISE:
            yield torch, name, functools.partial(self._draw, getattr(torch, name))
        for name in NOISE_IN_PLACE:
            yield torch.Tensor, name, wrapped(getattr(torch.Tensor, name), self._draw)
        if torch.distributed.is_available():
            is_initialized = functools.partial(self._asked, torch.distributed.is_initialized)
            yield torch.distributed, "is_initialized", is_initialized

    def _asked(self, original: Callable[[], bool]) -> bool:
        """Replaces torch.distributed.is_initialized(), and records that the model has called it."""
        self.asked_distributed = True
        return original()

    def _batch_norm(
        self,
        original: Callable[..., torch.Tensor],
        input: torch.Tensor,
        running_mean: torch.Tensor | None,
        running_var: torch.Tensor | None,
        weight: torch.Tensor | None = None,
        bias: torch.Tensor | None = None,
        training: bool = False,
        momentum: float = 0.1,
        eps: float = 1e-5,
    ) -> torch.Tensor:
        """Replaces F.batch_norm(). In training, it uses the statistics of the layer's first input
        as constants."""
        if training:
            layer = id(weight), id(running_mean), input.shape[1]
            if layer not in self.statistics:
                variance, mean = torch.var_mean(
                    input.detach().float(), [0, *range(2, input.ndim)], correction=0
                )
                dtype = next(
                    each.dtype for each in (weight, running_mean, input) if each is not None
                )
                self.statistics[layer] = mean.to(dtype), variance.to(dtype)
            running_mean, running_var = self.statistics[layer]
        return original(
            input,
            running_mean,
            running_var,
            weight,
            bias,
            training=False,
            momentum=momentum,
            eps=eps,
        )

    def _draw(
        self, original: Callable[..., torch.Tensor], *arguments: Any, **options: Any
    ) -> torch.Tensor:
        """Calls a random function, but returns for each sample the noise that it had in the whole
        batch."""
        self.draws += 1
        if self.draws > MOST_DRAWS:  # rejection sampling would never end with the same numbers
            self.random = True
            return original(*arguments, **options)
        states = [each.get_state() for each in self.generators]
        drawn = original(*arguments, **options)
        for generator, state in zip(self.generators, states):
            generator.set_state(state)
        key = original, drawn.shape[1:], drawn.dtype, drawn.device
        count = self.rows.stop - self.rows.start
        if count == self.samples:
            recorded = self.noise.setdefault((key, drawn.shape[:1]), drawn.detach().clone())
        elif drawn.shape[:1] == (count,) and (key, (self.samples,)) in self.noise:
            recorded = self.noise[key, (self.samples,)][self.rows]
        else:
            recorded = self.noise.get((key, drawn.shape[:1]), drawn)
            self.random = self.random or recorded is drawn
        drawn.detach().copy_(recorded)
        return drawn


def attend(original: Callable[..., torch.Tensor], *arguments: Any, **options: Any) -> torch.Tensor:
    """Calls scaled_dot_product_attention() with 0 for dropout_p, its fifth parameter."""
    if len(arguments) > 4:
        return original(*arguments[:4], 0.0, *arguments[5:], **options)
    return original(*arguments, **{**options, "dropout_p": 0.0})
