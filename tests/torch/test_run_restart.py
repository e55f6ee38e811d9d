"""`lockstep run --on-restart`: which checkpoint is chosen, and when the arguments are added."""

import io
import json
import os
import pickle
import runpy

import pytest
import torch
from conftest import ROOT
from scripted import DDP_SCRIPT

# Importing the package here would pass it on to the fork server.
newest_checkpoint = runpy.run_path(ROOT / "python/lockstep/_run/restart/checkpoints.py")["newest_checkpoint"]


def saved(value):
    torch.save(value, buffer := io.BytesIO())
    return buffer.getvalue()


WEIGHTS = saved({"weight": torch.ones(4)})
FULL = saved({"weight": torch.ones(4), "optimizer": {"state": {}, "param_groups": []}})
HEADER = json.dumps({"weight": {"dtype": "F32", "shape": [4], "data_offsets": [0, 16]}}).encode()
SAFE = len(HEADER).to_bytes(8, "little") + HEADER + bytes(16)
TRAINER = {"model.safetensors": SAFE, "training_args.bin": WEIGHTS, "optimizer.pt": FULL, "trainer_state.json": b"{}"}
ACCELERATE = {"model.safetensors": SAFE, "optimizer.bin": FULL, "random_states_0.pkl": WEIGHTS}
SHARDED = {"__0_0.distcp": b"shard", ".metadata": pickle.dumps({})}
OWN = {"model.pt": WEIGHTS, "optimizer.pt": FULL}


def inside(directory, files, count=None):
    return {f"{directory}/{name}": data for name, data in list(files.items())[:count]}


# The files from oldest to newest, and the checkpoint to resume from.
LAYOUTS = {
    "only_logs": ({"train.log": b"x", "args.json": b"{}", "epoch_log.txt": b"1", "wandb/last.pt": FULL}, None),
    "status_of_a_run": ({"ckpt-1/status.json": b"{}"}, None),
    "by_age": ({"epoch-9.pt": FULL, "epoch-10.pt": FULL, "summary.csv": b"1"}, "epoch-10.pt"),
    "truncated": ({"1.pt": FULL, "2.pt": FULL[:-30], "3.pt": b"", "4.pt.tmp": FULL}, "1.pt"),
    "truncated_safetensors": ({"1.safetensors": SAFE, "2.safetensors": SAFE[:-1]}, "1.safetensors"),
    "truncated_pickle": ({"1.pkl": pickle.dumps([1]), "2.pkl": pickle.dumps([1])[:-1]}, "1.pkl"),
    "json": ({"state-1.json": b"{}", "state-2.json": b"{"}, "state-1.json"),
    "exported_weights": ({"checkpoint.pth": FULL, "model.pth": WEIGHTS}, "checkpoint.pth"),
    "best": ({"last.pt": WEIGHTS, "best.pt": WEIGHTS, "state.json": b"{}"}, "last.pt"),
    "separate_optimizer": (OWN, "model.pt"),
    "directory_per_launch": ({"a/last.ckpt": FULL, "b/last.ckpt": FULL, "c/x.log": b"x"}, "b/last.ckpt"),
    "trainer": ({**inside("checkpoint-4", TRAINER), **inside("checkpoint-8", TRAINER, 3), **TRAINER}, "checkpoint-4"),
    "accelerate": ({**inside("saved", ACCELERATE), **inside("step_8", ACCELERATE, 2)}, "saved"),
    "sharded": ({**inside("4", SHARDED), **inside("8", SHARDED, 1)}, "4"),
    "own_directories": ({**inside("step-4", OWN), **inside("step-8", OWN), **inside("step-9", OWN, 1)}, "step-8"),
}


@pytest.mark.parametrize("layout", LAYOUTS)
def test_the_newest_complete_checkpoint_is_chosen(tmp_path, layout):
    files, expected = LAYOUTS[layout]
    for age, (name, data) in enumerate(files.items(), 1):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes(data)
        os.utime(tmp_path / name, (age, age))
    assert newest_checkpoint(tmp_path) == (expected and tmp_path / expected)


def test_arguments_are_added_only_if_there_is_a_checkpoint(scripts):
    scripts.write(
        DDP_SCRIPT,
        """
        torch.save(sys.argv[1:], f"arguments.{rank}")
        os.makedirs("my out", exist_ok=True)
        torch.save(optimizer.state_dict(), f"my out/last.pt{'.tmp' * rank}")
        """,
    )
    command = ["--checkpoints", "my out", "--on-restart", """--resume {checkpoint} "p='{checkpoint}'" ${x}"""]
    assert "no complete checkpoint" in scripts.run(*command, "train.py", "first", ranks=2)
    assert scripts.saved("arguments", 2) == [["first"]] * 2
    scripts.run(*command, "train.py", "first", ranks=2)
    path = str(scripts.path / "my out/last.pt")
    assert scripts.saved("arguments", 2) == [["first", "--resume", path, f"p='{path}'", "${x}"]] * 2


def test_a_path_for_hydra_is_quoted(scripts):
    scripts.write("# import hydra\nimport sys; print(sys.argv[1])")
    (scripts.path / "epoch=1.ckpt").write_bytes(FULL)
    log = scripts.run("--checkpoints", ".", "--on-restart", "ckpt_path={checkpoint}")
    assert f"\nckpt_path='{scripts.path}/epoch=1.ckpt'\n" in log


