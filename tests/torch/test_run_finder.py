"""The checkpoint finder: directories without a record, the formats of files, and drawn
histories."""

import errno
import itertools
import json
import os
import pickle
import re
import shutil
import sys
from pathlib import Path

import numpy
import pytest
import torch
from conftest import PROGRAM, launch
from saved_layouts import array, contents_at, serialised

sys.path.insert(0, str(PROGRAM.parent / "share/lockstep/python"))
from lockstep import LockstepError  # noqa: E402
from lockstep._run.restart import contents  # noqa: E402
from lockstep._run.restart.finder import Finder  # noqa: E402
from lockstep._run.restart.layout import Place  # noqa: E402
from lockstep._run.restart.record import Record  # noqa: E402
from lockstep._run.restart.resumption import resume_path  # noqa: E402

WEIGHTS = serialised({"weight": torch.ones(4)})
FULL = serialised({"weight": torch.ones(4), "optimizer": {"state": {}, "param_groups": []}})
OTHER_MODEL = serialised(
    {"head.weight": torch.ones(4), "optimizer": {"state": {}, "param_groups": []}}
)
TRAINING_STATE = serialised({"iter": 8, "optimizers": [{"state": {}, "param_groups": []}]})
WITH_HISTORY = serialised(
    {
        "weight": torch.ones(4),
        "optimizer": {"param_groups": []},
        "losses": [{} for _ in range(210_000)],
    }
)
AT_4, AT_8 = (contents_at(step, adam=True, counts=True).full for step in (4, 8))
SAFE = contents_at(1, adam=True, counts=True).safetensors
TRAINER = {
    "model.safetensors": SAFE,
    "training_args.bin": WEIGHTS,
    "optimizer.pt": FULL,
    "trainer_state.json": b"{}",
}
ACCELERATE = {"model.safetensors": SAFE, "optimizer.bin": FULL, "random_states_0.pkl": WEIGHTS}
SHARDED = {"__0_0.distcp": b"shard", ".metadata": pickle.dumps({})}
OWN = {"model.pt": WEIGHTS, "optimizer.pt": FULL}
ERROR = "an error"


def inside(directory, files, count=None):
    return {f"{directory}/{name}": data for name, data in list(files.items())[:count]}


