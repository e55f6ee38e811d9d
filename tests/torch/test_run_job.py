"""The Slurm job of a script, with real ranks and stand-ins for srun and scontrol."""

import os

import pytest
from conftest import PROGRAM, launch

COMMANDS = dict(
    srun='while [[ $1 == -* ]]; do shift; done; exec "$@"',
    scontrol="""case "$1 $2" in
      "show job") echo JobState=RUNNING ;;
      "show host"*) echo n1 ;;
      requeue*) kill -TERM "$JOB_PROCESS" ;;
    esac""",
    sleep="exec /bin/sleep 0.05",
)
# Each launch resumes, and reaches its time limit after a few steps.
SCRIPT = """
import json, os, signal, sys, torch
model = torch.nn.Linear(8, 8)
optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
if "--resume" in sys.argv:
    model.load_state_dict(torch.load(sys.argv[-1])["model"])

def train(steps):
    for _ in range(steps):
        optimizer.zero_grad()
        model(torch.randn(2, 8)).square().mean().backward()
        optimizer.step()

def save(path):
    os.makedirs(os.path.dirname(path), exist_ok=True)
    torch.save(dict(model=model.state_dict(), optimizer=optimizer.state_dict()), path)

def reach_time_limit():
    os.kill(os.getpid(), signal.SIGUSR1)
    while True:
        train(1)

start = int(os.environ["SLURM_RESTART_COUNT"])
train(3)
"""


class Job:
    def __init__(self, scripts):
        self.scripts, self.path, self.starts = scripts, scripts.path, 0
        commands = self.path / "bin"
        commands.mkdir()
        for name, text in dict(COMMANDS, python3=f'exec "{scripts.python}" "$@"').items():
            (commands / name).write_text(f"#!/bin/bash\n{text}\n")
            (commands / name).chmod(0o700)
        (commands / "lockstep").symlink_to(PROGRAM)
        self.env = dict(PATH=f"{commands}:{os.environ['PATH']}", XDG_STATE_HOME=str(self.path))

    def generate(self, ending):
        self.scripts.write(SCRIPT, ending)
        options = [
            "--checkpoints",
            "out",
            "--on-restart",
            "--resume {checkpoint}",
            "--launcher",
            "srun",
        ]
        launch(
            [PROGRAM, "slurm", *options, "-o", "job.sh", "--", "train.py"], self.path, env=self.env
        )

    def start(self, status):
        slurm = dict(
            SLURM_JOB_ID="7",
            SLURM_JOB_NODELIST="n1",
            SLURM_JOB_NUM_NODES="1",
            SLURM_NTASKS_PER_NODE="1",
        )
        slurm["SLURM_RESTART_COUNT"] = str(self.starts)
        self.starts += 1
        command = ["bash", "-c", "JOB_PROCESS=$$ exec bash job.sh"]
        return launch(command, self.path, status=status, env={**self.env, **slurm})


@pytest.fixture
def job(scripts):
    return Job(scripts)


def test_a_number_in_a_directory_name_does_not_hide_progress(job):
    job.generate("save('out/lr_step30/last.pt'); reach_time_limit()")
    for _ in range(4):
        log = job.start(status=75)
    assert "restart 3: runs/train-7 from lr_step30/last.pt" in log


def test_a_json_log_is_no_progress(job):
    job.generate("""
        if start == 0:
            save("out/epoch_1.pth")
        os.makedirs(logs := f"out/20250101_00000{start}/vis_data")
        with open(f"{logs}/scalars.json", "w") as file:
            json.dump(dict(start=start), file)
        reach_time_limit()
    """)
    for status in 75, 75, 75, 78:
        log = job.start(status)
    assert (
        "latest checkpoint: epoch_1.pth" in log and "no new checkpoint after three launches" in log
    )


def test_doubt_about_the_checkpoint_ends_the_job(job):
    job.generate("")
    (job.path / "out").mkdir()
    (job.path / "out/last.pt").write_bytes(b"PK\3\4 truncated")
    assert "relaunch" not in job.start(status=6)
