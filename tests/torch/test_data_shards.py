"""Training and evaluation on hosts that each have a shard."""

import re
import shutil

import h5py
import numpy as np
import pytest
from host_directories import HostDirectories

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
OWN_SHARD = """
import glob, h5py, numpy, torch
dataset_is_shard = True
def dataset(split):
    files = [h5py.File(name) for name in sorted(glob.glob("own*.h5"))]
    arrays = (numpy.concatenate([file[split][name] for file in files]) for name in ("x", "label"))
    return torch.utils.data.TensorDataset(*map(torch.from_numpy, arrays))
def model(task):
    return torch.nn.Sequential(torch.nn.BatchNorm1d(3), torch.nn.Linear(3, task.classes))
"""
SIZES = 71, 13, 36
NORM = "model.name=layers", "model.layers.list=[norm, linear 3]"


class Hosts(HostDirectories):
    """Three hosts with unequal shards. The second lacks a class and a test split, and the columns
    have another scale on each. The directory `all` has all files."""

    def __init__(self, root):
        super().__init__(root)
        random = np.random.default_rng(0)
        self.write("c.yaml", CONFIG)
        self.write("net.py", NET)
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


def data_lines(said):
    return re.findall(r"^(?:data|input|targets|scaling) .*", said, re.MULTILINE)


def test_the_log_and_eval_cover_all_shards(hosts):
    joined, sharded = hosts.train("all", "run"), hosts.train("0 1 2", "run")
    assert data_lines(sharded) == data_lines(joined) and len(data_lines(joined)) == 4
    assert hosts.read("0/run/samples.json") == hosts.read("all/run/samples.json")

    before = hosts.read("0/run/evaluation.json")
    for place, run in ("0", "run"), (".", "0/run"):
        assert "is on none of the hosts" in hosts.run(place, "eval", run, status=3)
    assert "samples 35" in hosts.run("0", "eval", "run", "--set", "eval.files=part0.h5")
    assert hosts.read("0/run/evaluation.json") == before
    hosts.share("run")
    (line,) = re.findall(
        r"^eval .*(accuracy .*samples 53)", hosts.run("0 1 2", "eval", "run"), re.M
    )
    assert line in sharded and line in hosts.run(
        "all", "eval", "../0/run", "--set", "data.files=part*.h5"
    )


def test_doctor_opens_the_union_and_a_study_refuses_it(hosts):
    doctor = "doctor", "c.yaml"
    assert "120 training samples in all" in hosts.run("0 1 2", *doctor, status=None)
    study = {"LOCKSTEP_STUDY_VARIES_RANKS": "1"}
    assert "different data" in hosts.run("0 1 2", "train", "c.yaml", status=3, env=study)
    with h5py.File(hosts.root / "2/part2.h5", "a") as file:
        del file["train/label"]
    assert "part2.h5" in hosts.run("0 1 2", *doctor, status=77)


@pytest.mark.parametrize("rule", ["local_sgd", "diloco", "slowmo", "gossip", "hybrid"])
def test_rules_weigh_replicas_by_their_samples(hosts, rule):
    """The inputs say nothing, so the best prediction is the mean target of all samples."""
    for host, size in enumerate([900, 60, 40]):
        with h5py.File(hosts.root / f"{host}/mean{host}.h5", "w") as file:
            file["input"], file["target"] = np.zeros((size, 2), "f4"), np.full(size, host > 0, "f4")
    settings = "data.files=mean*.h5", "loss=mse", "batch.global=60", "train.epochs=40"
    hosts.train(
        "0 1 2", "run", *settings, "rate.peak=0.005", "sync.hybrid.groups=3", f"sync={rule}"
    )
    hosts.run("0", "predict", "run", "mean0.h5", "--output", "p.csv")
    prediction = float((hosts.root / "0/p.csv").read_text().split()[-1].split(",")[-1])
    assert prediction == pytest.approx(0.1, abs=0.03)  # equal weights give 0.67


def test_batch_norm_is_synchronised_only_on_shards_that_differ(hosts):
    assert "uses the statistics of all ranks" in hosts.train("0 1 2", "auto", *NORM)
    hosts.train("0 1 2", "asked", *NORM, "model.layers.synchronised_norm=true")
    auto, asked = hosts.read("0/auto/summary.json"), hosts.read("0/asked/summary.json")
    assert auto["parameter_hash"] == asked["parameter_hash"]
    local = *NORM, "sync.name=local_sgd"
    assert "set sync.name to bulk" in hosts.train("0 1 2", "local", *local, status=2)
    for host in range(3):
        with h5py.File(hosts.root / f"{host}/alike{host}.h5", "w") as file:
            random = np.random.default_rng(host)
            file["x"] = random.normal(size=(300 + 100 * host, 3)).astype("f4")
            file["label"] = random.integers(0, 3, 300 + 100 * host)
    assert "batch norm" not in hosts.train("0 1 2", "alike", *local, "data.files=alike*.h5")


