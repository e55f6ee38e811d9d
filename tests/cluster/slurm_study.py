#!/usr/bin/env python3
"""slurm_study.py LOCKSTEP: one `lockstep scale --submit` ends in the report, on the Slurm of
slurm.sh.

tests/cluster/slurm.sh --nodes 2 -- tests/cluster/slurm_study.py build/release/lockstep
"""

import importlib.util
import json
import re
import sys
from concurrent.futures import ThreadPoolExecutor

from slurm_rows import HOME, prepare, until, user

STUDY = "--nodes 1,2 --repeat 1 --steps 30 --submit"


def check_report(folder: str, ranks_per_node: int) -> None:
    points = json.loads((HOME / folder / "scaling.json").read_text())["points"]
    sizes = [
        (point["nodes"], point["ranks"], len(point["hosts"]), len(point["launches"]))
        for point in points
    ]
    assert sizes == [(1, ranks_per_node, 1, 1), (2, 2 * ranks_per_node, 2, 1)], sizes
    assert all(point["flops_per_sample"] > 0 for point in points), points
    for name in ("report.html", "scaling.md", "scaling.tex", "scaling.csv", "speedup.svg"):
        assert (
            "Nodes are emulated: 2 hosts ran on 1 machine" in (HOME / folder / name).read_text()
        ), name


def built_in() -> None:
    """The second job is cancelled in the queue; the same command then submits only that one."""
    command = (
        f"./lockstep scale q.yaml {STUDY} --ranks-per-node 2 --launcher srun --set "
        "batch.microbatch=8 --setup 'touch set-up'"
    )
    said = user(f"{command} --time 6 --hold")
    assert "at most 0.300 node-hours" in said, said
    first, second = re.findall(r"submitted job (\d+)", said)
    assert "submitted job" not in user(command)
    # The config can be moved away, because the job has its own copy.
    user(f"scancel {second} && mv q.yaml kept.yaml && scontrol release {first}")
    until("the first job", lambda: not user("squeue --noheader --me"), 300)
    assert "Not measured: 4 ranks" in (HOME / "runs/q-scaling/scaling.md").read_text()
    said = user(f"mv kept.yaml q.yaml && {command} --wait")
    assert re.findall(r"submitted job \d+ on (\d+)", said) == ["2"], said
    assert (HOME / "set-up").exists()
    check_report("runs/q-scaling", 2)
    print(said)


def pytorch() -> None:
    """Submitted by root, whose Python and build tree may be private."""
    if importlib.util.find_spec("torch") is None:
        print("SKIPPED: python3 has no PyTorch")
        return
    settings = "--set model.torch.args.pause_s=0 --set model.torch.workers=0"
    print(
        user(
            f"torch/lockstep scale torch/q.yaml {STUDY} {settings} --launcher mpirun --output "
            "torch-study --wait",
            root=True,
        )
    )
    check_report("torch-study", 1)


if __name__ == "__main__":
    prepare(sys.argv[1])
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda check: check(), (built_in, pytorch)))
