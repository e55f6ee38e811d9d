"""With a DataLoader, the checks before step 1, the loss and the log follow its batches instead of
the batch settings."""

import runpy
import textwrap

import pytest
import torch
from harness import assert_weights

NET = """
import torch, torch.nn.functional as F
from torch import nn
from torch.utils.data import DataLoader, TensorDataset
x = torch.randn(51, 4, generator=torch.Generator().manual_seed(1))
samples = TensorDataset(x, x[:, :3].argmax(1))
LOADER = dict(batch_size=16)
def layers():
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(4, 8), nn.Tanh(), nn.Linear(8, 3))
def model(task): return layers()
def dataset(split): return DataLoader(samples, **LOADER) if split == "train" else TensorDataset(x[:9] + 1, samples[:9][1])
def loss(model, batch): return F.cross_entropy(model(batch[0]), batch[1])
def optimizer(model): return torch.optim.SGD(model.parameters(), lr=0.02)
"""
BUCKETS = (
    "LOADER = dict(batch_sampler=[list(range(a, b)) for a, b in [(0, 6), (6, 26), (26, 30), (30, "
    "48)]])"
)


def write(project, *parts):
    project.unset("optimizer", "rate", "batch")
    with open(project.path / "net.yaml", "a") as config:
        config.write("\nbatch: {per_rank: 32}")
    (project.path / "net.py").write_text("\n".join([NET, *map(textwrap.dedent, parts)]))


def plain(project):
    """Returns the model after one epoch of a plain PyTorch loop."""
    net = runpy.run_path(str(project.path / "net.py"))
    optimizer = net["optimizer"](model := net["model"](None))
    for batch in net["dataset"]("train"):
        optimizer.zero_grad()
        net["loss"](model, batch).backward()
        optimizer.step()
    return model


@pytest.mark.resident
@pytest.mark.parametrize(
    "loader, header, totals",
    [
        ("", "16 samples per step over all ranks, microbatch size 8", [16, 32, 48, 51, 67, 83]),
        (BUCKETS, "about 12 samples", [6, 26, 30, 48, 54, 74]),
    ],
    ids=["fixed", "variable"],
)
def test_the_log_counts_the_real_samples(project, loader, header, totals):
    write(project, loader)
    first = project.train("train.steps=4", "run.log_every=1", ranks=2)
    assert f"batch    {header}" in project.log
    assert first["samples_per_s"] * first["step_ms"]["median"] / 1e3 == pytest.approx(
        totals[3] / 4, rel=1e-3
    )
    assert project.resume("train.steps=6")["samples"] == totals[-1]
    assert [
        each["samples"] for each in project.read("run/metrics.jsonl") if each["event"] == "step"
    ] == totals


@pytest.mark.resident
def test_a_summed_loss_is_the_sum_over_each_real_batch(project):
    write(
        project,
        BUCKETS,
        "def loss(model, batch): return F.cross_entropy(model(batch[0]), batch[1], "
        "reduction='sum')",
    )
    project.train("train.steps=4", ranks=2)
    assert_weights(project.weights(), plain(project))


@pytest.mark.resident
def test_a_small_microbatch_does_not_make_a_mean_look_like_a_sum(project):
    """On four samples, a mean over selected values may have the gradient of a sum by chance."""
    boxes = """
    samples, LOADER = TensorDataset(*samples[:32]), dict(batch_size=8)
    def loss(model, batch):
        selected = batch[0][:, :3] > 0
        return (model(batch[0]) - batch[0][:, 1:])[selected].abs().sum() / max(int(selected.sum()), 1)
    """
    write(project, boxes)
    project.train("train.steps=4", ranks=2)
    assert_weights(project.weights(), plain(project))


@pytest.mark.resident
def test_a_queue_is_checked_with_a_batch_that_the_run_has(project):
    queue = """
    class Queue(nn.Module):
        def __init__(self):
            super().__init__()
            self.net = layers()
            self.register_buffer("queue", torch.zeros(24, 4))
            self.register_buffer("at", torch.zeros(1, dtype=torch.long))
        def forward(self, keys):
            if self.training:
                assert 24 % len(keys) == 0
                self.queue[int(self.at) : int(self.at) + len(keys)] = keys
                self.at[0] = (self.at + len(keys)) % 24
            return self.net(keys)
    def model(task): return Queue()
    """
    write(project, queue)
    project.train("train.steps=1", ranks=2)
    (warning,) = project.warnings()
    assert "the state 'queue', 'at' depends on the microbatch size" in warning


def test_the_split_check_keeps_the_samples_of_a_bucket_together(project):
    lengths = """
    samples = [(x[i].repeat(1 + (i >= 6) + (i >= 26) + (i >= 30), 1), samples[i][1]) for i in range(48)]
    def dataset(split): return DataLoader(samples, **LOADER) if split == "train" else samples[6:26]
    def loss(model, batch): return F.cross_entropy(model(batch[0].mean(1)), batch[1])
    """
    write(project, BUCKETS, lengths)
    project.train("train.steps=1")
    assert [
        each["level"]
        for each in project.read("run/checks.json")["findings"]
        if each["topic"] == "loss"
    ] == ["ok"]


def test_a_split_check_that_cannot_run_is_reported(project):
    fixed = (
        "def loss(model, batch): return model(batch[0].view(16, 4) if model.training else "
        "batch[0]).square().mean()"
    )
    write(project, fixed)
    project.train("train.steps=1")
    assert "note     loss() was not checked: on a part of a batch, RuntimeError" in project.log


@pytest.mark.resident
def test_only_batch_norm_regroups_a_small_last_batch(project):
    """Batch norm rejects a single sample. Other models divide the last 3 samples into 2 and 1."""
    recording = """
    def loss(model, batch):
        if model.training: print("microbatch of", len(batch[0]))
        return F.cross_entropy(model(batch[0]), batch[1])
    """
    write(project, recording)
    project.train("train.steps=4", "model.torch.check=false", ranks=2)
    assert (
        "microbatch of 1" in project.log
        and "microbatch of 3" not in project.log
        and "batch norm" not in project.log
    )
    assert_weights(project.weights(), plain(project))
    write(project, recording, "def model(task): return nn.Sequential(nn.BatchNorm1d(4), layers())")
    project.train("train.steps=4", "model.torch.check=false", ranks=2, run="norm")
    assert "microbatch of 3" in project.log and "microbatch of 1" not in project.log
    assert (
        "batch norm sees the 8 samples of a microbatch, not the global batch of 16" in project.log
    )


@pytest.mark.resident
def test_parameters_are_initialised_from_the_first_global_batch(project):
    norm = """
    class ActNorm(nn.Module):
        def __init__(self):
            super().__init__()
            self.shift, self.seen = nn.Parameter(torch.zeros(4)), False
            self.register_buffer("scale", torch.ones(4))
        def forward(self, inputs):
            if not self.seen:
                self.shift.data.copy_(-inputs.mean(0))
                self.scale.copy_(inputs.std(0))
                self.seen = True
            return (inputs + self.shift) / self.scale
    def model(task): return nn.Sequential(ActNorm(), layers())
    """
    write(project, norm)
    project.train("train.steps=2", ranks=2)
    project.resume("train.steps=4", ranks=3)
    torch.testing.assert_close(project.weights(), plain(project).state_dict())
