#!/usr/bin/env python3
"""Runs eight scripts with one slow line each, and compares the verdict's first line and its gain
with the truth.

The measured gain is the time that the same script saves without the line. Those runs must be called
healthy. The exit code is 1 if a line is wrong, or if a predicted gain is off by more than a
quarter.
"""

from __future__ import annotations

import argparse
import functools
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

SCRIPT, NET = (
    Path(__file__).resolve().with_name(name) for name in ("slow_script.py", "slow_net.py")
)
CASES = dict.fromkeys(
    ("subprocess", "tracker", "queue", "python_loop", "holds_gil", "metric", "stream"), SCRIPT
)
CASES["loss"] = NET
TOLERANCE = 0.25
TRAINING = (
    "train.steps=80",
    "train.epochs=0",
    "batch.global=8",
    "eval.split=none",
    "model.torch.workers=0",
)


@functools.lru_cache(maxsize=None)
def run(program: str, python: str, file: Path, cause: str) -> tuple[float, dict[str, Any]]:
    """Runs a file with a cause. Returns a time that is proportional to the step time, and the
    verdict."""
    arguments = ["run", "-n", "2", "--python", python, "--run-dir", "run", str(file), cause]
    if file == NET:
        settings = [
            word for each in (*TRAINING, f"model.torch.python={python}") for word in ("--set", each)
        ]
        arguments = ["train", str(file), "-n", "2", "--run-dir", "run", *settings]
    with tempfile.TemporaryDirectory() as directory:
        environment = {**os.environ, "OMP_NUM_THREADS": "1", "CAUSE": cause}
        done = subprocess.run(
            [program, *arguments], cwd=directory, env=environment, text=True, capture_output=True
        )
        if done.returncode != 0:
            sys.exit(done.stdout + done.stderr)
        summary = json.loads(Path(directory, "run/summary.json").read_text())
    if file == NET:
        return 1 / summary["mean_samples_per_s"], summary["verdict"]
    return float(done.stdout.rpartition("seconds ")[2].split()[0]), summary["verdict"]


def check(program: str, python: str, cause: str) -> bool:
    """Prints and returns whether the verdict names the slow line of this cause, and predicts its
    gain."""
    file = CASES[cause]
    (number,) = [
        at
        for at, text in enumerate(file.read_text().splitlines(), 1)
        if text.endswith(f"# slow: {cause}")
    ]
    healthy_s, healthy = run(program, python, file, "none")
    slow_s, verdict = run(program, python, file, cause)
    measured, predicted = 1 - healthy_s / slow_s, verdict["gain"] or 0
    first = (verdict["lines"] or [{"file": "none", "line": 0, "ms": 0}])[0]
    named = (first["file"], first["line"]) == (file.name, number)
    passed = (
        named
        and abs(predicted - measured) <= TOLERANCE * measured
        and healthy["cause"] == "healthy"
    )
    print(
        f"{cause:12} {verdict['cause']:10} {first['file']}:{first['line']} {first['ms']:.1f} ms: "
        f"predicted {predicted:.1%}, measured {measured:.1%}, load {os.getloadavg()[0]:.1f}",
        *([] if passed else ["FAILED"]),
        flush=True,
    )
    if not passed:
        print(f"    expected line {number}: {verdict}\n    without it: {healthy}")
    return passed


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("program", type=os.path.abspath)
    parser.add_argument("--python", default=sys.executable)
    parser.add_argument("--causes", choices=CASES, nargs="+", default=list(CASES))
    args = parser.parse_args()
    passed = [check(args.program, args.python, cause) for cause in args.causes]
    sys.exit(not all(passed))


if __name__ == "__main__":
    main()
