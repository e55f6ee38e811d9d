"""Signals, volumes and forecasts: each tensor keeps its axes, its role and its own statistics."""

import json

import pytest
from conftest import DEVICE

h5py = pytest.importorskip("h5py")
np = pytest.importorskip("numpy")
pytestmark = pytest.mark.skipif(DEVICE != "cpu", reason="data loading runs on the host")

CONV = "{name: layers, layers: {list: [conv kernel=1]}}"
UNET = "{name: unet, unet: {channels: 2, levels: 1}}"
CNN = "{name: cnn, cnn: {channels: [2]}}"
CONFIG_ERROR, DATA_ERROR = 2, 3


@pytest.fixture(autouse=True)
def in_own_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def train(lockstep, tmp_path):
    def run(data, *options, model=CONV, loss="mse", files="a.h5", **how):
        (tmp_path / "r.yaml").write_text(
            f"model: {model}\nloss: {loss}\ndevice: cpu\nbatch: {{global: 2}}\ntrain: {{steps: "
            "1}\n"
            f"data: {{files: [{files}], {data}}}\n"
        )
        return lockstep("train", "r.yaml", "--run-dir", "run", *options, **how)

    return run


def noise(*shape):
    return np.random.default_rng(shape).normal(size=shape).astype("f4")


def write(path, **arrays):
    with h5py.File(path, "w") as file:
        file.update(arrays)


def read(path, name):
    with h5py.File(path) as file:
        return file[name][:]


@pytest.mark.parametrize("layout, grid", [("channels_last", (4, 4, 4)), ("auto", (5, 6, 3))])
@pytest.mark.parametrize("loss", ["mse", "binary_cross_entropy"])
def test_a_volume_target_is_not_reordered_as_an_image(lockstep, train, layout, grid, loss):
    y = (noise(4, *grid) > 0).astype("f4")
    write("a.h5", x=noise(4, *grid, 3), y=y)
    train(f"layout: {layout}, spatial_axes: {3 if layout == 'auto' else 0}", loss=loss)
    lockstep("eval", "run", "--predictions", "e.h5")
    np.testing.assert_array_equal(read("e.h5", "target"), y)


@pytest.mark.parametrize("sample, channels", [((3, 4, 5), 1), ((2, 3, 4, 5), 2), ((2, 7), 2)])
def test_targets_are_normalised_per_channel(lockstep, train, tmp_path, sample, channels):
    y = noise(4, *sample) + 100 * np.arange(sample[0], dtype="f4").reshape(
        -1, *[1] * (len(sample) - 1)
    )
    write("a.h5", x=noise(4, 2, *sample[-3:]) if len(sample) > 2 else noise(4, *sample), y=y)
    train(
        "normalise_target: true, layout: channels_first, spatial_axes: "
        f"{3 if len(sample) > 2 else 1}"
    )
    stored = json.loads((tmp_path / "run/samples.json").read_text())["facts"]["target_mean"]
    expected = y.reshape(4, channels, -1).mean(axis=(0, 2))
    np.testing.assert_allclose(json.loads(f"[{stored}]"), expected, atol=1e-3)
    lockstep("eval", "run", "--predictions", "e.h5")
    np.testing.assert_allclose(read("e.h5", "target"), y, atol=1e-3)


@pytest.mark.parametrize("recorded", [True, False])
def test_a_forecast_does_not_use_the_statistics_of_another_tensor(lockstep, train, recorded):
    write("raw.h5", x=1e-6 * noise(6, 1, 4, 4), y=280 + noise(6, 1, 4, 4))
    lockstep("data", "import", "hdf5", "--input", "raw.h5", "--output", "a.h5")
    with h5py.File("a.h5", "r+") as file:
        assert "mean_of" in file.attrs
        if not recorded:
            del file.attrs["mean_of"]
    assert "computed for 'x', not for 'y'" in train(
        "input: y, target: y, lead: 1", status=CONFIG_ERROR
    )
    train("input: y, target: y, lead: 1, estimate_statistics: true")


def test_evaluation_ignores_the_statistics_of_its_own_file(train, tmp_path):
    for name in ("a.h5", "b.h5", "plain.h5"):
        write(name, x=noise(4, 1, 4, 4), y=noise(4, 1, 4, 4))
    with h5py.File("b.h5", "r+") as file:
        file.attrs.update(mean=5.0, deviation=2.0, mean_of="y")

    def loss_on(name):
        train("estimate_statistics: true", "--set", f"eval.files=[{name}]")
        run = (tmp_path / "run").rename(tmp_path / f"run-{name}")
        return json.loads((run / "summary.json").read_text())["eval"]["loss"]

    assert loss_on("b.h5") == loss_on("plain.h5")


