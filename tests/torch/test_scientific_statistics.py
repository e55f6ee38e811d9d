"""Statistics stay per column and cover rare values, and errors say what a file holds."""

import json
from pathlib import Path

import pytest
from test_scientific_layouts import (  # noqa: F401
    assert_model_gets,
    config,
    h5py,
    labels,
    linear_outputs,
    np,
    pytestmark,
    select,
    sets,
    standardised,
    weather,
    write,
)

TRAIN = "train", "c.yaml", "--run-dir", "r"


def with_a_rare_value():
    """Returns rows with one large value, which the seeded sample of release 0.7 misses."""
    x = np.random.default_rng(0).normal([300, 0], [10, 1e-6], (40_000, 2))
    x[-2, 1] = 50
    return x


def test_statistics_cover_a_rare_value(lockstep):
    x = with_a_rare_value()
    write(x=x, label=labels(len(x)))
    assert "warning" not in lockstep(*TRAIN, *sets("batch.global=1000"))
    assert_model_gets(lockstep, standardised(x))


def test_a_run_of_release_0_7_keeps_its_sample_and_reports_the_outlier(lockstep):
    x = with_a_rare_value()
    write(x=x, label=labels(len(x)))
    options = sets("batch.global=1000")
    output = lockstep(*TRAIN, *options, *sets("data.statistics=sampled", "train.steps=40"))
    assert "sample 39998 of split '/': column 1 is" in output
    schema = json.loads(Path("r/samples.json").read_text())
    schema["facts"]["statistics"] = "auto"
    Path("r/samples.json").write_text(json.dumps(schema))
    for steps in 41, 42:  # the first resume rewrites samples.json
        output = lockstep(*TRAIN, *options, "--resume", *sets(f"train.steps={steps}"))
        assert "estimated from 32768 samples" in output


@pytest.mark.parametrize("dtype", ["f4", "f8"])
@pytest.mark.parametrize("imported", [False, True])
def test_rounding_noise_is_not_scaled_up(lockstep, dtype, imported):
    amplitudes = np.random.default_rng(0).normal(300, 100, (40, 1)).astype(dtype)
    x = amplitudes * np.sin(np.linspace(0, np.pi, 20, dtype=dtype))  # the last is nearly zero
    write(x=x, label=labels(40))
    output = select(lockstep, "input=/x, label=/label") if imported else ""
    output += lockstep(*TRAIN, *sets(f"data.files={'d-samples' if imported else 'd'}.h5"))
    assert "column(s) or channel(s) 19 of" in output
    assert_model_gets(lockstep, np.pad(standardised(x[:, 1:-1].astype("f8")), [(0, 0), (1, 1)]))


def test_f64_targets_keep_their_precision(lockstep):
    x = np.random.default_rng(0).normal(size=(32, 4))
    y = -2576.123456 + 1e-4 * x[:, 0]
    write(x=x, y=y)
    lockstep(*TRAIN, *sets("loss=mse", "data.normalise_target=true"))
    expected = linear_outputs(lockstep, x, "r").ravel() * y.std() + y.mean()
    lockstep("eval", "r", "--predictions", "e.h5")
    for name in "p.h5", "p.csv", "p.jsonl":
        lockstep("predict", "r", "d.h5", "--output", name)
    lines = Path("p.jsonl").read_text().splitlines()
    with h5py.File("e.h5") as evaluated, h5py.File("p.h5") as predicted:
        np.testing.assert_allclose(evaluated["target"], y, rtol=0, atol=1e-9)
        for found in (
            evaluated["prediction"][:].ravel(),
            predicted["prediction"],
            np.loadtxt("p.csv", delimiter=",", skiprows=1, usecols=2),
            [json.loads(line)["prediction"] for line in lines],
        ):
            np.testing.assert_allclose(found, expected, rtol=0, atol=1e-9)


def test_fine_tuning_keeps_the_statistics_of_each_column(lockstep):
    old, new = (weather(40, np.random.default_rng(seed)) for seed in (0, 1))
    write("old.h5", x=old, label=labels(40))
    write(x=new, label=labels(40))
    lockstep("train", "c.yaml", "--run-dir", "first", *sets("data.files=old.h5"))
    lockstep(*TRAIN, *sets("init.weights=first", "init.normalisation=weights"))
    assert_model_gets(lockstep, standardised(new, old))


