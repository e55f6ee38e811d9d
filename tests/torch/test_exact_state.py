"""State that must not be averaged, and state that first changes late in a run."""

import pytest
import torch
from conftest import require_on_time, with_growing_margin
from harness import Plain, assert_weights

COUNTING = """
    class Counting(nn.Module):
        def __init__(self):
            super().__init__()
            self.register_buffer("count", torch.tensor(0))
            self.register_buffer("last", torch.tensor(0), persistent=False)
            self.register_buffer("copy", torch.tensor(0))

        def forward(self, x):
            if self.training:
                self.count += 40001  # carries into the second word
                self.copy += 1 + (self.last.item() not in (0, 5, 70000))
                if self.count > 200000:
                    self.last.fill_(70000 if x[0, 0] > 0 else 5)
            return x

    def model(task): return network(Counting())
"""
OVERFLOWING = """
    overflows = [True] * RANK

    def loss(model, batch):
        result = F.cross_entropy(model(batch[0]), batch[1])
        return result * torch.nan if model[2].copy == 7 and overflows and overflows.pop() else result
"""
LATE = """
    class Late(nn.Module):
        def __init__(self):
            super().__init__()
            self.calls = 0
            for name in "table", "hidden", "rewritten", "mask":
                self.register_buffer(name, torch.ones(300000), persistent=False)
            self.register_buffer("absent", None, persistent=False)

        def forward(self, x):
            self.calls += self.training
            self.rewritten.fill_(1)
            if self.training and self.calls == 11:
                self.table[-1] = 0.5
                self.hidden.data[-1] += 1e-6
                self.absent = torch.ones(3)
            return x * self.table[-1]

    def model(task): return network(Late())
"""


@pytest.mark.parametrize("rule", ["local_sgd", "diloco", "gossip"])
def test_counters_survive_a_step_that_one_replica_skips(project, rule):
    project.write(COUNTING, OVERFLOWING)
    project.train(f"sync.name={rule}", "sync.period=4", "train.on_nonfinite=skip", ranks=2)
    weights = project.weights()
    assert weights["2.copy"] > 12 and weights["2.count"] == 40001 * weights["2.copy"]


@pytest.mark.resident
def test_local_steps_do_not_average_integers_over_microbatches(project):
    project.write(COUNTING)
    project.train("sync.name=local_sgd", "sync.period=4", "batch.microbatch=2", ranks=2)
    assert project.weights()["2.copy"] == 20


@pytest.mark.basic
def test_large_buffers_that_change_late_are_reported(project):
    project.write(LATE)
    project.train("train.steps=12")
    at_once, before_evaluation = [
        line for line in project.log.splitlines() if "changed in training" in line
    ]
    assert "2.table" in at_once and "2.absent" in at_once and "2.hidden" in before_evaluation
    assert "2.rewritten" not in project.log and "2.mask" not in project.log


@pytest.mark.resident
def test_the_suggested_setting_saves_a_large_buffer(project):
    project.write(LATE)
    project.train("train.steps=12", 'model.torch.buffers=["2.table=first"]')
    project.resume("train.steps=20")
    assert_weights(project.weights(), Plain(project).train())


@pytest.mark.resident
def test_load_balancing_keeps_counters_statistics_and_weights(project):
    project.write(COUNTING, "def model(task): return network(Counting(), nn.BatchNorm1d(16))")
    project.train("batch.global=32", "batch.microbatch=4", run="even")

    def balance(factor):
        straggler = f"debug={{straggler_rank: 0, straggler_factor: 5, step_ms: {5 * factor}}}"
        settings = "batch.global=32", "batch.balance=true", "model.torch.workers=1", straggler
        split = project.train(*settings, run=f"run-{factor}", ranks=2)["microbatches_per_rank"]
        assert sum(split) == 8
        require_on_time(split[0] < 4, "the other rank was as slow as the straggler")
        return project.weights(f"run-{factor}")

    torch.testing.assert_close(
        with_growing_margin(balance), project.weights("even"), rtol=1e-4, atol=1e-4
    )
