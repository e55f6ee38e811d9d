#!/usr/bin/env python3
"""Compares `lockstep train` with a plain PyTorch loop on one GPU: step time and GPU memory of the
models in workloads.py.

Both use bf16 autocast, AdamW, gradient clipping and four data workers. The GPU must be otherwise
idle.

As many jobs as fit into the GPU's memory start and compile at once, and are then suspended. They
are timed one at a time, in turns, by the arrival of their log lines. A job's memory is what the GPU
gets back when the job ends.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import queue
import re
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

HERE = Path(__file__).resolve().parent
LOG_EVERY, WARM_UP = 4, 12  # steps
MOST_JOBS = 12  # at once, for 16 cores


class Model(NamedTuple):
    batch: int
    gib: float  # an upper estimate, to plan which jobs run together


MODELS = {
    "resnet50": Model(256, 15),
    "resnet50_float": Model(256, 15),
    "resnet18": Model(256, 2),
    "bert": Model(32, 7),
    "gpt2": Model(16, 27),
    "llama": Model(4, 42),
    "lora": Model(8, 15),
}
# Per mode, the variants that are compared: a mode of plain_loop.py, or settings of Lockstep. The
# first is the baseline.
MODES: dict[str, dict[str, str | list[str]]] = {
    "eager": {"PyTorch": "eager", "Lockstep": []},
    "compile": {"PyTorch, compiled": "default", "Lockstep, compile": ["model.torch.compile=true"]},
}


def gpu_mib(field: str) -> float:
    if not shutil.which("nvidia-smi"):
        return float("nan")
    index = os.environ.get("CUDA_VISIBLE_DEVICES", "0").split(",")[0]
    query = [
        "nvidia-smi",
        f"--id={index}",
        f"--query-gpu=memory.{field}",
        "--format=csv,noheader,nounits",
    ]
    return float(subprocess.check_output(query))


class Job:
    def __init__(self, model: str, variant: str, command: list[str]) -> None:
        self.model, self.variant, self.failure = model, variant, ""
        self.step_ms: list[float] = []
        self.gib, self.lines = 0.0, list[str]()
        self.steps: queue.SimpleQueue[tuple[int, float] | None] = queue.SimpleQueue()
        environment = {"TORCHINDUCTOR_COMPILE_THREADS": "4", **os.environ}
        self.process = subprocess.Popen(
            command,
            env=environment,
            text=True,
            start_new_session=True,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self) -> None:
        for line in self.process.stdout or ():
            if found := re.match(r"step +(\d+)", line):
                self.steps.put((int(found[1]), time.perf_counter()))
            else:
                self.lines.append(line)
        self.steps.put(None)

    def _next(self, timeout_s: float) -> tuple[int, float]:
        with contextlib.suppress(queue.Empty):
            if step := self.steps.get(timeout=timeout_s):
                return step
        self.failure = "".join(self.lines[-25:]) or "no output"
        raise ChildProcessError

    def _signal(self, number: int) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, number)

    def warm_up(self, timeout_s: float) -> None:
        with contextlib.suppress(ChildProcessError):
            while self._next(timeout_s)[0] < WARM_UP:
                pass
        self._signal(signal.SIGSTOP)

    def time(self, seconds: float) -> None:
        if self.failure:
            return
        resumed = time.perf_counter()
        self._signal(signal.SIGCONT)
        with contextlib.suppress(ChildProcessError):
            while self._next(60)[1] < resumed:
                pass
            # After one more log line, the queues of batches and kernels are in their steady state.
            first = last = self._next(60)
            while last[1] - first[1] < seconds:
                last = self._next(60)
            self.step_ms.append(1000 * (last[1] - first[1]) / (last[0] - first[0]))
        self._signal(signal.SIGSTOP)
        # The GPU must finish the enqueued steps before the next job is timed.
        time.sleep(min(0.5, 0.002 * max(self.step_ms, default=0)))

    def end(self) -> None:
        before = gpu_mib("used")
        self._signal(signal.SIGKILL)
        self.process.wait()
        for _ in range(100):  # forked workers keep the context open until they have ended too
            freed = before - gpu_mib("used")
            if freed != 0 or self.failure:
                break
            time.sleep(0.1)
        while (more := before - gpu_mib("used")) > freed:
            freed = more
        self.gib = freed / 1024


def command_of(
    options: argparse.Namespace, model: str, variant: str | list[str], directory: str
) -> list[str]:
    batch, workers = (2, 1) if options.tiny else (MODELS[model].batch, 4)
    if isinstance(variant, str):
        words = [model, batch, variant, workers, LOG_EVERY, *(["tiny"] if options.tiny else [])]
        return [sys.executable, str(HERE / "plain_loop.py"), *map(str, words)]
    settings = [
        f"model.torch.python={sys.executable}",
        f"model.torch.args={{name: {model}, tiny: {options.tiny}}}",
        f"model.torch.workers={workers}",
        f"batch.per_rank={batch}",
        f"batch.microbatch={batch}",
        f"run.log_every={LOG_EVERY}",
        *([] if options.tiny else ["device=cuda", "train.precision=bf16"]),
        *[
            "rate.peak=1e-4",
            "train.clip_norm=1",
            "checkpoint.every_minutes=0",
            *variant,
            *options.set,
        ],
    ]
    command = [
        options.lockstep,
        "train",
        str(HERE / "workloads.py"),
        "--run-dir",
        tempfile.mkdtemp(dir=directory) + "/run",
    ]
    return command + [word for each in settings for word in ("--set", each)]


def plan_waves(options: argparse.Namespace) -> list[list[tuple[str, str]]]:
    """Packs the (model, mode) pairs into few waves. Those that compile go first, because they take
    longest to start."""
    pairs = [(model, mode) for model in options.models for mode in options.modes]
    room = 1e9 if options.tiny else 0.95 * gpu_mib("free") / 1024
    waves: list[list[tuple[str, str]]] = []

    def fits(wave: list[tuple[str, str]]) -> bool:
        jobs = [MODELS[model].gib for model, mode in wave for _ in MODES[mode]]
        return len(jobs) <= MOST_JOBS and sum(jobs) <= room

    for pair in sorted(pairs, key=lambda each: (each[1] == "eager", -MODELS[each[0]].gib)):
        if not fits([pair]):
            print(f"skipped {pair[0]}, {pair[1]}: its variants do not fit into this GPU together")
        elif wave := next((each for each in waves if fits([*each, pair])), None):
            wave.append(pair)
        else:
            waves.append([pair])
    return waves


def run_wave(options: argparse.Namespace, wave: list[tuple[str, str]], directory: str) -> list[Job]:
    jobs = []
    try:
        for model, mode in wave:
            jobs += [
                Job(model, name, command_of(options, model, how, directory))
                for name, how in MODES[mode].items()
            ]
        with ThreadPoolExecutor(len(jobs)) as pool:
            list(pool.map(lambda job: job.warm_up(options.timeout), jobs))
        for _ in range(options.rounds):
            for job in jobs:
                job.time(options.seconds)
    finally:
        for job in jobs:
            job.end()
    return jobs


def report(jobs: list[Job]) -> None:
    for job in jobs:
        if job.failure:
            print(f"{job.model}, {job.variant} FAILED:\n{job.failure}")
            continue
        baseline = next(next(iter(each)) for each in MODES.values() if job.variant in each)
        other = next(each for each in jobs if (each.model, each.variant) == (job.model, baseline))
        step_ms = statistics.median(job.step_ms)
        row = (
            f"{job.model:15} {job.variant:28} {step_ms:7.2f} ms ({min(job.step_ms):.2f} to "
            f"{max(job.step_ms):.2f})"
        )
        row += f"  {job.gib:5.2f} GiB"
        if other is not job and not other.failure:
            row += f"  {statistics.median(other.step_ms) / step_ms:.2f} x throughput"
            row += f", {job.gib / other.gib:.2f} x memory" if other.gib > 0 else ""
        print(row, flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("lockstep", help="the executable of a CUDA build")
    parser.add_argument("--models", nargs="+", choices=MODELS, default=list(MODELS))
    parser.add_argument("--modes", nargs="+", choices=MODES, default=list(MODES))
    parser.add_argument("--rounds", type=int, default=2, help="turns per job")
    parser.add_argument("--seconds", type=float, default=1, help="of a turn")
    parser.add_argument(
        "--timeout", type=float, default=280, help="seconds that a job may take to start"
    )
    parser.add_argument(
        "--set", action="append", default=[], metavar="KEY=VALUE", help="a setting for Lockstep"
    )
    parser.add_argument("--json", type=Path, help="a file for all measurements and logs")
    parser.add_argument(
        "--tiny", action="store_true", help="small models in f32, to try this script without a GPU"
    )
    options = parser.parse_args()
    if not (options.tiny or shutil.which("nvidia-smi")):
        parser.error("there is no nvidia-smi: run this on a machine with a GPU")
    began, jobs = time.monotonic(), list[Job]()
    with tempfile.TemporaryDirectory() as directory:
        for wave in plan_waves(options):
            report(done := run_wave(options, wave, directory))
            jobs += done
            if options.json:
                fields = "model", "variant", "step_ms", "gib", "failure", "lines"
                options.json.write_text(
                    json.dumps([{key: getattr(job, key) for key in fields} for job in jobs])
                )
    print(f"{time.monotonic() - began:.0f} s in all")
    return int(any(job.failure for job in jobs))


if __name__ == "__main__":
    sys.exit(main())
