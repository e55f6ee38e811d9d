"""What is unsupported is rejected by name before step 1, and an exception ends all ranks with their
steps saved."""

import sys

import pytest
from harness import hashes


def with_layer(forward, init="pass"):
    return f"""
        class Layer(nn.Linear):
            def __init__(self): super().__init__(16, 16); {init}
            def forward(self, x): {forward}; return super().forward(x)
        def model(task): return network(Layer())
    """


COUNTER = with_layer(
    "self.n += (1000 * x).sum().long()", "self.register_buffer('n', torch.tensor(0))"
)
BAD_FILES = [
    ("SyntaxError", 2, "def broken(:"),
    ("No module named 'missing_package'", 2, "import missing_package"),
    ("SystemExit", 2, "raise SystemExit(0)"),
    ("defines no function model", 2, "del model"),
    ("'model' must be a function", 2, "model = network()"),
    ("'loss' must be a function", 2, "loss = nn.CrossEntropyLoss()"),
    ("instead of a torch.nn.Module", 2, "def model(task): network()"),
    ("has no 'depth'", 2, "def model(task): task.args.depth"),
    ("meta device", 2, "def model(task): return network().to('meta')"),
    ("max_norm ('2')", 2, "def model(task): return network(nn.Embedding(2, 2, max_norm=1))"),
    ("float64 parameter ('0.weight')", 2, "def model(task): return network().double()"),
    ("no trainable parameters", 2, "def model(task): return network().requires_grad_(False)"),
    ("modifies '2.weight'", 2, with_layer("self.weight.data += x.data.mean()")),
    (
        "modifies '2.bias'",
        2,
        with_layer("self.bias.data += x.data.mean()", "self.weight.requires_grad_(False)"),
    ),
    ("share memory", 2, with_layer("pass", "self.other = nn.Parameter(self.weight.t())")),
    (
        "'2.b' changes its shape",
        2,
        with_layer("self.b = self.b.repeat(2)", "self.register_buffer('b', torch.ones(1))"),
    ),
    ("'2.new' became trainable", 2, with_layer("self.new = nn.Parameter(x.data[0])")),
    (
        "backward() inside loss()",
        2,
        "def loss(model, b): y = model(b[0]).sum(); y.backward(); return y",
    ),
    ("instead of a scalar", 2, "def loss(model, b): return model(b[0])"),
    ("depends on no trainable", 2, "def loss(model, b): return model(b[0]).sum().detach()"),
    (
        "to combine two losses",
        2,
        "def loss(model, b): return model(b[0]).sum(), model(b[0]).mean()",
    ),
    ("the count -1", 2, "def loss(model, b): return model(b[0]).sum(), -1"),
    ("must return a dict", 2, "def metrics(model, b): return 1"),
    ("'a' is not a single number", 2, "def metrics(model, b): return {'a': b[1]}"),
    ("cannot compare", 3, "def model(task): return network(outputs=1)"),
    ("complex", 2, "def collate(samples): return torch.ones(12, 6), torch.ones(12, 3) * 1j"),
    ("defines no dataset", 2, "del dataset"),
    ("unsupported int", 2, "def dataset(split): return 1"),
    (
        "batch_size=None",
        2,
        "def dataset(split): return torch.utils.data.DataLoader([1], batch_size=None)",
    ),
    ("no samples", 3, "def dataset(split): return []"),
    ("FileNotFoundError", 3, "def dataset(split): open('missing')"),
    ("define collate", 3, "def dataset(split): return [(torch.ones(i), 1) for i in range(20)]"),
    ("lower batch.microbatch", 5, "def loss(model, b): b[0].new_empty(2**55)"),
    (
        "GPU is faulty",
        77,
        "def loss(model, b): raise RuntimeError('CUDA error: uncorrectable ECC error encountered')",
    ),
    (
        "another GPU",
        4,
        "def loss(model, b): raise RuntimeError('CUDA error: Invalid access of peer GPU memory')",
    ),
    (
        "context is lost",
        5,
        "def loss(model, b): raise RuntimeError('CUDA error: unspecified launch failure')",
    ),
]
BAD_SETTINGS = [
    ("train.precision=fp8", "fp8"),
    ("train.gradients=bf16", "train.gradients"),
    ("eval.views=2", "eval.views"),
    ("data.flip=true", "HDF5 loader"),
    ("model.recompute=blocks", "no ModuleList"),
    ("model.torch.file=missing.py", "missing.py"),
    ("model.torch.python=./missing", "pip install torch"),
    ('model.torch.buffers=["typo=mean"]', "matches no buffer"),
    ('model.torch.buffers=["2.n=mean"]', "cannot be averaged"),
    ("sync.name=delayed", "does not support '2.n'"),
    ("sync.name=local_sgd", "does not support '2.n'"),
]
FAILING = """
    def fail(place):
        if RANK == 1 and os.environ.get("FAIL_IN") == place:
            os.kill(os.getpid(), 9) if place == "worker" else 1 / 0

    class Samples(list):
        def __getitem__(self, i):
            if i == 47:  # in step 4
                fail("dataset"), fail("worker")
            return *super().__getitem__(i), i

    def dataset(split): return Samples(zip(*pairs(split)))
    def model(task): return network(nn.BatchNorm1d(16))
    def loss(model, batch, task):
        hidden = model[0](batch[0])
        if batch[2].max() >= 47 and task.step > 0:
            fail("forward" if model.training else "evaluation")
            if model.training:
                hidden.register_hook(lambda _: fail("backward"))
        return F.cross_entropy(model[1:](hidden), batch[1])
"""


