"""Finds the values of metrics() that are not means over samples, and computes them for the whole
split.

A mean is the same whether a batch is evaluated whole or in parts. Before step 1, this is tested on
one microbatch, with the recorded outputs of the model (recording.py). An untrained model may hide a
difference, as when its F1 score is 0. So evaluations keep the columns that metrics() needs, and
rank 0 calls it once on their concatenation, until every metric has either been confirmed as a mean
or is known to need that. Where it is impossible, rank 0 repeats the test.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

import torch

from ..._base.messages import finding, percent
from ..._base.nested import moved, tensors_in
from ..._base.swallowed import raise_if_own_bug, swallowed
from ..data.generators import state_digest
from .recording import (
    INPUTS,
    MOST_BYTES,
    CannotReplay,
    Columns,
    LargestTensor,
    Recording,
    bytes_in,
    selected,
)
from .share import NO_REPLAY, TOO_LARGE, Share, Verdict
from .values import Sums, add_sums, concatenated, mean_of, reproduced

# A column with at most this many bytes per row is kept without testing whether metrics() needs it.
SMALL_ROW = 256
LARGEST_TEMPORARY = 1 << 31  # bytes; an AUC from all pairs of samples grows quadratically
SEEDS = (1, 2, 3)  # a count or a bfloat16 number with noise may be the same for one other seed
TOLERANCE, TOLERANCE_IN_16_BITS = 1e-4, 2**-6
ABSOLUTE_TOLERANCE = 1e-6  # for values near 0
REMEDY = "return (function, tensor, ...), (sum, count) or a torchmetrics object"

# A Run calls metrics() with a batch, its number of rows and a seed. Meanwhile, torchmetrics objects
# give constant results.
Run = Callable[[Any, int, int], Sums]


class Example(NamedTuple):
    """A microbatch of samples from all over the split."""

    batch: Any
    rows: int
    # This function makes a batch of some of the rows. It is None if that is impossible.
    collated: Callable[[list[int]], Any] | None
    split_size: int  # 0: unknown


class Difference(NamedTuple):
    """The value of a metric for a batch, and its average over the parts of that batch."""

    whole: float
    parts: float


Differences = dict[str, Difference]


def magnitude(sums: Sums, name: str) -> float:
    return abs(mean_of(sums[name])) if sums.get(name, (0, 0))[1] else 0


def unequal_parts(rows: int) -> list[list[int]]:
    """Divides the rows into two parts of different sizes.

    The first part is reversed, which reveals a metrics() that sorts the batch before it calls the
    model.
    """
    cut = max(rows // 3, 1)
    return [list(reversed(range(cut))), list(range(cut, rows))]


@dataclass
class MeanCheck:
    """Runs the tests, and keeps their verdict."""

    device: torch.device
    rounds_coarsely: bool  # some values have 16 bits
    generators: Callable[[], list[Any]]  # returns the model file's random number generators
    verdict: Verdict = field(default_factory=Verdict)
    # For each metric, the last relative difference between a batch and its parts.
    errors: dict[str, float] = field(default_factory=dict)

    @property
    def tolerance(self) -> float:
        return TOLERANCE_IN_16_BITS if self.rounds_coarsely else TOLERANCE

    @property
    def keeps_columns(self) -> bool:
        """Whether evaluations must keep columns, because a replay may confirm or correct a
        metric."""
        verdict = self.verdict
        return not verdict.obstacle and any(
            name in verdict.replayable for name in verdict.unconfirmed + verdict.whole
        )

    def _magnitude(self, *values: float) -> float:
        """Returns the magnitude to which the tolerance for a difference of the values applies."""
        return max(map(abs, values)) + ABSOLUTE_TOLERANCE / self.tolerance

    def _differ(self, first: float, second: float, scale: float = 0, slack: float = 0) -> bool:
        """Returns whether two values differ by more than rounding at the magnitude `scale`, plus
        `slack`."""
        if not (math.isfinite(first) and math.isfinite(second)):
            return str(first) != str(second)
        return abs(first - second) > self.tolerance * self._magnitude(first, second, scale) + slack

    def _replay(
        self, run: Run, recording: Recording, columns: Columns, rows: int, seed: int = 0
    ) -> Sums:
        paths = {*self.verdict.paths, *columns}
        with recording.replaying(paths, columns, rows) as batch:
            return run(batch, rows, seed)

    def _compare(
        self, whole: Sums, part: Callable[[list[int]], Sums], rows: int, slack: float = 0
    ) -> Differences:
        """Returns the metrics whose value in `whole` differs from their average over two parts.

        It also warns of metrics that depend on earlier calls, and stops testing them.
        """
        generators = self.generators()
        states = state_digest(generators)
        head, tail = unequal_parts(rows)
        first, second, again = part(head), part(tail), part(head)
        unsteady = [
            key
            for key in first
            if key in again and self._differ(mean_of(first[key]), mean_of(again[key]))
        ]
        if states == state_digest(generators):  # otherwise the metrics may just be random
            for name in unsteady:
                values = (
                    f"{mean_of(first[name]):.5g} and then {mean_of(again[name]):.5g} for the same "
                    "batch"
                )
                text = f"the metric '{name}' depends on earlier calls: it is {values}"
                finding(
                    "metrics", "warning", f"{text}; compute it from the batch alone, or {REMEDY}"
                )
        self.give_up(unsteady)
        total = dict(first)
        add_sums(total, second)
        differences = {}
        for name in whole.keys() & total.keys() - set(unsteady):
            difference = Difference(mean_of(whole[name]), mean_of(total[name]))
            scale = max(magnitude(first, name), magnitude(second, name))
            distance = abs(difference.whole - difference.parts)
            self.errors[name] = distance / self._magnitude(*difference, scale)
            if math.isfinite(difference.whole) and self._differ(*difference, scale, slack):
                differences[name] = difference
        return differences

    def give_up(self, names: Iterable[str]) -> None:
        """Stops testing and correcting these metrics."""
        names = set(names)
        for each in self.verdict.replayable, self.verdict.unconfirmed, self.verdict.whole:
            each[:] = [name for name in each if name not in names]

    def _test_replays(self, run: Run, recording: Recording, sums: Sums) -> Differences:
        """Records which metrics a replay reproduces, and returns those of them that are not means.

        The replays use other seeds, so metrics with noise are not reproduced.
        """
        verdict = self.verdict
        columns = recording.columns()
        self.rounds_coarsely |= any(
            each.dtype in (torch.bfloat16, torch.float16) for each in tensors_in(columns)
        )
        verdict.calls = recording.calls
        verdict.paths = [path for path in columns if not path.startswith(INPUTS)]

        def part(chosen: list[int], seed: int = 0) -> Sums:
            return self._replay(run, recording, selected(columns, chosen), len(chosen), seed)

        verdict.replayable = []
        if not recording.complete:
            return {}
        with swallowed(CannotReplay):
            verdict.replayable = reproduced(
                sums, *(part(list(range(recording.rows)), seed) for seed in SEEDS)
            )
        try:
            differences = self._compare(sums, part, recording.rows) if recording.rows > 1 else {}
            return {name: each for name, each in differences.items() if name in verdict.replayable}
        except CannotReplay:
            verdict.replayable = []
        except Exception as error:
            # A part may be too small for a metric, such as an AUC of one class, unlike the whole
            # split.
            raise_if_own_bug(error)
        return {}

    def _needed(self, run: Run, recording: Recording, sums: Sums) -> Columns:
        """Returns the columns to keep: all except large ones, such as images, that only the model
        reads."""
        needed = recording.columns(self.verdict.paths)
        rows = list(range(recording.rows))
        for path, column in list(needed.items()):
            only_tensors = isinstance(column, torch.Tensor) or all(
                isinstance(each, torch.Tensor) for each in column
            )
            if only_tensors and bytes_in(column) > SMALL_ROW * len(rows):
                others = {key: each for key, each in needed.items() if key != path}
                with swallowed(CannotReplay):
                    replayed = self._replay(run, recording, selected(others, rows), len(rows))
                    needed = (
                        others
                        if {*self.verdict.replayable} <= {*reproduced(sums, replayed)}
                        else needed
                    )
        return needed

    def _is_padded(self, needed: Columns, example: Example, model: torch.nn.Module) -> bool:
        """Returns whether the shape of a column depends on the samples in the batch."""
        if (
            not example.collated
            or example.rows < 2
            or all(getattr(each, "ndim", 0) < 2 for each in needed.values())
        ):
            return False
        for rows in unequal_parts(example.rows):
            with swallowed():
                columns = Recording(
                    model, example.collated(rows), len(rows), with_inputs=False
                ).columns(needed)
                for path, column in columns.items():
                    if hasattr(column, "shape") and column.shape[1:] != needed[path].shape[1:]:
                        return True
        return False

    def before_training(
        self, run: Run, recording: Recording, sums: Sums, example: Example, microbatch: int
    ) -> None:
        """Tests the metrics on the example, and reports the results. `recording` and `sums` are
        from the call of metrics() on that example."""
        verdict = self.verdict = Verdict(unconfirmed=list(sums))
        if not sums:
            return
        differences = self._test_replays(run, recording, sums)
        if verdict.replayable:
            needed = self._needed(run, recording, sums)
            verdict.needed = list(needed)
            too_large = (
                TOO_LARGE
                if bytes_in(needed) * example.split_size > MOST_BYTES * example.rows
                else ""
            )
            # A shortened evaluation may fit all the same, which is worth trying only if it is known
            # to be necessary.
            if too_large and not differences:
                verdict.obstacle = too_large
            elif self._is_padded(needed, example, recording.model):
                verdict.obstacle = "microbatches are padded to different shapes"
            for name in filter(differences.__contains__, sums):
                self._report(name, differences[name], verdict.obstacle or too_large)
            self._try_last_batch(run, recording, example.split_size % microbatch)
        for name in verdict.unconfirmed:
            if name in verdict.replayable and example.rows > 1:
                finding("metrics", "ok", self._agreement_text(name))
            else:
                finding(
                    "metrics", "skipped", f"the metric '{name}' is checked in the first evaluation"
                )

    def _agreement_text(self, name: str) -> str:
        """Returns the finding for a metric that the example has not shown to differ from a mean."""
        error = self.errors.get(name, math.nan)
        if math.isnan(error):
            return (
                f"the metric '{name}' is undefined for one batch or its parts, so it is compared "
                "in the first evaluation"
            )
        return (
            f"the values of the metric '{name}' for a batch and for its parts differ by "
            f"{percent(error)} (tolerance {percent(self.tolerance)})"
        )

    def _try_last_batch(self, run: Run, recording: Recording, rows: int) -> None:
        """Warns if metrics() fails on a batch of `rows` samples, the size of the split's last
        batch."""
        try:
            if 0 < rows < recording.rows:
                self._replay(run, recording, selected(recording.columns(), list(range(rows))), rows)
        except CannotReplay:
            pass
        except Exception as error:
            raise_if_own_bug(error)
            text = (
                f"metrics() raised {type(error).__name__} for a batch of {rows}, the size of the "
                "last one"
            )
            finding(
                "metrics",
                "warning",
                f"{text} of the evaluation split: {str(error).partition(chr(10))[0]}",
            )

    def _report(
        self, name: str, difference: Difference, obstacle: str, where: str = "on one microbatch"
    ) -> None:
        """Records that a metric is not a mean, and logs whether Lockstep can correct it."""
        self.verdict.unconfirmed.remove(name)
        self.verdict.whole.append(name)
        values = (
            f"it is {difference.whole:.5g} {where}, but {difference.parts:.5g} when averaged over "
            "its parts"
        )
        text = f"the metric '{name}' is not a mean over samples: {values}"
        if obstacle:
            finding(
                "metrics",
                "warning",
                f"{text}. Lockstep cannot correct that, because {obstacle}: {REMEDY}",
            )
        else:
            finding(
                "metrics", "corrected", f"{text}. Lockstep computes it on the whole split at once"
            )

    def _require_memory(self, replay: Callable[[int], Sums], rows: int) -> None:
        """Raises ValueError if metrics() would need too much memory for all `rows`.

        It extrapolates the largest tensor from two parts, because the system would kill the
        process.
        """
        if rows > 1024:
            sizes = []
            for part in rows // 16, rows // 8:
                with LargestTensor() as largest, swallowed(ValueError):
                    replay(part)
                sizes.append(largest.bytes)
            if sizes[1] * (sizes[1] / sizes[0]) ** 3 > LARGEST_TEMPORARY:
                raise ValueError("metrics() needs too much memory for the whole split")

    def _on_whole_split(self, run: Run, first: Recording, kept: list[tuple[int, Columns]]) -> Sums:
        """Replays metrics() once on the concatenated columns of all microbatches."""
        rows = sum(count for count, _ in kept)
        columns = {
            path: concatenated([each[path] for _, each in kept]) for path in self.verdict.needed
        }

        def replay(count: int) -> Sums:
            prefix = {path: column[:count] for path, column in columns.items()}
            try:
                return self._replay(run, first, moved(prefix, self.device), count)
            except Exception as error:
                raise_if_own_bug(error, CannotReplay)
                raise ValueError(
                    f"metrics() raised {type(error).__name__} for the whole split"
                ) from None

        self._require_memory(replay, rows)
        return replay(rows)

    def correct(
        self, run: Run, first: Recording, first_sums: Sums, share: Share
    ) -> dict[str, float]:
        """Returns the values on the whole split of the metrics that are not means. Raises
        ValueError if they cannot be computed."""
        verdict = self.verdict
        whole = self._on_whole_split(run, first, share.columns)
        with swallowed(CannotReplay):  # an untrained model may have hidden noise or state
            rows, columns = share.columns[0]
            again = [
                self._replay(run, first, moved(columns, self.device), rows, seed) for seed in SEEDS
            ]
            hidden = first_sums.keys() - set(reproduced(first_sums, *again))
            verdict.replayable = [name for name in verdict.replayable if name not in hidden]
        names = [name for name in verdict.replayable if name in whole and name in share.sums]
        for name in filter(verdict.unconfirmed.__contains__, names):
            difference = Difference(mean_of(whole[name]), mean_of(share.sums[name]))
            if math.isfinite(difference.whole) and self._differ(
                *difference, scale=magnitude(first_sums, name)
            ):
                self._report(name, difference, obstacle="", where="on the whole split")
            elif name in share.varied:
                verdict.unconfirmed.remove(name)
        return {name: mean_of(whole[name]) for name in names if name in verdict.whole}

    def with_model(
        self,
        run: Run,
        recording: Recording,
        sums: Sums,
        example: Example,
        noisy: bool,
        obstacle: str,
    ) -> None:
        """Repeats the test with the trained model. Where replays fail, the model computes the parts
        too."""
        verdict = self.verdict
        replays = replace(self, verdict=Verdict(unconfirmed=list(verdict.unconfirmed)))
        differences = replays._test_replays(run, recording, sums)
        self.give_up(set(verdict.unconfirmed) - set(replays.verdict.unconfirmed))
        for name in [name for name in verdict.unconfirmed if name in differences]:
            self._report(name, differences[name], obstacle or NO_REPLAY)
        remaining = [name for name in verdict.unconfirmed if name not in replays.verdict.replayable]
        if remaining and not noisy:
            self._compare_on_model(replays, remaining, run, sums, example)

    def _compare_on_model(
        self, scratch: MeanCheck, names: list[str], run: Run, sums: Sums, example: Example
    ) -> None:
        """Runs the model on the parts of the example, and reports those of the metrics `names` that
        differ from `sums`. `scratch` is a copy of this check, whose verdict is discarded."""
        collated = example.collated
        if example.rows < 2 or collated is None:
            return
        # Kernels depend on the batch size, and their rounding may change a prediction.
        slack = 1.5 / example.rows if scratch.rounds_coarsely else 0
        with swallowed(CannotReplay):
            differences = scratch._compare(
                sums, lambda rows: run(collated(rows), len(rows), 0), example.rows, slack
            )
            self.give_up(set(names) - set(scratch.verdict.unconfirmed))
            for name in list(self.verdict.unconfirmed):
                if name in names and name in differences:
                    self._report(name, differences[name], NO_REPLAY)
