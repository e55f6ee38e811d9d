"""HDF5 files as scientists write them. The inputs that reach the model are compared with NumPy's
through the outputs of a linear model."""

import json
import os

import pytest
from conftest import DEVICE

h5py = pytest.importorskip("h5py")
np = pytest.importorskip("numpy")
pytestmark = pytest.mark.skipif(DEVICE != "cpu", reason="data loading runs on the host")

LINEAR = (
    "model: {name: mlp, mlp: {hidden: []}}\ndevice: cpu\nbatch: {global: 4}\ntrain: {steps: 2}\n"
    "data: {files: [d.h5]}\nrate: {peak: 1e-9}\n"
)
CLASSES = 3


@pytest.fixture(autouse=True)
def config(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "c.yaml").write_text(LINEAR)


def write(path="d.h5", attrs=None, **arrays):
    with h5py.File(path, "w") as file:
        file.update(arrays)
        file.attrs.update(attrs or {})


def sets(*pairs):
    return [word for pair in pairs for word in ("--set", pair)]


def labels(count):
    return np.arange(count) % CLASSES


def standardised(values, like=None):
    like = values if like is None else like
    return (values - like.mean(0)) / like.std(0)


def linear_outputs(lockstep, inputs, run):
    lockstep("export", run, f"{run}.h5")
    with h5py.File(f"{run}.h5") as file:
        arrays = []
        file.visititems(lambda _, each: arrays.append(each[()]) if hasattr(each, "dtype") else None)
    bias, weight = sorted(arrays, key=np.ndim)
    return inputs.reshape(len(inputs), -1) @ weight.T.astype("f8") + bias


def assert_model_gets(lockstep, inputs, run="r"):
    """Compares the evaluation split, as the model gets it, with `inputs`."""
    lockstep("eval", run, "--predictions", f"{run}-p.h5")
    with h5py.File(f"{run}-p.h5") as file:
        outputs = file["prediction"][:]
    np.testing.assert_allclose(outputs, linear_outputs(lockstep, inputs, run), atol=2e-4, rtol=1e-4)


def weather(count, rng):
    return rng.normal([0.004, 1e5, 285, 1.7e9], [0.001, 1e3, 9, 40], (count, 4))


@pytest.mark.parametrize("route", ["default", "estimate", "import", "given"])
def test_columns_in_different_units_are_standardised_separately(lockstep, route):
    x = weather(60, np.random.default_rng(0))
    write(x=x, label=labels(60))
    settings = {
        "default": [],
        "estimate": ["data.estimate_statistics=true"],
        "import": ["data.files=i.h5"],
        "given": [f"data.mean={x.mean(0).tolist()}", f"data.deviation={x.std(0).tolist()}"],
    }[route]
    if route == "import":
        assert "'d.h5:/x', f64 [4]" in lockstep(
            "data", "import", "hdf5", "--input", "d.h5", "--output", "i.h5"
        )
    output = lockstep("train", "c.yaml", "--run-dir", "r", *sets(*settings))
    source = {"import": "from the attributes", "given": "from the config"}.get(
        route, "estimated from 60"
    )
    assert source in output and "warning" not in output
    assert_model_gets(lockstep, standardised(x))


def test_a_column_that_swamps_the_others_gets_a_warning(lockstep):
    write(x=weather(60, np.random.default_rng(0))[:, :3], label=labels(60))
    output = lockstep(
        "train", "c.yaml", "--run-dir", "r", *sets("data.mean=3e4", "data.deviation=5e4")
    )
    assert "warning  column 1 of 'x' swamps the others" in output