@pytest.mark.parametrize(
    "data", ["sample_axes: 0", "series: continuous", "sample_axes: 0, stage_in: ."]
)
def test_time_steps_are_in_natural_order(lockstep, train, tmp_path, data):
    for step in range(12):
        write(f"t{step}.h5", z=np.full((1, 2, 2), step, "f4"))
    train(f"target: z, lead: 1, {data}", files="t*.h5")
    lockstep("eval", "run", "--predictions", "e.h5")
    errors = read("e.h5", "prediction") - read("e.h5", "target")
    np.testing.assert_array_equal(read("e.h5", "target")[:, 0, 0, 0], np.arange(1, 12))
    trained = json.loads((tmp_path / "run/summary.json").read_text())["eval"]["loss"]
    assert trained == pytest.approx((errors**2).mean(), rel=1e-4)


def test_evaluating_a_forecast_needs_its_input(lockstep, train):
    write("a.h5", field=noise(5, 1, 4, 4), z=noise(5, 1, 4, 4))
    write("b.h5", z=noise(5, 1, 4, 4))
    train("target: z, lead: 1")
    assert "has no input 'field'" in lockstep(
        "eval", "run", "--set", "eval.files=[b.h5]", status=DATA_ERROR
    )


def test_coarse_fields_are_predicted_as_in_evaluation(lockstep, train):
    fine = noise(4, 1, 16, 16)
    write("a.h5", field=fine)
    write("coarse.h5", field=fine.reshape(4, 1, 4, 4, 4, 4).mean(axis=(3, 5)))
    train("downsample: 4, size: 12", model=UNET)
    lockstep("eval", "run", "--predictions", "e.h5")
    lockstep("predict", "run", "coarse.h5", "--output", "p.h5")
    np.testing.assert_allclose(read("p.h5", "prediction"), read("e.h5", "prediction"), atol=1e-5)


@pytest.mark.parametrize(
    "data, values", [("shape: [1, 8, 8]", 64), ("shape: [1, 8, 8]", 16), ("spatial_axes: 1", 32)]
)
def test_flat_and_coarse_fields_are_not_left_unmoved(train, data, values):
    write("a.h5", x=noise(5, 64), y=noise(5, values))
    assert "cannot be cropped, flipped" in train(
        f"flip: true, {data}", model="mlp", status=CONFIG_ERROR
    )
    write("a.h5", x=noise(5, 64), y=noise(5, values, 1, 1, 1))
    train(f"flip: true, {data}", model="mlp")


def test_flips_accept_multi_label_targets(train):
    write("a.h5", x=noise(4, 1, 8, 8), y=(noise(4, 5) > 0).astype("u1"))
    assert "treated as a vector" in train("flip: true", model=CNN, loss="binary_cross_entropy")


@pytest.mark.parametrize(
    "sample, data, cure",
    [
        ((2, 2, 2, 2), "layout: channels_last", "data.layout=channels_first"),
        ((1, 8, 8), "downsample: 2, size: 4", "data.size=0"),
    ],
)
def test_older_runs_stop_at_settings_that_they_ignored(
    lockstep, train, tmp_path, sample, data, cure
):
    write("a.h5", field=noise(4, *sample), y=noise(4, 3))
    train(data, model=UNET if "size" in data else "mlp")
    lockstep("eval", "run")
    schema = json.loads((tmp_path / "run/samples.json").read_text())
    del schema["facts"]["loader_version"]
    (tmp_path / "run/samples.json").write_text(json.dumps(schema))
    resume = ["train", "r.yaml", "--run-dir", "run", "--resume", "--set", "train.steps=2"]
    for command in (["eval", "run"], ["predict", "run", "a.h5", "--output", "p.h5"], resume):
        assert f"--set {cure}" in lockstep(*command, status=CONFIG_ERROR)
        lockstep(*command, "--set", cure)


@pytest.mark.parametrize("sample, grid", [((9,), (9,)), ((2, 9), (9,)), ((5, 6, 4), (5, 6, 4))])
@pytest.mark.parametrize(
    "model, per_pixel, classes",
    [(CNN, False, 3), ("resnet", False, 0), (UNET, True, 3), (UNET, True, 0), (CONV, True, 3)],
)
def test_spatial_axes_alone_select_the_convolutions(
    lockstep, train, sample, grid, model, per_pixel, classes
):
    y = noise(4, *(grid if per_pixel else ()))
    write("a.h5", x=noise(4, *sample), y=np.digitize(y, [-0.5, 0.5]) if classes else y)
    train(
        f"spatial_axes: {len(grid)}, classes: {classes}",
        model=model,
        loss="softmax_cross_entropy" if classes else "mse",
    )
    lockstep("predict", "run", "a.h5", "--output", "p.h5")
    assert read("p.h5", "class" if classes else "prediction").shape == y.shape


def test_masks_of_volumes_suggest_spatial_axes(train):
    write("a.h5", x=noise(4, 5, 6, 7), y=np.digitize(noise(4, 5, 6, 7), [-0.5, 0.5]))
    assert "data.spatial_axes" in train(
        "classes: 3", model=UNET, loss="softmax_cross_entropy", status=DATA_ERROR
    )
