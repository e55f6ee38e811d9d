"""Drawn combinations of features on three hosts whose shards differ in size and classes. Each must
give the result of the joined file, or stop before training with an option that helps."""

import random
import re
import shutil
import statistics

import h5py
import numpy as np
import pytest
from host_directories import HostDirectories

CONFIG = """
model: {name: layers}
data: {files: [site*.h5]}
batch: {global: 96}
train: {epochs: 8}
rate: {peak: 0.04}
rate_shape: cosine
checkpoint: {every_steps: 100}
"""
RULES = [
    *(
        f"sync.name={name}"
        for name in (
            "bulk delayed bounded_staleness local_sgd diloco slowmo gossip easgd adasum"
        ).split()
    ),
    "sync={name: hybrid, hybrid: {groups: 3}}",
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
SEEDS = range(1, 6)
# An option in a hint, and the setting that follows it.
CURES = {"set sync.name to bulk": "sync.name=bulk"}
plain_accuracies = {}  # on the joined file and one rank, by model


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


def joined_accuracies(hosts, places, settings):
    runs = {f"{len(places.split())}-ranks-{seed}": seed for seed in SEEDS}
    for run, seed in runs.items():
        hosts.train(places, run, *settings, f"run.seed={seed}")
    return [hosts.read(f"all/{run}/summary.json")["eval"]["accuracy"] for run in runs]


def is_within_spread(accuracy, of_seeds):
    """Returns whether it is within three standard deviations of the seeds' mean."""
    return abs(accuracy - statistics.mean(of_seeds)) <= 3 * statistics.stdev(of_seeds)


def check_command(hosts, command, settings, accuracy):
    """Checks that a command agrees with the run on the shards, which has this accuracy."""
    if command == "resume":
        expected = hosts.read("0/run/summary.json")["parameter_hash"]
        for each in (hosts.root / "0/run/checkpoints").iterdir():
            if each.name != "step-100":
                shutil.rmtree(each) if each.is_dir() and not each.is_symlink() else each.unlink()
        (hosts.root / "0/run/summary.json").unlink()
        assert "100 to 120" in hosts.run("0 1 2", "train", "--resume", "--run-dir", "run")
        assert hosts.read("0/run/summary.json")["parameter_hash"] == expected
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
    model = MODELS[draw.random() < 0.5]
    settings += ["compress.min_elements=0", model, *draw.choice(STAGES)]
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

    if model not in plain_accuracies:
        plain_accuracies[model] = joined_accuracies(hosts, "all", [model])
    joined = plain_accuracies[model]
    if not is_within_spread(sharded["accuracy"], joined):
        # The rule or the compressor may have the same effect on the joined file.
        in_place = [each for each in settings if not each.startswith("data.")]
        joined = joined_accuracies(hosts, "all all all", in_place)
    print(f"\n{settings} {command} {stopped=}: {sharded['accuracy']:.4f} {np.round(joined, 4)}")
    assert is_within_spread(sharded["accuracy"], joined)
    check_command(hosts, command, settings, sharded["accuracy"])
