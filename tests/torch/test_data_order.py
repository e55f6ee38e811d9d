"""Samplers and streams give the batches of a plain loop over a DataLoader, on any ranks and after a
resume."""

import itertools

import pytest
import torch
from harness import BATCH, STEPS, Plain, adamw, assert_weights, hashes, on_device
from torch.utils.data import DataLoader, default_collate

IMPORTS = """
    import itertools, random, time, numpy
    from torch.utils import data
"""


def trained_on(plain, batches, steps=STEPS):
    optimizer = adamw(plain.model.parameters())
    for batch in itertools.islice(batches, steps):
        optimizer.zero_grad()
        plain.loss(on_device(batch)).backward()
        optimizer.step()
    return plain.model


def epochs(loader, owner=None):
    for epoch in itertools.count():
        if hasattr(owner, "set_epoch"):
            owner.set_epoch(epoch)
        yield from loader


def train_in_two_parts(project, *settings):
    project.train("train.steps=9", "model.torch.workers=2", *settings, ranks=3)
    first = project.log
    project.resume("train.steps=20", "model.torch.workers=0", ranks=2)
    project.log, log = "", first + project.log
    return project.weights(), log


SAMPLERS = {
    "own generator": """
        def sampler(dataset):
            return data.WeightedRandomSampler(dataset.tensors[1] + 1.0, 50, generator=torch.Generator().manual_seed(5))
    """,
    "state, set_epoch and a varying length": """
        shared = random.Random(3)
        class Growing:
            calls = 0
            def set_epoch(self, epoch): self.epoch = epoch
            def __iter__(self):
                for _ in range(25 + 10 * self.epoch): yield (shared.randrange(80) + self.calls) % 89
                self.calls += 1
        def sampler(dataset): return Growing()
    """,
    "endless": "def sampler(dataset): return (i * i % 89 for i in itertools.count())",
}


@pytest.mark.resident
@pytest.mark.parametrize(
    "kind", [pytest.param(kind, marks=[pytest.mark.basic] * ("own" in kind)) for kind in SAMPLERS]
)
def test_a_sampler_gives_the_batches_of_a_data_loader(project, kind):
    project.write(IMPORTS, SAMPLERS[kind])
    weights, log = train_in_two_parts(project)
    plain = Plain(project)
    sampler = plain.net["sampler"](plain.splits["train"])
    loader = DataLoader(plain.splits["train"], BATCH, sampler=sampler, drop_last=True)
    assert_weights(weights, trained_on(plain, epochs(loader, sampler)))
    assert "warning" not in log and "replaying it" in log
    with pytest.raises(AssertionError):
        assert_weights(weights, Plain(project).train())


@pytest.mark.resident
def test_a_distributed_sampler_does_not_shard_twice(project):
    project.write(
        IMPORTS, "def sampler(dataset): return data.DistributedSampler(dataset, 3, RANK, seed=4)"
    )
    weights, log = train_in_two_parts(project)
    plain = Plain(project)
    samplers = [
        torch.utils.data.DistributedSampler(plain.splits["train"], 3, rank, seed=4)
        for rank in range(3)
    ]
    ranks = [
        epochs(DataLoader(plain.splits["train"], 4, sampler=each, drop_last=True), each)
        for each in samplers
    ]
    assert_weights(
        weights, trained_on(plain, ([*map(torch.cat, zip(*parts))] for parts in zip(*ranks)))
    )
    assert "one replica" in log and "replaying" not in log


@pytest.mark.parametrize(
    "sampler",
    ["data.RandomSampler(dataset)", "Unseeded(numpy.random.default_rng(), random.Random())"],
)
def test_global_and_unseeded_generators_give_one_order_on_any_ranks(project, sampler):
    unseeded = """
        class Unseeded(tuple):
            def __new__(cls, *generators): return super().__new__(cls, generators)
            def __len__(self): return 89
            def __iter__(self): return iter(self[1].sample(self[0].permutation(89).tolist(), 89))
        def dataset(split): return [(*each, i) for i, each in enumerate(zip(*pairs(split)))]
        def model(task): return network()
        def loss(model, batch):
            if model.training: print("<seen>", *batch[2].tolist())
            return F.cross_entropy(model(batch[0]), batch[1])
    """
    project.write(IMPORTS, unseeded, f"def sampler(dataset): return {sampler}")
    weights, _ = train_in_two_parts(project)
    project.train(run="whole")
    steps = [line.split()[1:] for line in project.log.splitlines() if line.startswith("<seen>")][
        -STEPS:
    ]
    assert (
        len(set(sum(steps[:7], []))) == len(set(sum(steps[7:14], []))) == 84
        and steps[0] != steps[7]
    )
    torch.testing.assert_close(weights, project.weights("whole"), rtol=2e-5, atol=2e-5)