# Each layout has the files from oldest to newest, and the checkpoint to resume from. For the first
# group, release 0.5.0 chose the same checkpoint.
LAYOUTS = {
    "only_logs": (
        {"train.log": b"x", "args.json": b"{}", "epoch_log.txt": b"1", "wandb/last.pt": WEIGHTS},
        None,
    ),
    "status_of_a_run": ({"ckpt-1/status.json": b"{}"}, None),
    "by_age": ({"epoch-9.pt": FULL, "epoch-10.pt": FULL, "summary.csv": b"1"}, "epoch-10.pt"),
    "truncated": ({"1.pt": FULL, "2.pt": FULL[:-30], "3.pt": b"", "4.pt.tmp": FULL}, "1.pt"),
    "truncated_safetensors": ({"1.safetensors": SAFE, "2.safetensors": SAFE[:-1]}, "1.safetensors"),
    "truncated_pickle": ({"1.pkl": pickle.dumps([1]), "2.pkl": pickle.dumps([1])[:-1]}, "1.pkl"),
    "json": ({"state-1.json": b"{}", "state-2.json": b"{"}, "state-1.json"),
    "exported_weights": ({"checkpoint.pth": FULL, "model.pth": WEIGHTS}, "checkpoint.pth"),
    "best": ({"last.pt": WEIGHTS, "best.pt": WEIGHTS, "state.json": b"{}"}, "last.pt"),
    "separate_optimizer": (OWN, "model.pt"),
    "directory_per_launch": (
        {"a/last.ckpt": FULL, "b/last.ckpt": FULL, "c/x.log": b"x"},
        "b/last.ckpt",
    ),
    "trainer": (
        {**inside("checkpoint-4", TRAINER), **inside("checkpoint-8", TRAINER, 3), **TRAINER},
        "checkpoint-4",
    ),
    "accelerate": ({**inside("saved", ACCELERATE), **inside("step_8", ACCELERATE, 2)}, "saved"),
    "sharded": ({**inside("4", SHARDED), **inside("8", SHARDED, 1)}, "4"),
    "own_directories": (
        {**inside("step-4", OWN), **inside("step-8", OWN), **inside("step-9", OWN, 1)},
        "step-8",
    ),
    "sharded_in_parts": (
        {**inside("step_4/model", SHARDED), **inside("step_4/optim", SHARDED)},
        "step_4",
    ),
    "prefixed_directory": ({"gpt_step_8/state.pt": AT_8}, "gpt_step_8"),
    "prefixed_directories": (
        {**inside("my_epoch_1", OWN), **inside("my_epoch_2", OWN)},
        "my_epoch_2",
    ),
    "numbered_weights": ({"net_1.pth": WEIGHTS, "net_2.pth": WEIGHTS}, "net_2.pth"),
    "named_array": ({"checkpoint.npy": array(4)}, "checkpoint.npy"),
    "state_beside_weights": (
        {"models/net_g_8.pth": WEIGHTS, "states/8.state": TRAINING_STATE},
        "states/8.state",
    ),
    "adapters": ({"ckpt_lora.pt": serialised({"lora_A": torch.ones(4)})}, "ckpt_lora.pt"),
    "pickled_module": (
        {"net-snapshot-8.pkl": pickle.dumps({"G": torch.nn.Linear(1, 1)})},
        "net-snapshot-8.pkl",
    ),
    "long_history": ({"model.pt": WEIGHTS, "run.pt": WITH_HISTORY}, "run.pt"),
    "ring_of_two": ({"ckpt_1.pt": AT_4, "ckpt_0.pt": AT_8}, "ckpt_0.pt"),
    # For the remaining layouts, release 0.5.0 chose another checkpoint, or none.
    "empty_marker": ({"checkpoint-8/state.pt": FULL, "checkpoint-8/DONE": b""}, "checkpoint-8"),
    "experiment_with_a_number": ({"resnet_epochs90/last.pt": FULL}, "resnet_epochs90/last.pt"),
    "experiment_with_another_step": ({"lr_step30/ckpt.pt": AT_8}, "lr_step30/ckpt.pt"),
    "directory_in_an_experiment": (
        inside("bs32_epochs3/checkpoint-8", TRAINER),
        "bs32_epochs3/checkpoint-8",
    ),
    "best_of_the_same_step": (
        {"checkpoint.pth": AT_8, "best_checkpoint.pth": AT_8},
        "checkpoint.pth",
    ),
    "unfinished_part": (
        {**inside("step_4/model", SHARDED), **inside("step_8/model", SHARDED, 1)},
        "step_4",
    ),
    "step_in_an_epoch": ({"epoch_1/step_8/state.pt": FULL}, "epoch_1/step_8"),
    "average_beside_a_pair": (
        {"model4.pt": WEIGHTS, "opt4.pt": FULL, "model8.pt": WEIGHTS, "ema_8.pt": WEIGHTS},
        "model4.pt",
    ),
    "hidden_directory": ({".checkpoints/last.pt": FULL}, ".checkpoints/last.pt"),
    "unfinished_temporary_file": ({"last.pt.tmp": FULL[:99]}, None),
    "outputs_by_epoch": ({"last.pt": FULL, "epoch_3/predictions.npy": array(9)}, "last.pt"),
    "only_damaged": ({"last.pt": FULL[:99]}, ERROR),
    "damaged_beside_an_export": ({"model.pt": WEIGHTS, "checkpoint.pt": FULL[:99]}, ERROR),
    "only_temporary": ({"last.pt.tmp": FULL}, ERROR),
    "other_array": ({"class_weights.npy": array(9)}, ERROR),
    "other_tensors": ({"predictions_epoch3.pt": serialised({"scores": torch.ones(9)})}, ERROR),
    "results_by_epoch": ({"eval/epoch_3.json": b'{"accuracy": 1}'}, ERROR),
    "pretrained_weights": ({"resnet50.pt": WEIGHTS}, ERROR),
    "only_best_weights": ({"best.pt": WEIGHTS}, ERROR),
    "copy_of_an_older_one": ({"step_8.pt": AT_8, "kept.pt": AT_4}, ERROR),
    "two_models": ({"generator.pt": FULL, "critic.pt": OTHER_MODEL}, ERROR),
    "file_or_directory": (inside("last", OWN), ERROR),
    "save_or_experiment": ({"lr_step30/ckpt.pt": FULL}, ERROR),
}


