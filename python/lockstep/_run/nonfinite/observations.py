"""What one rank knows about NaN and Inf in its training.

Reading all weights in every step would be too slow. Each backward pass yields two numbers instead:
its loss, and the sum of one gradient before the all-reduce. That is the gradient of the *witness*,
an early parameter of the forward pass, to which NaN spreads from all later layers. A pass with such
a value is a *suspect*. The weights are checked after each suspect and every few seconds. If they
are still finite, the step was skipped, and the suspect is cleared.
"""

from __future__ import annotations

import collections
import contextlib
import functools
import math
import os
import threading
import time
import weakref
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import torch
from torch.optim import Optimizer

from ..._base import torch_private
from ..._base.stepping import is_capturing
from ..isolation import Isolated, isolated
from ..progress.samples import Delivery, Samples
from .readback import Number, Readback, local_part, zero

CHECK_EVERY_S = 10.0
CHECK_EVERY_S_WHILE_BAD = 1  # a shorter interval notices a recovery sooner
SHARE_OF_CHECKS = 0.002  # checks of the weights take at most this share of the time
MOST_SEARCHES = 3
MOST_PASSES = 256
MOST_SUSPECTS = 64
LARGEST_WITNESS = 1 << 20  # elements
LOSS, GRADIENT = "loss", "gradient"


@dataclass
class Pass:
    """A backward pass."""

    step: int
    loss: Number
    delivery: Delivery
    gradient: Number = zero
    has_ended: bool = False
    kind: str = ""  # LOSS or GRADIENT, for a suspect
    is_cleared: bool = False


@dataclass
class Findings:
    """A rank's contribution to the report."""

    finite_step: int = -1  # the last step after which the weights were found finite
    # The first step after which the weights held NaN or Inf; None while they are finite.
    bad_step: int | None = None
    bad_tensors: int = 0
    tensors: int = 0
    on_gpu: bool = False
    suspects: list[Pass] = field(default_factory=list)


def _witness_of(loss: torch.Tensor) -> torch.Tensor | None:
    """Returns the earliest small parameter in the graph of the loss, or None.

    Under FSDP this is the unsharded parameter, whose gradient is still that of one rank.
    """
    uses, seen, pending = [], set(), [loss.grad_fn]
    while pending:
        node: Any = pending.pop()
        for source, _ in getattr(node, "next_functions", ()):
            if isinstance(leaf := getattr(source, "variable", None), torch.nn.Parameter):
                size = getattr(leaf, "ds_numel", leaf.numel())  # ZeRO-3 has emptied it
                uses.append((size > LARGEST_WITNESS, torch_private.creation_order(node), leaf))
            elif source not in seen:
                seen.add(source)
                pending.append(source)
    return min(uses, key=lambda each: each[:2])[2] if uses else None