BUCKETS = """
    class Buckets:
        def set_epoch(self, epoch): self.epoch = epoch
        def __iter__(self):
            order = iter(random.Random(self.epoch).sample(range(89), 89))
            return ([*itertools.islice(order, size)] for size in [7, 1, 23, 2, 12, 5][: 6 - self.epoch % 2])
    def sampler(dataset): return Buckets()
"""
SUM_AND_COUNT = (
    "def loss(m, batch): return F.cross_entropy(m(batch[0]), batch[1], reduction='sum'), "
    "len(batch[1])"
)
MEAN = "def loss(model, batch): return F.cross_entropy(model(batch[0]), batch[1])"


@pytest.mark.resident
@pytest.mark.parametrize("loss", ["", MEAN, SUM_AND_COUNT], ids=["default", "mean", "sum"])
def test_a_batch_of_any_size_is_one_step(project, loss):
    project.write(IMPORTS, BUCKETS, loss)
    weights, _ = train_in_two_parts(project, "batch.microbatch=2")
    plain = Plain(project)
    batches = plain.net["Buckets"]()
    assert_weights(
        weights,
        trained_on(
            plain, epochs(DataLoader(plain.splits["train"], batch_sampler=batches), batches)
        ),
    )


@pytest.mark.resident
def test_a_data_loader_brings_its_batches_its_collate_and_its_held_out_samples(project):
    loaders = """
        def doubled(samples): return torch.stack([2 * x for x, _ in samples]), torch.stack([y for _, y in samples])
        def dataset(split):
            generator = torch.Generator().manual_seed(2)
            part = data.SubsetRandomSampler(range(70) if split == "train" else range(70, 89), generator)
            return data.DataLoader(data.TensorDataset(*pairs("train")), 16, sampler=part, collate_fn=doubled)
    """
    project.write(IMPORTS, loaders)
    summary, plain = project.train("train.steps=0", "train.epochs=2", ranks=3), Plain(project)
    assert_weights(project.weights(), trained_on(plain, epochs(plain.splits["train"]), 10))
    held_out = plain.net["doubled"]([plain.splits["test"].dataset[i] for i in range(70, 89)])
    assert summary["eval"]["loss"] == pytest.approx(
        plain.loss(on_device(held_out)).item(), rel=1e-4
    )


STREAM = """
    class Rows(data.IterableDataset):
        def __init__(self, split): self.rows, self.random = [*zip(*pairs(split))], random.Random(7)
        def set_epoch(self, epoch): self.epoch = epoch
        def __iter__(self):
            for x, y in self.random.sample(self.rows, len(self.rows)): yield x + self.epoch, y
    def dataset(split): return Rows(split)
    def model(task): return network()
"""


@pytest.mark.resident
@pytest.mark.basic
def test_a_stream_gives_the_batches_of_a_data_loader(project):
    project.write(IMPORTS, STREAM)
    weights, log = train_in_two_parts(project, "eval.every_steps=4")
    plain = Plain(project)
    rows = plain.splits["train"]
    assert_weights(
        weights, trained_on(plain, epochs(DataLoader(rows, BATCH, drop_last=True), rows))
    )
    expected = plain.loss(on_device(default_collate(plain.splits["test"].rows))).item()
    for result in project.read("run/summary.json")["eval"], project.evaluate(ranks=3):
        assert result["samples"] == 101 and result["loss"] == pytest.approx(expected, rel=1e-4)
    assert "warning" not in log and "replaying each stream" in log


@pytest.mark.resident
def test_only_a_finite_stream_has_epochs(project):
    project.write(IMPORTS, STREAM, "Rows.__iter__ = lambda self: itertools.cycle(self.rows)")
    assert "set train.steps" in project.train(
        "train.steps=0", "train.epochs=2", "eval.split=none", status=2
    )
    project.write(IMPORTS, STREAM)
    assert project.train("train.steps=0", "train.epochs=2", run="counted")["steps"] == 14
    project.write(IMPORTS, STREAM, "Rows.__len__ = lambda self: len(self.rows)")
    assert project.train("train.steps=0", "train.epochs=2", "data.tail=wrap")["steps"] == 16