@pytest.mark.parametrize("given", [False, True])
def test_target_columns_are_standardised_separately(lockstep, given):
    rng = np.random.default_rng(0)
    x, y = rng.normal(size=(40, 5)), rng.normal([5000, 4.4, -0.2], [800, 0.3, 0.1], (40, 3))
    write(x=x, y=y)
    mean, deviation = ([5e3, 4, 0], [1e3, 1, 0.5]) if given else (y.mean(0), y.std(0))
    own = [f"data.target_mean={mean}", f"data.target_deviation={deviation}"]
    lockstep(
        "train",
        "c.yaml",
        "--run-dir",
        "r",
        *sets("loss=mse", *(own if given else ["data.normalise_target=true"])),
    )
    lockstep("eval", "r", "--predictions", "p.h5")
    with h5py.File("p.h5") as file:
        np.testing.assert_allclose(
            file["prediction"],
            linear_outputs(lockstep, x, "r") * deviation + mean,
            rtol=1e-4,
            atol=1e-4,
        )


def test_a_run_of_an_earlier_release_keeps_its_one_mean(lockstep, tmp_path):
    x = weather(60, np.random.default_rng(0))[:, :3]
    write(x=x, label=labels(60))
    estimate = sets("data.estimate_statistics=true")
    lockstep("train", "c.yaml", "--run-dir", "r", *estimate, *sets("data.statistics=plain"))
    schema = json.loads((tmp_path / "r/samples.json").read_text())
    del schema["facts"]["statistics"]
    (tmp_path / "r/samples.json").write_text(json.dumps(schema))
    for steps in 3, 4:  # the first resume rewrites samples.json
        lockstep(
            "train",
            "c.yaml",
            "--run-dir",
            "r",
            "--resume",
            *estimate,
            *sets(f"train.steps={steps}"),
        )
    assert_model_gets(lockstep, (x - x.mean()) / x.std())
    lockstep("eval", "c.yaml", "--weights", "r.h5", "--predictions", "q.h5", *estimate)
    with h5py.File("q.h5") as own, h5py.File("r-p.h5") as other:
        np.testing.assert_array_equal(own["prediction"], other["prediction"])


@pytest.mark.parametrize("train", ["u1", "f4", "unit"])
@pytest.mark.parametrize("test", ["u1", "f8", "unit"])
def test_splits_of_different_types_are_scaled_alike(lockstep, train, test):
    images = np.random.default_rng(0).integers(0, 256, (12, 3, 4, 5))
    stored = lambda kind: images / 255 if kind == "unit" else images.astype(kind)  # noqa: E731
    write(
        **{
            "train/image": stored(train),
            "test/image": stored(test),
            "train/label": labels(12),
            "test/label": labels(12),
        }
    )
    output = lockstep("train", "c.yaml", "--run-dir", "r")
    if "u1" not in (train, test) and (train == "unit") != (test == "unit"):
        assert "in the evaluation data, but" in output  # floats in other units
        return
    expected = images if train == "f4" else images / 255
    assert "warning" not in output
    assert_model_gets(lockstep, expected)
    lockstep("predict", "r", "d.h5", "--output", "p.h5")
    with h5py.File("p.h5") as file:
        np.testing.assert_array_equal(
            file["class"], linear_outputs(lockstep, expected, "r").argmax(1)
        )


def test_a_mean_that_is_only_a_record_is_not_applied(lockstep):
    x = np.random.default_rng(0).normal(size=(24, 2, 4, 5))
    write(attrs={"mean": 287.4, "std": 15.2}, x=x, label=labels(24))
    output = lockstep("train", "c.yaml", "--run-dir", "r")
    assert "the stored statistics are not applied" in output and "'std'" in output
    assert_model_gets(lockstep, x)


def test_mean_and_std_that_describe_the_data_are_applied(lockstep):
    x = np.random.default_rng(0).normal(287.4, 15.2, size=(24, 2, 4, 5))
    write(attrs={"mean": 287.4, "std": 15.2}, x=x, label=labels(24))
    assert "from the attributes 'mean' and 'std'" in lockstep("train", "c.yaml", "--run-dir", "r")
    assert_model_gets(lockstep, (x - 287.4) / 15.2)


def test_values_beyond_f32_are_normalised_first(lockstep):
    x = np.random.default_rng(0).random((24, 6)) * 1e43
    write(x=x, label=labels(24))
    lockstep("train", "c.yaml", "--run-dir", "r")
    assert_model_gets(lockstep, standardised(x))


