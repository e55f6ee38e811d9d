"""Decides from the samples whether an exchange estimates the mean at all, and how well.

The *error share* of a weight is its squared error divided by the mean square of its decoded values:
the part of Adam's second moment that is compression error. That of a tensor is the mean of its
weights' shares.
"""

from __future__ import annotations

import collections
import math
from collections.abc import Mapping
from typing import NamedTuple

import torch
from torch import Tensor

from ..compression_plan import CompressionPlan
from ..messages import listing
from ..stepping import is_capturing
from .sampling import VALUES, AllReduce, Measurement, Places, Sample

IN_A_ROW = 8  # the first steps are all audited
PERIOD = 7  # steps between later audits; a prime meets each of several alternating passes
WINDOW = 16  # audits that sample the same weights
GPU_DELAY = 3  # steps after which a GPU has almost always completed an audit
# A fault must show in this many audits in a row. A compressor without an error bound gets more.
STRIKES, STRIKES_WITHOUT_BOUND = 4, 8
LARGEST_ERROR = 1.5  # in root mean squares; a few values of a sparse tensor must not decide
LARGEST_BIAS = 0.1  # of the squared error along the mean; a factor of 2 gives 0.25
LOST = 10  # a weight whose squared error is this many times its signal no longer learns
DIFFERENT = "the ranks have decoded different values"


class Share(NamedTuple):
    """The compression error of a tensor in the current window."""

    mean: float  # its error share
    lost: float  # the fraction of its weights that no longer learn
    audits: int


