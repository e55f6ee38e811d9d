"""`lockstep check -- train.py`: it names each planted fault, accepts correct scripts, and changes
no file."""

import shutil
import textwrap

import pytest
import torch
from conftest import ROOT
from scripted import SCRIPTS

FAULTS = {
    "optimizer": "optimizer state: it is empty before step 8",
    "scheduler": "scheduler: before step 8, StepLR.last_epoch is 0 instead of 7",
    "data": "next batch: step 8 gets the batch of step 1",
    "random": "random state: that of torch is not restored at step 8",
    "noise": (
        "random state: that of torch is not restored at step 8, and the next batch depends on it"
    ),
    "scaler": "gradient scaler: before step 8, scale is 4 instead of 16",
    "sharded": "sharded state: only rank 0 gets its shard of the optimizer state back",
    "other": "other state: step 8 gives other weights",
}


@pytest.fixture(autouse=True)
def script(tmp_path):
    shutil.copy(SCRIPTS / "resumable.py", tmp_path / "train.py")


def needs_scaler(case):
    if case == "scaler" and not hasattr(torch.amp, "GradScaler"):
        pytest.skip("this PyTorch has no gradient scaler for CPUs")


@pytest.mark.parametrize("case", FAULTS)
def test_planted_fault_is_named(check, case):
    needs_scaler(case)
    lines = check("--", "train.py", case, "--fault", status=1)
    assert len(lines["FAILED"]) == 1 and lines["FAILED"][0].startswith(FAULTS[case]), lines["log"]
    assert "hint: " in lines["log"] and lines["verdict"] == ["1 problem(s)"]


@pytest.mark.parametrize("case", FAULTS)
def test_correct_form_raises_no_alarm(check, case):
    needs_scaler(case)
    lines = check("--", "train.py", case)
    assert [each.partition(":")[0] for each in lines["ok"]] == [
        "stop",
        "resume",
        "repeat",
        "continue",
    ], lines["log"]
    assert "bit for bit" in lines["ok"][-1] and lines["verdict"] == ["no problem found"]


@pytest.mark.parametrize("path", ["relative", "absolute", "file", "named"])
def test_existing_checkpoint_is_neither_changed_nor_resumed(check, scripts, tmp_path, path):
    out = {"relative": ["--out", "out"], "absolute": ["--out", tmp_path / "out"]}.get(path, [])
    scripts.run(
        "--steps",
        "60" if path == "relative" else "31",
        "train.py",
        "optimizer",
        "--save-every",
        "30",
    )
    if path == "relative":  # a finished run
        state = torch.load(tmp_path / "out/last-0.pt")
        torch.save({**state, "step": 10**6}, tmp_path / "out/last-0.pt")
    lines = check(
        "--ranks=1", *["--checkpoints=out"] * (path == "named"), "--", "train.py", "optimizer", *out
    )
    assert lines["files"] == ["the script does not see the existing 'out/last-0.pt'"]
    assert "resume: the restart loads the checkpoint of step 7" in lines["ok"]


def test_periodic_checkpoint_is_tested_if_the_signal_saves_nothing(check):
    lines = check("--", "train.py", "optimizer", "--save-every", "12")
    assert not lines["warning"] and "does not save on the stop signal" in lines["note"][-2]
    assert "resume: the restart loads the periodic checkpoint of step 12" in lines["ok"]
    assert "bit for bit" in lines["ok"][-1] and not lines["FAILED"]
    assert lines["log"].index("bit for bit") < lines["log"].index("stop signal")
    assert lines["note"][-1].startswith("the script resumes exactly")


def test_script_that_needs_an_argument_resumes_only_with_on_restart(check):
    script = "--ranks=1", "--", "train.py", "optimizer", "--resume", "never"
    assert check(*script, status=1)["FAILED"] == ["resume: the restart begins at step 0 again"]
    assert check("--on-restart", "--resume {checkpoint}", *script)["verdict"] == [
        "no problem found"
    ]


def test_script_that_is_not_deterministic_is_not_blamed_but_still_verified(check):
    lines = check("--", "train.py", "optimizer", "--unseeded")
    assert "the script is not deterministic" in lines["skipped"][0]
    assert lines["verdict"][0].startswith("incomplete: ")
    assert "equals that at the stop (weights, optimizer state, scheduler)" in lines["ok"][-1]
    for case in "optimizer", "scheduler":
        assert check("--", "train.py", case, "--unseeded", "--fault", status=1)["FAILED"] == [
            FAULTS[case]
        ]


@pytest.mark.parametrize("example", ["ddp", "fsdp2", "trainer"])
def test_example_passes(check, example):
    pytest.importorskip(
        {"ddp": "torch", "fsdp2": "torch.distributed.tensor", "trainer": "transformers"}[example]
    )
    assert "bit for bit" in check("--", ROOT / f"examples/scripts/{example}.py")["ok"][-1]


HANDLER = """
    import os, signal, sys, torch
    stop, every, total = [], int(sys.argv[1]), int(sys.argv[2])
    signal.signal(signal.SIGTERM, lambda *_: stop.append(True))
    torch.manual_seed(0)
    model = torch.nn.Linear(4, 4)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    step = 0
    if os.path.exists("model.pt"):
        weights, step = torch.load("model.pt")
        model.load_state_dict(weights)
    while step < total and not (stop and step % every == 0):
        optimizer.zero_grad()
        model(torch.full((4,), step / 100)).square().sum().backward()
        optimizer.step()
        step += 1
    torch.save((model.state_dict(), step), "model.pt")
    """


