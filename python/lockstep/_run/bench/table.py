"""Formats the results as a Markdown table, whose fixed widths let each row be printed at once."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from .results import LEDGER, SOCKETS, Result

MISSING = "-"
COUNTING = {
    SOCKETS: "the kernel's count of the TCP payload that a node sends, as a mean over the nodes",
    LEDGER: "Lockstep's count of what rank 0 sends, because the collectives do not use TCP",
}


def _number(value: float | None, digits: int, unit: float = 1) -> str:
    return MISSING if value is None else f"{value / unit:.{digits}f}"


def _step(result: Result) -> str:
    if result.step_ms is None:
        return "FAILED"
    return "{median:.1f} ({min:.0f} to {max:.0f})".format(**result.step_ms)


def _peak(result: Result) -> str:
    return _number(result.peak_gpu_bytes or result.peak_host_bytes, 2, 2**30)


def _bits(result: Result) -> str:
    return {True: "same", False: "DIFFER", None: MISSING}[result.has_torchrun_bits]


def _level(result: Result) -> str:
    parts = [" > ".join(result.levels)] if result.levels else []
    if result.sends_weight_changes:
        parts.append("lossless")
    return ", ".join(parts) or MISSING


class Column(NamedTuple):
    title: str
    alignment: str
    width: int
    text: Callable[[Result], str]


COLUMNS = (
    Column("Style", "<", 5, lambda result: result.style),
    Column("Variant", "<", 9, lambda result: result.variant),
    Column("Step (ms)", ">", 22, _step),
    Column("Speedup", ">", 7, lambda result: _number(result.speedup, 2)),
    Column("MB/step", ">", 7, lambda result: _number(result.bytes_per_step, 2, 1e6)),
    Column("Count", "<", 7, lambda result: result.bytes_counted_by or MISSING),
    Column("Peak GiB", ">", 8, _peak),
    Column("Loss", ">", 6, lambda result: _number(result.loss, 4)),
    Column("Bits", "<", 6, _bits),
    Column("Level", "<", 14, _level),
)


def _line(cells: Iterable[str]) -> str:
    padded = (f"{cell:{each.alignment}{each.width}}" for cell, each in zip(cells, COLUMNS))
    return f"| {' | '.join(padded)} |"


def header() -> str:
    rules = ["-" * (each.width - 1) + (":" if each.alignment == ">" else "-") for each in COLUMNS]
    return _line(each.title for each in COLUMNS) + "\n" + _line(rules)


def row(result: Result) -> str:
    """Returns the line of a result, followed by its failure and its warnings."""
    lines = [_line(each.text(result) for each in COLUMNS)]
    if result.failure:
        lines.append(f"  failed: {result.failure}")
    lines += [f"  warning: {each}" for each in result.warnings]
    return "\n".join(lines)


def legend(results: Sequence[Result], device: str) -> str:
    """Returns the explanation of the columns."""
    memory = "GPU memory that a rank has allocated" if device == "cuda" else "memory of a rank"
    methods = {result.bytes_counted_by for result in results}
    lines = ["Step: median and range. Speedup: over the style's torchrun row."]
    lines += [f"Count {name}: {text}." for name, text in COUNTING.items() if name in methods]
    lines.append(f"Peak: the most {memory}. Loss: on validation data, after the last step.")
    lines.append("Bits: the final weights, compared with those under torchrun.")
    lines.append("Level: what auto selected; lossless means that only changes of weights are sent.")
    return "\n".join(lines)