@pytest.mark.parametrize("target", ["kind", "price"])
def test_tables_that_each_host_has_imported_train_like_one_table(hosts, target):
    """The hosts differ in their statistics, categories, classes and missing cells."""
    random = np.random.default_rng(0)
    tables = {}
    for host, size in enumerate(SIZES):
        tables[str(host)] = [
            f"{'' if host == 1 and row % 4 == 0 else random.normal(9 * host, 1 + host)},"
            f"{'pqrs'[host + row % 2]},{random.normal(host)},{'abcd'[host + row // 3 % 2]}"
            for row in range(size)
        ]
    tables["all"] = [row for rows in tables.values() for row in rows]
    for place, rows in tables.items():
        (hosts.root / place / "t.csv").write_text("\n".join(["size,shop,price,kind", *rows]))
        options = f"--input t.csv --test t.csv --target {target} --output table{place}.h5"
        hosts.run(place, "data", "import", "table", *options.split())
    settings = ["data.files=table*.h5", "batch.global=120", "train.epochs=5"]
    settings += ["loss=mse"] if target == "price" else []
    predictions = []
    for places, first in ("all", "all"), ("0 1 2", "0"):
        hosts.train(places, "run", *settings)
        hosts.run(first, "predict", "run", "../all/t.csv", "--output", "p.h5")
        with h5py.File(hosts.root / first / "p.h5") as file:
            predictions.append(file["prediction" if target == "price" else "probability"][:])
    joined, sharded = hosts.read("all/run/summary.json"), hosts.read("0/run/summary.json")
    assert sharded["eval"] == pytest.approx(joined["eval"], rel=1e-4)
    assert predictions[1] == pytest.approx(predictions[0], abs=1e-4)


def test_stage_in_copies_each_shard(hosts):
    hosts.train("0 0 1 2", "plain")
    hosts.train("0 0 1 2", "staged", f"data.stage_in={hosts.root}")
    plain, staged = hosts.read("0/plain/summary.json"), hosts.read("0/staged/summary.json")
    assert staged["parameter_hash"] == plain["parameter_hash"] and staged["eval"] == plain["eval"]


@pytest.mark.parametrize("places", ["all all all", "0 1 2"])
def test_scattered_samples_are_all_there_and_resume_exactly(hosts, places):
    first = places.split()[0]
    scatter = f"data.stage_in={hosts.root}", "data.scatter=true"
    whole = "batch.global=120", "train.epochs=5"
    hosts.train("all", "joined", *whole)
    assert "scattered the samples" in hosts.train(places, "whole", *whole, *scatter)
    joined, scattered = (
        hosts.read("all/joined/summary.json"),
        hosts.read(f"{first}/whole/summary.json"),
    )
    assert scattered["eval"] == pytest.approx(joined["eval"], rel=1e-5)

    constant = "rate_shape=constant", *scatter
    hosts.train(places, "once", *constant)
    hosts.train(places, "twice", *constant, "train.epochs=0.7")
    hosts.train(places, "twice", *constant, more=["--resume"])
    once, twice = (hosts.read(f"{first}/{run}/summary.json") for run in ("once", "twice"))
    assert twice["parameter_hash"] == once["parameter_hash"]


def test_each_rank_gets_a_mixed_part_of_the_scattered_samples(hosts):
    settings = "data.files=part*.h5", "batch.global=12", "train.epochs=1", "data.normalise=false"
    scatter = f"data.stage_in={hosts.root}", "data.scatter=true", "model.torch.check=false"
    hosts.train("all all all", "run", *settings, *scatter, recipe="net.py")
    parts = [file.read_text().split()[-40:] for file in hosts.root.glob("all/seen-*")]
    assert sorted(int(each) for part in parts for each in part) == list(range(120))
    assert all(10 < sum(int(each) < SIZES[0] for each in part) < 35 for part in parts)


def test_a_model_files_shards_train_like_their_union(hosts):
    """With batch norm, and with a class that the first host lacks."""
    hosts.write("own.py", OWN_SHARD)
    random = np.random.default_rng(0)
    for host, size in enumerate(SIZES):
        with h5py.File(hosts.root / f"{host}/own{host}.h5", "w") as file:
            for split in "train", "test":
                file[f"{split}/x"] = random.normal(3 * host, 1, (size, 3)).astype("f4")
                file[f"{split}/label"] = host + np.arange(size) % 2
        shutil.copy(hosts.root / f"{host}/own{host}.h5", hosts.root / "all")
    whole = "batch.global=120", "train.epochs=5", "rate.peak=0.1"
    hosts.train("all", "run", *whole, recipe="own.py")
    said = hosts.train("0 0 1 2", "run", *whole, recipe="own.py")
    assert "120 samples in 3 shards" in said and "uses the statistics of all ranks" in said
    joined, sharded = hosts.read("all/run/summary.json"), hosts.read("0/run/summary.json")
    assert sharded["eval"] == pytest.approx(joined["eval"], rel=1e-4)
    assert "has only 71 here" in hosts.run("0", "eval", "run", status=3)


def test_across_sites_takes_three_hosts(hosts):
    assert "3 groups of 1 rank" in hosts.train("0 1 2", "run", "preset=across_sites")