@pytest.mark.resident
def test_endless_random_streams_are_the_same_on_any_ranks(project):
    endless = """
        def dataset(split): return ((x := torch.randn(6) + numpy.random.rand(), x[:3].argmax()) for _ in iter(int, 1))
        def model(task): return network()
    """
    project.write(IMPORTS, endless)
    settings = "train.reproducible=true", "batch.microbatch=3", "eval.microbatches=5"
    project.train(*settings, "train.steps=9", "model.torch.workers=1", ranks=2)
    resumed, whole = (
        project.resume("train.steps=20", ranks=4),
        project.train(*settings, run="whole"),
    )
    assert hashes(resumed) == hashes(whole) and resumed["eval"] == pytest.approx(whole["eval"])
    assert whole["eval"]["samples"] == 15 and "warning" not in project.log


SHARDS = """
    class Shard(data.IterableDataset):
        def __init__(self, rows, index): self.rows, self.index = rows, index
        def __iter__(self):
            for number, row in enumerate(self.rows):
                if number == 5 and self.index: open(f"rank{RANK}-read{self.index}", "w").close()
                yield row
    def stream(split, index, count): return Shard([*zip(*pairs(split))][index::count], index)
    def model(task): return network()
"""


@pytest.mark.resident
def test_sharded_streams_are_read_by_one_rank_and_resume_on_any(project):
    project.write(IMPORTS, SHARDS, "del dataset")
    project.train("train.steps=9", "model.torch.workers=2", ranks=3)
    assert {each.name for each in project.path.glob("rank*")} == {
        f"rank{i // 2}-read{i}" for i in range(1, 6)
    }
    assert (
        project.resume("train.steps=20", "model.torch.workers=0", ranks=2)["eval"]["samples"] == 101
    )
    weights = project.weights()
    project.write(IMPORTS, SHARDS)
    plain = Plain(project)
    rows = list(plain.splits["train"])
    streams = [epochs(DataLoader(rows[i::6], 4, drop_last=True)) for i in range(6)]
    steps = (
        [*map(torch.cat, zip(*map(next, streams[step % 2 :: 2])))] for step in itertools.count()
    )
    assert_weights(weights, trained_on(plain, steps))


SAVING = """
    import lockstep._train.data.bookmarks
    lockstep._train.data.bookmarks.SHORTEST_INTERVAL_S = 0
    class Counting(data.IterableDataset):
        start = 0
        def state_dict(self): return {"start": self.next + ERROR}
        def load_state_dict(self, state): self.start = state["start"]
        def __iter__(self):
            for i in itertools.count(self.start):
                if i == 50: print("<replayed>")
                self.next = i + 1
                yield torch.arange(6.0).mul(i).sin(), i % 3
    def dataset(split): return Counting() if split == "train" else [*zip(*pairs(split))]
    def model(task): return network()
"""


@pytest.mark.parametrize("error", [0, 1])
def test_a_saved_state_shortens_the_replay_only_if_it_is_right(project, error):
    project.write(IMPORTS, SAVING, f"ERROR = {error}")
    project.train("train.steps=15", "model.torch.workers=1")
    for each in project.path.glob("run/streams/*/*"):
        assert int(each.name) < 19
    project.resume("train.steps=20")
    replays = project.log.count("<replayed>")
    resumed = project.read("run/summary.json")
    assert hashes(resumed) == hashes(project.train(run="whole")) and replays == error


@pytest.mark.parametrize(
    "message, code",
    [
        ("other samples on this rank", "def sampler(dataset): return range(RANK, 88, 2)"),
        (
            "other samples on this rank",
            "def dataset(split): return iter([*zip(*pairs(split))][RANK::2])",
        ),
        (
            "ZeroDivisionError",
            "def sampler(dataset): return (i + 0 // (i - 1200) for i in range(2000))",
        ),
        ("but a step takes 12", "def dataset(split): return iter([*zip(*pairs(split))][:5])"),
    ],
    ids=["sampler by rank", "stream by rank", "raises", "short"],
)
def test_orders_that_cannot_work_are_errors(project, message, code):
    project.write(code, "def model(task): return network()")
    assert project.train(ranks=2, status=3).count(message) in (1, 2)


@pytest.mark.resident
def test_other_functions_with_these_names_are_left_alone(project):
    project.write("def sampler(model, steps): 1 / 0", "def stream(path): 1 / 0")
    project.train()
    assert "sampler() is not used" in project.log
    assert_weights(project.weights(), Plain(project).train())
