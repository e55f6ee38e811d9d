#!/usr/bin/env python3
"""One DDP script under `lockstep run` and under torchrun with Gloo, on two CPU ranks, in
alternating runs.

    step      the step time of ResNet-18 on one host
    link      the time to a target loss on two emulated hosts with a slow link (needs root);
              torchrun also runs with PyTorch's own fp16 and PowerSGD hooks
    start     the time from the command to the end of the script's first step
    overhead  the cost of supervision per step, with Gloo under both launchers

This file is also the script, which knows nothing of Lockstep.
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
from pathlib import Path
from typing import Any

SCRIPT = str(Path(__file__).resolve())
SLOW_LINK = str(Path(SCRIPT).parents[1] / "tests/cluster/slow_link.sh")
TORCHRUN = [sys.executable, "-m", "torch.distributed.run"]
MPIRUN = ["mpirun", "-n", "2", "--bind-to", "none"]
BATCH, TARGET_LOSS, MOST_STEPS = 8, 0.3, 400
COMPRESSORS = ("int8", "powersgd")
HOOKS = ("fp16", "powersgd")
POWERSGD_RANK = 16  # Lockstep's default


def report(result: dict[str, float]) -> None:
    import torch.distributed as dist

    if dist.get_rank() == 0:
        print("result", json.dumps(result))
    dist.destroy_process_group()


def wrap(net: Any, hook: str | None) -> Any:
    """Returns the DDP model, with one of PyTorch's communication hooks if `hook` names it."""
    from torch.nn.parallel import DistributedDataParallel

    if hook is None:
        return DistributedDataParallel(net)
    from torch.distributed.algorithms.ddp_comm_hooks import default_hooks, powerSGD_hook

    if hook == "fp16":
        model = DistributedDataParallel(net)
        model.register_comm_hook(None, default_hooks.fp16_compress_hook)
        return model
    # One bucket: with several, the ranks issue this hook's collectives in different orders, and
    # Gloo aborts.
    model = DistributedDataParallel(net, bucket_cap_mb=100)
    # Step 2 is the earliest start that it allows with error feedback.
    state = powerSGD_hook.PowerSGDState(
        None, matrix_approximation_rank=POWERSGD_RANK, start_powerSGD_iter=2
    )
    model.register_comm_hook(state, powerSGD_hook.powerSGD_hook)
    return model


def train(kind: str) -> None:
    import torch
    import torch.distributed as dist
    from torch import nn

    dist.init_process_group("gloo")
    torch.manual_seed(0)
    if kind in ("overhead", "start"):
        # sleeps instead of computing, which keeps the noise far below 1 %
        net: nn.Module = nn.Sequential(nn.Flatten(), nn.Linear(3 * 32 * 32, 10))
    else:
        import torchvision

        net = torchvision.models.resnet18(num_classes=10)
    # an image is that of its class plus noise
    patterns = nn.functional.interpolate(torch.randn(10, 3, 4, 4), 32)
    model = wrap(net, os.environ.get("HOOK"))
    optimizer = torch.optim.SGD(model.parameters(), lr=0.003, momentum=0.9)
    torch.manual_seed(1 + dist.get_rank())
    times, losses, cpu_s = [time.perf_counter()], [], time.process_time()
    thread_s = [time.thread_time()]  # varies far less than the time of Gloo's collectives
    for _ in range({"start": 1, "step": 25, "overhead": 200, "link": MOST_STEPS}[kind]):
        labels = torch.randint(10, (BATCH,))
        loss = nn.functional.cross_entropy(
            model(patterns[labels] + 2 * torch.randn(BATCH, 3, 32, 32)), labels
        )
        optimizer.zero_grad()
        torch.autograd.backward(loss)
        optimizer.step()
        if kind == "start":
            started_s = time.time() - float(os.environ["COMMAND_TIME"])
            dist.barrier()
            report({"seconds": started_s})
            return
        if kind == "overhead":
            time.sleep(0.048)
        if kind == "link":
            dist.all_reduce(total := loss.detach())
            losses.append(float(total) / 2)
        times.append(time.perf_counter())
        thread_s.append(time.thread_time())
        if len(losses) >= 10 and statistics.mean(losses[-10:]) < TARGET_LOSS:
            break
    steps = [1e3 * (end - start) for start, end in zip(times[5:], times[6:])]
    result = {
        "median_ms": statistics.median(steps),
        "mean_ms": statistics.mean(steps),
        "steps": len(times) - 1,
    }
    result |= {
        "seconds": times[-1] - times[0],
        "cpu_ms": 1e3 * (time.process_time() - cpu_s) / (len(times) - 1),
    }
    result["thread_ms"] = statistics.median(
        1e3 * (end - start) for start, end in zip(thread_s, thread_s[1:])
    )
    report(result)