class Observations(Isolated):
    """Observes the passes and the weights of one rank, on the training thread.

    Any thread may call update(), and read `findings` under `lock`.
    """

    subject = "NaN and Inf"

    def __init__(self, samples: Samples, warn: Callable[[str], None]) -> None:
        super().__init__(warn)
        self.samples = samples
        self.readback = Readback()
        self.lock = threading.RLock()
        self.findings = Findings()
        self.step = 0  # the number of completed steps
        self.optimizer: Callable[[], Optimizer | None] = lambda: None
        self.witness: Callable[[], torch.Tensor | None] = lambda: None
        self.searches = 0  # attempts to find the witness
        self.hook: Any = None
        self.unread: collections.deque[Pass] = collections.deque(maxlen=MOST_PASSES)
        # The check that a GPU has not completed yet: its step, and the number of bad tensors.
        self.check: tuple[int, Number] | None = None
        self.checked_step = -1
        # The steps of the last suspect, and of the first finite pass after a suspect.
        self.suspected_step = self.relieved_step = -1
        self.next_check = 0.0
        self.device = torch.device("cpu")  # the device of the last check
        self.last_check: weakref.finalize[Any, Any] | None = None
        # For each trained parameter, by id(): whether its minimum and its maximum were infinite
        # from the start. That is no fault, since masks have such values.
        self.allowed: dict[int, torch.Tensor] = {}
        self.passes = 0
        os.register_at_fork(after_in_child=lambda: setattr(self, "failure", "forked"))

    @isolated
    def before_backward(self, root: object) -> None:
        """Reads the loss of a backward pass, and arranges to read the witness's gradient."""
        if not isinstance(root, torch.Tensor) or is_capturing():
            return
        local = local_part(root) if root.numel() == 1 else None
        loss = zero if local is None else self.readback.send(local)
        current = Pass(self.step + 1, loss, self.samples.delivery())
        with self.lock:
            self.unread.append(current)
        self.passes += 1
        if not root.is_cuda and not math.isfinite(loss() or 0) and self.checked_step < self.step:
            # The weights may be the cause of this loss, rather than its victim. A GPU's loss has
            # arrived only on some ranks, and their checks alone would mislead the report.
            self.check_weights()
        witness = self._find_witness(root)
        if witness is not None and witness.requires_grad and not torch_private.compiles_backward():
            self.hook = witness.register_hook(functools.partial(self._observe, current))

    def _find_witness(self, root: torch.Tensor) -> torch.Tensor | None:
        """Returns the witness. While there is none, the first passes search their graphs."""
        witness = self.witness()
        if witness is None and self.searches < MOST_SEARCHES:
            self.searches += 1
            witness = _witness_of(root)
            if witness is not None:
                self.witness = weakref.ref(witness)
        return witness

    @isolated
    def _observe(self, current: Pass, gradient: torch.Tensor | None) -> None:
        local = None if gradient is None else local_part(gradient)
        if local is not None:
            current.gradient = self.readback.send(local.sum(dtype=torch.float32))

    @isolated
    def after_backward(self) -> None:
        hook, self.hook = self.hook, None
        if hook is not None:
            hook.remove()
        with self.lock:
            if self.unread:
                self.unread[-1].has_ended = True
        if self.check is not None:
            # The result is read now, because later passes would reuse its slot if no step follows.
            self.update()

    @isolated
    def before_first_step(self, optimizer: Optimizer) -> None:
        self._follow(optimizer)
        self.check_weights()

    def _follow(self, optimizer: Optimizer) -> None:
        """Makes this optimizer the one whose weights are checked."""
        if self.optimizer() is optimizer:
            return
        self.optimizer = weakref.ref(optimizer)
        if self.last_check is not None:
            self.last_check.detach()
        # The optimizer may be a local variable of the script, and so be gone before the end.
        self.last_check = weakref.finalize(optimizer, self._check_released, optimizer.param_groups)
        self.last_check.atexit = False

    @isolated
    def _check_released(self, groups: list[dict[str, Any]]) -> None:
        """Checks the weights one last time when their optimizer is destroyed."""
        if threading.current_thread() is threading.main_thread() and not is_capturing():
            self.update()
            self._begin_check(
                [each for group in groups for each in group["params"] if id(each) in self.allowed]
            )

    @isolated
    def after_step(self, step: int, optimizer: Optimizer) -> None:
        self.step = step
        self._follow(optimizer)
        self.update()
        # A suspect may have spoilt good weights, and a finite pass after it may show that bad ones
        # have recovered.
        changed_step = self.suspected_step if self.findings.bad_step is None else self.relieved_step
        is_due = step & (step - 1) == 0 or time.monotonic() >= self.next_check
        if is_due or changed_step > self.checked_step:
            self.check_weights()

    @isolated
    def check_weights(self) -> None:
        """Begins a check of the weights, unless one is in flight. On a CPU, it also completes
        it."""
        self.update()
        optimizer = self.optimizer()
        if optimizer is None or self.check is not None or is_capturing():
            return
        parameters = (each for group in optimizer.param_groups for each in group["params"])
        state = getattr(optimizer, "state", {})
        # A parameter that has never been trained may hold anything, such as the contents of
        # torch.empty().
        self._begin_check(
            [p for p in parameters if id(p) in self.allowed or p.grad is not None or p in state]
        )

    def _begin_check(self, parameters: list[torch.Tensor]) -> None:
        """Starts counting the parameters with NaN or Inf, and schedules the next check."""
        began = time.monotonic()
        locals_ = {id(each): local_part(each) for each in parameters}
        parts = {
            key: part
            for key, part in locals_.items()
            if part is not None and part.is_floating_point()
        }
        self.device = next(
            (each.device for each in parts.values() if each.is_cuda), torch.device("cpu")
        )
        with self.lock, contextlib.suppress(NotImplementedError):
            # aminmax() is not implemented for all data types.
            self.check = self.step, self.readback.send(self._count_bad(parts)) if parts else zero
        self.findings.tensors = len(parts)
        self.findings.on_gpu = self.device.type == "cuda"
        self.checked_step = self.step
        self.update()
        interval_s = CHECK_EVERY_S if self.findings.bad_step is None else CHECK_EVERY_S_WHILE_BAD
        if self.step > 2:  # the first checks are slow, because they load kernels
            interval_s = max(interval_s, (time.monotonic() - began) / SHARE_OF_CHECKS)
        self.next_check = began + interval_s

    def _count_bad(self, parts: dict[int, torch.Tensor]) -> torch.Tensor:
        """Returns the number of tensors with NaN or with a new infinite value.

        The extremes of a tensor are NaN if any element is, and computing them needs no memory.
        """
        ends = [
            end.to(self.device, non_blocking=True)
            for each in parts.values()
            for end in torch.aminmax(each)
        ]
        extremes = torch.stack(ends).view(-1, 2)
        infinite = extremes.isinf()
        if parts.keys() != self.allowed.keys():
            self.allowed = {key: self.allowed.get(key, row) for key, row in zip(parts, infinite)}
        allowed = torch.stack([self.allowed[key].to(self.device) for key in parts])
        return (extremes.isnan() | (infinite & ~allowed)).any(1).sum()

    def update(self) -> None:
        """Evaluates the passes and the check whose numbers have arrived on the host."""
        with self.lock:
            while self.unread and self.unread[0].has_ended:
                loss, gradient = self.unread[0].loss(), self.unread[0].gradient()
                if loss is None or gradient is None:
                    break
                done = self.unread.popleft()
                if not math.isfinite(loss + gradient):
                    self._suspect(done, GRADIENT if math.isfinite(loss) else LOSS)
                elif self.relieved_step <= self.suspected_step:
                    self.relieved_step = done.step
            if self.check is not None:
                step, read_count = self.check
                if (count := read_count()) is not None:
                    self._conclude(step, int(count))
                    self.check = None

    def _suspect(self, done: Pass, kind: str) -> None:
        """Adds a pass with NaN or Inf in its loss or gradient to the suspects."""
        done.kind = kind
        done.is_cleared = done.step <= self.findings.finite_step
        self.suspected_step = max(self.suspected_step, done.step)
        suspects = self.findings.suspects
        if len(suspects) >= MOST_SUSPECTS:
            # The first suspects after the last good check show the origin, so those are kept.
            suspects.pop(0 if suspects[0].is_cleared or self.findings.bad_step is None else -1)
        suspects.append(done)

    def _conclude(self, step: int, bad_tensors: int) -> None:
        """Records the result of the check that followed this step."""
        findings = self.findings
        if bad_tensors == 0:
            findings.finite_step, findings.bad_step = step, None
            for each in findings.suspects:
                each.is_cleared = each.step <= step
        elif findings.bad_step is None:
            findings.bad_step, findings.bad_tensors = step, bad_tensors