def test_gathered_signals_get_statistics_per_channel(lockstep):
    x = np.random.default_rng(0).normal([[0], [50], [900]], [[1], [5], [70]], (12, 3, 16))
    write(**{f"r{i}/leads": x[i] for i in range(12)}, **{f"r{i}/y": i % 3 for i in range(12)})
    select(lockstep, "input=/*/leads, label=/*/y")
    lockstep(*TRAIN, *sets("data.files=d-samples.h5", "data.spatial_axes=1"))
    axes = dict(axis=(0, 2), keepdims=True)
    assert_model_gets(lockstep, (x - x.mean(**axes)) / x.std(**axes))


def test_tensors_may_be_paths_into_groups(lockstep):
    x = np.random.default_rng(0).normal(size=(12, 5))
    write(**{"entry/data/frames": x, "entry/sample/kind": labels(12)})
    output = lockstep(*TRAIN, status=3)
    assert "/entry/data/frames: f64 [12, 5]" in output and "Other layouts" in output
    lockstep(*TRAIN, *sets("data.input=/entry/data/frames", "data.target=/entry/sample/kind"))
    assert_model_gets(lockstep, x)
    assert "wrote 12 predictions" in lockstep("predict", "r", "d.h5", "--output", "p.csv")


def test_paired_files_may_share_another_variable(lockstep):
    x = np.random.default_rng(0).normal(size=(12, 5))
    write("a.h5", low=x, time=np.ones((12, 3)))
    write("b.h5", high=labels(12), time=np.ones((12, 3)))
    lockstep(*TRAIN, *sets("data.files=[a.h5,b.h5]", "data.input=low", "data.target=high"))
    assert_model_gets(lockstep, x)


@pytest.mark.parametrize("names", [("profiling", "attack"), ("train", "validation")])
def test_the_log_and_predict_take_the_split_that_is_evaluated(lockstep, names):
    arrays = {f"{name}/x": np.ones((8 + i, 3)) for i, name in enumerate(names)}
    write(**arrays, **{f"{name}/label": labels(8 + i) for i, name in enumerate(names)})
    assert f"evaluate {names[1]} (" in lockstep(*TRAIN, *sets(f"data.split={names[0]}"))
    assert "wrote 9 predictions" in lockstep("predict", "r", "d.h5", "--output", "p.csv")


def test_other_layouts_get_facts_instead_of_a_command(lockstep):
    for name in "tasmin", "pr", "image_0", "mask_0":
        write(f"{name}.h5", **{name.removesuffix("_0"): np.ones((4, 8, 8), "f4")})
    for name, rows in ("cat", 5), ("dog", 6):
        np.save(f"{name}.npy", np.ones((rows, 9)))
    with h5py.File("d.h5", "w") as file:
        file.create_dataset("data/TA_1", data=np.ones((600, 3))).attrs["category"] = "noise"
    pair = sets("data.files=[image_0.h5,mask_0.h5]", "data.split=/", "data.sample_axes=0")
    for output, fact in (
        (select(lockstep, "input=/tasmin+/pr", files="[tasmin.h5,pr.h5]", status=3), "/pr: f32"),
        (lockstep(*TRAIN, *pair, status=3), "/image: f32 [4, 8, 8]"),
        (lockstep("data", "info", "d.h5"), "/data/TA_1: f64 [600, 3], attributes category"),
        (
            lockstep(*"data import numpy --input *.npy --output o.h5".split(), status=None),
            "/dog: f64",
        ),
    ):
        assert fact in output and "Other layouts" in output and "hdf5 --input" not in output


def test_a_target_with_its_channels_last_names_the_setting(lockstep):
    x = np.random.default_rng(0).normal(size=(8, 16, 24, 3))
    write(x=x, y=x[..., :2])
    options = sets("model=unet", "model.unet.levels=1", "model.unet.channels=4", "loss=mse")
    assert "data.layout to channels_last" in lockstep(*TRAIN, *options, status=2)
    assert "read as [2, 16, 24]" in lockstep(*TRAIN, *options, *sets("data.layout=channels_last"))
