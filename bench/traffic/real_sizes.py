#!/usr/bin/env python3
"""Measures the step time against R, the time of an fp32 all-reduce divided by the compute time,
under torchrun and under `lockstep run`. It prints a table of docs/benchmarks/communication.md.

The script is run_image_classification.py from the examples of transformers, unedited. It fine-tunes
DINOv2-small on Fashion-MNIST, on two emulated hosts with one rank each.

It needs the script's packages, and what tests/cluster/slow_link.sh needs. The same command
continues an interrupted measurement.
"""

from __future__ import annotations

import argparse
import json
import re
import statistics
import subprocess
from pathlib import Path

from launchers import HERE, SLOW_LINK, launch_command
from torchvision.datasets import FashionMNIST

MODEL, PARAMETERS = "facebook/dinov2-small", 22.06e6
SIDE, BATCH, IMAGES = 42, 16, 1024
LINKS = (0.1, 1), (1, 1), (6, 1), (6, 4), (20, 1)  # R, and the microbatches of a batch
AUTO = "compress.name=auto"
METHODS = "none", "bf16", "powersgd:8", AUTO  # the first ones are those of observed.py


class Benchmark:
    def __init__(self, args: argparse.Namespace) -> None:
        self.program, self.script = args.program.resolve(), args.script.resolve()
        self.output: Path = args.output.resolve()
        images = FashionMNIST(args.data, download=True)
        for index in range(IMAGES):
            image, label = images[index]
            (self.output / "train" / str(label)).mkdir(parents=True, exist_ok=True)
            image.save(self.output / "train" / str(label) / f"{index}.png")
        processor = {"image_processor_type": "BitImageProcessor", "size": {"shortest_edge": SIDE}}
        (self.output / "preprocessor_config.json").write_text(json.dumps(processor))

    def step_s(
        self, method: str, mbit: int, parts: int, steps: int, timed: int
    ) -> tuple[float, str]:
        """Returns the median of the last `timed` steps, and what `auto` has selected."""
        stored = self.output / f"{method}-{mbit}-{parts}.json"
        log = stored.with_suffix(".log")
        if not stored.exists():
            options = (
                f"--model_name_or_path={MODEL} --image_processor_name=. --train_dir=train "
                "--remove_unused_columns=false --do_train --use_cpu --ddp_backend=gloo "
                f"--per_device_train_batch_size={BATCH // parts} --max_steps={steps} "
                f"--gradient_accumulation_steps={parts} --save_strategy=no"
            ).split()
            script = [str(HERE / "observed.py"), "none" if method == AUTO else method]
            script += [str(self.script), *options, f"--output_dir={self.output / 'model'}"]
            command = [SLOW_LINK, "--mbit", str(mbit), "--"]
            command += launch_command(self.program, [AUTO] if method == AUTO else None, script, 1)
            with log.open("w") as file:
                subprocess.run(command, cwd=self.output, stdout=file, stderr=file, check=True)
            (self.output / "steps.json").rename(stored)
        selected = "".join(re.findall(r"auto selects (\w+)", log.read_text()))
        return statistics.median(json.loads(stored.read_text())[-timed:]), selected


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="the lockstep executable")
    parser.add_argument("script", type=Path, help="run_image_classification.py")
    parser.add_argument("--data", default="runs/data", help="where torchvision keeps Fashion-MNIST")
    parser.add_argument("--output", type=Path, default=Path("runs/real-sizes"))
    benchmark = Benchmark(parser.parse_args())
    print("| R | Microbatches | Mbit/s | Compute (ms) |", " | ".join(METHODS), "| Selected |")
    for ratio, parts in LINKS:
        compute_s = benchmark.step_s("alone", 0, parts, 20, 16)[0]
        # On two ranks, an all-reduce sends each gradient once.
        mbit = round(32 * PARAMETERS / 1e6 / (ratio * compute_s))
        cells = [f"{ratio:g}", str(parts), f"{mbit:,}", f"{1e3 * compute_s:.0f}"]
        for method in METHODS:
            # Few steps suffice if the link takes most of their time.
            is_slow = ratio > 1 and method in ("none", "bf16")
            steps = (4, 2) if is_slow else (14, 6) if ratio > 1 else (28, 12)
            step_s, selected = benchmark.step_s(method, mbit, parts, *steps)
            cells.append(f"{step_s / compute_s:.2f}")
        print("|", " | ".join(cells), f"| `{selected}` |", flush=True)


if __name__ == "__main__":
    main()
