"""`lockstep run` reports where the weights became NaN, ends the job if they stay so, and resumes
from before that."""

import json
import re

import pytest
import torch
from scripted import DDP_SCRIPT, SCRIPTS

STOP = "--set", "run.on_nonfinite=stop"
MODULES = {
    "ddp": "torch",
    "fsdp": "torch.distributed.fsdp",
    "lightning": "lightning",
    "trainer": "transformers",
}
# This script runs on one rank. It saves to the given pattern after every step, and step 6 has a
# corrupt sample.
SAVING = """
import os, sys, time, torch
torch.manual_seed(0)
model = torch.nn.Linear(4, 4)
optimizer = torch.optim.SGD(model.parameters(), lr=0.1, momentum=0.9)
os.makedirs("out", exist_ok=True)

def train(steps, pattern="out/step-{}.pt", bad=6):
    for step in steps:
        optimizer.zero_grad()
        model(torch.full((2, 4), float("nan") if step == bad else 1.0)).square().mean().backward()
        optimizer.step()
        torch.save({"model": model.state_dict(), "optimizer": optimizer.state_dict(), "step": step}, pattern.format(step))
"""
RESUME = "--checkpoints", "out", "--on-restart", "{checkpoint}"


def assert_origin(scripts, source):
    found = scripts.read("summary.json")["nonfinite"]
    assert (found["step"], found["ranks"]) == (12, [] if source == "overflow" else [1]), scripts.log
    if source not in ("overflow", "bit"):
        assert found["indices"] == json.loads(re.search(r"planted in (\[.*\])", scripts.log)[1])
        assert (
            f"began in the {'gradient' if source == 'backward' else 'loss'} of rank 1"
            in scripts.log
        )
        assert f"had the dataset indices {str(found['indices'])[1:-1]}\n" in scripts.log


@pytest.mark.parametrize("source", ["sample", "log", "backward", "overflow", "bit"])
@pytest.mark.parametrize("framework", MODULES)
def test_the_step_the_rank_and_the_batch_are_named(scripts, framework, source):
    pytest.importorskip(MODULES[framework])
    scripts.run(SCRIPTS / "nonfinite.py", framework, source, ranks=2, status=7)
    assert_origin(scripts, source)
    assert len(scripts.warnings()) == 1 and scripts.read("summary.json")["steps"] == 40
    assert [scripts.read("outcome.json")[key] for key in ("status", "exit_code")] == ["failed", 7]


@pytest.mark.basic
def test_stop_ends_the_job_at_once(scripts):
    scripts.run(*STOP, SCRIPTS / "nonfinite.py", "ddp", "backward", ranks=3, status=7)
    outcome = scripts.read("outcome.json")
    assert (
        "in step 12, which began in the gradient of rank 1" in outcome["error"]
        and outcome["step"] <= 13
    )


def test_the_job_ends_when_the_weights_have_stayed_bad_for_long(scripts):
    shorten = (
        "import gc\n[each for each in gc.get_objects() if type(each).__name__ == "
        "'Watch'][0].patience_s = 1"
    )
    scripts.write(SAVING, shorten, "train(range(1, 8))", "time.sleep(3600)")
    assert "unless they recover within 10 minutes" in scripts.run(status=7)


@pytest.mark.parametrize("mode, warnings", [("warn", 1), ("off", 0)])
def test_a_setting_keeps_the_job_alive(scripts, mode, warnings):
    scripts.write(SAVING, "train(range(1, 10))")
    scripts.run("--set", f"run.on_nonfinite={mode}")
    assert len(scripts.warnings()) == warnings


def test_a_restart_avoids_the_checkpoints_after_the_bad_step(scripts):
    scripts.write(SAVING, "sys.argv[1:] or train(range(1, 10))")
    scripts.run(*RESUME, status=7)
    for run in "run", "run", "other":
        assert re.search(
            r"found the checkpoint \S+/out/step-5.pt", scripts.run(*RESUME, "--run-dir", run)
        )
        assert "step-9.pt: it was saved after the weights had become NaN" in scripts.log


