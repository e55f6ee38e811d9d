"""The settings that the study compares. The first row is the baseline."""

import dataclasses


@dataclasses.dataclass(frozen=True)
class Row:
    label: str  # in the table
    series: str  # in the figure
    settings: list[str]
    period: int = 1  # steps between two exchanges


# Over a whole run, int4 sends the fewest bytes at default settings: the stronger compressors have a
# warm-up.
INT4 = "compress.name=int4"
# Muon gets the weight decay and beta2 of the recipe's AdamW.
MUON = ["optimizer.name=muon", "optimizer.muon.weight_decay=0.1", "optimizer.muon.beta2=0.99"]
MULOCO = [
    *MUON,
    "sync.name=diloco",
    "sync.period=24",
    "sync.diloco.rate=0.9",
    "sync.diloco.momentum=0.5",
]
SPARSE = ["compress.name=topk", "compress.topk.density=0.05", "compress.exact_steps=0"]
DEFAULT_PERIODS = {
    "delayed": 1,
    "bounded_staleness": 1,
    "local_sgd": 8,
    "slowmo": 12,
    "diloco": 100,
    "gossip": 1,
    "easgd": 10,
    "adasum": 1,
    "hybrid": 1,
}


def with_and_without_compression(label: str, settings: list[str], period: int) -> list[Row]:
    series = label.replace("`", "")
    return [
        Row(label, series, settings, period),
        Row(f"{label}, `int4`", series, [*settings, INT4], period),
    ]


ROWS = [
    Row("`bulk` (`fast_network`)", "bulk", ["preset=fast_network"]),
    Row("`bulk`, `int4` (`slow_network`)", "bulk", ["preset=slow_network"]),
    Row("`across_sites`", "across_sites", ["preset=across_sites"], 8),
    *(
        row
        for rule, period in DEFAULT_PERIODS.items()
        for row in with_and_without_compression(f"`{rule}`", [f"sync.name={rule}"], period)
    ),
    *with_and_without_compression(
        "asynchronous `hybrid`", ["sync.name=hybrid", "sync.hybrid.asynchronous=true"], 1
    ),
    Row("Muon, `bulk`", "Muon: bulk, diloco", MUON),
    Row("Muon, `diloco`, `int4`", "Muon: bulk, diloco", [*MULOCO, INT4], 24),
    Row("Muon, `diloco`, `topk`", "Muon: bulk, diloco", [*MULOCO, *SPARSE], 24),
]
