"""A script's compress.* settings with their defaults. launch/script/loop_settings.cpp resolves
them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple


class CompressionPlan(NamedTuple):
    name: str  # compress.name
    on_device: Mapping[str, Mapping[str, Any]]  # the settings of those that need no library
    rules: Sequence[tuple[str, str]] = ()  # patterns of parameter names, and their compressors
    min_elements: int = 0
    exact_steps: int = 0  # the steps before compression begins
    overlap: bool = True
    levels: Sequence[str] = ()  # the compressors that `name` can stand for, if it is `auto`
    unread: Sequence[str] = ()  # the given settings that this plan does not reflect
    pattern_notes: Sequence[str] = ()  # about compressors that do not follow allreduce.name

    @property
    def label(self) -> str:
        """Returns the name of the compressor for messages, or "" without compression."""
        if self.name == "own":
            return str(self.on_device["own"]["class"])
        if self.name != "none":
            return self.name
        return "compress.rules" if self.rules else ""
