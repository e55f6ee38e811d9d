"""The order in which ranks open the data, the choice of the evaluation split, classes, and a
dataset's generators."""

import shutil

import pytest
import torch
from conftest import require_on_time, with_growing_margin
from harness import Plain, assert_weights, hashes, overrides

CACHE = """
    import time
    def dataset(split):
        print(f"<opens {split}>")
        if not os.path.exists(split):
            assert RANK == 0
            time.sleep(WAIT * (split == "train"))
            torch.save(pairs(split), split)
        return torch.utils.data.TensorDataset(*torch.load(split))
"""


@pytest.mark.basic
def test_rank_0_builds_the_cache_for_longer_than_the_deadline(project, monkeypatch):
    monkeypatch.chdir(project.path)  # for the plain loop

    def train(factor):
        for each in "train", "test":
            (project.path / each).unlink(missing_ok=True)
        shutil.rmtree(project.path / "run", ignore_errors=True)
        project.write(CACHE, f"WAIT = {3 * factor}")
        settings = overrides([f"run.deadline_s={2 * factor}", "model.torch.workers=1"])
        log = project("train", "net.yaml", "--run-dir", "run", *settings, ranks=3, status=None)
        # A deadline that expires while the cache is being built is the fault under test.
        if "<opens train>" not in log or (project.path / "train").exists():
            require_on_time(" waited " not in log, "a rank has missed the deadline")
        assert project.read("run/outcome.json")["status"] == "done", log

    with_growing_margin(train)
    assert_weights(project.weights(), Plain(project).train())
    project.write(CACHE, "WAIT = 0")
    (project.path / "test").unlink()
    assert (
        project.evaluate("model.torch.file=net.py", "run.deadline_s=300", ranks=3)["samples"] == 101
    )


@pytest.mark.resident
def test_one_rank_opens_each_split_once_also_with_workers(project):
    project.write(CACHE, "WAIT = 0")
    project.train("model.torch.workers=2")
    for log in (
        project.log,
        project("train", "net.yaml", "--dry-run", "--set", "model.torch.workers=1", ranks=2),
    ):
        assert log.count("<opens train>") == log.count("<opens test>") == 1


@pytest.mark.parametrize(
    "culprit", ["RANK == 0", "RANK == 2", "RANK == 1 and os.getpid() != PROCESS"]
)
def test_an_error_while_opening_reaches_all_ranks(project, culprit):
    project.write(
        f"PROCESS = os.getpid()\ndef dataset(split): return 1 / 0 if {culprit} else "
        "[*zip(*pairs(split))]"
    )
    assert project.train("model.torch.workers=1", ranks=3, status=3).count("Traceback") == 1


def splits(test, validation="[*zip(*pairs('test'))][:50]"):
    return f"""
        def dataset(split):
            x, y = pairs("train")
            return {{"train": [*zip(x, y)], "test": {test}, "validation": {validation}}}.get(split)
    """


@pytest.mark.parametrize(
    "test", ["[*zip(x, y)]", "[*zip(-x, y * 0 - 1)]", "[*zip(-x, y * 0)]", "[*zip(-x)]"]
)
def test_a_useless_test_split_is_passed_over(project, test):
    project.write(splits(test))
    assert project.train("train.steps=2", "model.torch.workers=1")["eval"]["samples"] == 50
    assert (
        "dataset('validation') (chosen by Lockstep)" in project.log and "warning" not in project.log
    )


@pytest.mark.resident
def test_the_choice_is_kept_and_a_real_test_split_is_not_passed_over(project):
    project.write(splits("[*zip(x, y)]"))
    project.train("train.steps=2", ranks=3)
    project.write(splits("[*zip(-x, y)]"))
    assert project.resume("train.steps=3")["eval"]["samples"] == project.evaluate()["samples"] == 50
    assert project.train("train.steps=2", run="new")["eval"]["samples"] == 89


@pytest.mark.resident
@pytest.mark.parametrize("test, samples", [("[*zip(x, y)]", 89), ("[*zip(-x, y * 0 - 1)]", 84)])
def test_without_a_better_split_there_is_a_warning(project, test, samples):
    project.write(splits(test, None))
    assert project.train("train.steps=2")["eval"]["samples"] == samples
    assert "warning" in project.log and "set eval.split" in project.log
    project.train("train.steps=2", "eval.split=train", run="named")
    assert "warning" not in project.log


def test_the_same_files_under_another_transform_are_the_training_data(project):
    project.write("""
        class Files:
            def __init__(self, split): self.split, self.paths = split, [__file__] + ["net.yaml"] * 20
            def __len__(self): return 21
            def __getitem__(self, i): return torch.ones(6) * i * len(self.split), i % 3
        dataset = Files
        def model(task): return network()
    """)
    project.train("train.steps=1")
    assert "'test' is the training data" in project.log


