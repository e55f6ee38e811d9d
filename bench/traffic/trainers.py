#!/usr/bin/env python3
"""Prints the table of "Public trainers" in docs/benchmarks/styles.md.

Each trainer runs one of its own recipes with a tiny model, by its own command, on two emulated
hosts of CPUs: without a limit to find the link with the ratio R, and then on that link without and
with LOCKSTEP=auto. ENVIRONMENTS has a virtual environment for each trainer, named like its package,
with DeepSpeed and Lockstep. That of LlamaFactory has its repository in `source`, whose DeepSpeed
config TRL also uses.
"""

from __future__ import annotations

import argparse
import json
import re
import shlex
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from launchers import HERE, SLOW_LINK

# The trainers get no GPU, no network beyond the link, and one thread.
VARIABLES = (
    "DS_ACCELERATOR=cpu OMP_NUM_THREADS=1 GLOO_SOCKET_IFNAME=eth0 HF_HUB_OFFLINE=1 "
    f"PYTHONUNBUFFERED=1 PYTHONPATH={HERE}/cpu_deepspeed "
    "NNODES=2 NPROC_PER_NODE=1 MASTER_ADDR=n1 MASTER_PORT=29500"
)
TORCHRUN = "--nnodes 2 --nproc_per_node 1 --node_rank $NODE_RANK --master_addr n1"
SHORT_RUNS = 4, 24  # their difference gives the time and the bytes of a step


def llamafactory(home: Path, inputs: Path, steps: int) -> str:
    examples = home / "source/examples"
    return (
        f"FORCE_TORCHRUN=1 llamafactory-cli train {examples}/train_full/qwen3_full_sft.yaml "
        f"deepspeed={examples}/deepspeed/ds_z3_config.json model_name_or_path={inputs}/model "
        f"dataset_dir={inputs}/data dataset=passages template=default max_steps={steps} "
        "preprocessing_num_workers=1 dataloader_num_workers=0 use_cpu=true"
    )


def swift(_: Path, inputs: Path, steps: int) -> str:
    """The options are those of examples/train/multi-node/swift."""
    return (
        f"swift sft --model {inputs}/model --model_type llama --template default --tuner_type full "
        f"--dataset {inputs}/data/alpaca.json --torch_dtype bfloat16 --learning_rate 1e-5 "
        "--per_device_train_batch_size 1 --gradient_accumulation_steps 4 --warmup_ratio 0.05 "
        f"--deepspeed zero2 --max_steps {steps} --dataloader_num_workers 0 --use_cpu true "
        "--output_dir out --report_to none"
    )


def trl(home: Path, inputs: Path, steps: int) -> str:
    config = home.parent / "llamafactory/source/examples/deepspeed/ds_z3_config.json"
    return (
        f"trl sft {TORCHRUN} --model_name_or_path {inputs}/model --dataset_name {inputs}/data/text "
        f"--deepspeed {config} --max_steps {steps} --per_device_train_batch_size 2 "
        "--use_cpu true --bf16 true --output_dir out --report_to none"
    )


TRAINERS: dict[str, Callable[[Path, Path, int], str]] = {
    "llamafactory": llamafactory,
    "ms-swift": swift,
    "trl": trl,
}


class Result(NamedTuple):
    seconds: float  # of the whole command
    training_s: float
    sent: int  # by the first host
    loss: float  # the mean over the training


def measure(args: argparse.Namespace, name: str, mbit: float, steps: int, setting: str) -> Result:
    """Runs a trainer. The same command continues an interrupted measurement."""
    directory = args.output / f"{name}-{setting}-{mbit:g}-{steps}"
    if (stored := directory / "result.json").exists():
        return Result(*json.loads(stored.read_text()))
    directory.mkdir(exist_ok=True)
    home = args.environments / name
    training = TRAINERS[name](home, args.output / "inputs", steps)
    start = f"cd {directory}; export PATH={home}/bin:$PATH {VARIABLES} NODE_RANK={{}}; "
    first, second = (start.format(node) + f"LOCKSTEP={setting} {training}" for node in range(2))
    first += " && grep eth0: /proc/net/dev"
    both = f"on n2 {shlex.quote(second)} & on n1 {shlex.quote(first)} && wait $!"
    began = time.monotonic()
    with (directory / "log").open("w") as file:
        command = [SLOW_LINK, "--mbit", f"{mbit:g}", "--", "bash", "-c", both]
        done = subprocess.run(command, cwd=directory, stdout=file, stderr=file, check=False)
    seconds, log = time.monotonic() - began, (directory / "log").read_text()
    if done.returncode != 0:
        sys.exit(f"a launch has failed; see {directory}/log")
    training_s, loss = (
        float(re.findall(rf"'{key}': '?([\d.]+)", log)[0])
        for key in ("train_runtime", "train_loss")
    )
    result = Result(seconds, training_s, int(log.rpartition("eth0:")[2].split()[8]), loss)
    stored.write_text(json.dumps(result))
    return result


def link_mbit(args: argparse.Namespace, name: str) -> int:
    """Returns the rate at which a step's bytes take R times as long as a step without a limit."""
    short, long = (measure(args, name, 0, steps, "off") for steps in SHORT_RUNS)
    step_rate = 8e-6 * (long.sent - short.sent) / (long.training_s - short.training_s)
    return int(round(step_rate / args.ratio))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("environments", type=lambda text: Path(text).resolve())
    parser.add_argument("text", help="a text file of about 1 MB")
    parser.add_argument("--trainers", default=",".join(TRAINERS))
    parser.add_argument("--ratio", type=float, default=6, help="R")
    parser.add_argument("--steps", type=int, default=100)
    parser.add_argument("--output", type=lambda text: Path(text).resolve(), default="runs/trainers")
    args = parser.parse_args()
    if not (inputs := args.output / "inputs").exists():
        subprocess.run([sys.executable, HERE / "tiny_chat_model.py", args.text, inputs], check=True)
    print("| Trainer | Mbit/s | Time (s): off | auto | Speed-up | Bytes (%) | Loss: off | auto |")
    for name in args.trainers.split(","):
        mbit = link_mbit(args, name)
        plain, auto = (measure(args, name, mbit, args.steps, each) for each in ("off", "auto"))
        print(
            f"| {name} | {mbit} | {plain.seconds:.0f} | {auto.seconds:.0f} | "
            f"{plain.seconds / auto.seconds:.2f} | {100 * auto.sent / plain.sent:.1f} | "
            f"{plain.loss:.3f} | {auto.loss:.3f} |",
            flush=True,
        )


if __name__ == "__main__":
    main()
