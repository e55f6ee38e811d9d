"""After `kill -9` of a rank, a survivor saves under compression and relaxed rules, and the run
resumes from there."""

import json
import re
import subprocess

import pytest
from conftest import PROGRAM, launch
from harness import overrides

KILL = """
    import signal

    def loss(model, batch, task=None):
        if task and task.step >= 2:
            open(f"started-{RANK}", "w").close()
        started = all(os.path.exists(f"started-{rank}") for rank in range(3))
        if task and task.step >= 7 and started and os.path.exists(f"kill-{RANK}"):
            os.kill(os.getpid(), signal.SIGKILL)
        return F.cross_entropy(model(batch[0]), batch[1])
"""
KILL_IN_STEP_7 = """
    import signal, time

    def loss(model, batch, task=None):
        if task and task.step == 7:
            open(f"arrived-{RANK}", "w").close()
            while os.path.exists(f"kill-{RANK}"):
                if all(os.path.exists(f"arrived-{rank}") for rank in range(3)):
                    os.kill(os.getpid(), signal.SIGKILL)
                time.sleep(0.01)
        return F.cross_entropy(model(batch[0]), batch[1])
"""
OWN_OPTIMIZER = """
    def optimizer(model, task):
        made = torch.optim.AdamW(model.parameters(), 0.01)
        return made, torch.optim.lr_scheduler.StepLR(made, 1000)
"""
COMPRESS = "compress={{name: {}, min_elements: 16, exact_steps: 2}}"
FOREVER = 1_000_000


def kill(project, victim, *settings):
    """Trains on three ranks until `victim` kills itself, and returns the log."""
    version = subprocess.run(
        ["mpirun", "--version"], capture_output=True, text=True, check=True
    ).stdout
    if "HYDRA" in version:
        recovery = ["-disable-auto-cleanup"]
    else:
        recovery = (
            ["--enable-recovery"]
            if re.search(r"\) [1-4]\.", version)
            else ["--runtime-options", "recoverable"]
        )
    command = [
        PROGRAM,
        "train",
        "net.yaml",
        "--run-dir",
        "run",
        *overrides([f"train.steps={FOREVER}", *settings]),
    ]
    (project.path / f"kill-{victim}").touch()
    # With these options, the launcher's exit code means nothing.
    log = launch(
        [
            "sh",
            "-c",
            '"$@"; true',
            "sh",
            "mpirun",
            "--bind-to",
            "none",
            "-n",
            3,
            *recovery,
            *command,
        ],
        project.path,
    )
    (project.path / f"kill-{victim}").unlink()
    return log


def survive(project, victim, *settings):
    """Returns the step that a survivor saved."""
    log = kill(project, victim, *settings)
    saved = re.search(r"rank (\d) saved step (\d+) alone", log)
    assert saved and int(saved[1]) != victim, log
    outcome = json.loads((project.path / "run/outcome.json").read_text())
    assert (outcome["exit_code"], outcome["checkpoint"]) == (4, f"checkpoints/step-{saved[2]}"), log
    return int(saved[2])


@pytest.mark.parametrize(
    ("victim", "own_optimizer", "settings", "steps"),
    [
        (0, False, [COMPRESS.format("powersgd")], range(6, 8)),
        (
            1,
            True,
            [COMPRESS.format("int8"), "sync={name: diloco, period: 3, diloco: {momentum: 0.3}}"],
            range(3, 9),
        ),
        (
            0,
            True,
            ["sync={name: hybrid, hybrid: {asynchronous: true, sizes: [2, 1], staleness: 1}}"],
            range(3, 20),
        ),
        # Local steps send nothing, yet the survivors stop long before the end of the period.
        (2, False, [f"sync={{name: local_sgd, period: {FOREVER}}}"], range(1, FOREVER // 2)),
    ],
    ids=["powersgd", "diloco", "asynchronous", "long_period"],
)
def test_survivor_saves_and_the_run_resumes(project, victim, own_optimizer, settings, steps):
    project.write(KILL, OWN_OPTIMIZER if own_optimizer else "")
    if own_optimizer:
        project.unset("optimizer", "rate")
    saved = survive(project, victim, *settings)
    assert saved in steps
    summary = project.resume(f"train.steps={saved + 20}", ranks=3 if victim == 1 else 2)
    assert f"saved step {saved} alone" in project.log and f"{saved} to {saved + 20}" in project.log
    assert summary["eval"]["accuracy"] > 0.65


@pytest.mark.parametrize(
    ("settings", "saved_step"),
    [
        (["sync={name: local_sgd, period: 5}"], 5),
        (["sync={name: slowmo, period: 5}", "checkpoint={every_steps: 6, background: false}"], 6),
    ],
    ids=["local_sgd", "newer_checkpoint"],
)
def test_local_steps_are_repeated_so_the_run_equals_an_undisturbed_one(
    project, settings, saved_step
):
    project.write(KILL_IN_STEP_7)
    settings = [*settings, "train.ema=0.9"]
    log = kill(project, 1, *settings)
    assert re.search(rf"checkpoints/step-{saved_step}, \d step\(s\) behind", log), log
    resumed = project.resume("train.steps=20", *settings, ranks=3)
    undisturbed = project.train("train.steps=20", *settings, ranks=3, run="undisturbed")
    assert resumed["parameter_hash"] == undisturbed["parameter_hash"]