@pytest.mark.resident
def test_the_training_split_stands_in_without_its_partial_batch(project):
    project.write(splits(None, None))
    assert (
        project.train("batch.global=0", "batch.per_rank=5", "train.steps=2", ranks=3)["eval"][
            "samples"
        ]
        == 75
    )
    assert project.evaluate()["samples"] == 75


def test_no_evaluation_split_is_opened_if_none_is_wanted(project):
    project.write("def dataset(split): return [*zip(*pairs(split))] if split == 'train' else 1 / 0")
    project.train("eval.split=none", "train.steps=2")


GENERATORS = """
    import random, numpy
    shared = numpy.random.default_rng()
    class Transform:
        R = numpy.random.RandomState(0)
        def __call__(self): return self.R.rand()
    class Draws:
        def __init__(self):
            own = torch.Generator()
            self.parts = {"nested": [Transform(), random.Random(1).random, lambda: torch.rand((), generator=own).item()]}
        def __len__(self): return 60
        def __getitem__(self, i):
            draws = [each() for each in self.parts["nested"]]
            draws += [shared.random(), numpy.random.default_rng().random(), random.Random().random()]
            return torch.tensor(draws, dtype=torch.float64), i % 3
    def dataset(split): return Draws()
    def model(task): return network()
    def loss(model, batch):
        if model.training: torch.save(batch[0].cpu(), f"seen-{RANK}-{(count := next(passes))}")
        return F.cross_entropy(model(batch[0].float()), batch[1])
    passes = iter(range(1000, 2000))
"""


@pytest.mark.resident
def test_generators_of_a_dataset_differ_between_samples_and_resume_exactly(project):
    project.write(GENERATORS)
    settings = "train.reproducible=true", "batch.microbatch=3"
    project.train(*settings, "train.steps=9", "model.torch.workers=2", ranks=2)
    assert "not be exact" not in project.log and "warning" not in project.log
    # Each rank ran two microbatches per step.
    seen = torch.cat(
        [
            torch.load(each)
            for rank in "01"
            for each in sorted(project.path.glob(f"seen-{rank}-*"))[-2:]
        ]
    )
    assert seen.shape == (12, 6) and len(seen.unique()) == 72
    assert hashes(project.resume("train.steps=20")) == hashes(
        project.train(*settings, run="whole", ranks=4)
    )


@pytest.mark.resident
@pytest.mark.parametrize(
    "generator",
    ["self.own.manual_seed(i)", "torch.Generator().manual_seed(self.own.initial_seed() + i)"],
)
def test_a_generator_that_is_seeded_by_index_keeps_its_values(project, generator):
    project.write(f"""
        class Seeded(torch.utils.data.TensorDataset):
            own = torch.Generator().manual_seed(9)
            def __getitem__(self, i): return self.tensors[0][i] + torch.randn(6, generator={generator}), i % 3
        def dataset(split): return Seeded(*pairs(split))
    """)
    project.train("model.torch.workers=1")
    assert_weights(project.weights(), Plain(project).train())


@pytest.mark.resident
@pytest.mark.parametrize(
    "attributes, classes",
    [
        ("features = dict(x=None, label=ClassLabel('abcd'))", "4 ['a', 'b', 'c', 'd']"),
        ("features = dict(fine=ClassLabel('abcd'), coarse=ClassLabel('ab'))", "0 []"),
        ("targets = self.tensors[1].numpy()", "3 []"),
        ("labels = [0.5, 0.0]", "0 []"),
    ],
)
def test_classes_come_from_attributes(project, attributes, classes):
    project.write(f"""
        class ClassLabel:
            def __init__(self, names): self.names = list(names)
        class Table:
            def __init__(self, split):
                self.tensors = pairs(split)
                self.{attributes}
            def __len__(self): return len(self.tensors[1])
            def __getitem__(self, i): return self.tensors[0][i], self.tensors[1][i]
        dataset = Table
        def model(task): return print("<classes>", task.classes, task.class_names) or network()
    """)
    project.train("train.steps=1")
    assert f"<classes> {classes}" in project.log


def test_a_worker_does_not_collect_the_garbage_of_its_rank(project):
    """A worker that frees a CUDA event or a pinned tensor of the rank aborts."""
    project.write("""
        import gc
        class Garbage:
            def __init__(self): self.cycle, self.owner = self, os.getpid()
            def __del__(self): self.owner == os.getpid() or open("inherited", "w").close()
        os.register_at_fork(before=Garbage)
        RANK_PROCESS = os.getpid()
        class Data(torch.utils.data.TensorDataset):
            def __getitem__(self, i):
                if os.getpid() != RANK_PROCESS:
                    assert gc.isenabled()
                    gc.collect(), open("read", "w").close()
                return super().__getitem__(i)
        def dataset(split): return Data(*pairs(split))
    """)
    project.train("train.steps=2", "model.torch.workers=2")
    assert (project.path / "read").exists() and not (project.path / "inherited").exists()
