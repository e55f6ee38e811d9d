"""Counts the bytes that the first rank sends in a step, by their kind and by the line that sends
them. Every share of the bytes that a script's run reports comes from here."""

from __future__ import annotations

import collections
import math
from collections.abc import Callable
from dataclasses import dataclass, field, replace

GRADIENTS, WEIGHTS, BUFFERS, OTHER = "gradients", "weights", "buffers", "other"
KEPT_STEPS = 3  # their median ignores a step with an evaluation
FIRST_STEPS = 16  # are all counted, to find the calls that only every few steps make
NEGLIGIBLE = 0.02  # a kind with this share of the bytes is not worth a word


@dataclass
class Entry:
    kind: str
    source: str  # such as "all-reduce in train.py:52"
    exact: float = 0  # the bytes without a setting
    counted: float = 0
    share: Callable[[], float] = lambda: 1  # of `counted`, if an exchange knows it only later

    @property
    def sent(self) -> float:
        return self.counted * self.share()


@dataclass
class History:
    """The entries of one source in the latest steps that have had it."""

    entries: list[Entry] = field(default_factory=list)
    step: int = 0  # that of the last entry
    period: int = 1  # in steps
    missed: int = 0  # the steps since then that show its absence

    def add(self, entry: Entry | None, step: int, counting_since: int) -> None:
        if entry is None:  # a single counted step may lie between two calls with a longer period
            self.missed += self.period == 1 or step > counting_since
            return
        if self.step >= counting_since:
            self.period = step - self.step
        self.entries, self.step, self.missed = [*self.entries[1 - KEPT_STEPS :], entry], step, 0

    @property
    def recurs(self) -> bool:
        return len(self.entries) > 1 and self.missed < self.period

    def per_step(self) -> Entry:
        usual = sorted(self.entries, key=lambda each: each.sent)[(len(self.entries) - 1) // 2]
        return replace(usual, exact=usual.exact / self.period, counted=usual.counted / self.period)


def _amount(size: float) -> str:
    power = min(int(math.log10(max(size, 1)) / 3), 3)
    return f"{size / 1000**power:.3g} {('bytes', 'kB', 'MB', 'GB')[power]}"


class Ledger:
    """Only some steps are counted, unless Lockstep changes the traffic."""

    def __init__(self) -> None:
        self.is_counting = False
        self.open: dict[tuple[str, str], Entry] = {}
        self.histories: dict[tuple[str, str], History] = {}
        self.step = 1  # the open one
        self.counting_since = 1  # all steps from this one on have been counted
        self.not_gradients: set[str] = set()  # the lines of sums that were seen to have none
        self.reported = math.nan  # the share of the bytes in the log, once it has one

    def add(self, kind: str, source: str, exact: float, counted: float = 0) -> Entry:
        """Adds bytes to an entry of this step, and returns it."""
        entry = self.open.setdefault((kind, source), Entry(kind, source))
        entry.exact += exact
        entry.counted += counted
        return entry

    def end_step(self, counts_next: bool) -> None:
        if self.is_counting and any(each.exact for each in self.open.values()):
            for key in self.open:
                self.histories.setdefault(key, History())
            for key, history in self.histories.items():
                history.add(self.open.get(key), self.step, self.counting_since)
        self.step += 1
        if not self.is_counting:
            self.counting_since = self.step
        self.is_counting, self.open = counts_next, {}

    @property
    def entries(self) -> list[Entry]:
        """Returns the recurring sources with their bytes per step, the largest first."""
        recurring = (each.per_step() for each in self.histories.values() if each.recurs)
        return sorted(recurring, key=lambda each: each.sent, reverse=True)

    def by_kind(self) -> dict[str, float]:
        """Returns the bytes of each kind that matters, with the largest first."""
        sizes: dict[str, float] = collections.defaultdict(float)
        for each in self.entries:
            sizes[each.kind] += each.sent
        least = NEGLIGIBLE * sum(sizes.values())
        kinds = sorted(sizes, key=sizes.__getitem__, reverse=True)
        return {kind: sizes[kind] for kind in kinds if sizes[kind] >= least}

    def is_only(self, source: str) -> bool:
        """Returns whether all other sources are negligible, or no step has been counted yet."""
        others = sum(each.sent for each in self.entries if each.source != source)
        return others <= NEGLIGIBLE * sum(each.sent for each in self.entries)

    def share(self) -> float:
        """Returns the share of the exact bytes that a step sends, or 0 before the first count."""
        exact = sum(each.exact for each in self.entries)
        return sum(each.sent for each in self.entries) / exact if exact else 0

    def text(self) -> str:
        """Returns a text such as "gradients 1.2 MB (all-reduce in train.py:52)"."""
        parts = []
        for kind, size in self.by_kind().items():
            largest = next(each for each in self.entries if each.kind == kind)
            extent = "" if largest.sent >= (1 - NEGLIGIBLE) * size else "largest: "
            parts.append(f"{kind} {_amount(size)} ({extent}{largest.source})")
        return ", ".join(parts)

    @property
    def has_reported(self) -> bool:
        return not math.isnan(self.reported)

    def news(self, label: str) -> str:
        """Returns a line for the log, or "" if an earlier one still holds."""
        share = self.share()
        if not self.entries or math.isclose(share, self.reported, rel_tol=0.1):
            return ""
        self.reported = share
        return f"{label} sends {100 * share:.3g} % of the bytes of an exact step: {self.text()}"

    def summary(self) -> dict[str, object]:
        """Returns fields of summary.json."""
        rows = [
            dict(kind=each.kind, source=each.source, exact=int(each.exact), sent=int(each.sent))
            for each in self.entries
        ]
        return {"bytes_per_step": rows} if rows else {}
