"""Sample files, forecasts, augmented masks and mask folders, end to end and against NumPy and
Pillow."""

import json

import pytest
from conftest import DEVICE, ROOT

h5py = pytest.importorskip("h5py")
np = pytest.importorskip("numpy")
Image = pytest.importorskip("PIL.Image")
pytestmark = pytest.mark.skipif(DEVICE != "cpu", reason="data loading runs on the host")

MODEL = "model: {name: layers, layers: {list: [conv kernel=1]}}\ndevice: cpu\n"


def write(path, **arrays):
    path.parent.mkdir(parents=True, exist_ok=True)
    with h5py.File(path, "w") as file:
        file.update(arrays)


def read(path, name):
    with h5py.File(path) as file:
        return file[name][:]


def summary(path):
    return json.loads((path / "summary.json").read_text())


def settings(*pairs):
    return [word for pair in pairs for word in ("--set", pair)]


def write_deepcam(folder, count, grid=(8, 12)):
    masks = np.random.default_rng(count).integers(0, 3, (count, *grid))
    for i, mask in enumerate(masks):
        fields = (280 + 10 * np.eye(16)[mask]).astype("f4")
        write(folder / f"data-{i:02}.h5", **{"climate/data": fields, "climate/labels_0": mask})
    return masks


def test_augmented_sample_files_resume_exactly_on_any_number_of_ranks(lockstep, tmp_path):
    masks = write_deepcam(tmp_path, 13)
    (tmp_path / "r.yaml").write_text(
        MODEL
        + (
            "batch: {global: 6, microbatch: 2}\ntrain: {steps: 30}\nrate: {peak: 0.1}\n"
            "rate_shape: constant\n"
            "data: {files: [data-*.h5], sample_axes: 0, target: labels_0, layout: channels_last, "
            "crop: padded, estimate_statistics: true, crop_padding: 3, flip_axes: [0], "
            "shift_axes: [-1], threads: 2}\n"
        )
    )
    lockstep("train", "r.yaml", "--run-dir", "whole", ranks=3)
    lockstep("train", "r.yaml", "--run-dir", "cut", *settings("train.steps=7"), ranks=3)
    lockstep("train", "r.yaml", "--run-dir", "cut", "--resume", ranks=3)
    lockstep("train", "r.yaml", "--run-dir", "alone")
    lockstep("train", "r.yaml", "--run-dir", "plain", *settings("data.shift_axes=[]"))
    whole, cut, alone, plain = (
        summary(tmp_path / run) for run in ("whole", "cut", "alone", "plain")
    )
    assert whole["parameter_hash"] == cut["parameter_hash"]
    assert whole["eval"]["loss"] == pytest.approx(alone["eval"]["loss"], rel=1e-5)
    assert whole["eval"]["loss"] != pytest.approx(plain["eval"]["loss"], rel=1e-5)
    lockstep("predict", "whole", "data-03.h5", "data-11.h5", "--output", "p.h5")
    np.testing.assert_array_equal(read(tmp_path / "p.h5", "class"), masks[[3, 11]])


def test_the_deepcam_recipe_trains_on_its_layout(lockstep, tmp_path):
    write_deepcam(tmp_path / "build/data/deepcam/train", 5, (32, 48))
    write_deepcam(tmp_path / "build/data/deepcam/validation", 3, (32, 48))
    small = settings("batch.global=2", "train.epochs=1", "model.unet.channels=2", "device.name=cpu")
    lockstep("train", ROOT / "configs/deepcam.yaml", "--run-dir", "run", *small)
    assert summary(tmp_path / "run")["steps"] == 2


def test_a_forecast_is_evaluated_and_predicted_in_physical_units(lockstep, tmp_path):
    start = np.random.default_rng(0).normal(size=(1, 6, 8))
    z = (280 + 5 * start * (-1.0) ** np.arange(23)[:, None, None, None]).astype("f4")
    times = 6.0 * np.arange(23)
    for name, steps in {"a": slice(0, 9), "b": slice(9, 18), "held": slice(18, 23)}.items():
        write(tmp_path / f"{name}.h5", z=z[steps], time=times[steps])
    (tmp_path / "r.yaml").write_text(
        MODEL
        + (
            "loss: mse\nbatch: {global: 5}\ntrain: {steps: 200}\nrate: {peak: 0.05}\neval: "
            "{files: [held.h5]}\n"
            "data: {files: [a.h5, b.h5], target: z, lead: 3, mean: [280], deviation: [5], crop: "
            "padded, crop_padding: 2}\n"
        )
    )
    assert "15 pairs from 18 time steps in 1 series" in lockstep(
        "train", "r.yaml", "--run-dir", "run"
    )
    lockstep("eval", "run", "--predictions", "e.h5")
    np.testing.assert_allclose(read(tmp_path / "e.h5", "target"), z[21:], atol=1e-3)
    lockstep("predict", "run", "held.h5", "--output", "p.h5")
    np.testing.assert_allclose(read(tmp_path / "p.h5", "prediction"), 560 - z[18:], atol=0.01)