class Audit:
    """Audits the exchanges of one model. Each step calls before(), after() and end_step()."""

    def __init__(self, all_reduce: AllReduce, ranks: int, shard: int | None = None) -> None:
        """With a `shard`, this rank decodes only that of `ranks` equal parts of each tensor."""
        self.all_reduce, self.ranks, self.shard = all_reduce, ranks, shard
        self.steps = self.evaluated = 0
        self.failure = ""  # why the results cannot be trusted
        self.restart(CompressionPlan("none", {}), {})

    def restart(self, plan: CompressionPlan, tensors: Mapping[str, Tensor]) -> None:
        """Begins with other compressors for these tensors, and drops the unfinished audits."""
        self.plan = plan
        self.compressors = {name: plan.compressor_of(name, each) for name, each in tensors.items()}
        self.in_a_row = IN_A_ROW + plan.fill_steps  # the next steps that are all audited
        self.filled = self.steps + plan.fill_steps  # earlier errors are smaller than the format's
        self.sample: Sample | None = None
        self.pending: collections.deque[Sample] = collections.deque()
        self.strikes: dict[str, tuple[int, float]] = {}  # with the last squared error
        self._new_window()

    def _new_window(self) -> None:
        self.places = Places(self.steps)
        self.window: dict[str, Tensor] = {}  # sums of squared errors, decoded and true values
        self.counts: collections.Counter[str] = collections.Counter()

    @property
    def is_due(self) -> bool:
        """Returns whether this step is audited. A CUDA graph would repeat a captured audit."""
        is_turn = self.in_a_row > 0 or self.steps % PERIOD == 0
        return is_turn and bool(self.plan.label) and not is_capturing()

    def is_full(self, share: Share, audits: int) -> bool:
        """Returns whether a share has so many audits of the format's own bits."""
        return self.steps > self.filled and share.audits >= audits

    def before(
        self, gradients: Mapping[str, Tensor], sizes: Mapping[str, int] | None = None
    ) -> None:
        """Samples this rank's gradients, before the exchange overwrites them."""
        if self.is_due:
            self.sample = self.sample or Sample(self.places, self.ranks, self.shard, self.steps)
            self.sample.before(gradients, sizes or {})

    def after(self, results: Mapping[str, Tensor], factor: float) -> None:
        """Samples the results, each of which should be `factor` times the sum over the ranks."""
        if self.sample is not None:
            self.sample.after(results, factor)

    def end_step(self, waits: bool) -> dict[str, Share]:
        """Collective. Returns the shares that earlier audits have updated, and may set `failure`.
        If it `waits`, that includes the audit of this step."""
        sample, self.sample = self.sample, None
        if sample is not None and sample.outputs:
            sample.start(self.all_reduce)
            self.pending.append(sample)
            self.in_a_row -= 1
        self.steps += 1
        if self.steps == self.filled:
            self._new_window()
        for each in self.pending:
            if each is not sample:
                each.fetch()
        shares: dict[str, Share] = {}
        while self.pending and not self.failure:
            delay = 1 if self.pending[0].arrival is None else GPU_DELAY
            if not waits and self.steps - self.pending[0].step <= delay:
                break
            shares.update(self._evaluate(self.pending.popleft()))
        return shares

    def _evaluate(self, sample: Sample) -> dict[str, Share]:
        self.evaluated += 1
        if (found := sample.read()) is None:
            self.failure = DIFFERENT
            return {}
        names = list(sample.outputs)
        self._check_estimate(names, found)
        if self.strikes:
            self.in_a_row = max(self.in_a_row, 1 + GPU_DELAY)
        if self.strikes or max(self.counts.values(), default=0) >= WINDOW:
            self._new_window()  # other places also rule out an unlucky sample
        squares = torch.stack([found.decoded - found.exact, found.decoded, found.exact], 1).square()
        is_finite = squares.sum((1, 2)).isfinite().tolist()  # the script handles NaN and Inf
        is_lossy = (self.compressors[name] != "none" for name in names)
        rows = [row for row, each in enumerate(zip(is_finite, is_lossy)) if all(each)]
        if sample.places is not self.places or not rows:
            return {}
        return self._add([names[row] for row in rows], squares[rows], found.resolution[rows])

    def _check_estimate(self, names: list[str], found: Measurement) -> None:
        """Counts a strike for each tensor that is far off, and sets `failure` if that lasts."""
        exact, decoded = found.exact, found.decoded
        errors = (decoded - exact).clamp(-LARGEST_ERROR, LARGEST_ERROR)
        biases = (errors * exact).mean(1).square() / exact.square().mean(1)
        # A sparse result has too few values for a direction, and a sketch has another length.
        lengths = (decoded.norm(dim=1) / exact.norm(dim=1)).log2().abs()
        cosines = torch.cosine_similarity(decoded, exact)
        is_multiple = (cosines > 0.95) & (lengths > 2)  # it counts as unrelated
        is_comparable = (decoded.count_nonzero(1) > 0.9 * VALUES) & (lengths < 1)
        cosines = cosines.where(is_comparable, math.nan).where(~is_multiple, 0)
        sizes = errors.square().mean(1), (decoded - exact).square().mean(1) * found.scale
        rows = torch.stack([*sizes, biases, cosines, found.is_empty], 1).tolist()
        earlier, self.strikes, unbounded = self.strikes, {}, {}
        for name, (error, absolute, bias, cosine, is_empty) in zip(names, rows):
            bound, least_cosine = self.plan.tolerance(self.compressors[name], self.shard is None)
            if bound == math.inf:
                unbounded[name] = bool(is_empty) or cosine < least_cosine
            elif error > bound or bias > LARGEST_BIAS:
                # After a spike, error feedback releases an error that shrinks quickly.
                count, last = earlier.get(name, (0, 0))
                self.strikes[name] = 1 + count if absolute > last / 4 else 1, absolute
        failed = [name for name, (count, _) in self.strikes.items() if count >= STRIKES]
        if set(unbounded.values()) == {True}:
            self.strikes[""] = earlier.get("", (0, 0))[0] + 1, 0
            failed += unbounded if self.strikes[""][0] >= STRIKES_WITHOUT_BOUND else ()
        if failed:
            self.failure = f"the decoded values of {listing(failed)} are far from the true mean"

    def _add(self, names: list[str], squares: Tensor, resolution: Tensor) -> dict[str, Share]:
        """Adds an audit to the window, and returns the new shares."""
        nothing = torch.zeros_like(squares[0])
        sums = squares + torch.stack([self.window.get(name, nothing) for name in names])
        self.window.update(zip(names, sums))
        self.counts.update(names)
        errors, decoded, exact = sums.unbind(1)
        floor = WINDOW * resolution[:, None]
        shares = errors / (torch.maximum(errors, decoded) + floor)
        is_lost = (errors > LOST * torch.minimum(decoded, exact) + floor) & (exact > 0)
        # Weights without gradients do not count, but a few weights must not decide alone.
        used = (errors + decoded).count_nonzero(1).clamp(min=VALUES // 4)
        rows = (torch.stack([shares.sum(1), is_lost.sum(1)]) / used).T.tolist()
        return {name: Share(a, b, self.counts[name]) for name, (a, b) in zip(names, rows)}
