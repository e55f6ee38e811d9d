"""The splits, classes and statistics that `data import hdf5` finds in unusual files."""

from pathlib import Path

import pytest
from test_scientific_layouts import (  # noqa: F401
    config,
    h5py,
    labels,
    linear_outputs,
    np,
    pytestmark,
    select,
    sets,
    standardised,
    write,
)


def gather(lockstep, files, tensors, *options, **keywords):
    arguments = ["--input", files, "--output", "o.h5", "--tensors", tensors, *options]
    return lockstep("data", "import", "hdf5", *arguments, **keywords)


def splits(path="o.h5"):
    """Returns the first input value of each sample of each split."""
    with h5py.File(path) as file:
        return {name: list(split["input"][:, 0]) for name, split in file.items()}


@pytest.mark.parametrize(
    "names, expected",
    [
        (["train_0:", "train_1:", "test_0:"], dict(train=[0, 1], test=[2])),
        (["train:", "eval:"], dict(train=[0], test=[1])),
        (["train:", "eval:", "test:"], dict(train=[0], validation=[1], test=[2])),
        (["g:train.h5", "g:eval.h5"], dict(train=[0], test=[1])),
        (["g:train/a.h5", "g:test/a.h5"], dict(train=[0], test=[1])),
        (["g:test/a.h5", "g:test/b.h5"], dict(train=[0, 1])),
        (["holdout:", "train:"], dict(train=[0, 1])),
    ],
)
def test_names_of_groups_files_and_directories_select_splits(lockstep, names, expected):
    files = set()
    for value, name in enumerate(names):
        group, path = name.split(":")
        path = Path(path or "d.h5")
        path.parent.mkdir(exist_ok=True)
        files.add(str(path))
        with h5py.File(path, "a") as file:
            file[f"{group}/x"], file[f"{group}/y"] = np.full((1, 3), value), [0.5]
    output = gather(lockstep, f"[{', '.join(sorted(files))}]", "[input=/*/x, target=/*/y]")
    assert splits() == expected
    assert ("name no split" in output) == ("holdout:" in names)


@pytest.mark.parametrize("prefixes", [[""], ["train/", "test/"]])
def test_a_class_may_be_called_train(lockstep, prefixes):
    classes = "car", "test_tube", "train", "truck"
    names = [f"{prefix}{name}/img{i}" for prefix in prefixes for name in classes for i in range(2)]
    write(**{name: np.ones(3) for name in names})
    source = "/*" * (names[0].count("/") + 1)
    output = gather(lockstep, "d.h5", f"[input={source}, label=*]", "--sample-axes", "0")
    assert "4 classes: car, test_tube, train, truck" in output
    assert [len(each) for each in splits().values()] == [8] * len(prefixes)


@pytest.mark.parametrize("target", ["target", "label"])
def test_validation_is_drawn_from_the_training_rows(lockstep, target):
    for name, rows in ("train.h5", np.arange(30)), ("test.h5", np.arange(30, 50)):
        write(name, x=np.c_[rows, rows], y=labels(len(rows)))
    gather(lockstep, "[train.h5, test.h5]", f"[input=/x, {target}=/y]", "--validation-fraction=0.2")
    found = splits()
    assert (len(found["validation"]), found["test"]) == (6, list(range(30, 50)))


def test_files_that_number_their_classes_differently_are_not_gathered(lockstep):
    for name, classes in ("a.h5", "cat\ndog"), ("b.h5", "dog\nfox"):
        write(name, {"class_names": classes}, x=np.ones((4, 3)), y=labels(4) % 2)
    assert "'class_names' differs" in gather(lockstep, "*.h5", "[input=/x, label=/y]", status=3)
    output = lockstep("data", "import", "hdf5", "--input", "*.h5", "--output", "o.h5")
    assert "3 classes: cat, dog, fox" in output


def test_classes_may_have_unequal_sizes(lockstep):
    write(cat=np.zeros((10, 5)), dog=np.ones((12, 5)))
    select(lockstep, "input=/*, label=*", "--sample-axes=1")
    assert splits("d-samples.h5") == dict(train=[0] * 10 + [1] * 12)


def test_complex_numbers_with_the_samples_last(lockstep):
    x = np.random.default_rng(0).normal(size=(5, 24)).view("c16")
    write(x=x, y=labels(12)[None])
    select(lockstep, "input=/x/r+/x/i, label=/y", "--samples-last")
    with h5py.File("d-samples.h5") as file:
        np.testing.assert_array_equal(file["train/input"], np.c_[x.real.T, x.imag.T])


def test_estimated_statistics_do_not_follow_a_period_of_the_data(lockstep):
    rng = np.random.default_rng(0)
    x = (300 + np.arange(8)[:, None] * rng.normal(size=(1024, 1, 64))).reshape(-1, 64)
    write(x=x, label=labels(len(x)))
    output = lockstep("train", "c.yaml", "--run-dir", "r")
    spread = float(output.split(" +/- ")[1].split()[0])
    assert 0.8 < spread < 1.2 and "warning" not in output


def test_a_forecast_of_a_vector_is_standardised_per_column(lockstep):
    x = np.random.default_rng(0).normal([280, 1e5, 0.01], [9, 900, 0.001], (40, 3))
    write(field=x.astype("f4"))
    lockstep("train", "c.yaml", "--run-dir", "r", *sets("data.lead=1", "loss=mse"))
    lockstep("eval", "r", "--predictions", "p.h5")
    expected = linear_outputs(lockstep, standardised(x)[:-1], "r")
    with h5py.File("p.h5") as file:
        np.testing.assert_allclose((file["prediction"] - x.mean(0)) / x.std(0), expected, atol=1e-3)
