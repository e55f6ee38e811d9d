"""`lockstep bench training` on one simulated GPU, and on several."""

import json

import pytest
from conftest import HUNG_S


@pytest.mark.parametrize("gpus, nodes", [(1, 2), (2, 1)], ids=["shared", "own"])
def test_ranks_use_the_gpus_and_lossless_keeps_the_bits(lockstep, tmp_path, gpus, nodes):
    options = f"--rows=fsdp2:lossless --model=small --warmup=10 --steps=2 --timeout={HUNG_S}"
    env = {"SIMULATED_GPU_DEVICES": str(gpus)}
    said = lockstep("bench", "training", *options.split(), "--json=out.json", env=env)
    report = json.loads((tmp_path / "out.json").read_text())
    plain, lossless = report["rows"]
    assert "simulated GPU" in said and report["nodes"] == nodes
    assert lossless["has_torchrun_bits"] and lossless["peak_gpu_bytes"] > 0
    assert lossless["sends_weight_changes"] == (nodes > 1)
    # The simulated NCCL does not use TCP, so the sockets would miss its bytes.
    assert (plain["bytes_counted_by"], lossless["bytes_counted_by"]) == (None, "ledger")
