"""The figure of validation loss against bytes sent."""

import dataclasses
import math
import pathlib
import statistics

import matplotlib.pyplot as plt
from rows import Row

TOLERANCE = 0.05  # nats behind bulk, above which Lockstep warns


@dataclasses.dataclass(frozen=True)
class Point:
    row: Row
    losses: list[float]  # one per seed
    sent: float  # bytes per rank and step

    @property
    def loss(self) -> float:
        return statistics.mean(self.losses)


def draw(points: list[Point], file: pathlib.Path) -> None:
    """The first point is the baseline. Points of one series are joined, and bars span the seeds."""
    plt.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "rules", "font.size": 9})
    figure, axes = plt.subplots(figsize=(8, 4.8), layout="constrained")
    axes.axhspan(
        points[0].loss,
        points[0].loss + TOLERANCE,
        color="0.9",
        label=f"within {TOLERANCE} nats of bulk",
    )
    series: dict[str, list[Point]] = {}
    for point in points:
        if math.isfinite(point.loss):
            series.setdefault(point.row.series, []).append(point)
    for index, (name, members) in enumerate(series.items()):
        below = [point.loss - min(point.losses) for point in members]
        above = [max(point.losses) - point.loss for point in members]
        sent, losses = [point.sent / 1000 for point in members], [point.loss for point in members]
        marker = "os^"[index // 10]  # the colours repeat after ten
        axes.errorbar(
            sent, losses, [below, above], marker=marker, markersize=5, linewidth=0.8, label=name
        )
    axes.set(
        xscale="log",
        xlabel="kB sent per rank and step",
        ylabel="validation loss (nats per character)",
    )
    axes.xaxis.set_major_formatter("{x:,.0f}")
    figure.legend(loc="outside right upper", frameon=False)
    figure.savefig(file, metadata={"Date": None, "Creator": None})
