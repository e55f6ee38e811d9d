"""`lockstep scale` trains scripts to a target, and --choose selects a compressor or a rule.

The links are so slow that the outcome does not depend on the machine's speed.
"""

import json
import shutil
import statistics
from pathlib import Path

import pytest
import torch
from checked import contents

SCRIPT = """
import os, sys, torch, torch.distributed as dist, lockstep
dist.init_process_group("gloo")
rank = dist.get_rank()
if "fixed" in sys.argv:
    torch.manual_seed(rank)
model = torch.nn.Sequential(torch.nn.Linear(64, 128), torch.nn.Tanh(), torch.nn.Linear(128, 4))
if "fsdp" in sys.argv:
    from torch.distributed.device_mesh import init_device_mesh
    from torch.distributed.fsdp import fully_shard
    fully_shard(model, mesh=init_device_mesh("cpu", (2,)))
else:
    model = torch.nn.parallel.DistributedDataParallel(model)
optimizer = torch.optim.SGD(model.parameters(), lr=0.5)
losses = []
for step, x in enumerate(torch.utils.data.DataLoader(torch.randn(40 * 32, 64), 32, num_workers=1), 1):
    optimizer.zero_grad()
    loss = torch.nn.functional.cross_entropy(model(x), x[:, :4].argmax(1)) + rank
    loss.backward()
    optimizer.step()
    losses.append(loss.item())
    if "validates" in sys.argv and step % 8 == 0:
        lockstep.log_validation(loss=torch.tensor(40 / step), accuracy=step / 40)
    if "overflows" in sys.argv and step % 8 == 0:
        lockstep.log_validation(loss=1 if step < 40 else float("nan"))
    if rank == 0 and step % 10 == 0:
        torch.save(optimizer.state_dict(), "out/last.pt")
        if os.path.exists("out/old.pt"):
            os.remove("out/old.pt")
assert not any(path.endswith("/usr") for path, _, _ in os.walk("."))
if len(sys.argv) > 1 and os.path.isdir(sys.argv[1]):
    torch.save(losses, f"{sys.argv[1]}/losses.{rank}")
"""
NET = """
import torch

def model(task=None):
    return torch.nn.Sequential(torch.nn.Linear(64, 128), torch.nn.Tanh(), torch.nn.Linear(128, 4))

def dataset(split):
    inputs = torch.randn(640, 64, generator=torch.Generator().manual_seed(len(split)))
    return torch.utils.data.TensorDataset(inputs, inputs[:, :4].argmax(1))
"""
SLOW = "--set debug.link=1Mbit,50us"


@pytest.fixture
def scale(lockstep, preloaded_python, tmp_path):
    (tmp_path / "train.py").write_text(SCRIPT)
    (tmp_path / "out").mkdir()
    for name in "last.pt", "old.pt":
        (tmp_path / "out" / name).write_text("the user's")
    before = contents(tmp_path / "out")
    options = ["--python", preloaded_python, "--repeat", "1", "--steps", "30", "--output", "study"]
    yield lambda arguments, **more: lockstep("scale", *options, *arguments.split(), **more)
    assert contents(tmp_path / "out") == before


def stored(tmp_path):
    return json.loads((tmp_path / "study/scaling.json").read_text())


def test_target_is_the_mean_over_ranks_and_steps(scale, tmp_path):
    said = scale("-n 2 --set train.until.loss=0.01 -- train.py {run_dir}")
    said = " ".join(said.split())
    assert "not reached after 40 steps" in said and "The loss is the training loss" in said
    output = tmp_path / "study/trainings/ranks=2,seed=0/output"
    first, second = (torch.load(output / f"losses.{rank}") for rank in range(2))
    (run,) = stored(tmp_path)["points"][0]["target_runs"]
    expected = {
        step: statistics.mean(first[step - 10 : step] + second[step - 10 : step])
        for step in range(10, 41)
    }
    assert {each["step"]: each["value"] for each in run["evaluations"]} == pytest.approx(expected)
    assert "another target" in scale(
        "-n 2 --set train.until.loss=1 -- train.py {run_dir}", status=2
    )


@pytest.mark.parametrize("target", ["loss=1.7", "accuracy=0.55"])
def test_validation_metric_is_preferred(scale, tmp_path, target):
    said = scale(f"-n 2 --set train.until.{target} -- train.py validates")
    assert "  reached after 24 steps" in said and "training loss" not in said
    assert (tmp_path / "study/curves.svg").exists()


def test_last_value_that_is_not_finite_is_a_divergence(scale):
    assert "seed=0  diverged" in scale("-n 2 --set train.until.loss=0.5 -- train.py overflows")


