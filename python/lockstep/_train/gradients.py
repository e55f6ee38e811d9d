"""Runs backward, and moves the gradients into the trainer's flat array as autograd delivers them.

Gradients are never views of that array, because zero_grad() or create_graph would silently detach
them. Instead a hook copies them, frees them, and reports the completed prefix so that its
all-reduce can start. A hook and a kernel per parameter would slow down a step that is bound by
kernel launches. So the first pass records the order of the gradients, and from then on only the
last one of each bucket has a hook, which moves the whole bucket.
"""

from __future__ import annotations

import bisect
import collections
import functools
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

import torch
from torch import nn

from .._base.library import LockstepError
from .._base.torch_private import foreach_add_, foreach_copy_, foreach_zero_
from .autograd import hook_gradient
from .state.buffers import for_all


def backward_in_loss() -> LockstepError:
    hint = (
        "return the loss instead; for several optimizers, as in a GAN, write your own loop "
        "(docs/guides/own-loop.md)"
    )
    return LockstepError("calling backward() inside loss() or the model is not supported", hint)


@dataclass
class Backward:
    """One backward pass: where its gradients go, and how far it has come."""

    targets: list[torch.Tensor]
    accumulate: bool
    ready: Callable[[int], None] | None  # receives the number of leading gradients that are final
    used: list[bool]  # per target: whether it has received a gradient
    reported: int = 0


class Gradients:
    """The hooks on the trainable parameters. The first `early` are expected to receive one gradient
    per pass."""

    def __init__(self, parameters: list[nn.Parameter], names: list[str], early: int) -> None:
        self.parameters, self.names = parameters, names
        self.early = early
        self.device = parameters[0].device
        self.current: Backward | None = None
        self.stream: torch.cuda.Stream | None = None
        self.hooks = {
            i: hook_gradient(each, functools.partial(self._hook, i))
            for i, each in enumerate(parameters)
        }
        self.groups = {i: [i] for i in self.hooks}  # what each hook moves
        # This is the order of the gradients in the last pass. It is None once the hooks are merged.
        self.order: list[int] | None = []
        self.on_side_streams: set[int] = set()

    def run(self, loss: torch.Tensor | None, scale: torch.Tensor, backward: Backward) -> None:
        """Differentiates `scale` times `loss`."""
        if any([each.grad is not None for each in self.parameters]):
            raise backward_in_loss()
        self.stream = torch.cuda.current_stream(self.device) if self.device.type == "cuda" else None
        self.current = backward
        if self.order:
            self.order.clear()
        try:
            if loss is not None and loss.requires_grad:
                with torch.enable_grad():
                    scaled = loss * scale  # backward(scale) would import SymPy
                scaled.backward()
                self._move(range(len(self.parameters)), backward)
        except BaseException:
            for parameter in self.parameters:
                parameter.grad = None
            raise
        finally:
            self.current = None
        if not backward.accumulate and not all(backward.used):
            foreach_zero_(
                [target for target, used in zip(backward.targets, backward.used) if not used]
            )

    def merge_hooks(self, bucket_ends: Sequence[int]) -> None:
        """After a pass, keeps only the hook of the last gradient in each bucket.

        A gradient that came twice, never or on another stream keeps its own hook.
        """
        if not self.order or not bucket_ends:
            return
        times = collections.Counter(self.order)
        buckets = collections.defaultdict(list)
        for i in self.order:
            if i < self.early and times[i] == 1 and i not in self.on_side_streams:
                buckets[bisect.bisect_right(bucket_ends, i)].append(i)
        for members in buckets.values():
            self.groups[members[-1]] = members
            for i in members[:-1]:
                self.hooks.pop(i).remove()
        self.order = None

    def _hook(self, i: int, _: nn.Parameter) -> None:
        """Moves the gradients of this hook, and reports how many leading gradients are final."""
        if (backward := self.current) is None:
            raise backward_in_loss()
        if self.order is not None:
            self.order.append(i)
        if self.stream is None:
            self._move(self.groups[i], backward)
        elif (current := torch.cuda.current_stream(self.device)) == self.stream:
            self._move(self.groups[i], backward)
        else:
            # A graph that the model keeps alive, or a side stream, makes autograd run the hook on
            # another stream.
            self.on_side_streams.add(i)
            current.wait_stream(self.stream)
            self._move(self.groups[i], backward)
            self.stream.wait_stream(current)
        if backward.ready is not None:
            before = backward.reported
            while backward.reported < self.early and backward.used[backward.reported]:
                backward.reported += 1
            if backward.reported > before:
                backward.ready(backward.reported)

    def _move(self, indices: Iterable[int], backward: Backward) -> None:
        """Copies or adds these gradients to the trainer's array, and frees them."""
        copies: list[tuple[torch.Tensor, torch.Tensor]] = []
        sums: list[tuple[torch.Tensor, torch.Tensor]] = []
        for i in indices:
            if (gradient := self.parameters[i].grad) is None:
                continue
            if i < backward.reported:
                message = (
                    f"'{self.names[i]}' received a second gradient after its all-reduce had started"
                )
                raise LockstepError(
                    message, "checkpoint with use_reentrant=False, or set exchange.overlap=false"
                )
            target = backward.targets[i]
            adds = backward.accumulate or backward.used[i]
            # The fused kernels do not support sparse or complex gradients.
            if gradient.is_sparse or gradient.is_complex():
                (target if adds else target.zero_()).add_(gradient)
            else:
                (sums if adds else copies).append((target, gradient))
            self.parameters[i].grad = None
            backward.used[i] = True
        for_all(foreach_copy_, copies)
        for_all(foreach_add_, sums)

    def release(self) -> None:
        for hook in self.hooks.values():
            hook.remove()
