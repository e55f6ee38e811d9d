#!/usr/bin/env python3
"""Compares the bytes per step of a study with the kernel's count, on four emulated hosts.

  tests/cluster/slow_link.sh --hosts 4 --mbit 0 -- bench/traffic/counted.py LOCKSTEP DATA

DATA is shakespeare.h5. The kernel's count is the difference between a short and a long run,
without the headers of Ethernet, IP and TCP. This file is also the script and the compressor.
"""

from __future__ import annotations

import csv
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve()
HOSTS, HEADER_BYTES, STEPS = 4, 66, (40, 88)
OF_A_CONFIG = """allreduce.name=ring allreduce.name=tree compress.name=int4 compress.name=powersgd
    sync.name=local_sgd sync.name=gossip""".split()
STEADY = """device.cpu.threads=1 compress.exact_steps=0 compress.sample_every=0 eval.microbatches=1
    checkpoint.best=false""".split()
# The argument of the script, and a setting.
OF_A_SCRIPT = [("ddp", "compress.name=int8"), ("ddp", f"compress.name={HERE}:Signs")]
OF_A_SCRIPT += [("hook", "compress.name=none"), ("rule", "compress.name=none")]


class Signs:
    def compress(self, tensor: Any) -> tuple[list[Any], None]:
        return [tensor > 0, tensor.abs().mean()], None

    def decompress(self, payload: list[Any], _: None) -> Any:
        return (2.0 * payload[0] - 1) * payload[1]


def train(method: str) -> None:
    import torch
    import torch.distributed as dist

    def gather_halves(_: object, bucket: Any) -> Any:
        parts = [bucket.buffer().half() for _ in range(HOSTS)]
        dist.all_gather(parts, bucket.buffer().half())
        result: Any = torch.futures.Future()
        result.set_result(torch.stack(parts).float().mean(0))
        return result

    gather_halves.__annotations__ = {}  # DDP would reject these strings
    dist.init_process_group("gloo")
    model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(512, 512, bias=False))
    if method == "hook":
        model.register_comm_hook(None, gather_halves)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.001)
    for step in range(1000):
        (model.module if method == "rule" else model)(
            torch.randn(8, 512)
        ).square().mean().backward()
        optimizer.step()
        if method == "rule" and step % 6 == 0:
            dist.all_reduce(model.module.weight.data, dist.ReduceOp.AVG)


def sent_by(host: int) -> int:
    table = subprocess.check_output(["on", f"n{host + 1}", "cat /proc/net/dev"], text=True)
    size, packets = map(int, table.partition("eth0:")[2].split()[8:10])
    return size - HEADER_BYTES * packets


def compare(program: str, name: str, command: str, arguments: list[str]) -> None:
    def launch(*words: str) -> list[int]:
        """Returns the bytes that each host has sent."""
        before = list(map(sent_by, range(HOSTS)))
        subprocess.run([program, *words, f"-n{HOSTS}", *arguments], check=True, capture_output=True)
        return [sent_by(host) - before[host] for host in range(HOSTS)]

    with tempfile.TemporaryDirectory() as folder:
        totals = [launch(command, f"--steps={n}", f"--run-dir={folder}/{n}") for n in STEPS]
        launch("scale", "--repeat=1", f"--steps={STEPS[0]}", f"--output={folder}/study")
        row = next(csv.DictReader(Path(folder, "study/scaling.csv").read_text().splitlines()))
    kernel = [(long - short) / (STEPS[1] - STEPS[0]) for short, long in zip(*totals)]
    most, mean = float(row["wire_bytes_per_step"]), float(row["mean_wire_bytes_per_step"])
    ratios = f"{most / max(kernel):.3f} | {mean * HOSTS / sum(kernel):.3f}"
    print(f"| {name} | {most / 1e6:.3f} | {mean / 1e6:.3f} | {ratios} |", flush=True)


def main(program: str, data: str) -> None:
    print("| Variant | Busiest rank (MB) | Mean (MB) | Busiest / kernel | Mean / kernel |")
    config = [str(HERE.parents[2] / "configs/shakespeare_char_gpt.yaml"), f"-sdata.files={data}"]
    for setting in OF_A_CONFIG:
        compare(program, setting, "train", [*config, *(f"-s{each}" for each in (*STEADY, setting))])
    for method, setting in OF_A_SCRIPT:
        name = f"script: {method}, {setting.rpartition(':')[2]}"
        compare(program, name, "run", ["--set", setting, "--", str(HERE), method])


if __name__ == "__main__":
    train(sys.argv[1]) if len(sys.argv) == 2 else main(*sys.argv[1:])