@pytest.mark.parametrize(
    ("every", "total", "status", "expected"),
    [
        (1, 30, 0, "it saves step 7 in '.'"),
        (10, 30, 0, "it saves step 10 in '.'"),
        (1, 6, 0, "it saves step 3 in '.'"),
        (1, 7, 1, "stop it earlier with --steps 3"),
        (99, 30, 1, "ignores the stop signal"),
    ],
)
def test_script_that_has_a_handler_and_one_process(check, tmp_path, every, total, status, expected):
    (tmp_path / "handler.py").write_text(textwrap.dedent(HANDLER))
    log = check("--", "handler.py", every, total, status=status)["log"]
    assert "on 1 rank\n" in log and expected in log


def test_wrong_batch_is_named_if_the_optimizer_steps_within_the_forward_pass(check, tmp_path):
    script = """
    import itertools, os, signal, torch
    stop, step = [], 0
    signal.signal(signal.SIGTERM, lambda *_: stop.append(True))
    class Net(torch.nn.Linear):
        def forward(self, x):
            optimizer.zero_grad()
            super().forward(x).square().sum().backward()
            optimizer.step()
    torch.manual_seed(0)
    model = Net(4, 4)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    if os.path.exists("model.pt"):
        weights, step = torch.load("model.pt")
        model.load_state_dict(weights)
    batches = itertools.count()
    while step < 30 and not stop:
        model(torch.full((4,), next(batches) / 100))
        step += 1
    torch.save((model.state_dict(), step), "model.pt")
    """
    (tmp_path / "train.py").write_text(textwrap.dedent(script))
    assert check("--", "train.py", status=1)["FAILED"] == [FAULTS["data"]]


def test_no_trial_lets_cudnn_choose_its_kernels_by_timing(check, tmp_path):
    tuned = (
        "import torch\ntorch.backends.cudnn.benchmark = True\nassert not "
        "torch.backends.cudnn.benchmark\n"
    )
    (tmp_path / "handler.py").write_text(tuned + textwrap.dedent(HANDLER))
    check("--", "handler.py", 1, 30)


def test_average_that_differs_between_the_ranks_from_the_start_is_only_a_warning(check, tmp_path):
    code = (tmp_path / "train.py").read_text()
    average = (
        "torch.manual_seed(rank); parts['average'] = average = nn.Linear(8, 8)\n"
        "torch.manual_seed(1 + rank)"
    )
    code = code.replace("torch.manual_seed(1 + rank)", average)
    code = code.replace(
        "    scheduler.step()", "    scheduler.step(); average.weight.data.mul_(0.9)"
    )
    (tmp_path / "train.py").write_text(code)
    lines = check("--", "train.py", "data", status=1)
    assert (
        not lines["FAILED"]
        and "those of rank 1 differ from rank 0's before the stop" in lines["warning"][0]
    )
    assert lines["note"][-1].startswith("the script resumes")


def test_pretrained_weights_stay_visible_if_the_optimizer_reloads_its_empty_state(check, tmp_path):
    (tmp_path / "base").mkdir()
    torch.save(torch.nn.Linear(4, 4).state_dict(), tmp_path / "base/model.bin")
    start = (
        "model.load_state_dict(torch.load('base/model.bin')); "
        "optimizer.load_state_dict(optimizer.state_dict())"
    )
    (tmp_path / "tune.py").write_text(
        textwrap.dedent(HANDLER).replace("\nstep = 0", f"\n{start}\nstep = 0")
    )
    assert not check("--ranks=1", "--", "tune.py", 1, 30)["files"]


def test_script_that_saves_only_the_dtensors_of_rank_0_is_told_so(check, tmp_path):
    pytest.importorskip("torch.distributed.tensor")
    code = (ROOT / "examples/scripts/fsdp2.py").read_text()
    shards = "[each.to_local() for each in model.parameters()]"
    code = code.replace(
        'save(state_of(model, optimizer), checkpoint_id=args.out / f"step-{step}")', "pass"
    )
    code = code.replace(
        'print(f"step {step}: loss {loss.item():.5f}")', f"torch.save({shards}, 'last.pt')"
    )
    load = (
        f"[a.data.copy_(b) for a, b in zip({shards}, torch.load('last.pt'))] if "
        "os.path.exists('last.pt') else []"
    )
    (tmp_path / "fsdp.py").write_text(
        code.replace("resume(args.out, model, optimizer)", f"7 * bool({load})")
    )
    assert check("--", "fsdp.py", status=1)["FAILED"][0].startswith(
        "sharded state: only rank 0 gets its shard"
    )


def test_errors_have_the_exit_code_of_the_script_and_say_what_to_pass(check):
    assert "is a script, not a model file" in check("train.py", status=2)["log"]
    assert "go after `--`" in check("train.py", "--epochs", "5", status=2)["log"]
    assert "invalid choice" in check("--ranks=1", "--", "train.py", "wrong", status=2)["log"]
    assert (
        "--out {tmp}/out"
        in check("--", "train.py", "data", "--out", "s3://bucket/run", status=2)["log"]
    )


def test_long_error_message_is_shown_once_without_colours_and_with_its_place(check, tmp_path):
    (tmp_path / "fails.py").write_text(
        "raise ValueError('\\x1b[1mfirst\\x1b[0m line' + '\\nmore' * 9)"
    )
    log = check("--ranks=1", "--", "fails.py", "argument", status=2)["log"]
    assert log.count("first line") == 1 and 'fails.py", line 1' in log, log


def test_unseeded_generator_is_named_only_if_the_script_draws_from_it(check, tmp_path):
    code = textwrap.dedent(HANDLER).replace(
        "optimizer.step()", "optimizer.step(); model.bias.data += random.random()"
    )
    (tmp_path / "draws.py").write_text("import random, numpy.random" + code)
    assert (
        "the script draws from random without a fixed seed"
        in check("-n1", "--", "draws.py", 1, 30)["log"]
    )
