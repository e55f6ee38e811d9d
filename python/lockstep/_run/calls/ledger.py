"""Counts the bytes that the first rank sends in a step, by their kind and by the line that sends
them, with comm/ledger/traffic_ledger.h. Every share of the bytes that a script's run reports comes
from here. Any thread may add bytes."""

from __future__ import annotations

from collections.abc import Callable
from ctypes import POINTER, byref, c_bool, c_char_p, c_double, c_int64, c_void_p
from typing import Any

from ..._base.library import check
from ..._base.native import Native, private_function

GRADIENTS, WEIGHTS, BUFFERS, OTHER = "gradients", "weights", "buffers", "other"
KEPT_STEPS = 3  # kKeptEntries
FIRST_STEPS = 16  # are all counted, to find the calls that only every few steps make
NEGLIGIBLE = 0.02  # kNegligibleTraffic


def _all_bytes() -> float:
    return 1


def _printable(source: str) -> str:
    """A file name need not be UTF-8."""
    return source.encode(errors="replace").decode()


class Entry:
    """Bytes of one source. If Ledger.add() has returned it, it has the bytes of that call, and
    changes of `counted` and `share` reach the ledger, even after the step."""

    _ledger: Ledger | None = None
    _id = 0  # of the library's entry, which all calls of the source in a step share

    def __init__(self, kind: str, source: str, exact: float = 0, counted: float = 0) -> None:
        self.kind = kind
        self.source = source  # such as "all-reduce in train.py:52"
        self.exact = exact  # the bytes without a setting
        self._counted = counted
        self._share: Callable[[], float] = _all_bytes

    @property
    def counted(self) -> float:
        return self._counted

    @counted.setter
    def counted(self, size: float) -> None:
        added, self._counted = size - self._counted, size
        if self._ledger is not None:
            self._ledger._add_counted(self._ledger._native.handle, self._id, added)

    @property
    def share(self) -> Callable[[], float]:
        """Returns a function for the share of the source's counted bytes that is sent. An exchange
        sets it if it knows that only later."""
        return self._share

    @share.setter
    def share(self, share: Callable[[], float]) -> None:
        self._share = share
        if self._ledger is not None:
            self._ledger._shares[self._id] = share

    @property
    def sent(self) -> float:
        return self.counted * self.share()


class Ledger:
    """Only some steps are counted, unless Lockstep changes the traffic."""

    def __init__(self) -> None:
        self.is_counting = False
        self.not_gradients: set[str] = set()  # the lines of sums that were seen to have none
        self.current_pass: Callable[[], int] = lambda: 0  # returns its number in the step
        self.summing_passes = 0  # those of the last counted step that have summed gradients
        self.owners: dict[str, str] = {}  # by source, such as "ZeRO-3"; empty for a script's own
        self._passes: set[int] = set()
        self._shares: dict[int, Callable[[], float]] = {}  # by the library's entry
        self._native = Native("ledger")
        self._add = private_function(
            "add_entry", c_int64, c_void_p, c_char_p, c_char_p, c_double, c_double
        )
        self._add_counted = private_function("add_counted", None, c_void_p, c_int64, c_double)
        self._end_step = private_function("end_ledger_step", c_int64, c_void_p, c_bool, c_void_p)

    def add(self, kind: str, source: str, exact: float, counted: float = 0) -> Entry:
        """Adds bytes to this step, and returns an entry through which more can follow."""
        text = _printable(source).encode()
        entry = Entry(kind, source, exact, counted)
        entry._ledger = self
        if kind == GRADIENTS:
            self._passes.add(self.current_pass())
        entry._id = self._add(self._native.handle, kind.encode(), text, exact, counted)
        if entry._id < 0:
            check(-entry._id)
        return entry

    def set_owner(self, source: str, owner: str) -> None:
        """Notes the component that a source belongs to."""
        if self.owners.get(source) != owner:
            self.owners[source] = owner
            self._native.ask("set_owner", source=_printable(source), owner=owner)

    def end_step(self, counts_next: bool) -> None:
        dropped = POINTER(c_int64)()
        count = self._end_step(self._native.handle, self.is_counting, byref(dropped))
        if count < 0:
            check(-count)
        passes, self._passes = self._passes, set()
        if self.is_counting:
            self.summing_passes = len(passes)
        self.is_counting = counts_next
        if self._shares:
            for each in dropped[:count]:
                self._shares.pop(each, None)

    def _ask(self, call: str, **request: Any) -> Any:
        """Returns the reply to a call that depends on the current shares of the entries."""
        shares = []
        for each in self._native.ask("recurring_entries"):
            if share := self._shares.get(each):
                shares.append((each, share()))
        return self._native.ask(call, shares=shares, **request)

    @property
    def entries(self) -> list[Entry]:
        """Returns the recurring sources with their bytes per step, the largest first."""
        return [Entry(*row) for row in self._ask("sources")]

    def by_kind(self) -> dict[str, float]:
        """Returns the bytes of each kind that matters, with the largest first."""
        return dict(self._ask("by_kind"))

    def is_only(self, source: str) -> bool:
        """Returns whether all other sources are negligible, or no step has been counted yet."""
        return bool(self._ask("is_only", source=_printable(source)))

    def share(self) -> float:
        """Returns the share of the exact bytes that a step sends, or 0 before the first count."""
        return float(self._ask("share"))

    def text(self) -> str:
        """Returns a text such as "FSDP's weights 1.2 MB (all-gather in _flat_param.py:52)"."""
        return str(self._ask("text"))

    def largest(self) -> tuple[str, float, str] | None:
        """Returns the name of the largest kind, its share of the sent bytes, and its largest
        source."""
        row = self._ask("largest")
        return (row[0], row[1], row[2]) if row else None

    @property
    def has_reported(self) -> bool:
        return bool(self._native.ask("has_reported"))

    def news(self, label: str) -> str:
        """Returns a line for the log, or "" if an earlier one still holds."""
        return str(self._ask("news", label=label))

    def summary(self) -> dict[str, object]:
        """Returns fields of summary.json."""
        rows = [
            dict(kind=each.kind, source=each.source, exact=int(each.exact), sent=int(each.sent))
            for each in self.entries
        ]
        return {"bytes_per_step": rows} if rows else {}
