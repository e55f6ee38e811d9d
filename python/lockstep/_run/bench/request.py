"""The options that cli/bench_training.cpp has checked and passed as JSON."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Request:
    """The command line of `lockstep bench training`."""

    program: str  # the `lockstep` executable
    rows: list[str]  # empty: the default rows
    ranks_per_host: int  # 0: the default
    device: str  # "auto", "cpu" or "cuda"
    model: str  # "auto", "large" or "small"
    warmup: int
    steps: int
    timeout_s: float
    logs: str  # empty: keep them only after a failure
    json_file: str  # may be empty
    hosts: int
    host: int  # the number of this one
    address: str  # of the first host; empty on one host, and under srun
    port: int
