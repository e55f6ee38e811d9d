"""`lockstep check -- train.py` sees the tensors that a script keeps, and hides existing checkpoints
as a whole."""

import shutil
import sys

import pytest
from conftest import PROGRAM
from scripted import SCRIPTS

sys.path.insert(0, str(PROGRAM.parent / "share/lockstep/python"))
from lockstep._run.frameworks import how_to_save  # noqa: E402

LOST = (
    "weights outside the optimizer: the restart does not restore the moving average "
    "'average.shadow'"
)
FORMS = ["list", "long", "dict", "flat", "library"]


@pytest.fixture(autouse=True)
def script(tmp_path):
    shutil.copy(SCRIPTS / "averaging.py", tmp_path / "train.py")


@pytest.mark.parametrize("form", FORMS)
def test_moving_average_that_is_not_restored_is_named(check, form):
    lines = check("-n1", "--", "train.py", "--form", form, "--lose", "average", status=1)
    assert lines["FAILED"] == [LOST], lines["log"]


@pytest.mark.parametrize("form", FORMS)
def test_restored_average_and_logs_raise_no_alarm_after_an_earlier_run(check, scripts, form):
    scripts.run("train.py", "--form", form)
    lines = check("-n2" if form == "dict" else "-n1", "--", "train.py", "--form", form)
    assert lines["files"] == [
        "the script does not see the existing 'out/CKPT+2031-05-06+07-08-40'"
    ], lines["log"]
    assert "bit for bit" in lines["ok"][-1] and lines["verdict"] == ["no problem found"]
    assert (
        "variables: a restart changes 'confusion', 'initial', 'losses', 'own' and 1 more"
        in lines["note"][-3]
    )
    assert lines["note"][-2].startswith("other state: Python numbers") and not lines["skipped"]
    assert any(each.startswith("launch 1, until the stop: ") for each in lines["running"])


def test_tensor_that_training_depends_on_is_among_the_suspects(check):
    (failure,) = check("-n1", "--", "train.py", "--lose", "offset", status=1)["FAILED"]
    assert failure.startswith("other state: step 8 gives other weights") and "'offset'" in failure


def test_average_of_a_script_that_is_not_deterministic_is_judged_only_if_it_is_reset(check):
    assert check("-n1", "--", "train.py", "--unseeded", "--lose", "average", status=1)[
        "FAILED"
    ] == [LOST]
    log = check("-n1", "--", "train.py", "--unseeded")["log"]
    assert "not compared: 'average.shadow'" in log and "(not reproducible)" in log


def test_average_that_is_saved_as_the_weights_is_named_together_with_later_faults(check):
    lines = check("-n1", "--", "train.py", "--swap", "--lose", "position", status=1)
    assert lines["FAILED"] == [
        "weights: the restart continues from the moving average 'average.shadow', not from the "
        "weights",
        "next batch: step 8 gets the batch of step 1",
    ], lines["log"]
    assert "a job can run" not in lines["log"]


@pytest.mark.parametrize("pattern", ["", "out/saved_*"])
def test_existing_directory_with_an_unknown_name_is_hidden_as_a_whole(check, scripts, pattern):
    script = "train.py", "--name", "saved_{step:02}"
    scripts.run(*script)
    lines = check("-n1", f"--checkpoints={pattern}", "--", *script)
    assert lines["files"] == ["the script does not see the existing 'out/saved_40'"], lines["log"]


def test_pattern_hides_its_matches_and_selects_the_checkpoint_of_the_restart(
    check, scripts, tmp_path
):
    code = (SCRIPTS / "resumable.py").read_text()
    (tmp_path / "train.py").write_text(
        code.replace('".tmp"), own)', '".tmp"), args.out / f"step_{step}.pt")')
    )
    scripts.run("--steps=31", "train.py", "optimizer", "--save-every=30")
    shutil.copy(tmp_path / "out/step_30.pt", tmp_path / "out/pretrained.pt")
    lines = check(
        "-n1",
        "--checkpoints=out/step_*.pt",
        "--on-restart=--resume {checkpoint}",
        "--",
        "train.py",
        "data",
    )
    assert lines["files"] == ["the script does not see the existing 'out/step_30.pt'"]


DECLARING = """
import json, os, lockstep, torch
weight = torch.zeros(4, requires_grad=True)
optimizer, step = torch.optim.SGD([weight], lr=0.01), 0
if os.path.exists("progress.txt"):
    step, values = json.load(open("progress.txt"))
    weight.data = torch.tensor(values)
while step < 30:
    optimizer.zero_grad()
    (weight - step).square().sum().backward()
    optimizer.step()
    step += 1
    if step % 10 == 0:
        with open("progress.txt", "w") as file:
            json.dump([step, weight.tolist()], file)
        lockstep.saved("progress.txt")
"""


def test_declared_periodic_save_in_any_format_is_tested_and_reported_first(check, tmp_path):
    (tmp_path / "train.py").write_text(DECLARING)
    lines = check("-n1", "--", "train.py")
    assert lines["ok"][0] == "resume: the restart loads the periodic checkpoint of step 10", lines[
        "log"
    ]
    assert lines["log"].index("bit for bit") < lines["log"].index("note      stop")
    assert lines["note"][-1].startswith("the script resumes exactly")


@pytest.mark.parametrize(
    ("modules", "expected"),
    [
        ([], "save when"),
        (["transformers.trainer", "accelerate.optimizer"], "enable_jit_checkpoint"),
        (["lightning.pytorch.trainer.trainer", "deepspeed.runtime.engine"], "save_on_exception"),
        (["accelerate.accelerator", "deepspeed.runtime.engine"], "accelerator.save_state()"),
        (["deepspeed.runtime.engine"], "engine.save_checkpoint() on every rank"),
        (["mmengine.runner.loops", "deepspeed.runtime.engine"], "CheckpointHook"),
        (["speechbrain.core"], "on_fit_batch_end()"),
    ],
)
def test_advice_on_saving_is_that_of_the_outermost_framework(modules, expected):
    call = how_to_save
    for name in reversed(modules):
        call = eval("lambda: inner()", {"__name__": name, "inner": call})
    assert expected in call()


ACCELERATE = """
import os, accelerate, lockstep, torch
accelerator = accelerate.Accelerator(cpu=True)
torch.manual_seed(0)
model = torch.nn.Linear(4, 4)
model, optimizer = accelerator.prepare(model, torch.optim.Adam(model.parameters()))
if os.path.exists("out"):
    accelerator.load_state("out")
done = max((int(each["step"]) for each in optimizer.state.values()), default=0)
for step in range(done, 30):
    optimizer.zero_grad()
    accelerator.backward(model(torch.randn(4)).square().sum())
    optimizer.step()
    if {condition}:
        accelerator.save_state("out")
        {then}
"""


def test_advice_for_accelerate_removes_the_note(check, tmp_path):
    pytest.importorskip("accelerate")
    (tmp_path / "train.py").write_text(ACCELERATE.format(condition="step % 5 == 4", then="pass"))
    assert "call accelerator.save_state() on every rank" in check("-n1", "--", "train.py")["log"]
    (tmp_path / "train.py").write_text(
        ACCELERATE.format(condition="lockstep.should_stop()", then="break")
    )
    lines = check("-n1", "--", "train.py")
    assert "bit for bit" in lines["ok"][-1] and "stop signal" not in lines["log"]
