"""Imports use every input once or report it, and `predict` knows where its samples came from."""

import csv
import os
import re
import signal
import subprocess
import time
from pathlib import Path

import pytest
from conftest import PROGRAM
from test_scientific_layouts import (  # noqa: F401
    config,
    h5py,
    labels,
    np,
    pytestmark,
    select,
    sets,
    write,
)

Image = pytest.importorskip("PIL.Image")


def write_at(path, **arrays):
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    write(path, **arrays)


def save_image(path, value=0):
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    Image.fromarray(np.full((4, 4, 3), value, "u1")).save(path)


def first_values(path="d-samples.h5"):
    with h5py.File(path) as file:
        name = next(each for each in ("input", "x", "image") if each in file["train"])
        return {
            split: sorted(group[name][:].reshape(len(group[name]), -1)[:, 0])
            for split, group in file.items()
        }


def predictions(lockstep, *files):
    output = lockstep("predict", "r", *files, "--output", "p.csv")
    with open("p.csv") as file:
        return list(csv.DictReader(file)), output


def train(lockstep, *settings):
    return lockstep(
        "train", "c.yaml", "--run-dir", "r", *sets("data.files=d-samples.h5", *settings)
    )


def draw_tree(rng):
    """Writes files of one group per sample. Returns the ids by split, and the number of others."""
    ids, others, files = {"train": [], "test": []}, 0, []
    for number in range(rng.integers(4, 8)):
        split = ("train", "test")[number % 2]
        folders = [f"site{rng.integers(2)}", f"year{rng.integers(2)}"]
        folders.insert(rng.integers(3), split)
        path = Path(*folders, f"{number}.h5")
        own = [100 * number + i for i in range(rng.integers(2, 6))]
        write_at(path, **{f"s{i}/x": np.r_[i, rng.normal(size=2)] for i in own})
        with h5py.File(path, "a") as file:
            for i in own:
                file[f"s{i}"].attrs["label"] = i % 2
            for name, value in (
                ("alias", h5py.SoftLink(f"/s{own[0]}")),
                ("twin", file[f"s{own[1]}"]),
                ("log/text", [1]),
            ):
                if rng.integers(2):
                    file[name], others = value, others + 1
        ids[split] += own
        files.append((path, len(own), split))
    for number, (path, _, split) in enumerate(files):
        if rng.integers(2):
            write_at(Path(split, "@eaDir", "site0", path.name), **{"s/x": np.ones(3)})
            others += 1
        if split == "test" and rng.integers(2):  # a test sample that also has a training path
            Path("train/links/all").mkdir(parents=True, exist_ok=True)
            link = h5py.ExternalLink(str(path.absolute()), f"/s{100 * number}")
            write(f"train/links/all/{number}.h5", leak=link)
            with h5py.File(f"train/links/all/{number}.h5", "a") as file:
                file["copy/x"] = h5py.ExternalLink(link.filename, f"/s{100 * number + 1}/x")
                file["copy"].attrs["label"] = 1
            others += 1
            others += 1
    return ids, others, files[0][0]


