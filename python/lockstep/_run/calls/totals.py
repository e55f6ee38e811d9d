"""Adds up the bytes that the first rank sends in all launches of a run, with
comm/ledger/run_traffic.h. The ledger, in contrast, describes a typical step."""

from __future__ import annotations

import contextlib
import json
from ctypes import c_double, c_void_p
from pathlib import Path
from typing import Any

from ..._base.kept.code import write_json
from ..._base.native import Native, private_function


class Totals:
    """Counts nothing until begin(). Any thread may add bytes."""

    def __init__(self) -> None:
        self.is_counting = False
        self._add = private_function("add_to_totals", None, c_void_p, c_double, c_double)

    def begin(self, path: Path) -> None:
        """Continues from the totals that an earlier launch has stored in this file."""
        self._path, self._native = path, Native("totals")
        with contextlib.suppress(OSError, ValueError, TypeError, RuntimeError):
            self._native = Native("totals", **json.loads(path.read_text()))
        self.is_counting = True

    def add(self, exact: float = 0, sent: float = 0) -> None:
        """Adds bytes that a run without settings would send, and bytes that are sent."""
        if self.is_counting:
            self._add(self._native.handle, exact, sent)

    def end_step(self, level: str) -> None:
        """`level` names the compressor or the setting that the step has used."""
        if self.is_counting:
            self._native.ask("end_step", level=level)

    def set_duration(self, step: int, seconds: float) -> None:
        if self.is_counting:
            self._native.ask("set_duration", step=step, seconds=seconds)

    def set_waits(self, first_step: int, seconds: list[float]) -> None:
        if self.is_counting:
            self._native.ask("set_waits", first_step=first_step, seconds=seconds)

    def fields(self) -> dict[str, Any]:
        """Returns the entry of summary.json, which is empty if nothing has been counted."""
        fields = dict(self._native.ask("fields")) if self.is_counting else {}
        return fields if fields.get("exact_bytes") else {}

    def text(self) -> str:
        return str(self._native.ask("text")) if self.fields() else ""

    def steady_text(self) -> str:
        return str(self._native.ask("steady_text")) if self.fields() else ""

    def store(self) -> None:
        if fields := self.fields():
            with contextlib.suppress(OSError):  # a full disk must not end the training
                write_json(self._path, fields)
