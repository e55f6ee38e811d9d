"""`lockstep check`: no finding for a correct file, and the right item for each kind of fault."""

import re

import pytest
from conftest import DEVICE
from harness import Project, overrides

TRIAL_STEPS = 5 if DEVICE == "cpu" else 6  # a GPU is one step ahead of the host's request to stop
COUNTING = """
    class Data(torch.utils.data.TensorDataset):
        reads = 0
        def __getitem__(self, i):
            self.reads += 1
            x, y = super().__getitem__(i)
            return x * (self.reads / 999), y
    def dataset(split): return Data(*pairs(split)) if split == "train" else torch.utils.data.TensorDataset(*pairs(split))
"""


@pytest.fixture
def project(tmp_path, preloaded_python):
    return Project(tmp_path, preloaded_python)


@pytest.fixture
def check(project):
    """Returns the level of each of the command's own items."""

    def run(*settings, arguments=(), status=0):
        temporary = project.path / "temporary"
        temporary.mkdir(exist_ok=True)
        exact = (
            ["train.reproducible=true", "batch.microbatch=12"]
            if DEVICE == "cuda" and not arguments
            else []
        )
        command = "check", "net.yaml", *overrides([*exact, *settings]), *arguments
        log = project(*command, status=status, env={"TMPDIR": str(temporary)})
        assert not list(temporary.glob("lockstep-*")) and not (project.path / "runs").exists()
        items = re.findall(
            r"^(\w+) +(training|evaluation|export|resume|comparison): ", log, re.MULTILINE
        )
        return {topic: level for level, topic in items}

    return run


def only(**failed):
    return {
        **dict.fromkeys(["training", "evaluation", "export", "resume", "comparison"], "ok"),
        **failed,
    }


@pytest.mark.basic
def test_a_correct_file_passes(project, check):
    (project.path / "notes.txt").write_text("the user's")
    (project.path / "sbatch").write_text("#!/bin/sh\nexit 1")
    (project.path / "sbatch").chmod(0o755)
    project.write("""
        open("notes.txt", "w").close()
        assert os.system("./sbatch job.sh") == 0
        def model(task):
            assert task.steps in (0, 700)
            return network(nn.BatchNorm1d(16), nn.Dropout())
    """)
    assert check("train.steps=700", "rate_shape=cosine", "train.ema=0.9") == only()
    assert re.search(
        r"^recipe +optimizer adamw with lr 0.01; schedule cosine", project.log, re.MULTILINE
    )
    assert f"{TRIAL_STEPS} of 700 steps" in project.log
    assert f"batch of {101 % 12} sample" in project.log
    assert re.search(
        r"steps on 2 ranks in epochs of 4, with 2 evaluation\(s\) and a resume, agree with a "
        r"plain loop",
        project.log,
    )
    assert "no problem found" in project.log
    assert (
        project.path / "notes.txt"
    ).read_text() == "the user's" and "called 'sbatch job.sh'" in project.log


def measured(log, subject):
    """Returns the difference and the tolerance that follow `subject` in the log, in percent."""
    found = re.search(rf"{subject} (\S+) %(?: \(|, )tolerance (\S+) %\)", log)
    assert found, log
    return float(found[1]), float(found[2])


@pytest.mark.parametrize("weight", [0, 0.01])
def test_each_comparison_prints_its_difference_and_its_tolerance(project, check, weight):
    """A load-balancing loss depends on the split, because it squares a mean over the batch."""
    project.write(f"""
        def loss(model, batch):
            logits = model(batch[0])
            load = logits.softmax(1).mean(0)
            return F.cross_entropy(logits, batch[1]) + {weight} * len(load) * load.square().sum()
    """)
    assert check() == only() and "the same gradient" not in project.log
    rounding = 0.002  # percent
    subjects = {
        r"ok +loss: .* for a batch and for its parts differ by": 1,
        "tensors differ by up to": 1,
        "losses and other numbers by up to": 0.1,
    }
    for subject, expected in subjects.items():
        difference, tolerance = measured(project.log, subject)
        assert tolerance == expected and difference <= tolerance, project.log
        assert (difference > rounding) == (weight > 0), project.log
    assert measured(project.log, r"evaluates like the run \(difference")[1] == 0.01


def test_a_file_may_import_its_model_after_fitting_something_and_load_with_workers(project, check):
    project.write()
    (project.path / "net.py").rename(project.path / "nets.py")
    (project.path / "net.py").write_text(
        "import torch\n"
        "torch.optim.SGD([torch.ones(1, requires_grad=True)], lr=1).step()\n"
        "assert len(list(torch.utils.data.DataLoader(range(4), num_workers=1))) == 4\n"
        "from nets import dataset, model\n"
    )
    assert check() == only()


def test_the_first_departure_from_the_plain_loop_is_named(project, check):
    project.unset("optimizer", "rate")
    project.write("""
        class Decay:  # forgets in a resume that the first epoch has ended
            def __init__(self, optimizer): self.optimizer, self.factor = optimizer, 0.5
            def state_dict(self): return {}
            def load_state_dict(self, state): pass
            def step(self):
                self.optimizer.param_groups[0]["lr"] *= self.factor
                self.factor = 1
        def optimizer(model):
            made = torch.optim.SGD(model.parameters(), 0.1)
            return dict(optimizer=made, lr_scheduler=Decay(made), interval="epoch")
    """)
    assert check(status=1) == only(comparison="FAILED")
    assert (
        "the learning rate of step 9, the first of an epoch, is 0.025, but 0.05 in a plain loop "
        "(difference 50 %, tolerance 0.1 %)" in project.log
    )


