"""Archives and folders of images as people have them."""

import io
import resource
import subprocess
import tarfile
import zipfile
from pathlib import Path

import pytest
from conftest import DEVICE, PROGRAM

h5py = pytest.importorskip("h5py")
Image = pytest.importorskip("PIL.Image")
pytestmark = pytest.mark.skipif(DEVICE != "cpu", reason="data loading runs on the host")

SHADES = {"cat": 40, "dog": 200}


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def png(shade):
    Image.new("RGB", (8, 8), (shade,) * 3).save(content := io.BytesIO(), "png")
    return content.getvalue()


def photos(prefix=""):
    return {
        f"{prefix}{name}/{i}.png": png(shade) for name, shade in SHADES.items() for i in range(5)
    }


def tar_of(files, compression=""):
    with tarfile.open(fileobj=(content := io.BytesIO()), mode=f"w:{compression}") as archive:
        for name, data in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(data)
            archive.addfile(member, io.BytesIO(data))
    return content.getvalue()


def zip_of(files):
    with zipfile.ZipFile(content := io.BytesIO(), "w") as archive:
        for name, data in files.items():
            archive.writestr(name, data)
    return content.getvalue()


def listed():
    images = {f"images/{i}.png": data for i, data in enumerate(photos().values())}
    rows = "".join(f"{i}.png,{name[:3]}\n" for i, name in enumerate(photos()))
    return {**images, "labels.csv": f"file,label\n{rows}".encode()}


def of_class(name):
    return {path[4:]: data for path, data in photos().items() if path.startswith(name)}


# Each has the files to write, the options, and the number of images.
LAYOUTS = {
    "two parts": (lambda: {f"in/part{i}.zip": zip_of(photos()) for i in (1, 2)}, [], 20),
    "numbered archives": (
        lambda: {f"in/photos-{i}.tgz": tar_of(photos("photos/"), "gz") for i in (1, 2)},
        [],
        20,
    ),
    "extracted parts with splits": (
        lambda: {
            name: data
            for i in (1, 2)
            for split in ("train", "test")
            for name, data in photos(f"in/Part {i}/{split}/").items()
        },
        [],
        40,
    ),
    "parts of a split": (
        lambda: {f"in/{name}.zip": zip_of(photos()) for name in ("train_1", "train_2", "test")},
        [],
        30,
    ),
    "parts of parts": (
        lambda: {
            name: data
            for i in (1, 2)
            for j in (1, 2)
            for name, data in photos(f"in/vol{i}/all/part{j}/").items()
        },
        [],
        40,
    ),
    "an archive per class": (
        lambda: {f"in/{name}.zip": zip_of(of_class(name)) for name in SHADES},
        [],
        10,
    ),
    "a tar per class in a tar": (
        lambda: {"in": tar_of({f"{name}.tar": tar_of(of_class(name)) for name in SHADES})},
        [],
        10,
    ),
    "backslashes": (
        lambda: {
            "in": zip_of({name.replace("/", "\\"): data for name, data in photos("a/").items()})
        },
        [],
        10,
    ),
    "bzip2": (lambda: {"in": tar_of(photos(), "bz2")}, [], 10),
    "a copy inside": (lambda: {"in": zip_of(photos("a/") | photos("a/a/"))}, [], 10),
    "labels inside": (lambda: {"in": zip_of(listed())}, [], 10),
    "labels by path": (lambda: {"in": tar_of(listed(), "xz")}, ["--labels", "in/labels.csv"], 10),
    "labels by name": (
        lambda: {"in": zip_of(listed() | {"other.csv": b"a,b"})},
        ["--labels", "labels.csv"],
        10,
    ),
}
IMPORT = "data", "import", "images", "--input", "in", "--size", "8", "--output", "o.h5"


def write(files):
    for name, data in files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_bytes(data)


def assert_imported(count):
    with h5py.File("o.h5") as file:
        shades = [SHADES[name] for name in file.attrs["class_names"].split("\n")]
        assert len(shades) == 2 and sum(len(split["label"]) for split in file.values()) == count
        for split in file.values():
            assert [shades[each] for each in split["label"]] == list(split["image"][:, 0, 0, 0])


@pytest.mark.parametrize("layout", LAYOUTS)
def test_each_image_gets_its_class(lockstep, layout):
    files, options, count = LAYOUTS[layout]
    write(files())
    assert "2 classes: cat, dog" in lockstep(*IMPORT, *options)
    assert_imported(count)


def test_numbered_directories_without_subdirectories_stay_classes(lockstep):
    write(
        {
            f"in/part{i}/{name}": data
            for i, kind in enumerate(SHADES)
            for name, data in of_class(kind).items()
        }
    )
    assert "2 classes: part0, part1" in lockstep(*IMPORT)


def test_parts_that_would_leave_one_class_stay_classes(lockstep):
    write({f"in/part_{i}/images/{j}.png": png(i) for i in range(3) for j in range(2)})
    assert "3 classes: part_0, part_1, part_2" in lockstep(*IMPORT)


def test_other_images_under_the_same_names_are_no_copy(lockstep):
    write(photos("in/") | dict.fromkeys(photos("in/extra/"), png(120)))
    assert "is a copy" not in lockstep(*IMPORT)
    with h5py.File("o.h5") as file:
        assert sum(len(split["label"]) for split in file.values()) == 20


def test_more_compressed_shards_than_open_files():
    for i in range(150):
        name = list(SHADES)[i % 2]
        write(
            {
                f"in/train-{i:03}.tar.gz": tar_of(
                    {f"{i}.png": png(SHADES[name]), f"{i}.cls": name.encode()}, "gz"
                )
            }
        )
    subprocess.run(
        [PROGRAM, *IMPORT],
        check=True,
        preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_NOFILE, (128, 128)),
    )
    assert_imported(150)


def test_truncated_bzip2_is_an_error(lockstep):
    write({"in": tar_of(photos(), "bz2")[:-20]})
    assert "corrupt or truncated bzip2" in lockstep(*IMPORT, status=3)


def test_names_in_another_encoding_get_a_command_that_works(lockstep):
    class Gbk(zipfile.ZipInfo):
        def _encodeFilenameFlags(self):  # noqa: N802
            return self.filename.encode("gbk"), self.flag_bits

    write({"in": zip_of({Gbk(name.replace("cat", "鸟")): data for name, data in photos().items()})})
    output = lockstep(*IMPORT)
    subprocess.run(
        output[output.index("python3 -m zipfile") :].splitlines()[0], shell=True, check=True
    )
    assert "2 classes: dog, 鸟" in lockstep(*IMPORT[:4], "extracted", *IMPORT[5:])