def test_area_weights_follow_the_evaluation_crop(lockstep, tmp_path):
    latitudes = np.linspace(-20, 85, 7)
    z = np.random.default_rng(0).normal(size=(5, 1, 7, 6)).astype("f4")
    write(tmp_path / "a.h5", z=z, lat=latitudes)
    (tmp_path / "r.yaml").write_text(
        MODEL
        + (
            "loss: mse\nmetric: {name: rmse, rmse: {by_area: true}}\nbatch: {global: 2}\ntrain: "
            "{steps: 1}\n"
            "data: {files: [a.h5], target: z, lead: 1, crop_size: [3, 4]}\n"
        )
    )
    lockstep("train", "r.yaml", "--run-dir", "run")
    lockstep("eval", "run", "--predictions", "e.h5")
    errors = (read(tmp_path / "e.h5", "prediction") - z[1:, :, 2:5, 1:5]) ** 2
    expected = np.sqrt(
        np.average(errors.mean(axis=(0, 1, 3)), weights=np.cos(np.radians(latitudes[2:5])))
    )
    assert summary(tmp_path / "run")["eval"]["rmse"] == pytest.approx(expected, rel=1e-5)


def save(path, image, **options):
    path.parent.mkdir(parents=True, exist_ok=True)
    image.save(path, **options)


def indexed(labels):
    image = Image.fromarray(labels.astype("u1"))
    image.putpalette([200, 0, 0, 9, 9, 9, 9, 9, 9])  # equal colours stay separate classes
    return image


COLOURS = np.array([[0, 0, 0], [0, 128, 0], [128, 0, 0]], "u1")
ENCODINGS = {
    "palette": (indexed, [0, 1, 2], 3),
    "grey with void": (
        lambda labels: Image.fromarray(np.array([0, 1, 255], "u1")[labels]),
        [0, 1, 255],
        2,
    ),
    "black and white": (
        lambda labels: Image.fromarray(np.array([0, 255, 255], "u1")[labels]),
        [0, 1, 1],
        2,
    ),
    "one bit": (lambda labels: Image.fromarray(labels > 0), [0, 1, 1], 2),
    "sixteen bits": (
        lambda labels: Image.fromarray(np.array([0, 1, 300], "u2")[labels]),
        [0, 1, 300],
        301,
    ),
    "colours": (lambda labels: Image.fromarray(COLOURS[labels]), [0, 1, 2], 3),
}
IMPORT = [
    "data",
    "import",
    "images",
    "--input",
    "images",
    "--masks",
    "masks",
    "--output",
    "o.h5",
    "--size",
    "5",
]


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_masks_are_cropped_and_resized_like_pillow(lockstep, tmp_path, encoding):
    encode, stored, classes = ENCODINGS[encoding]
    expected = {"train": [], "validation": []}
    for i, (height, width) in enumerate([(13, 17), (17, 11), (1, 1), (5, 5), (3, 7)]):
        labels = np.random.default_rng(i).integers(0, 3, (height, width))
        split = "train" if i < 3 else "validation"
        save(tmp_path / f"images/{split}/{i % 3}.jpg", Image.new("RGB", (width, height)))
        save(tmp_path / f"masks/{split}/{i % 3}_mask.png", encode(labels))
        side = min(height, width)
        box = ((width - side) / 2, (height - side) / 2, (width + side) / 2, (height + side) / 2)
        expected[split].append(
            np.array(stored)[np.array(indexed(labels).resize((5, 5), Image.NEAREST, box))]
        )
    lockstep(*IMPORT)
    with h5py.File(tmp_path / "o.h5") as file:
        assert file.attrs["classes"] == classes
        for split, masks in expected.items():
            np.testing.assert_array_equal(file[f"{split}/mask"], masks)


@pytest.mark.parametrize("upright", [False, True])
def test_masks_follow_the_orientation_of_their_image(lockstep, tmp_path, upright):
    labels = np.random.default_rng(1).integers(0, 3, (5, 7))
    exif = Image.Exif()
    exif[0x0112] = 6
    save(tmp_path / "images/a.png", Image.fromarray((100 * labels).astype("u1")), exif=exif)
    save(tmp_path / "masks/a.png", indexed(np.rot90(labels, -1) if upright else labels))
    lockstep(*IMPORT)
    np.testing.assert_array_equal(
        read(tmp_path / "o.h5", "train/mask")[0], np.rot90(labels, -1)[1:6]
    )
    np.testing.assert_array_equal(
        read(tmp_path / "o.h5", "train/image")[0, 0], 100 * np.rot90(labels, -1)[1:6]
    )


def test_missing_and_unsuitable_masks_are_named(lockstep, tmp_path):
    for name in ("1", "10", "2"):
        save(tmp_path / f"images/{name}.png", Image.new("RGB", (8, 6)))
    for name in ("10", "2"):
        save(tmp_path / f"masks/{name}.png", Image.new("L", (8, 6), 1))
    assert "1 image(s) have no mask in 'masks': images/1.png" in lockstep(*IMPORT, status=3)
    assert "they are skipped" in lockstep(*IMPORT, "--skip-unmasked")
    save(tmp_path / "masks/1.png", Image.new("L", (6, 8)))
    assert "'masks/1.png' has 6 x 8 pixels, but its image has 8 x 6" in lockstep(*IMPORT, status=3)
    save(tmp_path / "masks/1.png", Image.new("L", (8, 6)), format="JPEG")
    assert "'masks/1.png' is a JPEG" in lockstep(*IMPORT, status=3)
