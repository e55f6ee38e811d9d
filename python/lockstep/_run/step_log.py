"""Writes metrics.jsonl and summary.json of a script's run."""

from __future__ import annotations

import json
import statistics
import time
from pathlib import Path

from torch.optim import Optimizer

from .._job import Group
from .options import Options


class StepLog:
    def __init__(self, directory: str, world: Group, options: Options) -> None:
        """Collective, before the script starts."""
        self.directory, self.world, self.options = Path(directory), world, options
        self.began = self.last = time.perf_counter()
        self.steps = 0
        self.times_ms: list[float] = []
        self.file = open(self.directory / "metrics.jsonl", "a", buffering=1) if world.place.rank == 0 else None

    def record(self, step: int, optimizer: Optimizer) -> None:
        """On every rank, after each step. `step` counts from 1 in each launch."""
        if self.file is None:
            return
        now, self.steps = time.perf_counter(), step
        line: dict[str, object] = {"event": "step", "step": step, "rate": optimizer.param_groups[0].get("lr")}
        if step > 1:  # the first one includes the start-up
            self.times_ms.append(1e3 * (now - self.last))
            line["step_ms"] = self.times_ms[-1]
        self.last = now
        self.file.write(json.dumps({**line, "elapsed_s": now - self.began}, default=str) + "\n")

    def close(self, status: str) -> None:
        """Collective, after the script has ended on all ranks. `status` is "done" or "stopped"."""
        if self.file is None:
            return
        self.file.close()
        summary: dict[str, object] = {"status": status, "steps": self.steps, "ranks": self.world.place.size}
        summary.update(model=self.options.name, seconds=time.perf_counter() - self.began)
        if self.times_ms:
            p95 = sorted(self.times_ms)[int(0.95 * (len(self.times_ms) - 1))]
            summary["step_ms"] = {"median": statistics.median(self.times_ms), "p95": p95}
        (self.directory / "summary.json").write_text(json.dumps(summary, indent=2) + "\n")
