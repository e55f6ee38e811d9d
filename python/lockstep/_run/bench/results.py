"""Turns the files of a launch into the figures of its row."""

from __future__ import annotations

import json
import math
import re
import statistics
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from ..._base.run_files import SUMMARY_FILE
from ..calls.ledger import WEIGHTS
from .launch import RUN_DIRECTORY, Launch
from .rows import Row

SOCKETS, LEDGER = "sockets", "ledger"
WARNING = re.compile(r"^lockstep: warning: (.*)", re.MULTILINE)
# The row's level says so, and it is expected of every style without gathers.
NO_GATHERS = "collectives.lossless is not applied"


@dataclass
class Result:
    """An element of `rows` in the JSON file. None stands for a figure that was not measured."""

    style: str
    variant: str
    failure: str = ""
    launch_s: float = 0
    parameters: int | None = None
    step_ms: dict[str, float] | None = None  # median, mean, min and max
    speedup: float | None = None
    bytes_per_step: int | None = None
    bytes_counted_by: str | None = None
    peak_gpu_bytes: int | None = None
    peak_host_bytes: int | None = None
    loss: float | None = None
    weights_hash: str | None = None
    has_torchrun_bits: bool | None = None
    levels: list[str] = field(default_factory=list)  # those of `auto` in the timed steps
    sends_weight_changes: bool = False
    warnings: list[str] = field(default_factory=list)


def levels_after(warmup: int, history: list[tuple[int, str]]) -> list[str]:
    """Returns the levels of the timed steps, given each level's first step, counted from 1."""
    earlier = [level for step, level in history if step <= warmup + 1]
    later = [level for step, level in history if step > warmup + 1]
    return earlier[-1:] + later


def _read(path: Path) -> dict[str, Any]:
    return dict(json.loads(path.read_text()))


def _add_measurements(result: Result, measured: dict[str, Any], nodes: int) -> None:
    """Adds what the script has measured itself; see workload/train.py."""
    times = [1000 * each for each in measured["step_s"]]
    result.step_ms = {
        "median": statistics.median(times),
        "mean": statistics.mean(times),
        "min": min(times),
        "max": max(times),
    }
    if measured["socket_bytes"] is not None:
        result.bytes_per_step = measured["socket_bytes"] // (nodes * len(times))
        result.bytes_counted_by = SOCKETS
    result.parameters = measured["parameters"]
    result.peak_gpu_bytes = measured["peak_gpu_bytes"]
    result.peak_host_bytes = measured["peak_host_bytes"]
    result.weights_hash = measured["weights_hash"]
    if math.isfinite(measured["loss"]):
        result.loss = measured["loss"]
    else:
        result.failure = f"the loss is {measured['loss']}"


def _add_summary(result: Result, summary: dict[str, Any], launch: Launch) -> None:
    """Adds what `lockstep run` has recorded."""
    ledger = summary.get("bytes_per_step", [])
    if ledger and result.bytes_per_step is None:
        result.bytes_per_step = sum(entry["sent"] for entry in ledger)
        result.bytes_counted_by = LEDGER
    gathers = [entry for entry in ledger if entry["kind"] == WEIGHTS]
    result.sends_weight_changes = any(entry["sent"] < entry["exact"] for entry in gathers)
    result.levels = levels_after(launch.request.warmup, summary.get("compression_levels", []))
    warnings = dict.fromkeys(WARNING.findall(launch.read_logs()))
    result.warnings = [each for each in warnings if not each.startswith(NO_GATHERS)]


def read_result(launch: Launch) -> Result:
    """Returns the figures of a launch that has completed. Only the first host has its files."""
    result = Result(launch.row.style, launch.row.variant.name)
    try:
        _add_measurements(result, _read(launch.directory / "result.json"), launch.layout.nodes)
        if launch.row.variant.setting:
            _add_summary(result, _read(launch.directory / RUN_DIRECTORY / SUMMARY_FILE), launch)
    except (OSError, ValueError) as error:
        result.failure = f"cannot read the result: {error}"
    return result


def compare(row: Row, result: Result, baseline: Result) -> None:
    """Adds the comparison with the baseline, if both have completed."""
    if result.step_ms is None or baseline.step_ms is None:
        return
    result.speedup = baseline.step_ms["median"] / result.step_ms["median"]
    if row.variant.is_exact:
        result.has_torchrun_bits = result.weights_hash == baseline.weights_hash
        if not result.has_torchrun_bits:
            result.failure = result.failure or "its weights differ from those under torchrun"
