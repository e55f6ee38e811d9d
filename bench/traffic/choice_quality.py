#!/usr/bin/env python3
"""Compares `lockstep scale --choose` with an exhaustive search, for three scripts on three links.

The search trains every candidate to the end with three other seeds, and uses the validation loss
and the clock of the script itself. It prints the table of docs/benchmarks/communication.md. The
same command continues an interrupted measurement.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
from pathlib import Path

from curves import FIRST_SEED, Curve, gaps_text, mean_curve, seconds_text, seconds_to
from launchers import HERE, measure

LINKS = {"shared memory": "", "1 Gbit/s": "1Gbit,50us", "100 Mbit/s": "100Mbit,50us"}
SEEDS = range(FIRST_SEED, FIRST_SEED + 3)
NONE = "compress.name=none"
HEADER = """\
| Script | Link | Choice | Seconds | Best | Seconds | Ratio | Gap of the choice | `across_sites` |
|---|---|---|--:|---|--:|--:|--:|--:|"""


def search(launch: list[str], script: list[str], study: Path) -> dict[str, list[Curve]]:
    """Returns the curves of each candidate of a study, for each seed."""
    points = json.loads((study / "scaling.json").read_text())["points"]
    curves: dict[str, list[Curve]] = {" ".join(each["settings"]): [] for each in points}
    for seed in SEEDS:  # all candidates take turns, so that a drift affects them alike
        for settings, own in curves.items():
            stored = study / f"search {settings} {seed}.json".replace(" ", "_")
            if not stored.exists():
                options = [f"--set={each}" for each in settings.split()]
                result = measure([*launch, *options, *script, f"--seed={seed}", "--eval-every=8"])
                stored.write_text(json.dumps(result["curve"]))
            own.append([(seconds, loss) for seconds, loss in json.loads(stored.read_text())])
    return curves


def compare(args: argparse.Namespace, script: list[str], link: str, study: Path) -> list[str]:
    """Returns the cells of one row, without its first two."""
    options = [
        "-n",
        "2",
        f"--python={args.python}",
        *([f"--set=debug.link={link}"] if link else []),
    ]
    scale = [args.program, "scale", "--choose", *options, f"--output={study}", "--"]
    subprocess.run([*scale, *script, "--seed={seed}"], stdout=sys.stderr, check=True)
    choice = json.loads((study / "scaling.json").read_text())["choice"]
    curves = search([args.program, "run", *options], script, study)
    baseline = mean_curve(curves[NONE])
    seconds = {name: seconds_to(mean_curve(own), baseline) for name, own in curves.items()}
    best = min(seconds, key=seconds.__getitem__)
    chosen = " ".join(choice or [NONE])  # an undecided user keeps the uncompressed run
    return [
        "undecided" if choice is None else f"`{chosen}`",
        seconds_text(seconds[chosen]),
        f"`{best}`",
        seconds_text(seconds[best]),
        f"{seconds[chosen] / seconds[best]:.2f}",
        gaps_text(curves[chosen], curves[NONE]),
        gaps_text(curves["preset=across_sites"], curves[NONE]),
    ]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=lambda path: str(Path(path).resolve()))
    parser.add_argument("text", type=Path, help="a text file of about 1 MB")
    parser.add_argument("fashion", type=Path, help="the directory of Fashion-MNIST's IDX files")
    parser.add_argument("--python", default=sys.executable)
    parser.add_argument("--output", type=Path, default=Path("runs/choice-quality"))
    args = parser.parse_args()
    gpt, small = str(HERE / "char_gpt.py"), str(HERE / "small_models.py")
    text = str(args.text.resolve())
    scripts = {
        "CNN": [small, "cnn", str(args.fashion.resolve())],
        "LSTM": [small, "lstm", text, "--batch=16"],
        "GPT": [gpt, text, "--width=64", "--batch=4", "--steps=240", "--fused"],
    }
    print(HEADER)
    for name, script in scripts.items():
        for label, link in LINKS.items():
            study = args.output.resolve() / f"{name}-{label.split()[0]}"
            cells = [name, label, *compare(args, script, link, study)]
            print(f"| {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
