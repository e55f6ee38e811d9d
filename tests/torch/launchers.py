"""The usual command of each launcher, and the check of the variable LOCKSTEP under it."""

import os
import re
import shutil
import socket
import sys

import pytest
import torch
from conftest import PREFIX, launch
from scripted import SCRIPTS

DEEPSPEED = os.environ.get("LOCKSTEP_DEEPSPEED")  # see .ci/install-deepspeed
ACCELERATE = {
    "accelerate-ddp": "distributed_type: MULTI_GPU",
    "accelerate-fsdp": "distributed_type: FSDP\nfsdp_config: {fsdp_version: 2}",
    "accelerate-deepspeed": "distributed_type: DEEPSPEED\ndeepspeed_config: {zero_stage: 3}",
}


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as free:
        return free.getsockname()[1]


def command_of(launcher, directory):
    """Returns the command, up to the style that launched.py gets."""
    python, script = sys.executable, shutil.copy(SCRIPTS / "launched.py", directory)
    if launcher in ACCELERATE:
        config = f"compute_environment: LOCAL_MACHINE\nnum_processes: 2\n{ACCELERATE[launcher]}\n"
        (directory / "config.yaml").write_text(config)
        options = "--config_file=config.yaml", f"--main_process_port={free_port()}"
        return [python, "-m", "accelerate.commands.launch", *options, script, "with_accelerate"]
    if launcher == "deepspeed":
        (directory / "hosts").write_text("localhost slots=2\n")
        options = "--hostfile=hosts", "--no_ssh_check", "--master_addr=127.0.0.1"
        runner = python, "-m", "deepspeed.launcher.runner", f"--master_port={free_port()}"
        return [*runner, *options, script, "with_deepspeed"]
    torchrun = python, "-m", "torch.distributed.run", "--standalone", "--nproc-per-node=2"
    return {
        "torchrun": [*torchrun, script, "plain"],
        "lightning": [python, script, "with_lightning"],
        "spawn": [python, script, "spawn"],
        "srun": ["srun", "--ntasks=2", "--overcommit", python, script, "slurm"],
        "ray": [python, script, "with_ray"],
    }[launcher]


def check_launcher(scripts, launcher, device):
    """Asserts that a compressor saves bytes, and that lossless gathers keep the results."""
    if "deepspeed" in launcher and not DEEPSPEED:
        pytest.skip("set LOCKSTEP_DEEPSPEED to a directory that has DeepSpeed")
    paths = [PREFIX / "share/lockstep/python", os.environ.get("PYTHONPATH")]
    paths.append(DEEPSPEED if "deepspeed" in launcher else None)
    env = {"PYTHONPATH": os.pathsep.join(map(str, filter(None, paths))), "DS_ACCELERATOR": device}
    env.update(RAY_USAGE_STATS_ENABLED="0", RAY_DEDUP_LOGS="0")

    def share_with(settings, name):
        command = [*command_of(launcher, scripts.path), device, name]
        log = launch(command, scripts.path, env={**env, "LOCKSTEP": settings})
        found = re.search(r"lockstep: this run has sent .*\(([\d.]+) %\)", log)
        return float(found[1]) if found else 100

    assert share_with("off", "plain") == 100
    assert share_with("int8", "rounded") < 90
    # Ray's workers, which are all on one node, have no link on which to save.
    assert share_with("collectives.lossless=true", "lossless") < 100 or launcher == "ray"
    plain, rounded, lossless = (scripts.saved(each, 2) for each in ("plain", "rounded", "lossless"))
    assert all(map(torch.equal, plain, lossless)) and not any(map(torch.equal, plain, rounded))
    torch.testing.assert_close(rounded, plain, atol=0.01, rtol=0)
