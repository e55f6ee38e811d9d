"""Decides from the samples whether an exchange estimates the mean at all, and how well.

A *window* is some audits of the same weights. The *error share* of a tensor is the squared error of
those weights in a window, divided by that plus their squared gradients. A *strike* is an audit in
which a tensor is far from the true mean. sampling.py defines audits and samples.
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

WINDOW = 6  # audits
WINDOWS = 3  # in a row must agree; so many follow each new exchange without a gap
PERIOD = 7  # steps between later audits; a prime meets each of several alternating passes
GPU_DELAY = 3  # steps after which a GPU has almost always completed an audit
# A fault must show in this many audits in a row. A compressor without an error bound gets more.
STRIKES, STRIKES_WITHOUT_BOUND = 4, 8
LARGEST_ERROR = 1.5  # in root mean squares; a few values of a sparse tensor must not decide
LARGEST_BIAS = 0.1  # of the squared error along the mean; a factor of 2 gives 0.25
LOST = 10  # a weight whose squared error is this many times its signal no longer learns
LOST_SHARE = 0.04  # of a tensor's weights may be lost; its error share does not show them
PARALLEL = 0.95  # from this cosine on, a result is taken for a multiple of the true mean
DENSE = 0.9  # a sample needs this share of values that are not zero to have a direction
ALL_UNBOUNDED = ""  # in `strikes`, it stands for all tensors without an error bound
DIFFERENT = "the ranks have decoded different values"


class Share(NamedTuple):
    """The compression error of a tensor in a window."""

    error: float  # its error share
    tail: float  # the squared error over the signal that LOST_SHARE of its weights exceed
    lost: float  # the fraction of its weights that no longer learn
    zeros: float  # the fraction of its gradients that are zero
    seen: float  # the mean square of the sampled gradients, relative to that of all


def _cosines(decoded: Tensor, exact: Tensor) -> Tensor:
    """Returns the cosine of each decoded row with the true one, or 0 if it is parallel but over 4
    times too long or short. Otherwise it is NaN if the row is sparse or off by a factor of 2."""
    doublings = (decoded.norm(dim=1) / exact.norm(dim=1)).log2().abs()
    cosines = torch.cosine_similarity(decoded, exact)
    is_multiple = (cosines > PARALLEL) & (doublings > 2)
    is_comparable = (decoded.count_nonzero(1) > DENSE * VALUES) & (doublings < 1)
    return cosines.where(is_comparable, math.nan).where(~is_multiple, 0)


class Audit:
    """Audits the exchanges of one model. Each step calls before(), after() and end_step()."""

    def __init__(self, all_reduce: AllReduce, ranks: int, shard: int | None = None) -> None:
        """With a `shard`, this rank decodes only that of `ranks` equal parts of each tensor."""
        self.all_reduce, self.ranks, self.shard = all_reduce, ranks, shard
        self.steps = self.evaluated = 0
        self.failure = ""  # why the results cannot be trusted
        # The owner's input and output: an audit tells all ranks whether any has set its `flag`.
        self.flag = self.any_flag = False
        self.normalised: set[str] = set()  # the tensors with a running RMS
        self.filled = 0  # the step from which it has the format's own bits
        self.restart(CompressionPlan("none", {}), {})

    def restart(self, plan: CompressionPlan, tensors: Mapping[str, Tensor]) -> None:
        """Begins with other compressors for these tensors, and drops the unfinished audits."""
        self.plan, self.began = plan, self.steps
        self.compressors = {name: plan.compressor_of(name, each) for name, each in tensors.items()}
        if tensors or not plan.label:
            formats, earlier = plan.normalised if plan.has_rms else (), self.normalised
            self.normalised = {name for name, each in self.compressors.items() if each in formats}
            if self.normalised - earlier:
                self.filled = self.steps + plan.fill_steps
        # The next steps that are all audited.
        self.in_a_row = max(self.filled - self.steps, 0) + WINDOWS * WINDOW
        self.sample: Sample | None = None
        self.pending: collections.deque[Sample] = collections.deque()
        self.strikes: dict[str, tuple[int, float]] = {}  # with the last squared error
        self._new_window()
        self.summed = self.places  # those of `sums`
        self.sums: dict[str, Tensor] = {}  # of squared errors, decoded and true values, and zeros

    def forget_rms(self) -> None:
        """Notes that the next exchange has to fill its running RMS anew."""
        self.normalised = set()

    def include(self, name: str, tensor: Tensor) -> None:
        self.compressors[name] = self.plan.compressor_of(name, tensor)

    def _new_window(self) -> None:
        """Draws other places to sample. The step is their seed, so all ranks draw the same."""
        self.places, self.sampled = Places(self.steps), 0

    def hurry(self) -> None:
        """Completes the next window without a gap."""
        self.in_a_row = max(self.in_a_row, WINDOW)

    @property
    def is_typical(self) -> bool:
        """Returns whether this step sends the usual bytes: it is uncompressed, or its exchange is
        past its first step, which allocates, and has filled its running RMS."""
        has_exchange = bool(self.compressors) and self.steps > self.began
        return not self.plan.label or (has_exchange and self.steps >= self.filled)

    @property
    def is_due(self) -> bool:
        """Returns whether this step is audited. A CUDA graph would repeat a captured audit."""
        is_turn = self.in_a_row > 0 or self.steps % PERIOD == 0
        return is_turn and bool(self.plan.label) and not is_capturing()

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
        """Collective. Returns the shares of a window that has ended, and may set `failure`.
        If it `waits`, that includes the audit of this step."""
        sample, self.sample = self.sample, None
        if sample is not None and sample.outputs:
            sample.start(self.all_reduce, self.flag)
            self.pending.append(sample)
            self.in_a_row, self.sampled = self.in_a_row - 1, self.sampled + 1
            sample.ends_window = self.sampled == WINDOW
        self.steps += 1
        if self.sampled == WINDOW or self.steps <= self.filled:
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
        """Checks an audit and adds it to its window. Returns the shares if that ends with it."""
        self.evaluated += 1
        if (found := sample.read()) is None:
            self.failure = DIFFERENT
            return {}
        names = list(sample.outputs)
        self.any_flag = found.flag
        self._check_estimate(names, found)
        if self.strikes:
            self.in_a_row = max(self.in_a_row, 1 + GPU_DELAY)
            self._new_window()  # other places rule out an unlucky sample
        if sample.places is not self.summed:
            self.summed, self.sums = sample.places, {}
        errors, floor = (found.decoded - found.exact).square(), found.resolution[:, None]
        excess = (errors - floor).relu()  # beyond what the gradient's own type causes
        terms = excess, found.decoded.square(), found.exact.square(), found.exact == 0
        stacked = torch.stack(terms, 1)
        # The script handles NaN and Inf.
        for name, row, is_finite in zip(names, stacked, stacked.sum((1, 2)).isfinite().tolist()):
            if is_finite and self.compressors[name] != "none":
                self.sums[name] = row + self.sums.get(name, 0)
        return self._shares() if sample.ends_window and self.sums else {}

    def _check_estimate(self, names: list[str], found: Measurement) -> None:
        """Counts a strike for each tensor that is far off, and sets `failure` if that lasts."""
        exact, decoded = found.exact, found.decoded
        errors = (decoded - exact).clamp(-LARGEST_ERROR, LARGEST_ERROR)
        biases = (errors * exact).mean(1).square() / exact.square().mean(1)
        cosines = _cosines(decoded, exact)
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
                persists = absolute > last / 4  # squared, so it has not even halved
                self.strikes[name] = count + 1 if persists else 1, absolute
        failed = [name for name, (count, _) in self.strikes.items() if count >= STRIKES]
        if set(unbounded.values()) == {True}:  # a single one may be far off by chance
            count = earlier.get(ALL_UNBOUNDED, (0, 0))[0] + 1
            self.strikes[ALL_UNBOUNDED] = count, 0
            failed += unbounded if count >= STRIKES_WITHOUT_BOUND else ()
        if failed:
            self.failure = f"the decoded values of {listing(failed)} are far from the true mean"

    def _shares(self) -> dict[str, Share]:
        """Returns each tensor's Share. `ratios` has each weight's squared error over its signal."""
        errors, decoded, exact, zeros = torch.stack([*self.sums.values()]).unbind(1)
        shares = (errors.sum(1) / (errors + exact).sum(1)).nan_to_num(0)
        ratios = (errors / torch.minimum(decoded, exact)).where(exact > 0, 0).nan_to_num(0)
        # With a running RMS, a small gradient is rounded to zero only at random, and is not lost.
        ratios[[name in self.normalised for name in self.sums]] = 0
        tails = ratios.kthvalue(VALUES - int(LOST_SHARE * VALUES), 1).values
        lost = (ratios > LOST).sum(1) / VALUES
        columns = shares, tails, lost, zeros.mean(1) / WINDOW, exact.mean(1) / WINDOW
        return {name: Share(*row) for name, row in zip(self.sums, torch.stack(columns, 1).tolist())}
