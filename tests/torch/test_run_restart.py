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
newest_checkpoint = runpy.run_path(ROOT / "python/lockstep/_run/checkpoints.py")["newest_checkpoint"]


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
