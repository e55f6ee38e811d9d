"""The record of saves: how it is stored, what it covers, and whose checkpoint a launch takes."""

import errno
import os
import sys

import pytest
from conftest import PROGRAM
from test_run_finder import AT_4, ERROR, FULL, WEIGHTS, chosen_in
from test_run_restart import RESUMING_SCRIPT, resume

sys.path.insert(0, str(PROGRAM.parent / "share/lockstep/python"))
from lockstep import LockstepError  # noqa: E402
from lockstep._run.restart.layout import candidate_at  # noqa: E402
from lockstep._run.restart.origin import origin_warnings  # noqa: E402
from lockstep._base.run_files import SAVES_FILE  # noqa: E402
from lockstep._run.restart.record import Record, records_beside  # noqa: E402

SAVES_LAST = "save = lambda step: write(state(), 'out/last.pt')"
DAMAGES = {
    "empty": lambda file: file.write_text(""),
    "zeros": lambda file: file.write_bytes(bytes(99)),
    "cut": lambda file: os.truncate(file, 50),
    "no_fields": lambda file: file.write_text("{}"),
    "wrong_type": lambda file: file.write_text('{"saves": [], "seen": []}'),
    "later_format": lambda file: file.write_text('{"saves": [], "format": 2}'),
    "pipe": lambda file: (file.unlink(), os.mkfifo(file)),
    "directory": lambda file: (file.unlink(), file.mkdir()),
}


@pytest.fixture
def recorded(tmp_path):
    (tmp_path / "run").mkdir()
    Record(launch=3).write(tmp_path / "run")
    assert Record.read(tmp_path / "run").launch == 3
    assert [record.launch for _, record in records_beside(tmp_path / "new")] == [3]
    return tmp_path / "run"


def assert_is_not_trusted(run):
    with pytest.raises(LockstepError, match="omit --start-from") as raised:
        Record.read(run)
    assert raised.value.status == 6
    assert not list(records_beside(run.with_name("new")))


@pytest.mark.parametrize("damage", DAMAGES)
def test_an_unreadable_record_is_an_error_only_for_its_own_run(recorded, damage):
    DAMAGES[damage](recorded / SAVES_FILE)
    assert_is_not_trusted(recorded)


def test_the_record_of_another_user_counts_only_in_the_run_that_the_user_has_named(
    recorded, monkeypatch
):
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    new = recorded.with_name("new")
    assert Record.read(recorded).launch == 3 and not list(records_beside(new))
    new.mkdir()
    (new / "script.json").touch()  # the file server shows this user's files under that ID
    assert [record.launch for _, record in records_beside(new)] == [3]


def test_the_record_is_synced_before_and_after_it_is_renamed(recorded, monkeypatch):
    synced = []

    def fsync(descriptor):
        is_directory = os.path.isdir(f"/proc/self/fd/{descriptor}")
        synced.append((is_directory, Record.read(recorded).launch))

    def fail(descriptor):
        raise OSError(errno.EDQUOT, os.strerror(errno.EDQUOT))

    monkeypatch.setattr(os, "fsync", fsync)
    Record(launch=4).write(recorded)
    assert synced == [(False, 3), (True, 4)]
    monkeypatch.setattr(os, "fsync", fail)
    with pytest.raises(OSError, match="quota"):
        Record(launch=5).write(recorded)
    assert Record.read(recorded).launch == 4 and os.listdir(recorded) == [SAVES_FILE]


def test_an_empty_record_does_not_apply_start_from_again(scripts):
    scripts.write(RESUMING_SCRIPT, SAVES_LAST, "train()")
    assert resume(scripts, 2, "--start-from", "scratch") == ""
    (scripts.path / "run" / SAVES_FILE).write_text("")
    assert resume(scripts, 2, "--start-from", "scratch", status=6) is None
    (scripts.path / "run" / SAVES_FILE).unlink()  # as the hint says
    assert resume(scripts, 2) == "out/last.pt"


def test_a_record_that_cannot_be_written_gets_one_warning(scripts):
    full_disk = "def fail(_): raise OSError(28, 'No space left on device')\nos.fsync = fail"
    scripts.write(RESUMING_SCRIPT, SAVES_LAST, full_disk, "train()")
    resume(scripts, 6)
    assert scripts.log.count("warning: cannot update the record of saves") == 1


@pytest.mark.parametrize(
    ("path", "save"),
    [
        ("mlruns/1/abc/checkpoints/last.pt", "stream"),  # as Lightning saves
        ("wandb/run-1/files/last.pt", "path"),
        (".runs/a/last.pt", "stream"),
        (".cache/a/last.pt", "path"),
    ],
    ids=["mlruns", "wandb", "hidden", "cache"],
)
def test_a_save_that_was_seen_counts_in_any_directory(scripts, path, save):
    saving = f"""
    import io
    def save(step):
        if "{save}" == "path":
            return write(state(), "{path}")
        torch.save(state(), stream := io.BytesIO())
        os.makedirs(os.path.dirname("{path}"), exist_ok=True)
        open("{path}", "wb").write(stream.getvalue())
    """
    scripts.write(RESUMING_SCRIPT, saving, "train()")
    assert [resume(scripts, 3, place=".") for _ in range(2)] == ["", path]


