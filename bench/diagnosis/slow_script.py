"""A training script with one slow line, which knows nothing of Lockstep: slow_script.py CAUSE.

The comment of that line names its cause. The passes sleep, as in job.py, and each cause takes a
fixed time by the clock, so that the results hold on a busy machine. Rank 0 prints the time of the
steps after the warm-up.
"""

from __future__ import annotations

import ctypes
import http.client
import http.server
import queue
import subprocess
import sys
import threading
import time
from collections.abc import Iterator

import torch
import torch.distributed as dist
from torch import nn
from torch.utils.data import DataLoader, IterableDataset

CAUSE = sys.argv[1]
WARM_UP, STEPS = 3, 83


class Net(nn.Linear):
    def forward(self, input: torch.Tensor) -> torch.Tensor:
        time.sleep(0.015)
        output = super().forward(input)
        output.register_hook(lambda _: time.sleep(0.025))
        return output


class Tracker(http.server.BaseHTTPRequestHandler):
    """A distant server for experiment tracking."""

    def do_POST(self) -> None:
        time.sleep(0.04)
        self.send_response_only(204)
        self.end_headers()


class Shards(IterableDataset[torch.Tensor]):
    def __iter__(self) -> Iterator[torch.Tensor]:
        while True:
            if CAUSE == "stream":
                time.sleep(0.01)  # slow: stream
            yield torch.randn(8)


def produce() -> None:
    """Fills the prefetch queue more slowly than the steps empty it."""
    while True:
        time.sleep(0.09)
        prefetched.put(None)


def tokenize(seconds: float) -> None:
    """Keeps the interpreter busy for this long, like a slow loop in Python."""
    end = time.perf_counter() + seconds
    any(time.perf_counter() > end for _ in iter(int, 1))  # slow: python_loop


def before_forward() -> None:
    if CAUSE == "queue":
        prefetched.get()  # slow: queue
    if CAUSE == "python_loop":
        tokenize(0.04)


def after_step(step: int) -> None:
    """Runs the slow line of the causes that follow the optimizer's step."""
    if CAUSE == "subprocess":
        subprocess.run(["sleep", "0.04"], check=True)  # slow: subprocess
    if CAUSE == "holds_gil" and step % 5 == 0:
        ctypes.PyDLL(None).usleep(200_000)  # slow: holds_gil
    if CAUSE == "tracker" and dist.get_rank() == 0:
        connection = http.client.HTTPConnection("127.0.0.1", server.server_port)
        connection.request("POST", "/")
        connection.getresponse().close()  # slow: tracker


dist.init_process_group("gloo")
model = nn.parallel.DistributedDataParallel(Net(8, 1))
optimizer = torch.optim.SGD(model.parameters(), lr=1e-3)
prefetched: queue.Queue[None] = queue.Queue(1)
if CAUSE == "queue":
    threading.Thread(target=produce, daemon=True).start()
if CAUSE == "tracker":
    server = http.server.HTTPServer(("127.0.0.1", 0), Tracker)
    threading.Thread(target=server.serve_forever, daemon=True).start()
ends = []
for step, batch in zip(range(STEPS), DataLoader(Shards(), 4)):
    before_forward()
    loss = model(batch).square().mean()
    if CAUSE == "metric":
        time.sleep(0.04)  # slow: metric
    loss.backward()
    optimizer.step()
    ends.append(time.perf_counter())
    optimizer.zero_grad()
    after_step(step)
if dist.get_rank() == 0:
    print("seconds", ends[-1] - ends[WARM_UP - 1])
