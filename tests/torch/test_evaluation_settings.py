"""eval.best, train.until, rate_shape plateau, eval.every_epochs, eval.split none and shortened
evaluations."""

import json
import math
import random

import pytest
import torch
from harness import hashes

# The metric "score" follows a list, whatever the model learns.
SCRIPTED = """
SCORES = [float(each) for each in {scores!r}]

def model(task):
    global TASK
    TASK = task
    return network()

def metrics(model, batch):
    return {{"score": SCORES[max(TASK.step, 1) - 1]}}
"""
SCORES = [-2, -1, 3, math.nan, -4, 0, 1, 2]


def script(project, scores):
    project.write(SCRIPTED.format(scores=list(map(str, scores))))
    return f"train.steps={len(scores)}", "eval.every_steps=1", "run.log_every=1"


def events(project, kind, key, run="run"):
    return [each[key] for each in project.read(f"{run}/metrics.jsonl") if each["event"] == kind]


@pytest.mark.resident
@pytest.mark.basic
@pytest.mark.parametrize("mode, step, ranks", [("max", 3, 3), ("min", 5, 1)])
def test_best_checkpoint_follows_the_named_metric(project, mode, step, ranks):
    summary = project.train(*script(project, SCORES), f"eval.best=score={mode}", ranks=ranks)
    assert summary["best"] == {"step": step, "score": SCORES[step - 1]}
    assert (project.path / "run/checkpoints/best").resolve().name.endswith(f"{step}")
    assert f"best checkpoint by score={mode}\n" in project.log


@pytest.mark.resident
def test_patience_and_target_follow_the_named_metric(project):
    settings = script(project, SCORES)
    assert (
        project.train(*settings, "eval.best=score=max", "train.patience=3", run="a")["steps"] == 6
    )
    assert (
        project.train(*settings, "eval.best=score=max", "train.until.score=0", run="b")["steps"]
        == 3
    )
    assert (
        project.train(*settings, "eval.best=score=min", "train.until.score=-3", run="c")["steps"]
        == 5
    )


def test_other_criterion_at_resume_restarts_the_comparison(project):
    project.train(*script(project, SCORES), "eval.best=score=min", "train.steps=5")
    assert project.resume("train.steps=6")["best"]["step"] == 5
    assert project.resume("train.steps=8", "eval.best=score=max")["best"]["step"] == 8


@pytest.mark.resident
@pytest.mark.parametrize(
    "setting, message",
    [
        ("eval.best=scores=max", "loss, "),
        ("eval.best=score", "score=max"),
        ("train.until.score=1", "score=max"),
    ],
)
def test_unknown_name_or_direction_is_reported_before_training(project, setting, message):
    assert message in project.train(*script(project, SCORES), setting, status=2)
    before_training = project.log.partition("\nstep ")[0]
    assert message in before_training
    # metrics() may return further names in a real evaluation, so an unknown one is only noted until
    # then.
    assert (project.path / "run/checkpoints").exists() == ("scores" in setting)


@pytest.mark.resident
def test_report_ranks_runs_in_the_direction_of_their_metric(project):
    for run, score in ("high", 2), ("low", 1):
        project.train(*script(project, [score]), "eval.best=score=min", run=f"sweep/{run}")
    assert "Best: low (score: 1)" in project("report", "sweep")


@pytest.mark.resident
@pytest.mark.parametrize(
    "mode, options",
    [
        ("min", {"factor": 0.5, "patience": 1, "threshold": 0.1, "cooldown": 2, "min_lr": 0.001}),
        ("max", {"factor": 0.25, "patience": 2, "threshold": 0.25, "threshold_mode": "abs"}),
    ],
)
def test_plateau_equals_pytorch_across_a_resume_on_other_ranks(project, mode, options):
    generator, slope = random.Random(3), 2 if mode == "max" else -2
    scores = [(40 + slope * i + generator.randrange(-40, 40)) / 64 for i in range(36)]
    scores[7] = math.nan
    optimizer = torch.optim.SGD([torch.zeros(1)], lr=0.01)
    scheduler = torch.optim.lr_scheduler.ReduceLROnPlateau(optimizer, mode, **options)
    expected = []
    for score in scores:
        expected.append(optimizer.param_groups[0]["lr"])
        scheduler.step(score)
    assert len(set(expected)) > 3

    settings = *script(project, scores), f"eval.best=score={mode}", "rate_shape=plateau"
    project.train(*settings, f"rate_shape.plateau={json.dumps(options)}", "train.steps=14")
    project.resume("train.steps=36", ranks=3)
    assert events(project, "step", "rate") == pytest.approx(expected, rel=1e-5)