def test_the_plain_loop_has_the_precision_of_the_recorded_run(project, check):
    project.write("""
        torch.set_float32_matmul_precision("high")
        def loss(model, batch):  # as if TF32 were very coarse
            flags = torch.backends.cudnn.allow_tf32, torch.get_float32_matmul_precision() == "high"
            return nn.functional.cross_entropy(model(batch[0]), batch[1]) * (1 + sum(flags))
    """)
    assert check() == only()


def test_the_partial_batch_has_the_size_of_the_real_run(project, check):
    project.write("""
        def loss(model, batch):
            if not model.training and len(batch[0]) == 1:
                raise ValueError("a single sample")
            return F.cross_entropy(model(batch[0]), batch[1])
    """)
    items = check("sync=diloco", "sync.period=10", arguments=["--ranks", "3"], status=2)
    assert (
        items["evaluation"] == "FAILED" and items["export"] == "ok" and items["resume"] != "FAILED"
    )
    assert (
        "batch of 1 sample" in project.log and 'raise ValueError("a single sample")' in project.log
    )
    assert "diloco is not tested" in project.log
    assert "a single sample" in project.train("train.steps=1", ranks=3, status=2)


def test_a_counter_in_the_dataset_breaks_resume(project, check):
    project.write(COUNTING)
    assert (
        check(status=1) == only(resume="FAILED", comparison="FAILED")
        and f"other weights after step {TRIAL_STEPS}" in project.log
    )


def test_an_unseeded_generator_is_not_blamed_on_the_checkpoint(project, check):
    project.write(COUNTING.replace("(self.reads / 999)", "os.urandom(1)[0] / 256"))
    assert (
        check(status=1) == only(resume="FAILED", comparison="skipped")
        and "even two uninterrupted runs" in project.log
    )


@pytest.mark.parametrize(
    "method, status, text",
    [
        ("raise RuntimeError('no export')", 2, "RuntimeError: no export"),
        ("state['0.weight'] = 2 * state['0.weight']", 1, "evaluates to"),
    ],
    ids=["fails", "differs"],
)
def test_a_faulty_export(project, check, method, status, text):
    project.write(f"""
        def save(state, path, *arguments, save=torch.save, **options):
            if "model.pt" in str(path):
                {method}
            save(state, path, *arguments, **options)
        torch.save = save
    """)
    assert check(status=status) == only(export="FAILED") and text in project.log


def test_errors_and_crashes_of_training(project, check):
    project.write("def dataset(split): raise OSError('no such disk')")
    assert check(status=3) == {"training": "FAILED"} and "no such disk" in project.log
    project.write("def model(task): print('last words') or os._exit(9)")
    assert check(status=9) == {"training": "FAILED"} and "last words" in project.log
    assert "without mpirun" in project("check", "net.yaml", ranks=2, status=2)


def test_a_weight_in_the_loss_is_not_blamed_on_the_export(project, check):
    project.write("""
        class Net(nn.Module):
            def __init__(self):
                super().__init__()
                self.net, self.beta = network(), 0.0
            def forward(self, x): return self.net(x)
            def training_step(self, batch, index):
                return F.cross_entropy(out := self(batch[0]), batch[1]) + self.beta * out.square().mean()
            def on_train_epoch_start(self): self.beta += 0.2
        def model(task): return Net()
    """)
    assert check()["export"] == "ok" and "computes the same outputs" in project.log


def test_a_comparison_that_noise_prevents_is_not_reported_as_agreement(project, check):
    project.write("""
        def loss(model, batch):
            return F.cross_entropy(model(batch[0]), batch[1]) * (1 + os.urandom(1)[0] / 256)
    """)
    assert (
        check(status=1) == only(resume="FAILED", comparison="skipped")
        and "even two runs of it differ" in project.log
    )
    assert "even two uninterrupted runs" in project.log


def test_findings_and_warnings_are_printed_once(project, check):
    project.write("""
        from lockstep._base.messages import finding, warn
        finding("topic", "corrected", "first")
        finding("topic", "warning", "second")
        warn("third")
    """)
    assert check("train.steps=2", status=1) == only(resume="skipped")
    lines = re.findall(r"^(\w+) +(.*(?:first|second|third))$", project.log, re.MULTILINE)
    assert lines == [
        ("corrected", "topic: first"),
        ("warning", "topic: second"),
        ("warning", "third"),
    ]


def test_a_built_in_model(project):
    project("data", "generate", "weather", "--train", "64", "--test", "8", "--output", "weather.h5")
    settings = f"device.name={DEVICE}", "batch.global=4", "batch.per_rank=0", "batch.microbatch=4"
    log = project("check", "quickstart", *overrides(settings))
    assert "model.safetensors loads back" in log and "no problem found" in log
