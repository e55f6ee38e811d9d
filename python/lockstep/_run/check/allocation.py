"""The Slurm job that a script sees under `lockstep check`.

A requeued job keeps its ID, and scripts and frameworks name their directories after it.
"""

from __future__ import annotations

import os
import shutil
import socket
from pathlib import Path

JOB_ID = str(2**26 - 1)  # exceeds Slurm's largest MaxJobId, so no real job has this ID
SCONTROL = '#!/bin/sh\ncase "$1 $2" in "show host"*) echo "$SLURMD_NODENAME" ;; *) exit 1 ;; esac\n'


def job_variables(name: str, rank: int) -> dict[str, str]:
    """Returns the environment variables that srun gives to a rank of a one-node job called `name`.

    WORLD_SIZE must already be set.
    """
    ranks, host = os.environ["WORLD_SIZE"], socket.gethostname()
    names_by_value = (
        (JOB_ID, "JOB_ID JOBID"),
        (name, "JOB_NAME"),
        (os.getcwd(), "SUBMIT_DIR"),
        (host, "JOB_NODELIST NODELIST STEP_NODELIST"),
        ("1", "JOB_NUM_NODES NNODES"),
        ("0", "NODEID"),
        (ranks, "NTASKS NPROCS NTASKS_PER_NODE TASKS_PER_NODE"),
        (str(rank), "PROCID LOCALID"),
    )
    variables = {"SLURMD_NODENAME": host}
    for value, names in names_by_value:
        variables.update({f"SLURM_{each}": value for each in names.split()})
    return variables


def path_with_scontrol(directory: Path) -> str:
    """Returns a value for PATH that has `scontrol`, because scripts often call
    `scontrol show hostnames`.

    If Slurm is not installed, this creates `directory` with a stand-in for that command.
    """
    path = os.environ.get("PATH", os.defpath)
    if shutil.which("scontrol"):
        return path
    directory.mkdir()
    (directory / "scontrol").write_text(SCONTROL)
    (directory / "scontrol").chmod(0o700)
    return f"{path}{os.pathsep}{directory}"