@pytest.mark.resident
def test_plateau_evaluates_every_epoch_and_ignores_an_evaluation_that_only_ends_the_run(project):
    script(project, [1] * 22)
    settings = "eval.best=score=max", "rate_shape=plateau", "rate_shape.plateau.patience=0"
    whole = project.train(*settings, "train.steps=22", run="whole")
    assert events(project, "evaluation", "step", "whole") == [7, 14, 21, 22]
    project.train(*settings, "train.steps=10")
    assert hashes(project.resume("train.steps=22")) == hashes(whole)
    assert hashes(project.train("train.steps=22", run="constant")) != hashes(whole)


NEEDS_FULL_BATCHES = """
def loss(model, batch):
    return F.cross_entropy(model(batch[0]), batch[1]) + 0 * batch[0].view(12, 6).sum()
"""


def test_trial_reveals_a_crash_in_the_last_partial_batch(project):
    project.write(NEEDS_FULL_BATCHES)
    assert "is invalid for input" in project("train", "net.yaml", "--steps", 2, status=2)


def test_no_evaluation(project):
    project.write(
        NEEDS_FULL_BATCHES,
        "def dataset(split):\n    return list(zip(*pairs('train'))) if split == 'train' else None",
    )
    summary = project.train("eval.split=none")
    assert summary["steps"] == 20 and not summary["eval"] and not summary["best"]
    assert "eval.split=test" in project("eval", "run", status=2)


@pytest.mark.parametrize("label", ["torch.arange(1200) // 400", "torch.arange(1200) % 3"])
def test_shortened_evaluation_samples_the_whole_split(project, label):
    project.write(f"""
        def dataset(split):
            return torch.utils.data.TensorDataset(torch.arange(1200.0)[:, None].repeat(1, 6) / 1200, {label})

        def metrics(model, batch):
            shares = {{f"class{{i}}": (batch[1] == i).float().mean() for i in range(3)}}
            return {{"position": batch[0].mean(), **shares}}
    """)
    alone = project.train("train.steps=1", "eval.microbatches=4")["eval"]
    assert alone["samples"] == 48 and alone["position"] == pytest.approx(0.5, abs=0.01)
    assert [alone[f"class{i}"] for i in range(3)] == pytest.approx([1 / 3] * 3, abs=0.15)
    assert project.evaluate(ranks=3) == pytest.approx(alone, rel=1e-5)


COUNTER = """
class Counter(nn.Module):
    def __init__(self):
        super().__init__()
        self.register_buffer("count", torch.tensor(0))

    def forward(self, x):
        if self.training:  # the ranks start to differ after the trial passes
            self.count += 30000 if self.count < 150000 else 30000 + 7777 * RANK
        return x

def model(task):
    return network(Counter())
"""


@pytest.mark.parametrize(
    "ranks, rule",
    [
        (4, "{name: hybrid, hybrid: {groups: 2}}"),
        (3, "{name: hybrid, hybrid: {asynchronous: true, sizes: [2, 1]}}"),
        (3, "{name: local_sgd, period: 4}"),
    ],
)
def test_integer_buffer_is_that_of_one_rank_in_each_replica(project, ranks, rule):
    project.write(COUNTER)
    project.train(f"sync={rule}", "batch.microbatch=1", ranks=ranks)
    count = project.weights()["2.count"]
    assert count % 30000 == 0 if "asynchronous" in rule else count == 20 * 30000