def test_a_copy_in_a_tracker_does_not_replace_the_checkpoint(scripts):
    paths = "'out/last.pt', 'mlruns/1/artifacts/last.pt'"
    save = f"def save(step): [write(state(), each) for each in ({paths})]"
    scripts.write(RESUMING_SCRIPT, save, "train()")
    assert [resume(scripts, 2, place=".") for _ in range(2)] == ["", "out/last.pt"]


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({"mlruns/1/last.pt": FULL}, ERROR),
        ({"last.pt": AT_4, "wandb/last.pt": FULL, ".old/last.pt": FULL[:99]}, "last.pt"),
        ({".models/model.pt": WEIGHTS, ".venv/lib/site-packages/last.pt": FULL}, None),
    ],
)
def test_a_file_in_a_side_directory_that_was_not_seen_is_never_chosen(tmp_path, files, expected):
    assert chosen_in(tmp_path, files) == expected


@pytest.mark.parametrize(
    ("command", "difference"),
    [
        ("train.py data --lr 0.1 seed=1", None),
        ("train.py data seed=1 --lr 0.1", None),
        ("train.py data --lr 0.2 seed=1", "('--lr')"),
        ("train.py data --lr 0.1 seed=2 --amp", "('--amp', 'seed')"),
        ("tune.py other --lr 0.1 seed=1", "('argument 1', 'the script')"),
    ],
)
def test_other_arguments_are_named_without_their_values(tmp_path, command, difference):
    (tmp_path / "last.pt").write_bytes(FULL)
    checkpoint = candidate_at(tmp_path / "last.pt")
    saver = Record(command="train.py data --lr 0.1 seed=1".split())
    saver.add(checkpoint, step=5)
    for record, others in (saver, []), (Record(), [(tmp_path, saver)]):
        warnings = origin_warnings(checkpoint, command.split(), record, others)
        assert [difference in each for each in warnings] == ([True] if difference else [])
    (unknown,) = origin_warnings(checkpoint, command.split(), Record(), [])
    assert "does not know with which arguments" in unknown


def test_a_launch_warns_of_the_checkpoint_of_another_experiment_but_a_requeue_does_not(scripts):
    scripts.write(RESUMING_SCRIPT, SAVES_LAST, "train()")
    for _ in range(2):
        resume(scripts, 3)
        assert not scripts.warnings()
    assert resume(scripts, 0, "--run-dir", "next") == "out/last.pt"
    before, after = scripts.warnings()
    assert "comes from the run in 'run' with other arguments" in before
    assert "has made no step" in after and "--start-from scratch" in after


ASYNC_SAVE = """
import os, signal, threading, torch, lockstep
from torch.distributed.checkpoint import FileSystemWriter, async_save
torch.distributed.init_process_group("gloo")
may_write = threading.Event()
class Writer(FileSystemWriter):
    def write_data(self, *arguments):
        may_write.wait()
        return super().write_data(*arguments)
model = torch.nn.Linear(4, 4)
optimizer = torch.optim.Adam(model.parameters())
for step in range(1, 13):
    model(torch.ones(4)).sum().backward()
    optimizer.step()
    if step == 5:
        saved = async_save(model.state_dict(), storage_writer=Writer("out/step_5"))
    if step == 9:
        may_write.set()
        saved.result()
os.kill(os.getpid(), signal.SIGTERM)
assert lockstep.should_stop()
"""


def test_an_asynchronous_checkpoint_has_the_step_of_the_call(scripts):
    if not hasattr(pytest.importorskip("torch.distributed.checkpoint"), "async_save"):
        pytest.skip("this PyTorch has no async_save()")
    scripts.write(ASYNC_SAVE)
    scripts.run("--checkpoints", "out", status=75)
    assert [each["step"] for each in scripts.read(SAVES_FILE)["saves"]] == [5]
    assert scripts.read("summary.json")["lost_steps"] == 7


# It saves after each step, and fails after the first DONE actions of its third save.
DECLARES_WEIGHTS = """
import argparse, sys, torch, lockstep
if sys.argv[1:]:
    sys.exit(print("resumed from", sys.argv[1]))
net = torch.nn.Linear(4, 4)
optimizer = torch.optim.Adam(net.parameters())
torch.save(argparse.Namespace(lr=0.1), "opt.pt")
open("opt.yaml", "w").write("lr: 0.1")
weights = lambda: torch.save(net.state_dict(), "model.pt")
state = lambda: torch.save(optimizer.state_dict(), "optimizer.pt")
declare = lambda: lockstep.saved("model.pt")
for step in 1, 2, 3:
    net(torch.ones(4)).sum().backward()
    optimizer.step()
    for action in ORDER if step < 3 else ORDER[:DONE]:
        globals()[action]()
raise RuntimeError("planted")
"""


@pytest.mark.parametrize(
    "order, done, resumes",
    [
        ("weights state declare", 1, False),
        ("weights state declare", 2, True),
        ("state weights declare", 1, False),
        ("weights declare state", 3, True),
        ("weights declare", 1, True),
    ],
)
def test_declared_weights_resume_only_with_the_optimizer_of_their_save(
    scripts, order, done, resumes
):
    scripts.write(f"ORDER, DONE = {order.split()}, {done}", DECLARES_WEIGHTS)
    options = "--checkpoints", ".", "--on-restart", "{checkpoint}"
    scripts.run(*options, status=2)
    log = scripts.run(*options, status=0 if resumes else 6)
    assert ("resumed from" if resumes else "[rule: optimizer-unmatched]") in log, log
