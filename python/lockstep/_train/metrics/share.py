"""What ranks exchange at the end of an evaluation: each sends its Share to rank 0, and gets the
Verdict."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import Any

from ..._base.nested import moved
from .objects import Total
from .of_loss import OfLoss
from .recording import MOST_BYTES, Columns, Recording, bytes_in
from .values import PerBatch, Sums, add_sums, mean_of

TOO_LARGE = f"the batches and outputs of the split exceed {MOST_BYTES >> 20} MiB"
NO_REPLAY = "metrics() cannot run on the recorded outputs of the model"


@dataclass
class Verdict:
    """What is known of the metrics. It is the same on all ranks, and travels as JSON."""

    calls: list[str] = field(default_factory=list)  # the modules that metrics() calls
    paths: list[str] = field(default_factory=list)  # all columns of the batch and the outputs
    needed: list[str] = field(default_factory=list)  # the columns that metrics() reads
    replayable: list[str] = field(default_factory=list)  # metrics that a replay reproduces
    # These metrics have looked like means so far.
    unconfirmed: list[str] = field(default_factory=list)
    whole: list[str] = field(default_factory=list)  # metrics that are not means
    obstacle: str = ""  # why columns cannot be kept


@dataclass
class Share:
    """What one rank has collected from its microbatches. Rank 0 extends its own with those of the
    others."""

    rows: int = 0
    sums: Sums = field(default_factory=dict)
    first_sums: Sums = field(default_factory=dict)
    varied: set[str] = field(default_factory=set)  # means that differ between microbatches
    # These are the arguments of each returned function, per microbatch.
    arguments: dict[str, list[list[Any]]] = field(default_factory=dict)
    per_batch: dict[str, list[PerBatch]] = field(default_factory=dict)
    totals: dict[str, Total] = field(default_factory=dict)
    # Each entry has the number of rows of a microbatch, and its columns.
    columns: list[tuple[int, Columns]] = field(default_factory=list)
    of_loss: OfLoss = field(default_factory=OfLoss)
    kept_bytes: int = 0
    obstacle: str = ""  # why `columns` is incomplete

    def add(self, sums: Sums, rows: int) -> None:
        self.rows += rows
        add_sums(self.sums, sums)
        for name, pair in sums.items():
            if pair[1] and not math.isclose(
                mean_of(pair), mean_of(self.first_sums.setdefault(name, pair))
            ):
                self.varied.add(name)

    def extend(self, other: Share) -> None:
        add_sums(self.sums, other.sums)
        self.rows += other.rows
        self.of_loss.extend(other.of_loss)
        self.varied |= other.varied
        for name, arguments in other.arguments.items():
            self.arguments.setdefault(name, []).extend(arguments)
        for name, values in other.per_batch.items():
            self.per_batch.setdefault(name, []).extend(values)
        self.columns += other.columns
        self.obstacle = self.obstacle or other.obstacle

    def keep_columns(self, recording: Recording, verdict: Verdict) -> None:
        """Moves the columns that metrics() needs from the recording to this share."""
        columns = recording.columns(verdict.needed)
        self.kept_bytes += bytes_in(columns)
        if (
            recording.complete
            and recording.calls == verdict.calls
            and len(columns) >= len(verdict.needed)
        ):
            self.columns.append((recording.rows, moved(columns, "cpu", copy=False)))
        else:
            self.obstacle, self.columns = NO_REPLAY, []
        self.limit_columns(self.kept_bytes)
        recording.drop_data([] if self.obstacle else verdict.paths)

    def limit_columns(self, kept_bytes: float) -> None:
        if kept_bytes > MOST_BYTES:
            self.obstacle, self.columns = TOO_LARGE, []