def test_a_position_is_not_the_input_and_classes_may_be_names(lockstep):
    rng = np.random.default_rng(0)
    data = rng.normal(size=(12, 2, 4, 5))
    write(
        attrs={"classes": ["noise", "electron", "photon"]},
        data=data,
        labels=labels(12),
        x=rng.random(12),
        y=rng.random(12),
    )
    output = lockstep("train", "c.yaml", "--run-dir", "r")
    assert (
        "input    'd.h5:/data', f64 [2, 4, 5]" in output
        and "3 classes: noise, electron, photon" in output
    )
    assert_model_gets(lockstep, data)


def test_predict_reads_a_file_with_a_user_block(lockstep, tmp_path):
    with h5py.File("d.h5", "w", userblock_size=1024) as file:
        file.update(x=np.random.default_rng(0).normal(size=(9, 4)), label=labels(9))
    lockstep("train", "c.yaml", "--run-dir", "r")
    lockstep("predict", "r", "d.h5", "--output", "p.csv")
    assert len((tmp_path / "p.csv").read_text().splitlines()) == 10


def group_per_sample(file, x, y):
    for i, sample in enumerate(x):
        file[f"sample_{i}/image"], file[f"sample_{i}/label"] = sample, y[i]
    file["metadata/version"] = 3


def text_in_attributes(file, x, y):
    for i, sample in enumerate(x):
        file[f"events/e {i}/waveform"] = sample
        file[f"events/e {i}"].attrs["label"] = "abc"[y[i]]


def dataset_per_sample(file, x, y):
    for i, sample in enumerate(x):
        file.create_dataset(f"data/{i}", data=sample).attrs["class"] = y[i]


def parallel_groups(file, x, y):
    for i, sample in enumerate(x):
        file[f"images/{i}"], file[f"labels/{i}"] = sample, "abc"[y[i]]


def group_per_day(file, x, y):
    for day, rows in enumerate(np.array_split(np.arange(len(x)), 5)):
        file[f"day{day + 8}/x"] = x[rows].astype("f8" if day == 2 and x.dtype == "f4" else x.dtype)
        file[f"day{day + 8}/label"] = np.array(list("abc"), "S")[y[rows]]


def dataset_per_class(file, x, y):
    for label in range(CLASSES):
        file["abc"[label]] = x[y == label]


def compound(file, x, y):
    table = np.zeros(len(x), [("label", ">i2"), ("data", x.dtype, x.shape[1:]), ("name", "S4")])
    table["label"], table["data"] = y, x
    file.create_dataset("events", data=table, compression="gzip")


def columns(file, x, y):
    flat = x.reshape(len(x), -1)
    kinds = [(f"c{i}", flat.dtype) for i in range(flat.shape[1])]
    file["table"] = np.array(
        [(*row, "abc"[label]) for row, label in zip(flat, y)],
        [*kinds, ("class", h5py.string_dtype())],
    )


def plain(file, x, y):
    file.create_dataset("x", data=x, compression="gzip")
    file["label"] = y


# The options for each structure. The sources are below the group of a split, if there is one.
STRUCTURES = {
    group_per_sample: ("input=/*/image, label=/*/label", 0),
    text_in_attributes: ("input=/events/*/waveform, label=/events/*@label", 0),
    dataset_per_sample: ("input=/data/*, label=/data/*@class", 0),
    parallel_groups: ("input=/images/*, label=/labels/*", 0),
    group_per_day: ("input=/*/x, label=/*/label", 1),
    dataset_per_class: ("input=/*, label=*", 1),
    compound: ("input=/events/data, label=/events/label", 1),
    columns: (f"input={'+'.join(f'/table/c{i}' for i in range(5))}, label=/table/class", 1),
    plain: None,
}


def select(lockstep, tensors, *options, files="d.h5", output="d-samples.h5", **keywords):
    arguments = ["--input", files, "--output", output, "--tensors", f"[{tensors}]", *options]
    return lockstep("data", "import", "hdf5", *arguments, **keywords)


