"""The variable LOCKSTEP before the usual command of each launcher, on the simulated GPU."""

import pytest
from launchers import ACCELERATE, check_launcher


@pytest.mark.parametrize("launcher", ["torchrun", *ACCELERATE, "deepspeed", "lightning", "spawn"])
def test_variable_compresses_and_lossless_keeps_the_results(scripts, launcher):
    check_launcher(scripts, launcher, "cuda")
