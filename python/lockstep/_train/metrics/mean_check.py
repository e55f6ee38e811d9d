"""Finds the values of metrics() that are not means over samples, and computes them for the whole split.

A mean is the same whether a batch is evaluated whole or in parts. Before step 1, this is tested on one microbatch, with
the recorded outputs of the model (recording.py). An untrained model may hide a difference, as when its F1 score is 0.
So evaluations keep the columns that metrics() needs, and rank 0 calls it once on their concatenation, until every
metric has either been confirmed as a mean or is known to need that. Where it is impossible, rank 0 repeats the test.
"""

from __future__ import annotations

import contextlib
import math
import pickle
import random
import sys
from collections.abc import Callable, Iterable
from dataclasses import asdict, dataclass, field
from typing import Any, NamedTuple

import torch
from torch.overrides import TorchFunctionMode

from ..._base.messages import finding
from ..._base.nested import moved, tensors_in
from .recording import INPUTS, MOST_BYTES, CannotReplay, Columns, Recording, bytes_in, selected
from .values import Sums, add_sums, concatenated, mean_of

SMALL_ROW = 256  # bytes. A column with smaller rows is kept without testing whether metrics() needs it.
LARGEST_TEMPORARY = 1 << 31  # bytes; an AUC from all pairs of samples grows quadratically
SEEDS = (1, 2, 3)  # a count or a bfloat16 number with noise may be the same for one other seed
REMEDY = "return (function, tensor, ...), (sum, count) or a torchmetrics object"
TOO_LARGE = f"the batches and outputs of the split exceed {MOST_BYTES >> 20} MiB"
NO_REPLAY = "metrics() cannot run on the recorded outputs of the model"

# Calls metrics() on a batch with so many rows and a seed. torchmetrics objects give constant readings.
Run = Callable[[Any, int, int], Sums]


@dataclass
class Verdict:
    """What is known of the metrics. It is the same on all ranks, and travels as JSON."""

    calls: list[str] = field(default_factory=list)  # of the model, by metrics()
    paths: list[str] = field(default_factory=list)  # of all columns of the batch and the outputs
    needed: list[str] = field(default_factory=list)  # those whose values metrics() reads
    replayable: list[str] = field(default_factory=list)  # metrics that a replay reproduces
    unconfirmed: list[str] = field(default_factory=list)  # metrics that have looked like means so far
    whole: list[str] = field(default_factory=list)  # metrics that are no means
    obstacle: str = ""  # why columns cannot be kept

    def as_json(self) -> dict[str, Any]:
        return asdict(self)


class Example(NamedTuple):
    """A microbatch of samples from all over the split."""

    batch: Any
    rows: int
    collated: Callable[[list[int]], Any] | None  # makes a batch of some of its rows, if that is possible
    split_size: int  # 0: unknown


class Difference(NamedTuple):
    whole: float
    parts: float

    def text(self, name: str, where: str) -> str:
        values = f"it is {self.whole:.5g} {where}, but {self.parts:.5g} when averaged over its parts"
        return f"the metric '{name}' is not a mean over samples: {values}"


