#!/usr/bin/env python3
"""compression.py LOCKSTEP: the step time of a DDP script on a slow link, with Lockstep's
compressors and PyTorch's fp16 hook.

    tests/simulated_gpu/run bench/gpu/compression.py build/release/lockstep

The figures are simulated. The link is so slow that the all-reduce takes twice as long as forward
and backward together. Other kernels take the time of their memory traffic on an A100.
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time

LAYERS, WIDTH = 12, 2048
WARM_UP_STEPS = 4
# Each variant is a compressor for `lockstep run`, or else a hook for torchrun.
VARIANTS = {
    "DDP": ("", "none"),
    "DDP with fp16_compress_hook": ("", "fp16"),
    **{f"lockstep run, {name}": (name, "none") for name in ("fp16", "int8", "int4", "powersgd")},
    "lockstep run under torchrun, int4": ("int4", "none"),
}


def train(options: argparse.Namespace) -> None:
    """Trains as one rank of a variant. Rank 0 prints the step times and the simulator's
    counters."""
    import simulated_gpu as gpu
    import torch
    import torch.distributed as dist
    from torch.distributed.algorithms.ddp_comm_hooks.default_hooks import fp16_compress_hook

    class Layer(torch.nn.Linear):
        def forward(self, x: torch.Tensor) -> torch.Tensor:
            return gpu.taking(options.compute_ms / LAYERS, super().forward(x))

    torch.cuda.set_device(int(os.environ["LOCAL_RANK"]))
    dist.init_process_group("nccl")
    net = torch.nn.Sequential(*(Layer(WIDTH, WIDTH, device="cuda") for _ in range(LAYERS)))
    model = torch.nn.parallel.DistributedDataParallel(net)
    if options.hook == "fp16":
        model.register_comm_hook(None, fp16_compress_hook)
    optimizer = torch.optim.SGD(net.parameters(), lr=0.1)
    ring_bytes = (
        2 * (options.ranks - 1) / options.ranks * sum(each.nbytes for each in net.parameters())
    )
    link_mb_s = round(ring_bytes / (1e3 * options.ratio * options.compute_ms))
    x, times = torch.ones(8, WIDTH, device="cuda"), []
    for step in range(WARM_UP_STEPS + options.steps):
        if step == WARM_UP_STEPS - 1:
            gpu.configure(link_mb_s=link_mb_s)
        before, began = gpu.counters(), time.perf_counter()
        optimizer.zero_grad()
        model(x).sum().backward()
        optimizer.step()
        torch.cuda.synchronize()
        times.append(1e3 * (time.perf_counter() - began))
    if dist.get_rank() == 0:
        print(
            "result",
            json.dumps(
                {"ms": times[WARM_UP_STEPS:], "link_mb_s": link_mb_s, **gpu.counters(before)}
            ),
        )
    dist.destroy_process_group()


def compare(options: argparse.Namespace) -> None:
    """Starts this script once per variant, and prints a Markdown table of the results."""
    print(
        "| | step, ms (least to most) | relative | MB sent | kernels | host waits | bytes to the "
        "host |\n" + "|---" * 7 + "|"
    )
    os.environ.update(
        SIMULATED_GPU_VALUES="0", SIMULATED_GPU_MEMORY_GB_S="1555", OMP_NUM_THREADS="1"
    )
    reference = 0.0
    for name, (compressor, hook) in VARIANTS.items():
        if options.only not in name:
            continue
        with tempfile.TemporaryDirectory() as directory:
            launcher = [
                sys.executable,
                "-m",
                "torch.distributed.run",
                "--standalone",
                "--local-addr=127.0.0.1",
            ]
            launcher.append(f"--nproc-per-node={options.ranks}")
            run = [options.lockstep, "run", f"--run-dir={directory}"]
            run.append(f"--set=compress.name={compressor}")
            if "under torchrun" in name:
                launcher += ["--no-python", *run]
            elif compressor:
                launcher = [*run, launcher[-1]]
            command = [*launcher, __file__, *sys.argv[1:], "--hook", hook]
            ran = subprocess.run(command, capture_output=True, text=True, check=False)
        if ran.returncode != 0:
            sys.exit(ran.stdout + ran.stderr)
        result = json.loads(ran.stdout.partition("result ")[2].splitlines()[0])
        step_ms = statistics.median(result["ms"])
        reference = reference or step_ms
        cells = [
            name,
            f"{step_ms:.0f} ({min(result['ms']):.0f} to {max(result['ms']):.0f})",
            f"{step_ms / reference:.2f}",
        ]
        cells += [
            f"{result['bytes_sent'] / 1e6:.1f}",
            result["kernels"],
            result["host_waits"] - 1,
            result["bytes_to_host"],
        ]
        print("|", " | ".join(map(str, cells)), "|", flush=True)
    print(
        f"\nSimulated: {options.ranks} ranks, {options.compute_ms:g} ms of compute, "
        f"{result['link_mb_s']} MB/s per rank"
    )


if __name__ == "__main__":
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("lockstep")
    parser.add_argument("--ranks", type=int, default=4)
    parser.add_argument("--steps", type=int, default=9)
    parser.add_argument("--compute-ms", type=float, default=600, help="of forward and backward")
    parser.add_argument("--ratio", type=float, default=2, help="the all-reduce's time over that")
    parser.add_argument("--only", default="", help="the variants with this text in their names")
    parser.add_argument("--hook", help=argparse.SUPPRESS)
    given = parser.parse_args()
    train(given) if given.hook else compare(given)
