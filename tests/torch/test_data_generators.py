"""Datasets with many parts, each of which owns a generator."""

from harness import hashes

PARTS = """
    import numpy
    class Part(torch.utils.data.Dataset):
        def __init__(self, number):
            self.samples = [(f"{number}-{i}.png", i % 3) for i in range(SAMPLES)]
            self.transforms = {"noise": [numpy.random.default_rng(number)]}
        def __len__(self): return SAMPLES
        def __getitem__(self, i):
            return torch.tensor(self.transforms["noise"][0].normal(size=6), dtype=torch.float32), self.samples[i][1]
    def model(task): return network()
"""
SETTINGS = "train.reproducible=true", "batch.microbatch=6", "eval.microbatches=1"


def assert_resumes_exactly(project, *settings):
    whole = project.train(*SETTINGS, "train.steps=6", run="whole")
    log = project.log
    project.train(*SETTINGS, "train.steps=3", *settings)
    assert hashes(project.resume("train.steps=6")) == hashes(whole)
    assert "not be exact" not in log


def test_a_concatenation_of_257_parts_resumes_exactly(project):
    dataset = "def dataset(split): return torch.utils.data.ConcatDataset(map(Part, range(257)))"
    project.write(PARTS, "SAMPLES = 8", dataset)
    assert_resumes_exactly(project, "model.torch.workers=2")


def test_a_wrapped_concatenation_of_5000_parts_resumes_exactly(project):
    dataset = """
        class Mixup:
            def __init__(self):
                self.base = torch.utils.data.ConcatDataset(map(Part, range(5000)))
                self.rng = numpy.random.default_rng(0)
            def __len__(self): return len(self.base)
            def __getitem__(self, i):
                (first, label), (second, _) = self.base[i], self.base[i - 1]
                assert not torch.equal(first, second)
                return torch.lerp(first, second, self.rng.random()), label
        def dataset(split): return Mixup() if split == "train" else Part(0)
    """
    project.write(PARTS, "SAMPLES = 40", dataset)
    assert_resumes_exactly(project)


def test_parts_that_derive_seeds_from_their_generators_keep_them(project):
    dataset = """
        class Part(torch.utils.data.Dataset):
            def __init__(self, number): self.generator = torch.Generator().manual_seed(number)
            def __len__(self): return 2
            def __getitem__(self, i): return torch.full((6,), self.generator.initial_seed() % 1000.0), i
        def dataset(split): return torch.utils.data.ConcatDataset([Part(7) for _ in range(300)])
        def loss(model, batch):
            assert (batch[0] == 7).all()
            return F.cross_entropy(model(batch[0]), batch[1])
    """
    project.write(PARTS, dataset)
    project.train(*SETTINGS, "train.steps=2")


def test_too_many_generators_outside_a_concatenation_are_named(project):
    dataset = """
        class Chain:
            def __init__(self): self.parts = [Part(number) for number in range(300)]
            def __len__(self): return 300
            def __getitem__(self, i): return self.parts[i][0]
        def dataset(split): return Chain()
    """
    project.write(PARTS, "SAMPLES = 1", dataset)
    project.train(*SETTINGS, "train.steps=2")
    assert "more than 256 generators, such as 'dataset.parts.299.transforms.noise.0'" in project.log


def test_a_concatenation_that_reads_its_parts_itself_is_told_so(project):
    dataset = """
        class Direct(torch.utils.data.ConcatDataset):
            def __getitem__(self, i): return self.datasets[i][0]
        def dataset(split): return Direct(map(Part, range(300)))
    """
    project.write(PARTS, "SAMPLES = 1", dataset)
    project.train(*SETTINGS, "train.steps=2")
    assert "'dataset.datasets.0.transforms.noise.0' is reseeded only if" in project.log


def test_a_generator_that_set_epoch_seeds_is_still_reseeded_for_each_sample(project):
    dataset = """
        class Seeded(torch.utils.data.Dataset):
            def __init__(self): self.generator = torch.Generator().manual_seed(5)
            def set_epoch(self, epoch): self.generator.manual_seed(epoch)
            def __len__(self): return 24
            def __getitem__(self, i): return torch.full((6,), self.generator.initial_seed() % 7.0), i % 3
        def dataset(split): return Seeded()
    """
    project.write(PARTS, dataset)
    project.train(*SETTINGS, "train.steps=2")
    assert project.read("run/data.json")["own_seeds"] == []
