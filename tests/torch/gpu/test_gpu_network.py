"""The warning about NCCL's network, on two mock nodes with InfiniBand."""

import sys

import pytest
from conftest import PROGRAM, launch
from test_run_sites import with_mounts, write_files

SCRIPT = """
import os, sys, torch, torch.distributed as dist, simulated_gpu as gpu
exec(sys.argv[1])
torch.cuda.set_device(int(os.environ["RANK"]))
dist.init_process_group("nccl")
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(2, 2).cuda())
optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
for _ in range(3):
    model(torch.ones(2, device="cuda")).sum().backward()
    optimizer.step()
os.system("env | grep ^NCCL_DEBUG")
"""
NAME_HOST = 'hostname n${OMPI_COMM_WORLD_RANK:-$PMI_RANK} && exec "$@"'


@pytest.mark.parametrize(
    "start, warns, own_lines",
    [
        ("", True, 0),
        ("gpu.configure(infiniband=1)", False, 0),
        ("os.environ.setdefault('NCCL_DEBUG', 'INFO')", True, 2),
    ],
    ids=["sockets", "infiniband", "own_log"],
)
def test_sockets_on_a_node_with_infiniband_are_reported_once(
    scripts, tmp_path, start, warns, own_lines
):
    port = "sys/class/infiniband/mlx5_0/ports/1"
    write_files(tmp_path, {f"{port}/state": "4: ACTIVE", f"{port}/link_layer": "InfiniBand"})
    (tmp_path / "sys/class/net").mkdir()
    scripts.write(SCRIPT)
    ranks = [
        "mpirun",
        "--bind-to",
        "none",
        "-n",
        2,
        "unshare",
        "--uts",
        "sh",
        "-c",
        NAME_HOST,
        "sh",
    ]
    command = [
        *with_mounts(tmp_path, "sys/class"),
        *ranks,
        PROGRAM,
        "run",
        "--python",
        sys.executable,
        "train.py",
        start,
    ]
    variables = {
        "MASTER_ADDR": "127.0.0.1",
        "OMPI_ALLOW_RUN_AS_ROOT": "1",
        "OMPI_ALLOW_RUN_AS_ROOT_CONFIRM": "1",
    }
    log = launch(command, tmp_path, env=variables)
    assert (
        log.count(
            "warning: NCCL uses TCP sockets between the nodes, although this node has InfiniBand"
        )
        == warns
    )
    assert log.count("NCCL INFO Using network") == log.count("NCCL_DEBUG=INFO\n") == own_lines
    assert "NCCL_DEBUG_FILE" not in log