def chosen_in(directory, files, place=""):
    """Writes the files from oldest to newest, and returns the chosen path, None or ERROR."""
    for age, (name, data) in enumerate(files.items(), 1):
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_bytes(data)
        os.utime(directory / name, (age, age))
    choice = Finder(Place(str(directory / place)), Record()).choose()
    if not choice.is_settled:
        return ERROR
    return choice.path and str(choice.path.relative_to(directory))


@pytest.mark.parametrize("layout", LAYOUTS)
def test_the_files_alone_give_the_newest_complete_checkpoint_or_an_error(tmp_path, layout):
    files, expected = LAYOUTS[layout]
    assert chosen_in(tmp_path, files) == expected


@pytest.mark.parametrize(
    "layout, pattern, expected",
    [
        ("two_models", "generator.pt", "generator.pt"),
        ("file_or_directory", "las[t]", "last"),
        ("save_or_experiment", "*/ckpt.pt", "lr_step30/ckpt.pt"),
        ("copy_of_an_older_one", "step_*.pt", "step_8.pt"),
        ("other_array", "step_*.pt", None),
        ("truncated", "*.pt*", "1.pt"),
    ],
)
def test_a_pattern_settles_the_choice(tmp_path, layout, pattern, expected):
    assert chosen_in(tmp_path, LAYOUTS[layout][0], pattern) == expected


@pytest.mark.parametrize(
    "files, pattern",
    [
        (
            {"ep4.pth": AT_4, "ep8.pth": AT_8, "norm.npy": array(4), "ep4_keep.pth": AT_4},
            "'out/ep*[0-9].pth'",
        ),
        # The last file may be from a new run or be a copy, and no pattern can tell which.
        ({"ep4.pth": AT_4, "ep8.pth": AT_8, "ep1.pth": AT_4}, None),
        ({"class_weights.npy": array(4)}, None),
        ({"unet.pth": WEIGHTS}, "out/unet.pth"),
    ],
)
def test_the_error_suggests_a_pattern_only_if_it_gives_the_furthest_checkpoint(
    tmp_path, monkeypatch, files, pattern
):
    monkeypatch.chdir(tmp_path)
    assert chosen_in(tmp_path / "out", files) == ERROR
    with pytest.raises(LockstepError) as raised:
        resume_path(Finder(Place("out"), Record()), needs_path=True)
    assert re.findall(r"--checkpoints (\S+),", raised.value.hint) == ([pattern] if pattern else [])
    assert "norm.npy" not in raised.value.message


@pytest.mark.parametrize(
    "layout, cited",
    [
        ("only_logs", ["no-checkpoint"]),
        ("by_age", ["optimizer-state", "newest-complete"]),
        ("exported_weights", ["optimizer-state", "higher-grade", "newest-complete"]),
        ("best_of_the_same_step", ["optimizer-state", "original", "newest-complete"]),
        ("sharded", ["last-file-missing", "framework-directory", "newest-complete"]),
        ("only_damaged", ["in-doubt", "damaged-file"]),
        ("copy_of_an_older_one", ["in-doubt", "newer-but-behind", "newer-but-behind"]),
        ("save_or_experiment", ["in-doubt", "save-or-experiment"]),
    ],
)
def test_the_log_and_the_error_cite_the_rules_that_decided(tmp_path, layout, cited):
    chosen_in(tmp_path, LAYOUTS[layout][0])
    try:
        _, lines = resume_path(Finder(Place(str(tmp_path)), Record()), needs_path=True)
    except LockstepError as error:
        lines = error.message.splitlines()
        assert ("restore a usable copy" in error.hint) == (layout == "only_damaged")
    citations = [re.search(r" \[rules?: (.*)\]$", line)[1] for line in lines]
    assert ", ".join(citations) == ", ".join(cited), lines