def unequal_parts(rows: int) -> list[list[int]]:
    """The first is reversed, which reveals a metrics() that sorts the batch before it calls the model."""
    cut = max(rows // 3, 1)
    return [list(reversed(range(cut))), list(range(cut, rows))]


def reproduced(sums: Sums, *replays: Sums) -> list[str]:
    """The metrics that have the same value in all replays."""

    def is_same(first: float, second: float) -> bool:
        return math.isclose(first, second, rel_tol=1e-5, abs_tol=1e-7) or (math.isnan(first) and math.isnan(second))

    return [
        name
        for name, pair in sums.items()
        if all(name in each and is_same(mean_of(pair), mean_of(each[name])) for each in replays)
    ]


def generator_states(private: Iterable[Any], device: torch.device | None) -> list[Any]:
    """With a device, those of the global generators too."""
    states = [each.get_state().tolist() if hasattr(each, "manual_seed") else pickle.dumps(each) for each in private]
    if device is not None:
        states += [random.getstate(), torch.get_rng_state().tolist()]
        states += [torch.cuda.get_rng_state(device).tolist()] if device.type == "cuda" else []
        states += [pickle.dumps(numpy.get_state())] if (numpy := sys.modules.get("numpy.random")) else []
    return states


def is_generator(value: Any) -> bool:
    kind = type(value)
    of_numpy = kind.__module__.startswith("numpy.random") and kind.__name__ in ("Generator", "RandomState")
    return of_numpy or kind in (torch.Generator, random.Random)


class LargestTensor(TorchFunctionMode):
    bytes = 1

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        result = func(*args, **kwargs or {})
        if isinstance(result, torch.Tensor) and not result.is_meta:
            self.bytes = max(self.bytes, bytes_in(result))
        return result


class MeanCheck:
    def __init__(self, device: torch.device, mixed_precision: bool, generators: Callable[[], list[Any]]) -> None:
        self.device, self.generators = device, generators
        self.rounds_coarsely = mixed_precision
        self.verdict = Verdict()

    @property
    def keeps_columns(self) -> bool:
        verdict = self.verdict
        return not verdict.obstacle and any(name in verdict.replayable for name in verdict.unconfirmed + verdict.whole)

    def _differ(self, first: float, second: float, scale: float = 0, slack: float = 0) -> bool:
        if not (math.isfinite(first) and math.isfinite(second)):
            return str(first) != str(second)
        tolerance = 2**-6 if self.rounds_coarsely else 1e-4
        return abs(first - second) > tolerance * max(abs(first), abs(second), scale) + 1e-6 + slack

    def _replay(self, run: Run, recording: Recording, columns: Columns, rows: int, seed: int = 0) -> Sums:
        paths = {*self.verdict.paths, *columns}
        with recording.replaying(paths, columns, rows) as batch:
            return run(batch, rows, seed)

    def _compare(
        self, whole: Sums, part: Callable[[list[int]], Sums], rows: int, slack: float
    ) -> dict[str, Difference]:
        """Also warns of metrics that accumulate, and leaves them alone from then on."""
        generators, parts = self.generators(), unequal_parts(rows)
        states = generator_states(generators, None)
        first, second, again = part(parts[0]), part(parts[1]), part(parts[0])
        total = dict(first)
        unsteady = [
            name for name in first if name in again and self._differ(mean_of(first[name]), mean_of(again[name]))
        ]
        for name in unsteady if states == generator_states(generators, None) else ():
            values = f"{mean_of(first[name]):.5g} and then {mean_of(again[name]):.5g} for the same batch"
            remedy = f"compute it from the batch alone, or {REMEDY}"
            finding("metrics", "warning", f"the metric '{name}' depends on earlier calls: it is {values}; {remedy}")
        self.give_up(unsteady)
        add_sums(total, second)
        differences = {}
        for name in whole.keys() & total.keys() - set(unsteady):
            difference = Difference(mean_of(whole[name]), mean_of(total[name]))
            scale = max(abs(mean_of(each[name])) if each.get(name, (0, 0))[1] else 0 for each in (first, second))
            if math.isfinite(difference.whole) and self._differ(*difference, scale, slack):
                differences[name] = difference
        return differences

    def give_up(self, names: Iterable[str]) -> None:
        verdict, names = self.verdict, set(names)
        for each in verdict.replayable, verdict.unconfirmed, verdict.whole:
            each[:] = [name for name in each if name not in names]

    def _test_replays(self, run: Run, recording: Recording, sums: Sums) -> dict[str, Difference]:
        """Sets which metrics a replay reproduces. With another seed, those with noise are not among them."""
        verdict, columns, rows = self.verdict, recording.columns(), recording.rows
        self.rounds_coarsely |= any(each.dtype in (torch.bfloat16, torch.float16) for each in tensors_in(columns))
        verdict.calls, verdict.paths = recording.calls, [path for path in columns if not path.startswith(INPUTS)]

        def part(chosen: list[int], seed: int = 0) -> Sums:
            return self._replay(run, recording, selected(columns, chosen), len(chosen), seed)

        verdict.replayable, differences = [], {}
        with contextlib.suppress(Exception):
            if recording.complete:
                verdict.replayable = reproduced(sums, *(part(list(range(rows)), seed) for seed in SEEDS))
        try:
            if rows > 1 and recording.complete:
                differences = self._compare(sums, part, rows, 0)
        except CannotReplay:
            verdict.replayable = []
        except Exception:  # for example an AUC of one class, which the whole split does not have
            pass
        return {name: each for name, each in differences.items() if name in verdict.replayable}

    def _needed(self, run: Run, recording: Recording, sums: Sums) -> Columns:
        """Without the large columns, such as images, that only the model reads."""
        needed, rows = recording.columns(self.verdict.paths), list(range(recording.rows))
        for path, column in list(needed.items()):
            only_tensors = isinstance(column, torch.Tensor) or all(isinstance(each, torch.Tensor) for each in column)
            if only_tensors and bytes_in(column) > SMALL_ROW * len(rows):
                others = {key: each for key, each in needed.items() if key != path}
                with contextlib.suppress(Exception):
                    replayed = self._replay(run, recording, selected(others, rows), len(rows))
                    needed = others if {*self.verdict.replayable} <= {*reproduced(sums, replayed)} else needed
        return needed

    def _obstacle(self, needed: Columns, example: Example, recording: Recording, suspected: bool) -> str:
        # A shortened evaluation may fit all the same, which is worth trying only if it is known to be necessary.
        if not suspected and bytes_in(needed) * example.split_size > MOST_BYTES * example.rows:
            return TOO_LARGE
        may_be_padded = example.rows > 1 and any(getattr(column, "ndim", 0) > 1 for column in needed.values())
        for rows in unequal_parts(example.rows) if example.collated and may_be_padded else ():
            with contextlib.suppress(Exception):
                assert example.collated
                columns = Recording(recording.model, example.collated(rows), len(rows), False).columns(needed)
                for path, column in columns.items():
                    if hasattr(column, "shape") and column.shape[1:] != needed[path].shape[1:]:
                        return "microbatches are padded to different shapes"
        return ""

    def before_training(self, run: Run, recording: Recording, sums: Sums, example: Example, microbatch: int) -> None:
        """`recording` and `sums` are those of the example."""
        verdict = self.verdict = Verdict(unconfirmed=list(sums))
        if not sums:
            return
        differences = self._test_replays(run, recording, sums)
        if verdict.replayable:
            needed = self._needed(run, recording, sums)
            verdict.needed = list(needed)
            verdict.obstacle = self._obstacle(needed, example, recording, bool(differences))
            large = bytes_in(needed) * example.split_size > MOST_BYTES * example.rows
            for name in filter(differences.__contains__, sums):
                self._report(name, differences[name], "on one microbatch", verdict.obstacle or TOO_LARGE * large)
            self._try_last_batch(run, recording, example.split_size % microbatch)
        for name in verdict.unconfirmed:
            if name in verdict.replayable and example.rows > 1:
                finding("metrics", "ok", f"the metric '{name}' is the same for a whole batch and its parts")
            else:
                finding("metrics", "skipped", f"the metric '{name}' is checked in the first evaluation")

    def _try_last_batch(self, run: Run, recording: Recording, rows: int) -> None:
        try:
            if 0 < rows < recording.rows:
                self._replay(run, recording, selected(recording.columns(), list(range(rows))), rows)
        except CannotReplay:
            pass
        except Exception as error:
            text = f"metrics() raised {type(error).__name__} for a batch of {rows}, the size of the last one"
            finding("metrics", "warning", f"{text} of the evaluation split: {str(error).partition(chr(10))[0]}")

    def _report(self, name: str, difference: Difference, where: str, obstacle: str) -> None:
        self.verdict.unconfirmed.remove(name)
        self.verdict.whole.append(name)
        text = difference.text(name, where)
        if obstacle:
            finding("metrics", "warning", f"{text}. Lockstep cannot correct that, because {obstacle}: {REMEDY}")
        else:
            finding("metrics", "corrected", f"{text}. Lockstep computes it on the whole split at once")

    def _require_memory(self, replay: Callable[[int], Sums], rows: int) -> None:
        """Extrapolates the largest tensor from two parts, because the system kills a process that needs too much."""
        if rows > 1024:
            sizes = []
            for part in rows // 16, rows // 8:
                with LargestTensor() as largest, contextlib.suppress(Exception):
                    replay(part)
                sizes.append(largest.bytes)
            if sizes[1] * (sizes[1] / sizes[0]) ** 3 > LARGEST_TEMPORARY:
                raise ValueError("metrics() needs too much memory for the whole split")

    def _on_whole_split(self, run: Run, first: Recording, kept: list[tuple[int, Columns]]) -> Sums:
        rows = sum(count for count, _ in kept)
        columns = {path: concatenated([each[path] for _, each in kept]) for path in self.verdict.needed}

        def replay(count: int) -> Sums:
            prefix = {path: column[:count] for path, column in columns.items()}
            try:
                return self._replay(run, first, moved(prefix, self.device), count)
            except Exception as error:
                raise ValueError(f"metrics() raised {type(error).__name__} for the whole split") from None

        self._require_memory(replay, rows)
        return replay(rows)

    def correct(
        self,
        run: Run,
        first: Recording,
        kept: list[tuple[int, Columns]],
        sums: Sums,
        first_sums: Sums,
        varied: set[str],
    ) -> dict[str, float]:
        """The values for the whole split of metrics that are no means. Raises ValueError if that is impossible.

        `sums` are the totals over microbatches, `first_sums` those of the first, and `varied` the metrics that had more
        than one value.
        """
        verdict, whole = self.verdict, self._on_whole_split(run, first, kept)
        with contextlib.suppress(Exception):  # noise or state that an untrained model has hidden
            rows, columns = kept[0]
            again = [self._replay(run, first, moved(columns, self.device), rows, seed) for seed in SEEDS]
            hidden = first_sums.keys() - set(reproduced(first_sums, *again))
            verdict.replayable = [name for name in verdict.replayable if name not in hidden]
        names = [name for name in verdict.replayable if name in whole and name in sums]
        for name in filter(verdict.unconfirmed.__contains__, names):
            difference = Difference(mean_of(whole[name]), mean_of(sums[name]))
            scale = abs(mean_of(first_sums[name])) if first_sums.get(name, (0, 0))[1] else 0
            if math.isfinite(difference.whole) and self._differ(*difference, scale):
                self._report(name, difference, "on the whole split", "")
            elif name in varied:
                verdict.unconfirmed.remove(name)
        return {name: mean_of(whole[name]) for name in names if name in verdict.whole}

    def with_model(
        self, run: Run, recording: Recording, sums: Sums, example: Example, noisy: bool, obstacle: str
    ) -> None:
        """Repeats the test with the trained model. Where replays fail, the model computes the parts too."""
        verdict, where = self.verdict, "on one microbatch"
        replays = MeanCheck(self.device, self.rounds_coarsely, self.generators)
        replays.verdict.unconfirmed = list(verdict.unconfirmed)
        differences = replays._test_replays(run, recording, sums)
        self.give_up(set(verdict.unconfirmed) - set(replays.verdict.unconfirmed))
        for name in [name for name in verdict.unconfirmed if name in differences]:
            self._report(name, differences[name], where, obstacle or NO_REPLAY)
        remaining = [name for name in verdict.unconfirmed if name not in replays.verdict.replayable]
        collated = example.collated
        if not remaining or example.rows < 2 or collated is None or noisy:
            return
        # Kernels depend on the batch size, and their rounding may change a prediction.
        slack = 1.5 / example.rows if replays.rounds_coarsely else 0
        with contextlib.suppress(Exception):
            differences = replays._compare(sums, lambda rows: run(collated(rows), len(rows), 0), example.rows, slack)
            self.give_up(set(remaining) - set(replays.verdict.unconfirmed))
            for name in [name for name in verdict.unconfirmed if name in remaining and name in differences]:
                self._report(name, differences[name], where, NO_REPLAY)