# train() asks for a stop in its last step, and calls save() after step 3.
STOPPED_SCRIPT = """
import glob, os, signal, sys, time, torch, lockstep
os.makedirs("out", exist_ok=True)
start = len(glob.glob("started*"))
open(f"started{start}", "w").close()
def build(seed=None):
    global model, optimizer
    torch.seed() if seed is None else torch.manual_seed(seed)
    model = torch.nn.Sequential(torch.nn.Linear(16, 16), torch.nn.LayerNorm(16), torch.nn.Linear(16, 16))
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
def load(path):
    if os.path.exists(path):
        model.load_state_dict(torch.load(path))
def train(path, save=lambda path: torch.save(model.state_dict(), path), steps=5, end=signal.SIGTERM):
    for step in range(1, steps + 1):
        optimizer.zero_grad(); model(torch.randn(4, 16)).square().mean().backward(); optimizer.step()
        if step == 3 and path:
            os.makedirs(os.path.dirname(path), exist_ok=True)
            save(path)
        time.sleep(0.02)
    if end:
        os.kill(os.getpid(), end)
        assert lockstep.should_stop()
"""
REPEATING = {
    "seeded": "build(0); train('out/last.pt')",
    "seeded_with_new_names": "build(0); train(f'out/model_{start}.pt')",
    "unseeded": "build(); train('out/last.pt')",
    "watched": "build(); open('run/metrics.jsonl').read(); open('run/outcome.json').read(); train('out/last.pt')",
    "directory_per_launch": "build(); train(f'out/2026-01-01/10-00-0{start}/epoch={start}.ckpt')",
    "pretrained": "build(0); torch.seed(); model[2].reset_parameters(); train('out/last.pt')",
}
PROGRESSING = {
    "seeded": "build(0); load('out/last.pt'); train('out/last.pt')",
    "unseeded": "build(); load('out/last.pt'); train('out/last.pt')",
    "from_elsewhere": "build(); load('.kept/a'); train('out/a.pt'); os.system('mkdir -p .kept; cp out/a.pt .kept/a')",
    "first_start_too_short": "build(0); train('out/last.pt' if start else 'out/predictions.pt')",
    "trial_first": "build(0); train('', end=0); old = optimizer; build(0); load('out/a.pt'); train('out/a.pt')",
    "one_model_per_start": "build(); train(f'out/fold{start}/last.pt')",
    "models_with_one_name": "build(); start and open('out/n').read(); train('out/a.pt'); open('out/n', 'w').write('1')",
    "same_weights_other_data": "build(0); torch.manual_seed(start); train(f'out/fold{start}.pt')",
}


def start(scripts, status=75):
    """Returns why the job should end, if it should."""
    scripts.run("--checkpoints", "out", status=status)
    verdict = scripts.path / "run/.repeated"
    return verdict.read_text() if verdict.exists() else ""


@pytest.mark.parametrize("script", REPEATING)
def test_a_start_that_repeats_the_previous_one_is_reported(scripts, script):
    scripts.write(STOPPED_SCRIPT, "# add_argument('--resume')", REPEATING[script])
    assert not start(scripts)
    assert scripts.read("summary.json")["suggested_on_restart"] == "--resume {checkpoint}"
    verdict = start(scripts)
    assert "repeated the steps" in verdict and "add --on-restart '--resume {checkpoint}'" in verdict
    assert verdict in scripts.log


@pytest.mark.parametrize("script", PROGRESSING)
def test_a_start_that_makes_progress_is_not_reported(scripts, script):
    scripts.write(STOPPED_SCRIPT, PROGRESSING[script])
    assert not start(scripts) and not start(scripts)


def test_crashing_starts_that_repeat_each_other_are_reported_in_the_fourth(scripts):
    scripts.write(STOPPED_SCRIPT, "build(0); train('out/last.pt', end=0); sys.exit(9)")
    assert [bool(start(scripts, status=9)) for _ in range(4)] == [False, False, False, True]


LOSSES = {
    "never": ("train('')", "5 steps are lost, because the script saved no checkpoint in this launch"),
    "earlier": ("train('out/last.pt')", "2 steps are lost, because the script saved no checkpoint when it was stopped"),
    "numpy": ("import numpy; train('out/last.npy', lambda path: numpy.save(path, 1))", "2 steps are lost"),
    "interrupted": ("train('out/last.pt', end=signal.SIGINT)", "2 steps are lost"),
    "at_the_stop": ("train(''); torch.save(model, '.elsewhere.pt')", None),
    "numpy_at_the_stop": ("import numpy; train(''); numpy.save('out/last.npy', 1)", None),
}


def test_advice_ignores_a_framework_that_is_only_imported(scripts):
    scripts.write(STOPPED_SCRIPT, "sys.modules['lightning.pytorch'] = sys; build(0); train('')")
    assert "lockstep.should_stop()" in scripts.run(status=75)


@pytest.mark.parametrize("saves", LOSSES)
def test_a_stop_reports_the_lost_steps(scripts, saves):
    script, warning = LOSSES[saves]
    scripts.write(STOPPED_SCRIPT, "build(0)", script)
    scripts.run(status=75)
    assert [warning in line for line in scripts.warnings()] == ([True] if warning else [])