def record_of(directory, saves):
    """Writes the saves in their order, each a dictionary of files, and returns their record."""
    record = Record(launch=1)
    finder = Finder(Place(str(directory)), record)
    for step, files in enumerate(saves, 1):
        chosen_in(directory, files)
        for each in finder.candidates():
            if record.save_at(each.path) is None:
                record.add(each, step)
    return record


def chosen_after_copying(directory, record, order):
    """Gives the files new times in this order, and returns the chosen path or ERROR."""
    for age, name in enumerate(order, 100):
        os.utime(directory / name, (age, age))
    choice = Finder(Place(str(directory)), record).choose()
    return str(choice.path.relative_to(directory)) if choice.is_settled else ERROR


@pytest.mark.parametrize("target", ["out", "other"])
@pytest.mark.parametrize(
    "saves, latest",
    [
        ([{"step_4.pt": AT_4}, {"step_8.pt": AT_8}], "step_8.pt"),
        ([{"odd.pt": FULL}, {"even.pt": FULL}], "even.pt"),
        ([{"b/last.pt": FULL}, {"c/last.pt": FULL}, {"a/last.pt": FULL}], "a/last.pt"),
        ([inside("checkpoint-4", TRAINER), inside("checkpoint-8", TRAINER)], "checkpoint-8"),
    ],
    ids=["steps", "no_steps", "one_name", "directories"],
)
def test_a_run_that_was_copied_without_times_resumes_from_its_last_save(
    tmp_path, saves, latest, target
):
    record = record_of(tmp_path / "out", saves)
    if target != "out":
        shutil.copytree(tmp_path / "out", tmp_path / target)
    for order in itertools.permutations(saves):
        names = itertools.chain.from_iterable(order)
        assert chosen_after_copying(tmp_path / target, record, names) == latest


def test_files_that_are_not_copies_of_finite_saves_do_not_take_their_order(tmp_path):
    out, copy = tmp_path / "out", tmp_path / "copy"
    record = record_of(out, [{"a.pt": AT_4}, {"b.pt": AT_8}])
    shutil.copytree(out, copy)
    record.nonfinite = {str(out / "b.pt"): 0}
    assert chosen_after_copying(copy, record, ["b.pt", "a.pt"]) == ERROR
    record.nonfinite = {}

    (copy / "b.pt").write_bytes(contents_at(8, adam=False, counts=True).full)  # has another size
    assert chosen_after_copying(copy, record, ["b.pt", "a.pt"]) == ERROR

    shutil.move(out / "a.pt", out / "c.pt")
    (out / "experiment").mkdir()
    shutil.move(out / "b.pt", out / "experiment")  # the place has not moved
    assert chosen_after_copying(out, record, ["experiment/b.pt", "c.pt"]) == ERROR


def test_a_save_that_the_record_has_missed_is_not_taken_for_a_copy(tmp_path):
    record = record_of(tmp_path / "1", [{"a.pt": FULL}, {"b.pt": FULL}])
    assert chosen_after_copying(tmp_path / "1", record, ["a.pt"]) == "a.pt"

    record = record_of(tmp_path / "2", [{"a.pt": AT_4}, {"b.pt": AT_8}])
    (tmp_path / "2/a.pt").write_bytes(contents_at(12, adam=True, counts=True).full)
    assert chosen_after_copying(tmp_path / "2", record, ["b.pt", "a.pt"]) == "a.pt"


