"""Datasets in many HDF5 files, whose metadata a job reads once."""

import runpy
import signal
import subprocess
from pathlib import Path

import pytest
from conftest import PROGRAM
from test_scientific_layouts import (  # noqa: F401
    CLASSES,
    assert_model_gets,
    config,
    h5py,
    labels,
    np,
    pytestmark,
    sets,
    write,
)


def write_days(count, rng):
    """Writes files with different lengths, storage, types and dates. Returns all their samples."""
    inputs, targets = [], []
    for day in range(count):
        x, y = rng.normal(size=(1 + day % 5, 6)).astype("f4"), rng.integers(0, CLASSES, 1 + day % 5)
        with h5py.File(f"day{day:04}.h5", "w") as file:
            file.create_dataset(
                "x",
                data=x,
                dtype="f8" if day == 9 else "f4",
                compression="gzip" if day % 7 == 3 else None,
            )
            file["label"], file.attrs["date"] = y, day
        inputs.append(x)
        targets.append(y)
    return np.concatenate(inputs), np.concatenate(targets)


def test_many_files_are_read_like_one_and_a_restart_sees_a_changed_file(lockstep):
    x, y = write_days(40, np.random.default_rng(0))
    write(x=x, label=y)
    files = sets("data.files=day*.h5", "train.steps=12", "rate.peak=0.1")
    one = lockstep("train", "c.yaml", "--run-dir", "one", *files[2:], ranks=2)
    many = lockstep("train", "c.yaml", "--run-dir", "r", *files, ranks=2)
    assert [each for each in one.splitlines() if each.startswith("hash")][0] in many
    assert_model_gets(lockstep, x)
    lockstep("data", "import", "hdf5", "--input", "day*.h5", "--output", "all.h5")
    with h5py.File("all.h5") as file:
        np.testing.assert_array_equal(file["train/x"], x)
    with h5py.File("day0031.h5", "a") as file:
        file["label"][1] = -5
    output = lockstep(
        "train", "c.yaml", "--run-dir", "r", "--resume", *files, *sets("train.steps=14"), status=3
    )
    assert "'day0031.h5', sample 1" in output


def test_an_unwritten_file_among_many_is_found(lockstep):
    write_days(30, np.random.default_rng(0))
    with h5py.File("day0017.h5", "w") as file:
        file.create_dataset("x", (3, 6), "f4")
        file["label"], file.attrs["date"] = labels(3), 17
    assert "'day0017.h5:/x' were never written" in lockstep(
        "train", "c.yaml", *sets("data.files=day*.h5"), status=3
    )


def test_a_stop_signal_ends_the_survey(tmp_path):
    write_days(300, np.random.default_rng(0))
    command = [PROGRAM, "train", "c.yaml", "--run-dir", "r", "--set", "data.files=day*.h5"]

    def with_pending_signal():
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
        signal.raise_signal(signal.SIGUSR1)

    done = subprocess.run(
        command, preexec_fn=with_pending_signal, capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stdout) == (75, "stopped before the first step: SIGUSR1\n")


def write_fields(count, flipped=()):
    """Writes a NetCDF-like file per day, with its own times and classes. Returns all samples."""
    x = np.random.default_rng(0).normal(size=(count, 3, 1, 4, 5))
    y = np.arange(count * 3).reshape(count, 3) // 40
    for day in range(count):
        rows = slice(None, None, -1 if day in flipped else 1)
        with h5py.File(f"day{day:04}.h5", "w") as file:
            file["x"], file["label"] = x[day, :, :, rows], np.array(list("cab"), "S")[y[day]]
            scales = {0: ("time", [0, 8, 16]), 2: ("lat", [0, 10, 20, 30][rows])}
            for axis, (name, values) in scales.items():
                file.create_dataset(name, data=values).make_scale(name)
                file["x"].dims[axis].attach_scale(file[name])
            file["time"].attrs["units"] = f"hours since {1990 + day}-01-01"
    return x.reshape(-1, 1, 4, 5), np.array([2, 0, 1])[y.ravel()]


@pytest.mark.parametrize("flipped", [(), (20, 21, 22), (39,)])
def test_files_with_coordinates_and_text_labels_are_joined_by_their_grids(lockstep, flipped):
    x, y = write_fields(40, flipped)
    output = lockstep("train", "c.yaml", "--run-dir", "r", *sets("data.files=day*.h5"), ranks=2)
    assert ("reordered along 'lat'" in output) == bool(flipped)
    assert_model_gets(lockstep, x)
    with h5py.File("r-p.h5") as file:
        np.testing.assert_array_equal(file["target"], y)


def test_ranks_do_not_each_open_files_with_coordinates(tmp_path):
    write_fields(40)
    bench = runpy.run_path(str(Path(__file__).parents[2] / "bench/many_files.py"))
    command = [PROGRAM, "train", "c.yaml", "-n", "3", "--run-dir", "r", "--set=batch.global=3"]
    command += sets("data.files=day*.h5", "eval.microbatches=1", "batch.microbatch=1")
    opens = bench["count_opens"](command, tmp_path)
    assert len(opens) >= 40 and np.median(opens) <= 3
