"""model.torch.graph: replays the forward and backward pass of each batch shape as CUDA graphs.

The all-reduce and the update are a few launches, which the host enqueues while the graphs run. They stay outside the
graphs, because NCCL requires all ranks to capture and replay together, whereas each rank has its own batch shapes.
Events inside the backward graph start each bucket's all-reduce, so every rule and compressor overlaps as before.

A shape runs eagerly at first. When it recurs it is captured, and the graphs are compared with an eager pass.
A replay runs no Python, so a pass that changes anything on the host is not captured.
"""

from __future__ import annotations

import collections
import math
import numbers
import os
import random
import sys
import traceback
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from typing import Any

import torch
from torch import nn

from ._capture import Capture, Graph
from ._gradients import Backward, Gradients
from ._messages import listing
from ._nested import map_leaves, tensors_in
from ._objective import Loss
from ._state import copy_all

WARM_UP = 2  # eager passes per shape, in which libraries compile, tune and fill their caches
MOST_GRAPHS = 64  # each holds its inputs, and GPU memory for its list of kernels
MOST_MISSES = 512  # passes in a row without a graph
# Relative differences that are still rounding: atomic additions make backward vary from run to run.
LOSS_TOLERANCE, GRADIENT_TOLERANCE = 1e-3, 5e-2


class NotCapturable(Exception):
    """Its text is the reason."""


@dataclass
class Trainee:
    """What the graphs need of the replica."""

    model: nn.Module
    script: Any  # the module object of the user's file
    gradients: Gradients
    loss: Callable[[Any], Loss]  # the forward pass, without seeding
    statistics: Callable[[], list[torch.Tensor]]  # the buffers that a forward pass updates


@dataclass
class Captured:
    inputs: list[torch.Tensor]
    loss: Loss
    forward: Graph
    backward: Graph  # adds to the gradient array
    used: list[bool]


def signature(batch: Any) -> str:
    """Equal for batches that differ only in the elements of their tensors."""

    def describe(leaf: Any) -> Any:
        if type(leaf) is torch.Tensor and leaf.layout == torch.strided and not leaf.is_nested:
            return leaf.shape, leaf.stride(), leaf.dtype
        if leaf is None or isinstance(leaf, (str, bytes, numbers.Number)):
            return leaf
        raise NotCapturable(f"the batch contains a {type(leaf).__name__}")

    return repr(map_leaves(describe, batch))


def host_state(trainee: Trainee) -> dict[str, Any]:
    """What a graph takes for constant: the addresses of tensors, and the numbers in attributes and globals."""

    def summary(value: Any) -> Any:
        if isinstance(value, torch.Tensor):
            return value.data_ptr() if value.layout == torch.strided and not value.is_nested else id(value)
        if isinstance(value, (list, dict)):
            return len(value), tuple(map(id, (value.values() if isinstance(value, dict) else value)))[:16]
        return repr(value) if isinstance(value, numbers.Number) else None

    state = {name: summary(value) for name, value in vars(trainee.script).items() if not name.startswith("__")}
    for path, module in trainee.model.named_modules():
        attributes = {key: value for key, value in vars(module).items() if not key.endswith(("_hooks", "_modules"))}
        for key, value in (*attributes.items(), *module._buffers.items(), *module._parameters.items()):
            state[f"{path}.{key}".lstrip(".")] = summary(value)
    return state


def host_generators() -> Any:
    numpy = sys.modules.get("numpy")
    arrays = numpy.random.get_state() if numpy else ("", torch.empty(0), 0)
    return torch.get_rng_state().tolist(), random.getstate(), arrays[1].tolist(), arrays[2]


def norms(tensors: list[torch.Tensor]) -> torch.Tensor:
    return torch.stack([torch.linalg.vector_norm(each).float() for each in tensors]).cpu()


def reason_of(error: Exception) -> str:
    """With the innermost line outside PyTorch and Lockstep."""
    if isinstance(error, NotCapturable):
        return str(error)
    ours = tuple(os.path.dirname(each) + os.sep for each in (__file__, torch.__file__))
    frames = [each for each in traceback.extract_tb(error.__traceback__) if not each.filename.startswith(ours)]
    where = f"{os.path.basename(frames[-1].filename)}:{frames[-1].lineno}" if frames else "the pass"
    if "synchronizing CUDA operation" in str(error):
        return f"{where} waits for the GPU, as item(), a condition on a tensor or a copy from the host does"
    return f"{where} raised {type(error).__name__}: {str(error).partition(chr(10))[0]}"


