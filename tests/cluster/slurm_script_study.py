#!/usr/bin/env python3
"""slurm_script_study.py LOCKSTEP: one command ends in the scaling report of a DDP script, on the
Slurm of slurm.sh.

tests/cluster/slurm.sh --nodes 2 -- tests/cluster/slurm_script_study.py build/release/lockstep
"""

import importlib.util
import json
import shlex
import shutil
import sys
from pathlib import Path

from slurm_rows import HOME, user

if importlib.util.find_spec("torch") is None:
    print("SKIPPED: python3 has no PyTorch")
    sys.exit(77)
shutil.copy(Path(__file__).parents[1] / "torch/scaled_script.py", HOME / "train.py")
command = (
    f"{shlex.quote(str(Path(sys.argv[1]).resolve()))} scale --nodes 1,2 --repeat 1 --steps 30 "
    "--set batch.global=12 --set run.deadline_s=200 --submit --wait -- train.py --batch-size "
    "{batch} --out {run_dir} --record 'all launches'"
)
print(user(command, root=True))  # root's Python and build tree may be private
assert (HOME / "all launches").read_text() == "1 12 1\n2 6 1\n"
study = HOME / "runs/train-scaling"
points = json.loads((study / "scaling.json").read_text())["points"]
assert [(point["nodes"], len(point["hosts"]), len(point["launches"])) for point in points] == [
    (1, 1, 1),
    (2, 2, 1),
]
for name in "report.html", "scaling.md", "scaling.tex", "scaling.csv", "speedup.svg":
    text = (study / name).read_text()
    assert "Nodes are emulated: 2 hosts ran on 1 machine" in text and "invalid" not in text, name
assert "submitted job" not in user(command, root=True)

# The job of a choice leaves the user's files alone.
(HOME / "all launches").unlink()
command = (
    f"{shlex.quote(str(Path(sys.argv[1]).resolve()))} scale --choose --nodes 2 --repeat 1 "
    "--steps 30 --set train.until.loss=100 --sweep compress.name=int8 --submit --wait -- train.py "
    "--steps 40 --record 'all launches'"
)
said = user(command, root=True)
print(said)
assert any(each in said for each in ("\nUse --set", "\nNone helps", "\nUndecided: compress"))
assert not (HOME / "all launches").exists()
assert "submitted job" not in user(command, root=True)

# A study ends a script that would run for hours, once its mean loss has reached the target.
command = (
    f"{shlex.quote(str(Path(sys.argv[1]).resolve()))} scale --nodes 2 --repeat 1 --steps 30 "
    "--set train.until.loss=0.01 --output runs/target --submit --wait -- train.py --steps 9000000"
)
said = user(command, root=True)
print(said)
assert "The target (loss 0.01) was reached with 2 ranks on 2 nodes" in said
