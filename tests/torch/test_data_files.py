"""Archives, JSON Lines and spreadsheets as other programs write them import like plain files."""

import io
import json
import random
import struct
import tarfile
import zipfile
import zlib

import pytest

h5py = pytest.importorskip("h5py")


def png(grey):
    def chunk(kind, body):
        return (
            struct.pack(">I", len(body)) + kind + body + struct.pack(">I", zlib.crc32(kind + body))
        )

    header, rows = (
        struct.pack(">IIBBBBB", 8, 8, 8, 0, 0, 0, 0),
        zlib.compress(8 * bytes([0] + 8 * [grey])),
    )
    return (
        b"\x89PNG\r\n\x1a\n" + chunk(b"IHDR", header) + chunk(b"IDAT", rows) + chunk(b"IEND", b"")
    )


def write_tar(path, files, mode="w", **options):
    with tarfile.open(path, mode, **options) as archive:
        for name, body in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(body)
            archive.addfile(entry, io.BytesIO(body))


@pytest.fixture
def imported(lockstep, tmp_path):
    """Returns the arrays of the result by their paths, and the output."""

    def run(kind, source, *options):
        (tmp_path / "out.h5").unlink(missing_ok=True)
        log = lockstep("data", "import", kind, "--input", source, "--output", "out.h5", *options)
        arrays = {}
        with h5py.File(tmp_path / "out.h5") as file:
            file.visititems(
                lambda name, each: arrays.update(
                    {name: each[()].tolist()}
                    if hasattr(each, "shape") and "/origin/" not in name
                    else {}
                )
            )
        return {
            name: each
            for name, each in arrays.items()
            if name.startswith(("train/", "test/", "validation/"))
        }, log

    return run


PHOTOS = {
    f"photos/{split}/{'c' * 90 * (i % 2)}é{i % 2}/{'n' * 20}{i}.png": png(i + 20 * len(split))
    for split in ("train", "test")
    for i in range(7)
}


def test_an_archive_imports_like_its_directory(imported, tmp_path):
    for name, body in PHOTOS.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes(body)
    expected = imported("images", "photos", "--size", "8")[0]
    assert len(expected["train/label"]) == 7
    (tmp_path / "outside.png").write_bytes(png(1))
    files = {
        **PHOTOS,
        "photos/train/é0/../../../outside.png": png(2),
        "__MACOSX/photos/._1.png": b"",
        "notes.txt": b"",
    }
    with zipfile.ZipFile(tmp_path / "a.zip", "w", zipfile.ZIP_DEFLATED) as archive:
        for name, body in files.items():
            archive.writestr(name, body)
    for name, kind in (
        ("pax", tarfile.PAX_FORMAT),
        ("gnu", tarfile.GNU_FORMAT),
        ("ustar", tarfile.USTAR_FORMAT),
    ):
        write_tar(
            tmp_path / f"{name}.tar", {f"./{key}": each for key, each in files.items()}, format=kind
        )
    write_tar(tmp_path / "a.tar.gz", files, "w:gz")
    before = set(tmp_path.rglob("*"))
    for name in "a.zip", "pax.tar", "gnu.tar", "ustar.tar", "a.tar.gz":
        arrays, log = imported("images", name, "--size", "8")
        assert arrays == expected and "1 x hidden" in log and "1 x name with '..'" in log, name
    assert set(tmp_path.rglob("*")) == before


def test_webdataset_shards_keep_their_class_numbers_and_splits(imported, lockstep, tmp_path):
    (tmp_path / "shards").mkdir()
    for shard in "train-000", "train-001", "val-000":
        samples = {f"{i}.png": png(i) for i in range(12)} | {
            f"{i}.cls": b"%d\n" % i for i in range(12)
        }
        write_tar(tmp_path / f"shards/{shard}.tar", dict(sorted(samples.items())))
    arrays = imported("images", "shards", "--size", "8")[0]
    assert (len(arrays["train/label"]), len(arrays["validation/label"])) == (24, 12)
    assert [image[0][0][0] for image in arrays["train/image"]] == arrays["train/label"]
    write_tar(tmp_path / "shards/train-002.tar", {"1.json": b"{}", "1.png": png(1)})
    assert "has no .cls file" in lockstep(
        "data", "import", "images", "--input", "shards", "--output", "b.h5", status=3
    )


def test_a_damaged_tar_archive_is_an_error_or_whole(lockstep, tmp_path):
    write_tar(tmp_path / "whole.tar", PHOTOS)
    whole, draw = (tmp_path / "whole.tar").read_bytes(), random.Random(0)
    used = len(whole.rstrip(b"\0"))
    cuts = [whole[:at] for at in (512, 2048, *draw.sample(range(512, used), 6))]
    for damaged in *cuts, whole[:2050] + b"x" + whole[2051:]:
        (tmp_path / "a.tar").write_bytes(damaged)
        log = lockstep("data", "import", "images", "--input", "a.tar", "--output", "a.h5", status=3)
        assert "as a tar archive" in log and not (tmp_path / "a.h5").exists()


