"""The variable LOCKSTEP before the usual command of each launcher."""

import os

import pytest
import torch
from launchers import check_launcher

pytestmark = pytest.mark.skipif(torch.__version__ < "2.9", reason="cannot trace gradients")


# Accelerate shards only on GPUs; see gpu/test_gpu_launchers.py.
@pytest.mark.parametrize(
    "launcher", ["torchrun", "accelerate-ddp", "deepspeed", "lightning", "spawn", "srun", "ray"]
)
def test_variable_compresses_and_lossless_keeps_the_results(scripts, launcher):
    if launcher == "srun" and "SLURM_CONF" not in os.environ:
        pytest.skip("run it under tests/cluster/slurm.sh")
    if launcher == "ray":
        pytest.importorskip("ray.train")
    check_launcher(scripts, launcher, "cpu")
