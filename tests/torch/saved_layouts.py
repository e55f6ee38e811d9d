"""The ways in which scripts lay out their checkpoints, as the files of one save in the order of
writing."""

import functools
import io
import json
import pickle
from typing import NamedTuple

import numpy
import torch


def serialised(value, **options):
    torch.save(value, buffer := io.BytesIO(), **options)
    return buffer.getvalue()


def array(values):
    numpy.save(buffer := io.BytesIO(), numpy.ones(values, "float32"))
    return buffer.getvalue()


class Contents(NamedTuple):
    """The bytes that a script saves after one step."""

    weights: bytes
    optimizer: bytes
    full: bytes
    old_format: bytes
    safetensors: bytes
    pickled: bytes


@functools.cache
def contents_at(step, adam, counts):
    """Returns the bytes that a script saves after this step, in each format.

    Only with `adam` does the optimizer's state have the step, and only with `counts` does the
    script store it too.
    """
    weights = {"fc.weight": torch.full((4, 4), float(step)), "fc.bias": torch.zeros(4)}
    moments = (
        {"step": torch.tensor(float(step)), "exp_avg": torch.ones(4)}
        if adam
        else {"momentum_buffer": None}
    )
    optimizer = {"state": {0: moments}, "param_groups": [{"lr": 0.1, "params": [0]}]}
    counter = {"step": step} if counts else {}
    full = {"model": weights, "optimizer": optimizer, **counter}
    header = json.dumps(
        {"fc.weight": {"dtype": "F32", "shape": [4, 5], "data_offsets": [0, 80]}}
    ).encode()
    return Contents(
        serialised(weights),
        serialised(optimizer),
        serialised(full),
        serialised(full, _use_new_zipfile_serialization=False),
        len(header).to_bytes(8, "little") + header + bytes([step % 251]) * 80,
        pickle.dumps({"model": {key: each.numpy() for key, each in weights.items()}, **counter}),
    )


class Layout(NamedTuple):
    """How a script stores one save. `path` is what it resumes from.

    Names are formatted with the step, the epoch and the launch.
    """

    path: str
    # `files` maps a name within `path` to a field of Contents or to literal bytes. The name ""
    # stands for `path` itself.
    files: dict
    pattern: str
    temporary: str = ""  # it is written under this name, and then renamed
    shows_a_cut: bool = True  # its files alone show whether a kill came between two of them


RNG = serialised({"cpu": torch.zeros(8, dtype=torch.uint8)})
TRAINER = {
    "config.json": b"{}",
    "model.safetensors": "safetensors",
    "training_args.bin": serialised({"lr": 1}),
    "optimizer.pt": "optimizer",
    "rng_state.pth": RNG,
    "trainer_state.json": b'{"epoch": 1.0}',
}
PAIR = {"model.pt": "weights", "optimizer.pt": "optimizer"}
LAYOUTS = {
    "in_place": Layout("last.pt", {"": "full"}, "last.pt"),
    "renamed": Layout(
        "checkpoint.pth.tar", {"": "full"}, "checkpoint.pth.tar", "checkpoint.pth.tar.tmp"
    ),
    "numbered": Layout("step_{step}.pt", {"": "full"}, "step_*.pt"),
    "own_name": Layout("resnet50-{step:06}.dat", {"": "full"}, "resnet50-*.dat"),
    "old_format": Layout("net_{epoch}.pth", {"": "old_format"}, "net_*.pth"),
    "pickle": Layout("state-{step}.pkl", {"": "pickled"}, "state-*.pkl"),
    "weights": Layout(
        "model_step{step}.safetensors", {"": "safetensors"}, "model_step*.safetensors"
    ),
    "per_launch": Layout(
        "version_{launch}/epoch={epoch}-step={step}.ckpt", {"": "full"}, "version_*/epoch=*.ckpt"
    ),
    "one_file_inside": Layout(
        "checkpoint-{step}", {"state.pt": "full", "DONE": b""}, "checkpoint-*"
    ),
    "prefixed": Layout("gpt_step_{step}", {"state.pt": "full"}, "gpt_step_*"),
    "trainer": Layout("checkpoint-{step}", TRAINER, "checkpoint-*", shows_a_cut=False),
    "renamed_directory": Layout("step-{step}", PAIR, "step-*", "tmp-step-{step}"),
    "directory": Layout("epoch_{epoch}", {**PAIR, "rng.pt": RNG}, "epoch_*", shows_a_cut=False),
    "sharded": Layout(
        "{step}", {"__0_0.distcp": "full", "__1_0.distcp": "full", ".metadata": "pickled"}, "[0-9]*"
    ),
    "ranks": Layout(
        "global_step{step}",
        {
            "mp_rank_00_model_states.pt": "weights",
            "rank_0_optim.pt": "optimizer",
            "rank_1_optim.pt": "optimizer",
        },
        "global_step*",
        shows_a_cut=False,
    ),
    "pairs": Layout(
        "model_{step}.pt", {"": "weights", "../optim_{step}.pt": "optimizer"}, "", shows_a_cut=False
    ),
    "pair_in_place": Layout(
        "model.pt", {"": "weights", "../optimizer.pt": "optimizer"}, "", shows_a_cut=False
    ),
}