def test_checkpoints_behind_a_link_are_not_overlooked(tmp_path):
    for name, expected in ("checkpoints", "out/checkpoints/last.pt"), ("teacher", ERROR):
        (tmp_path / name / "out").mkdir(parents=True)
        (tmp_path / name / "out" / name).symlink_to("../scratch")
        assert chosen_in(tmp_path / name, {"scratch/last.pt": FULL}, "out") == expected


def test_a_directory_that_cannot_be_listed_is_not_taken_for_empty(tmp_path, monkeypatch):
    def stale(path):
        raise OSError(errno.ESTALE, os.strerror(errno.ESTALE), path)

    assert chosen_in(tmp_path, {}) is None and chosen_in(tmp_path, {}, "missing") is None
    monkeypatch.setattr(os, "scandir", stale)
    assert chosen_in(tmp_path, {"last.pt": FULL}) == chosen_in(tmp_path, {}, "*.pt") == ERROR


def write_hdf5(path):
    with pytest.importorskip("h5py").File(path, "w") as file:
        file["weight"] = numpy.ones(4)


WRITERS = {
    "zip.pt": lambda path: torch.save(torch.nn.Linear(2, 2).state_dict(), path),
    "module.pt": lambda path: torch.save(torch.nn.Linear(2, 2), path),
    "old.pt": lambda path: torch.save(
        torch.nn.Linear(2, 2).half(), path, _use_new_zipfile_serialization=False
    ),
    "two.pkl": lambda path: path.write_bytes(
        pickle.dumps({"weight": numpy.ones(4), "name": "a.b."}, 2)
    ),
    "five.pkl": lambda path: path.write_bytes(
        pickle.dumps({"weight": numpy.ones(4), "name": "a.b."}, 5)
    ),
    "a.npy": lambda path: numpy.save(path, numpy.ones(4)),
    "a.npz": lambda path: numpy.savez(path, weight=numpy.ones(4)),
    "a.safetensors": lambda path: pytest.importorskip("safetensors.torch").save_file(
        {"weight": torch.ones(4)}, path
    ),
    "a.h5": write_hdf5,
}


@pytest.mark.parametrize("name", WRITERS)
def test_a_file_that_is_cut_at_any_byte_is_damaged(tmp_path, name):
    WRITERS[name](path := tmp_path / name)
    assert contents.read(path).has_tensors and not contents.read(path).damage
    for size in reversed(range(path.stat().st_size)):
        os.truncate(path, size)
        assert contents.read(path).damage, size


def test_reading_a_pickle_calls_nothing_in_it(tmp_path):
    class Marker:
        def __reduce__(self):
            return Path.touch, (tmp_path / "called",)

    torch.save({"step": 7, "marker": Marker()}, tmp_path / "a.pt")
    assert (
        list(contents.read(tmp_path / "a.pt").counters.values()) == [7]
        and not (tmp_path / "called").exists()
    )


@pytest.mark.parametrize("seed", [1964, 2753, 2845, 4215])
def test_declared_weights_with_the_optimizer_of_another_save_are_rejected(warm_python, seed):
    directory = Path(__file__).parent
    log = launch([warm_python, directory / "saved_histories.py", seed, 1], directory)
    assert json.loads(log.splitlines()[-1]) == {"error, seen, damaged": 1}, log


@pytest.mark.parametrize("count", [100, 1000])
def test_drawn_histories_give_the_newest_complete_checkpoint_or_an_error(
    tmp_path, warm_python, count
):
    directory = Path(__file__).parent
    log = launch([warm_python, directory / "saved_histories.py", 0, count], directory)
    totals = json.loads(log.splitlines()[-1])
    assert sum(totals.values()) == count and not any("wrong" in key for key in totals), log
    errors = totals.get("error, seen, undamaged", 0)
    assert errors < 0.05 * (errors + totals["right, seen, undamaged"]), log