class Graphs:
    def __init__(self, trainee: Trainee, device: torch.device, overlaps: bool) -> None:
        self.trainee, self.device, self.overlaps = trainee, device, overlaps
        self.scale = torch.ones((), device=device)
        self.misses = 0
        self._forget()

    @staticmethod
    def supports(device: torch.device) -> bool:
        return Capture.supports(device)

    def _forget(self) -> None:
        self.capture = Capture(self.device)
        self.captured: dict[Hashable, Captured] = {}
        self.seen: collections.Counter[Hashable] = collections.Counter()
        self.assumed: dict[str, Any] = {}
        self.python_has_run = False

    def find(self, batch: Any, backward: Backward, array: int, reset: Callable[[], None]) -> Captured | None:
        """None means that this pass runs eagerly. An exception means that all later ones do.

        `array` is the address of the gradients. `reset` undoes a forward pass, and seeds the generators.
        """
        key = signature(batch), array
        if self.python_has_run and key in self.captured:
            self.python_has_run = False
            if host_state(self.trainee) != self.assumed:  # an evaluation has replaced a cache, for example
                self._forget()
        # The comparison needs the gradient array, which is free only in the first microbatch of a step.
        if key not in self.captured and self.seen[key] >= WARM_UP and not backward.accumulate:
            if len(self.captured) < MOST_GRAPHS:
                self._add(key, batch, backward.targets, reset)
        if key in self.captured:
            self.misses = 0
            return self.captured[key]
        self.misses, self.python_has_run = self.misses + 1, True
        if self.misses > MOST_MISSES:
            raise NotCapturable("batches rarely repeat their shapes and the values that are not tensors")
        if len(self.captured) < MOST_GRAPHS:
            self.seen[key] += 1
        return None

    def forward(self, captured: Captured, batch: Any) -> Loss:
        copy_all(captured.inputs, tensors_in(batch))
        self.capture.replay(captured.forward)
        return captured.loss

    def backward(self, captured: Captured, scale: torch.Tensor, backward: Backward, whole: torch.Tensor) -> None:
        """`whole` is the array of which the targets are views."""
        if not backward.accumulate:
            whole.zero_()
        self.scale.copy_(scale)
        self.capture.replay(captured.backward, backward.ready)
        backward.used = captured.used

    def _add(self, key: Hashable, batch: Any, targets: list[torch.Tensor], reset: Callable[[], None]) -> None:
        self.scale.fill_(1)
        expected = self._rehearse(batch, targets, reset)
        sizes = norms(targets)
        if 0 < float(sizes.sum()) < math.inf:  # otherwise this batch can verify nothing
            reset()
            if (before := host_state(self.trainee)) != self.assumed and self.captured:
                self._forget()
            captured = self._record(batch, targets)
            self._require_unchanged(before)
            # The graph adds its gradients to the negated eager ones, so the comparison needs no second array.
            torch._foreach_neg_(targets)
            reset()
            actual = self._results(self.forward(captured, batch))
            self.capture.replay(captured.backward)
            self._compare(expected, actual, sizes, norms(targets))
            self.captured[key], self.assumed, self.python_has_run = captured, before, False
        reset()

    def _rehearse(self, batch: Any, targets: list[torch.Tensor], reset: Callable[[], None]) -> list[torch.Tensor]:
        """The eager pass with which the graphs are compared."""
        reset()
        generators = host_generators()
        with self.capture.rehearsal():
            loss = self.trainee.loss(map_leaves(clone, batch))
            results = self._results(loss)
            self.trainee.gradients.run(loss.mean, self.scale, Backward(targets, False))
            del loss
        if host_generators() != generators:
            raise NotCapturable("the pass draws random numbers on the host, which a graph would repeat")
        return results

    def _record(self, batch: Any, targets: list[torch.Tensor]) -> Captured:
        static, losses = map_leaves(clone, batch), []
        inputs = tensors_in(static)
        backward = Backward(targets, True, self.capture.mark if self.overlaps else None)
        forward_graph = self.capture.record(lambda: losses.append(self.trainee.loss(static)))
        backward_graph = self.capture.record(lambda: self.trainee.gradients.run(losses[0].mean, self.scale, backward))
        return Captured(
            inputs, Loss(losses[0].mean.detach(), losses[0].labels), forward_graph, backward_graph, backward.used
        )

    def _results(self, loss: Loss) -> list[torch.Tensor]:
        count = [loss.labels] if isinstance(loss.labels, torch.Tensor) else []
        return [each.detach().clone() for each in (loss.mean, *count, *self.trainee.statistics())]

    def _require_unchanged(self, before: dict[str, Any]) -> None:
        after = host_state(self.trainee)
        if changed := sorted(name for name in {*before, *after} if before.get(name) != after.get(name)):
            raise NotCapturable(f"the pass assigns to {listing(changed)}, which a graph would not repeat")

    def _compare(
        self, expected: list[torch.Tensor], actual: list[torch.Tensor], sizes: torch.Tensor, errors: torch.Tensor
    ) -> None:
        for i, (eager, replayed) in enumerate(zip(expected, actual)):
            eager, replayed = (each if each.is_complex() else each.double() for each in (eager, replayed))
            error, size = norms([replayed - eager, eager]).tolist()
            if not (torch.equal(eager, replayed) or error <= LOSS_TOLERANCE * size):
                what = "a buffer or the count" if i else "the loss"
                raise NotCapturable(f"{what} differs from that of an eager pass by {error / max(size, 1e-30):.2%}")
        # A gradient that is zero in exact arithmetic, like that of a bias before a norm, is all rounding.
        shares = (errors / sizes.clamp(min=float(sizes.square().mean().sqrt()) / 10)).nan_to_num(math.inf)
        if float(shares.max()) > GRADIENT_TOLERANCE:
            name = self.trainee.gradients.names[int(shares.argmax())]
            raise NotCapturable(f"the gradient of '{name}' differs from that of an eager pass by {shares.max():.0%}")


def clone(leaf: Any) -> Any:
    return leaf.clone() if isinstance(leaf, torch.Tensor) else leaf