ROWS = [
    {"kind": "abc"[i % 3], "length": 30 + i % 17 + 0.125, "mass": 3000 + 37 * (i % 23)}
    for i in range(60)
]
TABLE = "kind,length,mass\n" + "".join(",".join(map(str, row.values())) + "\n" for row in ROWS)
LENGTH, MASS = (sum(row[key] for row in ROWS) for key in ("length", "mass"))
OPTIONS = "--target", "mass", "--decimal", "point"


def test_json_lines_import_like_csv(imported, lockstep, tmp_path):
    (tmp_path / "a.csv").write_text(TABLE + "a,,3100\nb,,3200\n")
    records = [
        {"kind": row["kind"], "size": {"length": row["length"]}, "mass": row["mass"]}
        for row in ROWS
    ]
    records += [
        {"mass": 3100, "kind": "a"},
        {"kind": "b", "size": {"length": float("nan")}, "mass": 3200},
    ]
    (tmp_path / "a.jsonl").write_text("\r\n".join(map(json.dumps, records)))
    whole = "--test-fraction", "0"
    assert (
        imported("table", "a.jsonl", *OPTIONS[:2], *whole)[0]
        == imported("table", "a.csv", *OPTIONS, *whole)[0]
    )
    (tmp_path / "a.json").write_text(json.dumps(records, indent=1))
    log = lockstep(
        "data", "import", "table", "--input", "a.json", *OPTIONS, "--output", "b.h5", status=3
    )
    assert "line 1 is not a JSON object" in log and "pandas.read_json('a.json')" in log


def test_a_row_of_totals_is_no_sample(imported, lockstep, tmp_path):
    def with_last(row, *options):
        (tmp_path / "a.csv").write_text(TABLE + row)
        return imported("table", "a.csv", *OPTIONS, *options)

    expected = with_last("")[0]
    for row in f"Total,{LENGTH},{MASS}", f",{round(LENGTH)},{MASS}", f"SUM:,,{MASS}\n,,":
        arrays, log = with_last(row)
        assert arrays == expected and "row 62 holds totals" in log, row
    for row in "Total,38,3400", f",,{MASS}":
        assert (
            with_last(row, "--last-row", "totals")[0]
            == expected
            != with_last(row, "--last-row", "sample")[0]
        )
        log = lockstep(
            "data", "import", "table", "--input", "a.csv", *OPTIONS, "--output", "b.h5", status=3
        )
        assert "row 62: the last row may hold totals" in log and "--last-row" in log


def test_a_summary_of_several_rows_is_no_sample(imported, lockstep, tmp_path):
    def with_last(*rows, options=()):
        (tmp_path / "a.csv").write_text(TABLE + "\n".join(rows))
        return imported("table", "a.csv", *OPTIONS, *options)

    expected = with_last()[0]
    total, mean, most = (
        f"Total,{LENGTH},{MASS}",
        f"Average,{LENGTH / len(ROWS):.1f},{MASS / len(ROWS):.0f}",
        "Max,60,6000",
    )
    assert with_last(mean)[0] == expected != with_last(most)[0]
    for rows in (total, mean), (mean, total), (most, total, mean), (f",{LENGTH},{MASS}", most):
        arrays, log = with_last(*rows)
        assert arrays == expected and f"rows 62 to {61 + len(rows)} hold totals" in log, rows
        assert with_last(*rows, options=["--last-row", "sample"])[0] != expected
    assert "totals" not in with_last("total,38,3400", "total,39,3500")[1]
    assert with_last("Total,38,3400", most, options=["--last-row", "totals"])[0] == expected
    log = lockstep(
        "data", "import", "table", "--input", "a.csv", *OPTIONS, "--output", "b.h5", status=3
    )
    assert "row 62: the last 2 rows may hold totals" in log


def test_a_workbook_is_named_with_the_command_that_converts_it(lockstep, tmp_path):
    with zipfile.ZipFile(tmp_path / "a.xlsx", "w") as archive:
        for name in "[Content_Types].xml", "xl/workbook.xml", "xl/worksheets/sheet1.xml":
            archive.writestr(name, "<a/>")
    log = lockstep(
        "data", "import", "table", "--input", "a.xlsx", *OPTIONS, "--output", "a.h5", status=3
    )
    assert "a spreadsheet workbook" in log and "pandas.read_excel('a.xlsx')" in log


def test_capitals_and_quoted_numbers_in_a_config_mean_what_they_say(lockstep, tmp_path):
    plans = []
    for name, peak, tail in ("adamw", "0.003", "wrap"), ("ADAMW", '"0.003"', "Wrap"):
        lines = (
            f"model: cnn\noptimizer: {name}\nrate: {{peak: {peak}}}\n"
            # On a GPU, two runs have the same bits only in reproducible mode.
            "train: {steps: '2', reproducible: true}\nbatch: {global: 4, microbatch: 4}\n"
        )
        (tmp_path / "a.yaml").write_text(lines + f"data: {{files: [a.h5], tail: {tail}}}")
        if not plans:
            lockstep(
                "data", "generate", "weather", "--train", "40", "--test", "8", "--output", "a.h5"
            )
        lockstep("train", "a.yaml", "--run-dir", name + tail)
        plans.append(
            json.loads((tmp_path / f"{name}{tail}/summary.json").read_text())["parameter_hash"]
        )
    assert plans[0] == plans[1]