@pytest.mark.parametrize("seed", range(6))
def test_drawn_trees_are_accounted_for_and_predicted_alike(lockstep, seed):
    ids, others, one = draw_tree(np.random.default_rng(seed))
    options = "input=/*/x, label=/*@label", "--sample-axes=0"
    output = select(lockstep, *options, files="*/*/*/[0-9].h5")
    assert first_values() == ids
    assert sum(map(int, re.findall(r"skipped (\d+)", output))) == others

    train(lockstep)
    by_id = lambda rows: {row["origin"]: row["p(class 1)"] for row in rows}  # noqa: E731
    imported = by_id(predictions(lockstep, "d-samples.h5")[0])
    sources = sorted(map(str, Path().glob("**/[0-9].h5")))
    tests = [each for each in sources if "test" in each and "@" not in each]
    gathered = by_id(predictions(lockstep, *tests)[0])
    assert gathered.keys() == imported.keys() and len(imported) == len(ids["test"])
    np.testing.assert_allclose(
        [float(gathered[name]) for name in imported], list(map(float, imported.values())), atol=1e-6
    )

    with h5py.File(one, "a") as file:
        broken = h5py.ExternalLink("gone.h5", "/x"), h5py.SoftLink("/gone")
        file[("lost", "lost/x")[seed % 2]] = broken[seed // 2 % 2]
    assert "/lost" in select(lockstep, *options, files="*/*/*/[0-9].h5", output="n.h5", status=3)
    assert not list(Path().glob("n.h5*"))


@pytest.mark.parametrize("kind", ["hdf5", "numpy"])
def test_split_directories_may_be_at_any_depth(lockstep, kind):
    for value, folder in enumerate(["train/north", "train/south", "test/north", "train/.cache"]):
        Path("all", folder).mkdir(parents=True)
        arrays = dict(x=np.full((2, 3), value, "f4"), y=[0, 1])
        write(f"all/{folder}/1.h5", **arrays)
        np.savez(f"all/{folder}/1.npz", **arrays)
    command = "data", "import", kind, "--output", "d-samples.h5", "--input"
    command += ("all/*/*/*.h5" if kind == "hdf5" else "all",)
    lockstep(*command)
    assert first_values() == dict(train=[0, 0, 1, 1], test=[2, 2])
    output = lockstep(*command, "--splits", "[validation=south, train=train/north]")
    assert first_values() == dict(train=[0, 0], validation=[1, 1])
    assert "skipped 1 input(s) that no pattern" in output
    assert "selects nothing" in lockstep(*command, "--splits", "[test=nort]", status=2)


@pytest.mark.parametrize("paths", [("a/run.h5", "a/test.h5"), ("train/a.h5", "test/train.h5")])
def test_an_unclear_split_stops_the_import_until_it_is_stated(lockstep, paths):
    for value, path in enumerate(paths):
        write_at(path, x=np.full((1, 3), value), y=[0.5])
    options = dict(lockstep=lockstep, tensors="input=/x, target=/y", files="*/*.h5")
    output = select(**options, status=2)
    assert "--splits" in output and paths[1] in output
    select(lockstep, options["tensors"], f"--splits=[test={paths[1]}]", files="*/*.h5")
    assert first_values() == dict(train=[0], test=[1])


def test_files_and_groups_beside_the_splits_are_reported(lockstep):
    write(**{"train/x": np.ones((2, 3)), "train/y": [0, 1], "notes/seen": [1]})
    write("empty.h5")
    output = lockstep("data", "import", "hdf5", "--input", "*.h5", "--output", "o.h5")
    assert "1 group(s) without samples, such as 'd.h5:/notes'" in output
    assert "1 file(s) without samples, such as 'empty.h5'" in output


def test_matches_without_a_partner_or_without_rows_are_reported(lockstep):
    images = {f"images/{i}": np.ones((rows, 3)) for i, rows in enumerate([2, 0, 2])}
    write(**images, **{"labels/0": [0, 1], "labels/1": np.ones(0, "i4")})
    output = select(lockstep, "label=/labels/*, input=/images/*")
    assert (
        "1 match(es) of '/images/*' without one of '/labels/*', such as 'd.h5:/images/2'" in output
    )
    assert "skipped 1 empty match(es), such as 'd.h5:/labels/1'" in output


def test_thumbnails_links_and_nested_test_images_are_not_trained_on(lockstep):
    for value, path in enumerate(["cat/1.png", "dog/2.png", "dog/test/3.png", "cat/@eaDir/4.png"]):
        save_image(f"photos/{path}", value)
    os.symlink("test/3.png", "photos/dog/link.png")
    command = "data import images --input photos --size 4 --output d-samples.h5".split()
    assert "photos/dog/test/3.png" in lockstep(*command, status=2)
    output = lockstep(*command, "--splits", "[test=test]")
    assert first_values() == dict(train=[0, 1], test=[2])
    assert "@eaDir" in output and "such as 'photos/dog/link.png'" in output


@pytest.mark.parametrize("kind", ["images", "table", "hdf5", "attribute", "numpy"])
def test_all_importers_merge_spellings_of_a_class(lockstep, kind):
    names = ["cat", "dog", "Cat", "Co", "CO", "dog\u00a0", "cat", "dog"]
    x = np.arange(16.0).reshape(8, 2) ** 2
    rows = [
        f"{i}.png,{name}" if kind == "images" else f"{i}.5,{name}" for i, name in enumerate(names)
    ]
    Path("t.csv").write_text("file,label\n" + "\n".join(rows))
    for i in range(8):
        save_image(f"photos/{i}.png")
    write(x=x, label=np.array(names, h5py.string_dtype()))
    np.savez("d.npz", x=x, label=names)
    with h5py.File("g.h5", "w") as file:
        for i, name in enumerate(names):
            file.create_dataset(str(i), data=x[i]).attrs["label"] = name
    options = {
        "images": "images --input photos --labels t.csv --size 4 --test-fraction 0",
        "table": "table --input t.csv --target label --test-fraction 0",
        "hdf5": "hdf5 --input d.h5",
        "attribute": "hdf5 --input g.h5 --tensors [input=/*,label=/*@label] --sample-axes 0",
        "numpy": "numpy --input d.npz",
    }[kind]
    for more, expected in ([], "cat"), (["--keep-case"], "Cat"):
        output = lockstep("data", "import", *options.split(), "--output", "o.h5", *more)
        assert ("'Cat' with 'cat'" in output) == (not more)
        with h5py.File("o.h5") as file:
            classes = file.attrs["class_names"].split("\n")
            read = [classes[each] for each in file["train/label"]]
        assert read == ["cat", "dog", expected, "Co", "CO", "dog", "cat", "dog"]


def test_copies_and_hard_links_of_test_images_are_reported(lockstep):
    for value, path in enumerate(
        ["train/a/1.png", "train/b/2.png", "test/a/3.png", "test/b/4.png"]
    ):
        save_image(f"photos/{path}", value)
    os.link("photos/test/a/3.png", "photos/train/a/link.png")
    save_image("photos/train/b/copy.png", 3)
    command = "data import images --input photos --size 4 --output d-samples.h5".split()
    output = lockstep(*command)
    assert first_values() == dict(train=[0, 1, 3], test=[2, 3])
    assert (
        "kept 1 held-out image(s) with the pixels of a training image, such as 'photos/test/b/4"
        in output
    )
    assert "class 'b' without training images" in lockstep(*command, "--splits=[test=b]", status=2)


def test_what_cannot_be_had_is_not_passed_over(lockstep):
    write_at("all/a/1.h5", x=np.ones((1, 4, 3)), y=np.ones((1, 4, 3)))
    options = "input=/x, target=/y", "--sample-axes=2", "--validation-fraction=0.5"
    assert "holds out nothing" in select(lockstep, *options, files="all/*/*.h5")
    os.symlink("gone", "all/b")
    assert "'all/b' leads nowhere" in select(lockstep, *options, files="all/*/*.h5", status=3)
    np.savez("d.npz", data=np.ones((9, 3)), arrival=5)
    command = "data import numpy --input d.npz --output o.h5".split()
    assert "skipped 1 single value(s)" in lockstep(*command)
    assert "Other layouts" in lockstep(*command, "--tensors=[input=data, target=arrival]", status=3)


def test_a_class_per_sample_needs_the_option_and_a_directory_can_be_the_class(lockstep):
    for i in range(12):
        write_at(f"{('valid', 'broken')[i % 2]}/run_{i}.h5", x=np.full(3, i))
    options = dict(files="*/*.h5")
    stated = "--sample-axes=0", "--splits=[train=*]"
    output = select(lockstep, "input=/x, label=*", *stated, **options, status=2)
    assert "12 classes for 12 samples" in output and "label=*/" in output
    assert "12 classes" in select(
        lockstep, "input=/x, label=*", *stated, "--task=classes", **options
    )
    assert "2 classes: broken, valid" in select(
        lockstep, "input=/x, label=*/", stated[0], **options
    )


def test_blanks_among_numbers_are_missing_values_and_booleans_are_classes(lockstep):
    with h5py.File("d.h5", "w") as file:
        for i in range(6):
            attributes = file.create_dataset(str(i), data=np.full(3, i)).attrs
            attributes.update(size=i + 0.5 if i % 3 else "", sick=bool(i % 2))
    axes = "--sample-axes=0"
    assert "numbers would become classes" in select(
        lockstep, "input=/*, label=/*@size", axes, status=2
    )
    for name, options in ("target", []), ("label", ["--task=numbers"]):
        assert "2 elements are missing" in select(
            lockstep, f"input=/*, {name}=/*@size", axes, *options
        )
        with h5py.File("d-samples.h5") as file:
            np.testing.assert_array_equal(
                file["train/target"], [np.nan, 1.5, 2.5, np.nan, 4.5, 5.5]
            )
    select(lockstep, "input=/*, label=/*@sick", axes)
    with h5py.File("d-samples.h5") as file:
        assert list(file["train/label"]) == [0, 1] * 3


def test_measurements_beside_a_word_do_not_become_classes(lockstep):
    names = np.array(["1.5", "2.5", "3.5", "unknown"] * 4, "S")
    write(x=np.ones((16, 3)), label=names)
    assert "numbers would become classes" in select(lockstep, "input=/x, label=/label", status=2)
    assert "4 classes" in select(lockstep, "input=/x, label=/label", "--task=classes")


def test_the_gathered_copy_of_predict_is_private(lockstep, tmp_path):
    write(t=np.arange(20_000.0), p=np.ones(20_000), rate=np.arange(20_000) / 7)
    select(lockstep, "input=/t+/p, target=/rate")
    train(lockstep, "loss=mse")
    environment = {**os.environ, "TMPDIR": str(tmp_path)}
    command = [PROGRAM, "predict", "r", "d.h5"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, env=environment, umask=0o022) as running:
        running.stdout.readline()  # the full pipe then keeps it running
        modes = [each.stat().st_mode & 0o777 for each in tmp_path.glob("lockstep-inputs*")]
        running.communicate()
    assert modes == [0o600] and not list(tmp_path.glob("lockstep-inputs*"))


def test_a_boolean_column_of_pytables_is_a_label(lockstep):
    tables = pytest.importorskip("tables")
    rows = np.array(
        [(i, i * i, i % 2) for i in range(6)], [("a", "f4"), ("b", "f4"), ("sick", "?")]
    )
    with tables.open_file("d.h5", "w") as file:
        file.create_table("/", "t", rows)
    assert "t/sick  member, bitfield [6]" in lockstep("data", "info", "d.h5")
    select(lockstep, "input=/t/a+/t/b, label=/t/sick")
    with h5py.File("d-samples.h5") as file:
        assert list(file["train/label"]) == [0, 1] * 3


def test_a_directory_of_masks_does_not_become_a_class(lockstep):
    for number in range(3):
        save_image(f"set/image/{number}.png", 100 + number)
        save_image(f"set/mask/{number}.png", number)
    output = lockstep("data", "import", "images", "--input=set", "--output=o.h5", status=3)
    assert "do not look like classes: image, mask" in output and "--masks" in output


def test_skipping_unmasked_images_is_advised_only_if_some_image_remains(lockstep):
    for path in "images/a.png", "images/b.png", "masks/c.png":
        save_image(path)
    command = "data", "import", "images", "--input=images", "--masks=masks", "--output=o.h5"
    assert "--skip-unmasked" not in lockstep(*command, status=3)
    save_image("masks/a.png")
    assert "--skip-unmasked" in lockstep(*command, status=3)


def test_samples_of_different_shapes_are_referred_to_a_model_file(lockstep):
    write(**{"a/x": np.ones(3), "a/y": 0.5, "b/x": np.ones(4), "b/y": 1.5})
    output = select(lockstep, "input=/*/x, target=/*/y", "--sample-axes=0", status=3)
    assert "'Other layouts'" in output and "--sample-axes 1" not in output


def test_the_hint_for_a_numpy_file_names_its_own_importer(lockstep):
    np.savez("a.npz", spectra=np.ones((4, 3)), kinds=np.arange(4))
    output = lockstep("data", "info", "a.npz")
    assert "`lockstep data import numpy` selects" in output and "import hdf5" not in output


def test_predict_gathers_the_columns_of_the_import_and_rejects_others(lockstep):
    rng = np.random.default_rng(0)
    t, p = rng.normal(285, 8, 32), rng.normal(1e5, 900, 32)
    write(t=t, p=p, rate=t / 100)
    select(lockstep, "input=/t+/p, target=/rate")
    train(lockstep, "loss=mse")
    expected = [row["prediction"] for row in predictions(lockstep, "d-samples.h5")[0]]
    write("new.h5", p=p, t=t)
    rows, output = predictions(lockstep, "new.h5")
    assert [row["prediction"] for row in rows] == expected and rows[7]["origin"] == "new.h5[7]"
    assert "input    32 samples of 'new.h5', f64 [2]" in output and "warning" not in output

    select(lockstep, "input=/p+/t, target=/rate", output="swapped.h5")
    difference = "imported with input=/p+/t, not input=/t+/p"
    assert difference in lockstep("predict", "r", "swapped.h5", status=3)
    assert difference in lockstep("eval", "r", *sets("eval.files=swapped.h5"), status=3)
    write("less.h5", t=t, q=p)
    assert "input=/t+/p" in lockstep("predict", "r", "less.h5", status=3)
    for count in 1, 32:
        write("celsius.h5", t=t[:count] - 273, p=p[:count])
        assert "warning  column 0 of 'input'" in predictions(lockstep, "celsius.h5")[1]


def test_origins_survive_a_validation_split_and_shards(lockstep):
    for day in range(2):
        write(f"day{day}.h5", x=np.c_[100 * day + np.arange(20), np.ones(20)], y=labels(20))
    options = "--validation-fraction=0.3", "--samples-per-file=5"
    select(lockstep, "input=/x, label=/y", *options, files="day*.h5", output="s.h5")
    train(lockstep, "data.files=s-*.h5")
    shards = sorted(map(str, Path().glob("s-*.h5")))
    values = []
    for shard in shards:
        with h5py.File(shard) as file:
            values += [int(value) for split in file.values() for value in split["input"][:, 0]]
    origins = [row["origin"] for row in predictions(lockstep, *shards)[0]]
    assert origins == [f"day{value // 100}.h5[{value % 100}]" for value in values]


def test_writers_need_no_lock_and_an_interrupted_one_leaves_nothing():
    command = [PROGRAM, "data", "generate", "noise_images", "--output", "o.h5", "--train"]
    slow = subprocess.Popen([*command, "100000000"])
    try:
        while not list(Path().glob("*.partial")):
            assert slow.poll() is None
            time.sleep(0.01)
        subprocess.run([*command, "7"], check=True, timeout=300)
    finally:
        slow.terminate()
    assert slow.wait() == -signal.SIGTERM
    assert sorted(os.listdir()) == ["c.yaml", "o.h5"] and len(first_values("o.h5")["train"]) == 7


def test_integer_targets_of_samples_along_two_axes_become_numbers(lockstep):
    values = np.arange(12).reshape(3, 4)
    write("d.h5", x=np.repeat(values[..., None], 2, -1).astype("f4"), y=10 * values)
    options = "--tensors=[input=/x, target=/y]", "--sample-axes=2", "--task=numbers"
    lockstep("data", "import", "hdf5", "--input=d.h5", "--output=o.h5", *options)
    with h5py.File("o.h5") as file:
        inputs, targets = file["train/input"][:, 0], file["train/target"][:].ravel()
    assert sorted(inputs) == list(range(12)) and list(targets) == list(10 * inputs)


def test_sites_and_masks_do_not_become_classes_or_samples_in_silence(lockstep):
    def imported(name, *paths, status=0):
        for value, path in enumerate(paths):
            save_image(f"{name}/train/{path}", value)
        command = "data", "import", "images", f"--input={name}", f"--output={name}.h5", "--size=4"
        return lockstep(*command, status=status)

    sites = imported("a", "siteA/cat/1.png", "siteA/dog/2.png", "siteB/cat/3.png")
    assert "siteA, siteB have the subdirectories cat, dog" in sites
    Path("a.csv").write_text("file,label\n1.png,cat\n2.png,dog\n3.png,cat\n")
    labelled = lockstep("data", "import", "images", "--input=a", "--labels=a.csv", "--output=l.h5")
    assert "2 classes: cat, dog" in labelled and "subdirectories" not in labelled
    beside = imported("b", "cat/1.png", "cat/1_mask.png", "dog/2.png")
    assert "1 of the 3 samples in the train split are named like masks" in beside
    below = imported("c", "cat/images/1.png", "cat/masks/1.png", "dog/images/2.png", status=3)
    assert "do not look like classes: images, masks" in below
    plain = imported("d", "cat/images/1.png", "dog/images/2.png")
    assert "subdirectories" not in plain and "masks" not in plain
