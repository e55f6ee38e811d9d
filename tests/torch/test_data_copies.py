"""Hosts with copies of the data, which must be equal."""

import os
import random
import shutil
import time

import h5py
import numpy as np
import pytest
from host_directories import HostDirectories

CONFIG = """
model: {name: mlp, mlp: {hidden: [8]}}
data: {files: [set/*.h5]}
batch: {global: 12}
train: {steps: 2}
"""
NET = """
import numpy, torch
class Noisy(torch.utils.data.Dataset):
    def __init__(self):
        self.x, self.y = numpy.load("x.npy"), numpy.load("y.npy")
    def __len__(self):
        return len(self.y)
    def __getitem__(self, index):
        return torch.from_numpy(self.x[index]) + torch.randn(4), int(self.y[index])
def dataset(split):
    return Noisy() if split == "train" else None
def model():
    return torch.nn.Linear(4, 2)
"""


@pytest.fixture
def hosts(tmp_path):
    hosts = HostDirectories(tmp_path)
    hosts.write("c.yaml", CONFIG)
    (tmp_path / "0/set").mkdir()
    return hosts


def change_byte(path, name, offset):
    """Changes a byte of an HDF5 dataset, and neither the file's size nor its date."""
    with h5py.File(path) as file:
        offset += file[name].id.get_offset()
    before = path.stat()
    content = bytearray(path.read_bytes())
    content[offset] ^= 1
    path.write_bytes(content)
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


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


@pytest.mark.parametrize("draws", [1, 8])
def test_one_changed_byte_in_any_of_2000_files_is_found(hosts, draws):
    first = hosts.root / "0/set/0000.h5"
    with h5py.File(first, "w") as file:
        file["x"], file["label"] = np.ones((4, 3), "f4"), np.arange(4) % 2
    for number in range(1, 2000):
        shutil.copy(first, first.with_stem(f"{number:04}"))
    shutil.copytree(first.parent, hosts.root / "1/set")
    time.sleep(3)  # the hashes of newer files are not kept
    hosts.train("0 1", "equal")
    draw = random.Random(draws)
    for number in draw.sample(range(2000), draws):
        change = hosts.root / f"1/set/{number:04}.h5", "x", draw.randrange(48)
        change_byte(*change)
        said = hosts.train("0 1", f"run{number}", status=3)
        assert f"the data file 'set/{number:04}.h5' differs between" in said
        assert not (hosts.root / f"0/run{number}/summary.json").exists()
        change_byte(*change)


def test_a_large_file_is_compared_in_full_and_only_once(hosts):
    path = hosts.root / "0/set/large.h5"
    with h5py.File(path, "w") as file:
        file["x"], file["label"] = np.ones((10_000, 1000), "f4"), np.arange(10_000) % 2
    shutil.copytree(path.parent, hosts.root / "1/set")
    time.sleep(3)
    hosts.train("0 1", "equal")
    kept = {file: file.stat().st_mtime_ns for file in hosts.root.glob("cache/lockstep/hashes/*")}
    hosts.train("0 1", "again")  # it would store the hashes again if it had read a file
    assert len(kept) == 2 and all(file.stat().st_mtime_ns == kept[file] for file in kept)

    change_byte(path, "x", 400 * 4000)  # between two places that the fingerprint reads
    said = hosts.train("0 1", "unequal", status=3)
    assert "step " in said and "the data file 'set/large.h5' differs between" in said
    assert hosts.read("0/unequal/outcome.json")["status"] == "failed"
    assert not (hosts.root / "0/unequal/evaluation.json").exists()
    assert "'set/large.h5' differs between" in hosts.run("0 1", "doctor", "c.yaml", status=77)


def test_a_model_files_datasets_are_compared_by_their_samples(hosts):
    hosts.write("net.py", NET)
    x, y = np.random.default_rng(0).normal(size=(1000, 4)).astype("f4"), np.arange(1000) % 2
    rounded = np.nextafter(x, np.float32(9))  # as another processor might have computed them
    for place, inputs in ("0", x), ("1", rounded):
        np.save(hosts.root / place / "x.npy", inputs)
        np.save(hosts.root / place / "y.npy", y)
    settings = "batch.global=12", "train.steps=2", "train.epochs=0"
    assert "compare" not in hosts.train("0 1", "equal", *settings, recipe="net.py")
    y[777] ^= 1
    np.save(hosts.root / "1/y.npy", y)
    said = hosts.train("0 1", "unequal", *settings, recipe="net.py", status=3)
    assert "differ between this host and" in said and "sample 777" in said
