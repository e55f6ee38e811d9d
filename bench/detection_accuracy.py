#!/usr/bin/env python3
"""Validation AP of the detector recipes over several seeds, with all labels and with a tenth of
them.

  bench/detection_accuracy.py --program build/release/lockstep --folder DIR \
      --cyclones DATA --blood-cells DATA

Each DATA folder has train.h5 and validation.h5. docs/benchmarks/training.md describes the method.
"""

import argparse
import json
import pathlib
import statistics
import subprocess
from dataclasses import dataclass

from trainings import sets

CONFIGS = pathlib.Path(__file__).resolve().parent.parent / "configs"
FEW_LABELS = ["data.labelled_fraction=0.1"]
# A batch needs this size to contain a labelled frame most of the time.
MIXED = [*FEW_LABELS, "batch.global=16", "train.steps=600"]


@dataclass
class Row:
    """`data` is the name of both a recipe and the option with its folder; `result` is a key of the
    evaluation."""

    data: str
    result: str
    settings: list[str]


ROWS = {
    "cyclones": Row("cyclones", "class_2", []),
    "blood_cells": Row("blood_cells", "", []),
    "labelled_only": Row("cyclones", "class_2", [*FEW_LABELS, "data.unlabelled=drop"]),
    "supervised": Row("cyclones", "class_2", MIXED),
    "reconstruction": Row("cyclones", "class_2", [*MIXED, "loss.detection.reconstruction=10"]),
    "pseudo_labels": Row("cyclones", "class_2", [*MIXED, "loss.detection.pseudo_weight=0.25"]),
}


def average_precision(options: argparse.Namespace, name: str, seed: int) -> float:
    """Trains one row with one seed, and returns the AP of its last weights at IoU 0.5."""
    row, run = ROWS[name], options.folder / f"{name}-{seed}"
    data = getattr(options, row.data)
    settings = [
        f"data.files={data / 'train.h5'}",
        f"eval.files={data / 'validation.h5'}",
        f"run.seed={seed}",
        "device.auto.threads=1",
    ]
    subprocess.run(
        [
            options.program,
            "train",
            CONFIGS / f"{row.data}.yaml",
            "--run-dir",
            run,
            *sets(settings + row.settings + options.set),
        ],
        check=True,
        stdout=subprocess.DEVNULL,
    )
    evaluation = json.loads((run / "summary.json").read_text())["eval"]
    return float(evaluation[f"ap50_{row.result}" if row.result else "average_precision"])


def main() -> None:
    """Trains and prints the table."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--program", required=True, help="path of the lockstep executable")
    parser.add_argument(
        "--folder", required=True, type=pathlib.Path, help="a new directory for the runs"
    )
    parser.add_argument("--cyclones", type=pathlib.Path, help="data for the recipe cyclones")
    parser.add_argument("--blood-cells", type=pathlib.Path, help="data for the recipe blood_cells")
    parser.add_argument(
        "--only", nargs="+", choices=list(ROWS), default=list(ROWS), help="rows of the table"
    )
    parser.add_argument("--seeds", nargs="+", type=int, default=[1, 2, 3])
    parser.add_argument("--set", action="append", default=[], help="a setting for all runs")
    options = parser.parse_args()
    names = [name for name in options.only if getattr(options, ROWS[name].data) is not None]
    if not names:
        parser.error("give the data of the selected rows: --cyclones or --blood-cells")
    print("| training | AP at IoU 0.5, by seed | mean |\n|---|---|---|")
    for name in names:
        values = [average_precision(options, name, seed) for seed in options.seeds]
        print(
            f"| {name} | {', '.join(f'{value:.3f}' for value in values)} | "
            f"{statistics.mean(values):.3f} |",
            flush=True,
        )


if __name__ == "__main__":
    main()