@pytest.mark.parametrize("seed", range(3 * len(STRUCTURES)))
def test_drawn_layouts_reach_the_model_as_numpy_has_them(lockstep, seed):
    rng, structure = np.random.default_rng(seed), list(STRUCTURES)[seed % len(STRUCTURES)]
    shape = [(5,), (2, 4, 6)][0 if structure is columns else rng.integers(2)]
    dtype = rng.choice(["f4", "f8", ">f4", "i4", "u1"] if len(shape) > 1 else ["f4", "f8", "i4"])
    units = 10.0 ** rng.integers(2, 7, (shape[0],) + (1,) * (len(shape) - 1))
    splits = {"train": 36, "test": 21} if rng.integers(2) else {"": 36}
    arrays = {
        name: (rng.random((count, *shape)) * (255 if dtype == "u1" else units)).astype(dtype)
        for name, count in splits.items()
    }
    with h5py.File("d.h5", "w") as file:
        for name, x in arrays.items():
            structure(file.create_group(name) if name else file, x, np.sort(labels(len(x))))
    if structure is plain:
        lockstep("data", "import", "hdf5", "--input", "d.h5", "--output", "d-samples.h5")
    else:
        assert "'d.h5' begins with" in lockstep("train", "c.yaml", "--run-dir", "r", status=None)
        tensors, axes = STRUCTURES[structure]
        if len(splits) > 1:
            tensors = tensors.replace("=/", "=/*/").replace("+/", "+/*/")
        select(lockstep, tensors, f"--sample-axes={axes}")
    lockstep("train", "c.yaml", "--run-dir", "r", *sets("data.files=d-samples.h5"))
    trained, *_, evaluated = (*arrays.values(), [*arrays.values()][-1])
    axes = (0, 2, 3) if len(shape) > 1 else 0
    mean, deviation = (
        each(trained.astype("f8"), axes, keepdims=True) for each in (np.mean, np.std)
    )
    assert_model_gets(lockstep, (evaluated - mean) / deviation)
    with h5py.File("r-p.h5") as file:
        np.testing.assert_array_equal(file["target"], np.sort(labels(len(evaluated))))


def test_gathering_asks_what_a_match_is_and_rejects_other_shapes(lockstep):
    write(**{f"s{i}/{name}": np.ones((4, 4 + i)) for i in range(2) for name in ("image", "mask")})
    command = (
        "data",
        "import",
        "hdf5",
        "--input",
        "d.h5",
        "--output",
        "o.h5",
        "--tensors",
        "[image=/*/image, mask=/*/mask]",
    )
    assert "may be one sample or several" in lockstep(*command, status=2)
    assert "'d.h5:/s1/image' have shape [4, 5]" in lockstep(
        *command, "--sample-axes", "0", status=3
    )
    assert not os.path.exists("o.h5")


@pytest.mark.parametrize("form", ["fixed", "table"])
def test_the_hint_for_a_file_of_pandas_converts_it(lockstep, form):
    pandas, x = pytest.importorskip("pandas"), weather(40, np.random.default_rng(0))
    table = pandas.DataFrame(x, columns=list("abcd")).assign(label=labels(40))
    table.to_hdf("d.h5", key="df", format=form)
    output = lockstep("train", "c.yaml", status=3)
    code = output[output.index("pandas.read_hdf(") :].split(", and use")[0]
    exec(code, {"pandas": pandas, "FILE": "d.h5", "OUT": "d.csv"})
    lockstep(
        *"data import table --input d.csv --target label --test-fraction 0 --output t.h5".split()
    )
    lockstep("train", "c.yaml", "--run-dir", "r", *sets("data.files=t.h5"))
    assert_model_gets(lockstep, standardised(x))


def test_notes_on_many_dropped_columns_are_summarised(lockstep):
    y = labels(3000)
    rows = np.c_[
        y[:, None] + np.random.default_rng(0).normal(size=(3000, 2)), np.zeros((3000, 30)), y
    ]
    names = ["a", "b", *(f"pad{i}" for i in range(30)), "y"]
    np.savetxt("t.csv", rows, delimiter=",", header=",".join(names), comments="")
    output = lockstep(*"data import table --input t.csv --target y --output t.h5".split())
    assert output.count("is dropped") == 10 and "30 of the 33 columns are dropped" in output


