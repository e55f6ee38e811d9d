"""Drawn combinations of features on three hosts whose shards differ in size and classes. Each must
give the result of the joined file, or stop before training with an option that helps."""

import random
import re
import shutil

import h5py
import numpy as np
import pytest
from host_directories import HostDirectories

CONFIG = """
model: {name: layers}
data: {files: [site*.h5]}
batch: {global: 48}
train: {epochs: 12}
rate: {peak: 0.02}
rate_shape: cosine
"""
RULES = [
    *(
        f"sync.name={name}"
        for name in (
            "bulk delayed bounded_staleness local_sgd diloco slowmo gossip easgd adasum hybrid"
        ).split()
    ),
    "preset=across_sites",
]
COMPRESSORS = "none", "bf16", "int8", "int4", "topk", "powersgd"
MODELS = {
    False: "model.layers.list=[linear 32, relu, linear 4]",
    True: "model.layers.list=[linear 32, norm, relu, linear 4]",
}
STAGES = (), ("data.stage_in=.",), ("data.stage_in=.", "data.scatter=true")
COMMANDS = "resume", "eval", "predict", "doctor"
SHARDS = {(0, 1): 900, (1, 2): 400, (2, 3): 140}  # the samples of each host, by its classes
SEEDS = 1, 2, 3, 4
# An option in a hint, and the setting that follows it.
CURES = {"set sync.name to bulk": "sync.name=bulk"}


@pytest.fixture
def hosts(tmp_path):
    hosts = HostDirectories(tmp_path)
    hosts.write("c.yaml", CONFIG)
    generator = np.random.default_rng(0)
    centres = generator.normal(0, 0.6, (4, 12))
    with h5py.File(tmp_path / "all/site.h5", "w") as joined:
        for split in "train", "test":
            labels = [generator.choice(classes, size) for classes, size in SHARDS.items()]
            inputs = [generator.normal(centres[each]).astype("f4") for each in labels]
            joined[f"{split}/x"], joined[f"{split}/label"] = map(np.concatenate, (inputs, labels))
            for host in range(3):
                with h5py.File(tmp_path / f"{host}/site{host}.h5", "a") as file:
                    file[f"{split}/x"], file[f"{split}/label"] = inputs[host], labels[host]
    return hosts


def check_command(hosts, command, settings, accuracy):
    """Checks that a command agrees with the run on the shards, which has this accuracy."""
    if command == "resume":
        hosts.train("0 1 2", "halves", *settings, "checkpoint.every_steps=100", "checkpoint.keep=9")
        expected = hosts.read("0/halves/summary.json")["parameter_hash"]
        checkpoints = hosts.root / "0/halves/checkpoints"
        for each in checkpoints.iterdir():
            if each.name != "step-100":
                shutil.rmtree(each) if each.is_dir() and not each.is_symlink() else each.unlink()
        (hosts.root / "0/halves/summary.json").unlink()
        said = hosts.run("0 1 2", "train", "--resume", "--run-dir", "halves")
        assert "step 100" in said
        assert hosts.read("0/halves/summary.json")["parameter_hash"] == expected
    elif command == "eval":
        assert "--set eval.files" in hosts.run("0", "eval", "run", status=3)
        hosts.share("run")
        assert f"accuracy {100 * accuracy:.2f} %" in hosts.run("0 1 2", "eval", "run")
    elif command == "predict":
        said = hosts.run("0", "predict", "run", "../all/site.h5", "--output", "p.h5")
        with (
            h5py.File(hosts.root / "0/p.h5") as file,
            h5py.File(hosts.root / "all/site.h5") as data,
        ):
            correct = file["class"][:] == data["test/label"][:]
        assert correct.mean() == pytest.approx(accuracy, abs=1e-3) and "warning" not in said
    else:
        sets = [word for each in settings for word in ("--set", each)]
        assert "1440 training samples" in hosts.run("0 1 2", "doctor", "c.yaml", *sets, status=None)


@pytest.mark.parametrize("number", range(40))
def test_drawn_features_give_the_result_of_the_joined_file(hosts, number):
    draw = random.Random(number)
    settings = [RULES[number % len(RULES)], f"compress.name={draw.choice(COMPRESSORS)}"]
    settings += ["compress.min_elements=0", MODELS[draw.random() < 0.5], *draw.choice(STAGES)]
    command = draw.choice(COMMANDS)
    said = hosts.train("0 1 2", "run", *settings, status=None)
    stopped = not (hosts.root / "0/run/summary.json").exists()
    if stopped:
        assert not re.search(r"^step ", said, re.MULTILINE), said
        cures = [setting for hint, setting in CURES.items() if hint in said]
        assert cures, said
        settings += cures
        hosts.train("0 1 2", "run", *settings)
    sharded = hosts.read("0/run/summary.json")["eval"]
    assert sharded["samples"] == sum(SHARDS.values())

    joined = []
    in_place = [each for each in settings if not each.startswith("data.")]
    for seed in SEEDS:
        hosts.train("all all all", f"seed{seed}", *in_place, f"run.seed={seed}")
        joined.append(hosts.read(f"all/seed{seed}/summary.json")["eval"]["accuracy"])
    print(
        f"\nDRAW {number} {settings} {command} {stopped=} {sharded['accuracy']:.4f} {np.round(joined, 4)}"
    )
    check_command(hosts, command, settings, sharded["accuracy"])