def test_a_resumed_launch_counts_steps_from_the_start_of_the_training(scripts):
    scripts.write(SAVING, "train(range(4, 8) if sys.argv[1:] else range(1, 4))", "sys.exit(75)")
    assert "after 3 steps\n" in scripts.run(*RESUME, status=75)
    assert "became NaN or Inf in step 6," in scripts.run(*RESUME, status=7)
    assert "after 4 steps, at step 7 of the training\n" in scripts.log
    assert scripts.read("summary.json")["nonfinite"]["step"] == 3


def test_an_overwritten_checkpoint_is_not_resumed_in_silence_and_stop_protects_it(scripts):
    scripts.write(SAVING, "sys.argv[1:] or train(range(1, 10), 'out/last.pt')")
    scripts.run(*RESUME, status=7)
    assert "after the weights had become NaN" in scripts.run(*RESUME, status=6)
    scripts.run(*RESUME, *STOP, "--start-from", "scratch", status=7)
    assert torch.load(scripts.path / "out/last.pt")["step"] == 5
    assert "found the checkpoint" in scripts.run(*RESUME)


def test_a_script_may_recover(scripts):
    scripts.write(
        SAVING,
        """
        if not sys.argv[1:]:
            train(range(1, 9))
            saved = torch.load("out/step-5.pt")
            model.load_state_dict(saved["model"]), optimizer.load_state_dict(saved["optimizer"])
            train([6, 7], bad=0)
        """,
    )
    assert "the weights are finite again" in scripts.run(*RESUME)
    assert re.search(r"found the checkpoint \S+/out/step-7.pt", scripts.run(*RESUME))


def test_skipped_steps_and_infinite_masks_are_no_alarm(scripts):
    scripts.write(
        DDP_SCRIPT,
        """
        mask, unused = (torch.nn.Parameter(torch.tensor([0.0, each])) for each in (-torch.inf, torch.nan))
        optimizer.add_param_group({"params": [mask, unused]})
        mask.grad = torch.zeros(2)
        optimizer.step()
        optimizer.add_param_group({"params": [late := torch.nn.Parameter(torch.ones(1))]})
        late.grad = torch.zeros(1)
        optimizer.step()
        scaler = torch.amp.GradScaler("cpu", init_scale=2.0**127)
        for index in range(30):
            optimizer.zero_grad()
            x = torch.randn(4, 64) * (torch.nan if (index, rank) == (20, 1) else 1)
            scaler.scale(model(x).square().mean() * 1e3 ** (index < 5)).backward()
            scaler.step(optimizer), scaler.update()
        for index in range(6):
            optimizer.zero_grad()
            model(torch.ones(4, 64) * (torch.nan if index == 3 else 1)).mean().backward()
            if torch.nn.utils.clip_grad_norm_(net.parameters(), 1.0).isfinite():
                optimizer.step()
        assert scaler.get_scale() < 2.0**125
        """,
    )
    if not hasattr(torch.amp, "GradScaler"):
        pytest.skip("needs a GPU")
    scripts.run(*STOP, ranks=2)
    assert not scripts.warnings()


@pytest.mark.parametrize("end", ["", "del model, optimizer"])
def test_weights_that_no_loss_shows_are_found_by_the_end(scripts, end):
    scripts.write(SAVING, "train(range(1, 6), bad=0)", "model.bias.data[0] = torch.inf", end)
    assert "in 1 of 2 parameter tensors" in scripts.run(status=7)


def test_a_script_that_loads_ahead_gets_both_batches(scripts):
    scripts.write(
        SAVING,
        """
        batches = iter(torch.utils.data.DataLoader(torch.arange(40.0), 2))
        ahead = next(batches)
        for _ in range(10):
            batch, ahead = ahead, next(batches)
            (model(torch.ones(4)).sum() * (batch - 9).abs().log().sum()).backward()
            optimizer.step()
        """,
    )
    assert (
        "dataset indices 10, 11\n  or, if the script loads one batch ahead, 8, 9\n"
        in scripts.run(status=7)
    )