@pytest.mark.parametrize("columns", [1, 5])
def test_matlab_arrays_with_a_row_per_sample_are_imported(lockstep, columns):
    """In MATLAB, the input is [samples, 4, 2500]. It has more than one block of the reader."""
    rng = np.random.default_rng(0)
    x, y = rng.normal(size=(450, 4, 2500)), rng.integers(0, 2, (450, columns)).astype("u1")
    write(trainxdata=x.T, traindata=y.T)
    with h5py.File("d.h5", "a") as file:
        for each in file.values():
            each.attrs["MATLAB_class"] = "double"
    name = "label" if columns == 1 else "target"
    select(lockstep, f"input=/trainxdata, {name}=/traindata", "--samples-last")
    with h5py.File("d-samples.h5") as file:
        np.testing.assert_array_equal(file["train/input"][:, 0], x)
        target = file["train"][name]
        np.testing.assert_array_equal(target, y.squeeze())


def test_groups_may_have_subgroups_of_other_names(lockstep):
    groups = "quake/local", "other/noise"
    write(**{f"{group}/trace{i}": np.full((8, 3), i) for group in groups for i in range(6)})
    select(lockstep, "input=/*/*/*, label=*", "--sample-axes=0")
    assert "2 classes: other, quake" in lockstep(
        "train", "c.yaml", "--run-dir", "r", *sets("data.files=d-samples.h5")
    )
    assert "d.h5:/quake/local/trace5" in lockstep("predict", "r", "d.h5")


def test_episodes_may_have_different_lengths(lockstep):
    x = np.random.default_rng(0).normal(size=(30, 7))
    with h5py.File("d.h5", "w") as file:
        for i, rows in enumerate(np.split(x, [5, 11, 20])):
            file[f"data/demo_{i}/states"], file[f"data/demo_{i}/actions"] = rows[:, :5], rows[:, 5:]
    select(lockstep, "input=/data/*/states, target=/data/*/actions", "--sample-axes=1")
    with h5py.File("d-samples.h5") as file:
        np.testing.assert_array_equal(np.c_[file["train/input"], file["train/target"]], x)


def test_the_members_of_complex_numbers_are_listed_and_become_channels(lockstep):
    rng = np.random.default_rng(0)
    kspace, image = rng.normal(size=(6, 4, 10)).view("c16"), rng.normal(size=(6, 4, 5))
    write(kspace=kspace, rebuilt=image)
    assert "/kspace: compound [6, 4, 5], members r, i" in lockstep("train", "c.yaml", status=3)
    select(lockstep, "input=/kspace/r+/kspace/i, target=/rebuilt")
    with h5py.File("d-samples.h5") as file:
        np.testing.assert_array_equal(file["train/input"], np.stack([kspace.real, kspace.imag], 1))
        np.testing.assert_array_equal(file["train/target"][:, 0], image)


def test_a_named_input_may_have_its_split_in_its_name(lockstep):
    x = np.random.default_rng(0).normal(size=(2, 9, 4))
    write(spectra_train=x[0], spectra_test=x[1], y_train=labels(9), y_test=labels(9))
    lockstep("train", "c.yaml", "--run-dir", "r", *sets("data.input=spectra_train"))
    assert_model_gets(lockstep, x[1])


def test_weights_without_metadata_get_their_inputs_as_stored(lockstep):
    x = np.random.default_rng(0).normal(20, 5, (12, 4))
    write(x=x, label=labels(12))
    lockstep("train", "c.yaml", "--run-dir", "r")
    expected = linear_outputs(lockstep, x, "r")
    with h5py.File("r.h5", "a") as file:
        file.attrs.clear()
    for command in ("eval", "--predictions", "p.h5"), ("predict", "d.h5", "--output", "p.csv"):
        output = lockstep(command[0], "c.yaml", *command[1:], "--weights", "r.h5")
        assert "set data.statistics to auto" in output
    with h5py.File("p.h5") as file:
        np.testing.assert_allclose(file["prediction"], expected, atol=1e-3)
