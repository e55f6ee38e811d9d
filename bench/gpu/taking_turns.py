"""The jobs of host_time.py: a model file for `lockstep train`, and, as a script, the plain loop.

After every few steps, each rank reports to the benchmark through a socket, and waits for its next
turn.
"""

from __future__ import annotations

import json
import os
import socket
import sys
import time
from typing import Any

import simulated_gpu
import torch
import workloads
from workloads import dataset as dataset, model as model

WARM_UP = 20  # calls of loss(), including Lockstep's trial passes
STEPS_PER_TURN = 10


class Turns:
    """Times the steps between the calls of loss()."""

    def __init__(self) -> None:
        self.calls = 0
        self.starts: list[float] = []
        self.counters = simulated_gpu.counters()
        self.connection = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)

    def begin_step(self) -> None:
        """Records the start of a step. At the end of a turn, it reports and waits for the next
        turn."""
        self.calls += 1
        self.starts.append(time.perf_counter())
        if self.calls < WARM_UP or (self.calls - WARM_UP) % STEPS_PER_TURN:
            return
        if self.calls == WARM_UP:
            self.connection.connect(os.environ["TURNS_SOCKET"])
        counted = {
            name: count / STEPS_PER_TURN
            for name, count in simulated_gpu.counters(self.counters).items()
        }
        # The first step of a turn is left out, because its caches are cold.
        step_ms = 1e3 * (self.starts[-1] - self.starts[1]) / (len(self.starts) - 2)
        self.connection.send(json.dumps({"step_ms": step_ms, **counted}).encode())
        self.connection.recv(1)
        self.counters, self.starts = simulated_gpu.counters(), [time.perf_counter()]


_loss = workloads.loss
vars(sys)["turns"] = Turns()  # Lockstep would save an object of this file as state of the model


def loss(module: torch.nn.Module, batch: Any) -> torch.Tensor:
    vars(sys)["turns"].begin_step()
    return _loss(module, batch)


if __name__ == "__main__":
    import plain_loop

    workloads.loss = loss
    plain_loop.main(*sys.argv[1:])