def commands(kind: str, program: str, mbit: int) -> dict[str, list[str]]:
    def ours(*options: str) -> list[str]:
        return [program, "run", "-n", "2", "--python", sys.executable, *options, SCRIPT]

    local = [*TORCHRUN, "--standalone", "--local-addr=127.0.0.1", "--nproc-per-node=2", SCRIPT]
    if kind != "link":
        return {
            "torchrun": local,
            "lockstep": ours(*["--cpu-backend", "gloo"] * (kind == "overhead")),
        }
    hosts = [SLOW_LINK, "--mbit", str(mbit), "--"]
    # mpirun only starts one torchrun on each host.
    agent = "GLOO_SOCKET_IFNAME=eth0 exec $0 $1 $2 --nnodes=2 --node-rank=$OMPI_COMM_WORLD_RANK"
    agent += ' --master-addr=10.77.0.1 "$3" "$4"'
    compressed = {name: hosts + ours("--set", f"compress.name={name}") for name in COMPRESSORS}
    agents = {"torchrun": agent} | {f"{name} hook": f"HOOK={name} {agent}" for name in HOOKS}
    return {
        name: [*hosts, *MPIRUN, "sh", "-c", each, *TORCHRUN, SCRIPT]
        for name, each in agents.items()
    } | compressed


def measure(command: list[str], kind: str) -> dict[str, float]:
    with tempfile.TemporaryDirectory() as directory:
        environment = {**os.environ, "OMP_NUM_THREADS": "1", "COMMAND_TIME": str(time.time())}
        done = subprocess.run(
            [*command, "script-" + kind],
            cwd=directory,
            env=environment,
            text=True,
            capture_output=True,
        )
    if done.returncode != 0:
        sys.exit(done.stdout + done.stderr)
    result: dict[str, float] = json.loads(done.stdout.partition("result ")[2].splitlines()[0])
    if kind == "link" and result["steps"] == MOST_STEPS:
        sys.exit(f"{' '.join(command)} did not reach the target")
    return result


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("program", type=os.path.abspath)
    parser.add_argument("kind", choices=["start", "step", "link", "overhead"])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--mbit", type=int, default=1000)
    args = parser.parse_args()
    figure = {"start": "seconds", "step": "median_ms", "link": "seconds", "overhead": "mean_ms"}[
        args.kind
    ]
    rounds: list[dict[str, dict[str, float]]] = []
    for _ in range(args.rounds):
        rounds.append({})
        for name, command in commands(args.kind, args.program, args.mbit).items():
            rounds[-1][name] = result = measure(command, args.kind)
            print(
                f"{name:14}", *(f"{key} {value:.4g}" for key, value in result.items()), flush=True
            )
    for name in list(rounds[0])[1:]:
        ratios = [each[name][figure] / each["torchrun"][figure] for each in rounds]
        print(
            f"{name} / torchrun, {figure}: {statistics.median(ratios):.3f} ({min(ratios):.3f} to "
            f"{max(ratios):.3f})"
        )


if __name__ == "__main__":
    if sys.argv[-1].startswith("script-"):
        train(sys.argv[-1].removeprefix("script-"))
    else:
        main()
