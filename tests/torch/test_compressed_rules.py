"""Every synchronisation rule with bf16, int8 and topk. One run uses all three, each for other
tensors."""

import pytest
from conftest import DEVICE
from harness import hashes

BRANCHES = """
class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.first, self.middle, self.last = nn.Linear(6, 64), nn.Linear(64, 64), nn.Linear(64, 3)
        self.sometimes, self.never = nn.Linear(64, 64), nn.Linear(64, 64)

    def forward(self, x):
        hidden = self.middle(self.first(x).tanh())
        if x[0, 0] > 0:
            hidden = hidden + 0.1 * self.sometimes(hidden)
        return self.last(hidden.tanh())

def model(task):
    return Net()
"""
SETTINGS = [
    "compress={name: topk, rules: ['first.*=bf16', 'middle.*=int8'], min_elements: 16, "
    "exact_steps: 6}",
    "sync={period: 3, delayed: {warmup_steps: 1}, bounded_staleness: {warmup_steps: 1}, diloco: "
    "{momentum: 0.3}}",
    "rate.peak=0.003",
    "checkpoint.every_steps=10",
    "run.log_every=1",
]


@pytest.mark.parametrize(
    "rule",
    "bulk delayed bounded_staleness local_sgd slowmo easgd diloco adasum gossip hybrid".split(),
)
def test_rule_learns_sends_less_and_resumes_exactly(project, rule):
    if rule == "adasum" and DEVICE != "cpu":
        return  # it runs on the CPU only
    project.write(BRANCHES)
    whole = project.train(*SETTINGS, f"sync.name={rule}", ranks=2)
    assert whole["eval"]["accuracy"] > 0.65
    sent = [
        line["wire_bytes"] for line in project.read("run/metrics.jsonl") if line["event"] == "step"
    ]
    assert 0 < sum(sent[12:18]) < 0.6 * sum(sent[:6])

    (project.path / "run/checkpoints/step-20").rename(project.path / "removed")
    (project.path / "run/summary.json").unlink()
    assert hashes(project.resume(ranks=2)) == hashes(whole)
    assert "10 to 20" in project.log