@pytest.mark.parametrize("message, status, code", BAD_FILES, ids=[each[0] for each in BAD_FILES])
def test_bad_file(project, message, status, code):
    project.write(code)
    assert message in project.train(status=status).replace(str(project.path), "")
    assert "1/20" not in project.log


@pytest.mark.parametrize("setting, message", BAD_SETTINGS)
def test_bad_setting(project, setting, message):
    project.write(COUNTER)
    assert message in project.train(setting, status=2, ranks=2 if setting.startswith("sync") else 1)


def test_a_cumulative_batch_norm_is_rejected_with_delayed_updates(project):
    project.write("def model(task): return network(nn.BatchNorm1d(16, momentum=None))")
    assert "does not support '2.num_batches_tracked'" in project.train(
        "sync.name=delayed", status=2
    )


def test_commands_that_do_not_apply(project):
    assert "torch" in project("bench", "step", "net.yaml", status=2).lower()
    project.train()
    assert "HDF5" in project("generate", "run", "-p", "a", status=2)


def test_missing_pytorch_says_how_to_install_it(project):
    python = project.path / "python"
    python.write_text(f'#!/bin/sh\nexec "{sys.executable}" -BIS "$@"\n')
    python.chmod(0o700)
    log = project.train(f"model.torch.python={python}", status=2)
    assert "pip install" in log and "Traceback" not in log


@pytest.mark.parametrize(
    "place, status, step, setting",
    [
        ("forward", 2, 3, "batch.microbatch=3"),
        pytest.param("backward", 2, 3, "batch.microbatch=3", marks=pytest.mark.basic),
        ("backward", 2, 3, "compress={name: topk, min_elements: 1, exact_steps: 0}"),
        ("evaluation", 2, 5, "eval.every_steps=5"),
        ("dataset", 3, 3, "model.torch.workers=1"),
        ("worker", 3, 3, "model.torch.workers=1"),
    ],
)
def test_an_error_on_one_rank_is_reported_once_and_saves_the_finished_steps(
    project, place, status, step, setting
):
    project.write(FAILING)
    log = project.train(setting, ranks=2, status=status, env={"FAIL_IN": place})
    assert (
        log.count("killed by SIGKILL" if place == "worker" else "Traceback") == 1
        and "rank 1" in log
    )
    resumed = project.resume(ranks=2)
    assert f"{step} to 20" in project.log
    assert hashes(resumed) == hashes(project.train(setting, run="whole", ranks=2))


@pytest.mark.parametrize(
    "message, status, code",
    [
        ("Traceback", 2, "assert RANK == 0"),
        ("Traceback", 2, "def model(task): 1 / 0"),
        ("same model on every rank", 2, "def model(task): return network(width=4 + RANK)"),
        ("Lockstep shards it", 3, "def dataset(split): return list(zip(*pairs(split)))[RANK::2]"),
        (
            "frozen tensors '2.bias'",
            6,
            with_layer("pass", "self.bias.requires_grad_(False).add_(RANK)"),
        ),
    ],
    ids=["import", "all ranks", "model", "dataset", "frozen"],
)
def test_setup_errors_on_several_ranks_are_reported_once(project, message, status, code):
    project.write(code)
    assert project.train(ranks=2, status=status).count(message) == 1


def test_ranks_start_from_the_weights_of_rank_0(project):
    expected = project.train(run="alike", ranks=2)
    project.write("def model(task): torch.rand(RANK); return network()")
    assert hashes(project.train(ranks=2)) == hashes(expected)


def test_a_large_buffer_that_changes_late_is_an_error_until_it_is_declared(project):
    project.write(
        with_layer(
            "self.n += 1; self.b += self.n > 10",
            "self.n = 0; self.register_buffer('b', torch.zeros(2000))",
        )
    )
    assert '"2.b=first"' in project.train(run="undeclared", status=2)
    project.train('model.torch.buffers=["2.b=first"]')
    assert (project.weights()["2.b"] == 10).all()


COUNTING_DATASET = """
    import itertools
    class Noise(list):
        reads = itertools.count()
        def __getitem__(self, i): return torch.full((6,), next(self.reads) / 9), i % 3
    def dataset(split): return Noise(zip(*pairs(split)))
"""
SQUARE_OUTPUT = (
    "def collate(samples): return torch.ones(len(samples), 3, 6), torch.ones(len(samples), "
    "3).long()"
)
NOTES = {
    "the dataset has state": COUNTING_DATASET,
    "the loss depends on state": with_layer(
        "self.seen.append(1); x = x * len(self.seen)", "self.seen = []"
    ),
    "not registered": with_layer(
        "x = self.layers[0].to(x.device)(x)", "self.layers = [nn.Linear(16, 16)]"
    ),
    "last axis": SQUARE_OUTPUT,
}


@pytest.mark.parametrize("message", NOTES)
def test_likely_mistakes_are_noted(project, message):
    project.write(NOTES[message])
    project.train("train.steps=1", "model.torch.workers=1")
    assert message in project.log