def test_metric_that_the_script_does_not_log(scale):
    said = scale("-n 2 --set train.until.accuracy=0.5 -- train.py", status=2)
    said = " ".join(said.split())
    assert "has logged no validation accuracy" in said and "log_validation" in said


def test_choice_for_a_script_with_equal_seeds(scale, tmp_path):
    command = f"--choose {SLOW} --seeds 3 --sweep compress.name=int8 -- train.py"
    said = scale(command)
    assert said.startswith("choosing among 2 settings: at most 2 timed launches")
    assert "\nUse --set compress.name=int8. It reaches the target" in said
    study = stored(tmp_path)
    exact, lossy = (
        [run["evaluations"][-1]["value"] for run in point["target_runs"]]
        for point in study["points"]
    )
    assert study["choice"] == ["compress.name=int8"] and len(set(exact)) == 3
    assert lossy == pytest.approx(exact, abs=0.003) and lossy != exact
    assert not list(tmp_path.glob("study/trainings/*/trial"))

    # An interrupted study continues with the training that it lacks.
    study["points"][1]["target_runs"].pop()
    (tmp_path / "study/scaling.json").write_text(json.dumps(study))
    said = scale(command)
    assert said.count("seed=") == 1 and "round 1/1" not in said and "\nUse --set" in said


def test_fixed_seed_is_noticed(scale, tmp_path):
    said = scale(f"--choose {SLOW} --sweep compress.name=int8 -- train.py fixed")
    assert "\nUse --set compress.name=int8." in said and "sets its own seed" in " ".join(
        said.split()
    )
    assert [len(point["target_runs"]) for point in stored(tmp_path)["points"]] == [1, 2]


def test_rule_that_does_not_apply_is_dropped(scale, tmp_path):
    said = scale("--choose --sweep preset=across_sites -- train.py fsdp")
    assert "dropped:" in said and "FSDP" in stored(tmp_path)["points"][1]["failure"]
    assert "\nUndecided: 1 of the 1 candidate could not" in said and "seed=" not in said


def test_choice_for_a_model_file_undoes_its_own_settings(lockstep, warm_python, tmp_path):
    (tmp_path / "net.py").write_text(NET)
    settings = [f"model.torch.python={warm_python}", "train.epochs=3", "preset=across_sites"]
    options = f"--choose {SLOW} --repeat 1 --steps 30 --seeds 3 --sweep compress.name=int8".split()
    said = lockstep("scale", "net.py", *options, *(f"--set={each}" for each in settings))
    assert "Use --set sync.name=bulk --set sync.period=0 --set compress.name=int8." in said
    assert "in the validation loss" in " ".join(said.split())


@pytest.mark.parametrize(
    "arguments, message",
    [
        ("--choose -n 1,2", "one size"),
        ("--choose -n 1", "at least two ranks"),
        ("--choose=much", "not a positive number"),
        ("--choose --timing-only", "must train"),
        ("--seeds 3", "needs a target"),
        ("--set train.until.wer_thing=1", "rise or fall"),
        ("--set train.until.loss=1 --set train.until.accuracy=1", "only one target"),
    ],
)
def test_rejected(lockstep, tmp_path, arguments, message):
    (tmp_path / "train.py").write_text(SCRIPT)
    assert message in lockstep("scale", *arguments.split(), "--", "train.py", status=2)


def test_progress_names_a_training_by_its_settings_alone(scale, tmp_path):
    shutil.copy(Path(__file__).parent / "nets/compressors.py", tmp_path / "mine.py")
    said = scale("-n 2 --set train.until.loss=9 --sweep compress.name=mine.py:Sign -- train.py")
    assert "\nranks=2,compress.name=mine.py:Sign,seed=0  reached" in said


def test_scripts_own_hook_is_a_candidate(scale, tmp_path):
    hook = """
from torch.distributed.algorithms.ddp_comm_hooks.default_hooks import fp16_compress_hook
if "half" in sys.argv:
    model.register_comm_hook(None, fp16_compress_hook)
optimizer ="""
    (tmp_path / "train.py").write_text(SCRIPT.replace("\noptimizer =", hook))
    sweeps = "--sweep hook=none,half --sweep compress.name=none,fp16"
    said = scale(f"--choose {SLOW} {sweeps} -- train.py fixed {{hook}}")
    points = json.loads((tmp_path / "study/scaling.json").read_text())["points"]
    trained = [sorted(each["settings"]) for each in points if each["target_runs"]]
    assert len(points) == 4 and ["compress.name=none", "hook=half"] in trained
    assert ["compress.name=fp16", "hook=half"] not in trained
    assert " in the script's command" in " ".join(said.split()) and "--set hook" not in said
