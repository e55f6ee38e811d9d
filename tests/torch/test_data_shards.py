"""Hosts with their own files. Each rank works in the directory of its host, so relative paths name
different files."""

import json
import re
import shutil

import h5py
import numpy as np
import pytest
from conftest import PROGRAM, launch

CONFIG = """
model: {name: mlp, mlp: {hidden: [8]}}
data: {files: [part*.h5]}
batch: {global: 12}
train: {epochs: 2}
rate: {peak: 0.1}
"""
NET = """
import os, torch
class Net(torch.nn.Linear):
    def forward(self, x):
        if self.training:
            with open(f"seen-{os.getpid()}", "a") as file:
                print(*x[:, 0].long().tolist(), file=file)
        return super().forward(x / 100)
def model():
    return Net(3, 3)
"""
SIZES = 71, 13, 36


class Hosts:
    """Three hosts with unequal shards. The second lacks a class and a test split, and the columns
    have another scale on each. The directory `all` has all files."""

    def __init__(self, root):
        self.root = root
        random = np.random.default_rng(0)
        for name in "0", "1", "2", "all":
            (root / name).mkdir()
            (root / name / "c.yaml").write_text(CONFIG)
            (root / name / "net.py").write_text(NET)
        for host, size in enumerate(SIZES):
            names = ["cat", "dog", "eel"] if host != 1 else ["dog", "eel"]
            with h5py.File(root / f"{host}/part{host}.h5", "w") as file:
                file.attrs["class_names"] = "\n".join(names)
                for split, count in {"train": size, "test": 0 if host == 1 else size // 2}.items():
                    if count > 0:
                        x = random.normal(50 * host, 10 + host, (count, 3)).astype("f4")
                        x[:, 0] = sum(SIZES[:host]) + np.arange(count)
                        file[f"{split}/x"] = x
                        file[f"{split}/label"] = np.arange(count) % len(names)
            shutil.copy(root / f"{host}/part{host}.h5", root / "all")

    def run(self, places, *arguments, status=0):
        """Starts one rank in each of the directories `places`."""
        enter = 'set -- $0 -- "$@"; shift ${OMPI_COMM_WORLD_RANK:-${PMI_RANK:-0}}; cd $1; '
        enter += 'while [ "$1" != -- ]; do shift; done; shift; exec "$@"'
        command = ["sh", "-c", enter, places, PROGRAM, *arguments]
        return launch(command, self.root, len(places.split()), status)

    def train(self, places, run, *settings, status=0, more=()):
        sets = [word for each in settings for word in ("--set", each)]
        return self.run(places, "train", "c.yaml", "--run-dir", run, *sets, *more, status=status)

    def read(self, path):
        return json.loads((self.root / path).read_text())


@pytest.fixture
def hosts(tmp_path):
    return Hosts(tmp_path)


@pytest.mark.parametrize("places, microbatch", [("0 1 2", 0), ("0 0 1 2", 10)])
def test_a_step_over_all_shards_is_that_of_one_disk(hosts, places, microbatch):
    whole = "batch.global=120", "train.epochs=5"
    hosts.train("all", "run", *whole)
    hosts.train(places, "run", *whole, f"batch.microbatch={microbatch}")
    joined, sharded = hosts.read("all/run/summary.json"), hosts.read("0/run/summary.json")
    assert sharded["final_train_loss"] == pytest.approx(joined["final_train_loss"], rel=1e-5)
    assert sharded["eval"] == pytest.approx(joined["eval"], rel=1e-5)
    assert sharded["eval"]["samples"] == 35 + 18
    assert hosts.read("0/run/evaluation.json")["classes"] == ["cat", "dog", "eel"]


def test_an_epoch_has_each_sample_once(hosts):
    shutil.copy(hosts.root / "1/part1.h5", hosts.root / "2")  # a copy is read once, too
    settings = "--set data.files=part*.h5 --set batch.global=9 --set train.epochs=2"
    settings += " --set data.normalise=false --set model.torch.check=false"
    hosts.run("0 1 2", "train", "net.py", *settings.split())
    for host, size in enumerate(SIZES):  # the second has fewer samples than an epoch has steps
        (file,) = hosts.root.glob(f"{host}/seen-*")
        seen = [int(each) - sum(SIZES[:host]) for each in file.read_text().split()]
        first, second = seen[-2 * size : -size], seen[-size:]  # a trial pass precedes them
        assert sorted(first) == sorted(second) == list(range(size)) and first != second


def test_resume_is_exact_and_names_what_has_changed(hosts):
    constant = "rate_shape=constant"
    hosts.train("0 1 2", "whole", constant)
    hosts.train("0 1 2", "run", constant, "train.epochs=0.7")
    said = hosts.train("0 2", "run", constant, more=["--resume"], status=3)
    assert re.search("the shard 'part1.h5', .* is on none of the hosts", said)
    said = hosts.train("0 1 2", "run", constant, more=["--resume"])
    assert "hosts have changed" not in said
    whole, resumed = hosts.read("0/whole/summary.json"), hosts.read("0/run/summary.json")
    assert resumed["parameter_hash"] == whole["parameter_hash"]
    said = hosts.train("0 2 1", "run", constant, "train.epochs=3", more=["--resume"])
    assert "the hosts have changed" in said


def test_copies_that_differ_in_one_label_are_named(hosts):
    for place, compression in ("0", None), ("1", "gzip"):
        with h5py.File(hosts.root / place / "copy.h5", "w") as file:
            file.create_dataset("x", data=np.ones((40, 3), "f4"), compression=compression)
            file["label"] = np.arange(40) % 2
    assert "shards" not in hosts.train("0 1", "equal", "data.files=copy.h5")
    with h5py.File(hosts.root / "1/copy.h5", "a") as file:
        file["label"][17] = 0
    said = hosts.train("0 1", "unequal", "data.files=copy.h5", status=3)
    assert "the data file 'copy.h5' differs between" in said
    said = hosts.run("0 1", "doctor", "c.yaml", "--set", "data.files=copy.h5", status=77)
    assert "the data file 'copy.h5' differs between" in said
