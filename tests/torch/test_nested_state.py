"""Counters that a forward pass changes in containers, classes and closures, and what cannot be
saved."""

import json

import pytest
from harness import Plain, assert_weights, hashes

COUNTERS = """
    import collections
    by_default, counted = collections.defaultdict(int), collections.Counter()
    tree = collections.defaultdict(lambda: collections.defaultdict(float))
    nested, listed = {"train": {"calls": 0}}, {"calls": [0]}

    class Clock:
        ticks = 0

    def counter():
        calls = 0
        def count():
            nonlocal calls
            calls += 1
            return calls
        return count
    count = counter()

    class Counting(nn.Module):
        shadowed = 3

        def __init__(self):
            super().__init__()
            self.stats = {"calls": 0}

        def forward(self, x):
            if not self.training:
                return x
            by_default["calls"] += 1
            counted.update(["calls"])
            tree["train"]["calls"] += 0.5
            nested["train"]["calls"] += 1
            listed["calls"][0] += 1
            Clock.ticks += 1
            self.shadowed += 1
            self.stats["calls"] += 1
            values = by_default["calls"], counted["calls"], tree["train"]["calls"], nested["train"]["calls"]
            values += listed["calls"][0], Clock.ticks, self.shadowed, self.stats["calls"], count()
            return x * (1 + sum(values) / 100)

    def model(task): return network(Counting())
"""
SHALLOW_AND_NESTED = """
    shallow, nested = {"calls": 0}, {"train": {"calls": 0}}

    def loss(model, batch):
        shallow["calls"] += model.training
        nested["train"]["calls"] += model.training
        return F.cross_entropy(model(batch[0]), batch[1]) * (shallow["calls"] + nested["train"]["calls"])
"""


@pytest.mark.resident
@pytest.mark.basic
def test_counters_resume_exactly_wherever_they_are_stored(project):
    project.write(COUNTERS)
    whole = project.train("train.steps=10", run="whole")
    project.train("train.steps=5")
    assert hashes(project.resume("train.steps=10")) == hashes(whole)
    assert "not be exact" not in project.log and not project.warnings()
    assert_weights(project.weights(), Plain(project).train(10))


@pytest.mark.resident
def test_counters_advance_once_per_step_on_any_number_of_ranks(project):
    project.write(COUNTERS)
    project.train("train.steps=5", "batch.microbatch=2", ranks=2)
    project.resume("train.steps=10", "batch.microbatch=3")
    assert_weights(project.weights(), Plain(project).train(10))


def test_a_rule_can_name_a_counter_that_the_first_pass_creates(project):
    project.write(COUNTERS)
    project.train("train.steps=1", 'model.torch.buffers=["by_default.calls=first"]')
    assert "by_default.calls" in project.read("run/trials.json")["numbers"]


@pytest.mark.resident
def test_a_checkpoint_without_the_nested_counter_resumes_and_the_note_names_it(project):
    """Like those of release 0.4.0, it has only the shallow counter, and trials.json has no list of
    numbers."""
    project.write(SHALLOW_AND_NESTED.replace('nested["train"]["calls"] += model.training', ""))
    project.train("train.steps=5")
    trials = project.read("run/trials.json")
    assert trials.pop("numbers") == ["shallow.calls"]
    (project.path / "run/trials.json").write_text(json.dumps(trials))
    project.write(SHALLOW_AND_NESTED)
    project.resume("train.steps=10")
    assert "a pass changes 'nested.train.calls', which cannot be saved" in project.log
    assert project.read("run/trials.json")["numbers"] == ["shallow.calls"]


def test_the_note_names_state_that_cannot_be_saved(project):
    project.write("""
        import collections, random
        noise, total, recent, calls = random.Random(0), torch.zeros(()), collections.deque([0]), {"saved": 0}

        def loss(model, batch):
            total.add_(1)
            recent[0] += 1
            calls["saved"] += 1
            return F.cross_entropy(model(batch[0]), batch[1]) * (noise.random() + total.item() + recent[0])
    """)
    project.train("train.steps=1")
    assert "resume will not be exact" in project.log
    assert "a pass changes 'noise', 'total', 'recent', which cannot be saved" in project.log


def test_counters_of_the_dataset_are_left_alone(project):
    project.write("""
        import collections
        reads = collections.defaultdict(int)

        class Counted(torch.utils.data.TensorDataset):
            def __getitem__(self, i):
                reads["samples"] += 1
                return super().__getitem__(i)

        def dataset(split): return Counted(*pairs(split))
    """)
    project.train("train.steps=1", "model.torch.workers=0")
    assert project.read("run/trials.json")["numbers"] == []
