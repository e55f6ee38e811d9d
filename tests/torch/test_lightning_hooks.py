"""Hooks, loaders and schedulers of a LightningModule give the results of Lightning's own
Trainer."""

import runpy
import textwrap

import pytest
import torch
from harness import Project, assert_weights
from test_lightning import lightning, quiet_trainer  # noqa: F401  (the fork server inherits the import)

pytestmark = pytest.mark.filterwarnings("ignore")

NET = """
import lightning, torch, torch.nn.functional as F
from torch import nn
from torch.utils.data import DataLoader, Subset, TensorDataset
x = torch.randn(56, 4, generator=torch.Generator().manual_seed(1))
y = x[:, :3].argmax(1)
SAMPLES = 32

class Noisy(torch.utils.data.Dataset):
    level = 0.0
    def __len__(self): return 56
    def __getitem__(self, i): return x[i] + self.level * x[-1 - i], y[i]

class Base(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        torch.manual_seed(0)
        self.net = nn.Sequential(nn.Linear(4, 8), nn.Tanh(), nn.Linear(8, 3))
    def setup(self, stage): self.samples = Noisy()
    def train_dataloader(self): return DataLoader(Subset(self.samples, range(SAMPLES)), 8)
    def val_dataloader(self): return DataLoader(TensorDataset(x[35:], y[35:]), 8)
    def training_step(self, batch, index): return F.cross_entropy(self.net(batch[0]), batch[1])
    def validation_step(self, batch, index): self.log("val_loss", F.cross_entropy(self.net(batch[0]), batch[1]))
    def configure_optimizers(self): return torch.optim.SGD(self.parameters(), lr=0.3)

def model(task): return Net()
"""
PLATEAU = """
    def configure_optimizers(self):
        sgd = torch.optim.SGD(self.parameters(), lr=0.3)
        plateau = torch.optim.lr_scheduler.ReduceLROnPlateau(sgd, factor=0.5, patience=0, threshold=THRESHOLD)
        return {"optimizer": sgd, "lr_scheduler": {"scheduler": plateau, "monitor": MONITOR}}
"""


def lightning_project(path, python):
    project = Project(path, python)
    (path / "net.yaml").write_text(
        f"model: {{name: torch, torch: {{file: net.py, python: {python}}}}}\nbatch: {{per_rank: 4}}"
    )
    return project


@pytest.fixture
def project(tmp_path, warm_python):
    return lightning_project(tmp_path, warm_python)


def write(project, *parts):
    (project.path / "net.py").write_text("\n".join([NET, *map(textwrap.dedent, parts)]))


def by_lightning(project, **options):
    trainer, net = quiet_trainer(**options), runpy.run_path(str(project.path / "net.py"))
    trainer.fit(model := net["model"](None), datamodule=net.get("datamodule"))
    return trainer, model


def train_with_a_resume(project, *settings):
    """Trains three epochs on two ranks, with a stop and a resume in the middle of the second
    epoch."""
    project.train("train.steps=6", *settings, ranks=2)
    return project.resume("train.steps=12", ranks=2)


@pytest.mark.parametrize("workers", [0, 1])
def test_a_dataset_that_the_epoch_hook_changes(project, workers):
    hook = """
    class Net(Base):
        def on_train_epoch_start(self): self.samples.level += 0.5
    """
    write(project, hook)
    train_with_a_resume(project, f"model.torch.workers={workers}")
    assert not project.warnings()
    assert_weights(project.weights(), by_lightning(project)[1])


def test_resume_stops_if_a_host_lacks_the_changes_of_a_dataset(project):
    hook = """
    import os
    from lockstep._train.data import edits
    if "1" in (os.getenv("OMPI_COMM_WORLD_RANK"), os.getenv("PMI_RANK")):
        edits.DIRECTORY = "on-another-disk"
    class Net(Base):
        def on_train_epoch_start(self): self.samples.level += 0.5
    """
    write(project, hook)
    project.train("train.steps=6", ranks=2)
    assert "copy data-edits" in project.resume("train.steps=12", ranks=2, status=2)


def test_epoch_hook_changes_the_true_weights_under_a_delayed_rule(project):
    hook = """
    class Net(Base):
        def on_train_epoch_start(self):
            if self.current_epoch == 2: self.net[2].bias.data.add_(100)
    """
    write(project, hook)
    project.train("train.steps=12", "sync={name: delayed, delayed: {warmup_steps: 1}}", ranks=2)
    assert project.weights()["net.2.bias"].mean() == pytest.approx(100, abs=1)


def test_changes_in_place_reach_the_workers_and_a_resume(project):
    hook = """
    import numpy
    class Ordered(TensorDataset):
        def __getitem__(self, i): return super().__getitem__(int(self.order[i]))
    class Net(Base):
        def setup(self, stage):
            self.samples = Ordered(x, y.clone())
            self.samples.order = numpy.arange(56)
        def on_train_epoch_start(self):
            self.samples.tensors[1][self.current_epoch] = 0
            self.samples.order[:] = numpy.roll(self.samples.order, 3)
    """
    write(project, hook)
    train_with_a_resume(project, "model.torch.workers=1")
    assert_weights(project.weights(), by_lightning(project)[1])


def test_a_change_that_workers_cannot_repeat_is_an_error(project):
    hook = """
    class Net(Base):
        def on_train_epoch_start(self): Noisy.level = self.current_epoch
    """
    write(project, hook)
    assert "which the workers cannot repeat" in project.train(
        "train.steps=6", "model.torch.workers=1", status=2
    )


def test_outputs_that_the_validation_hook_gathers(project):
    hooks = """
    class Net(Base):
        def __init__(self):
            super().__init__()
            self.seen = []
        def validation_step(self, batch, index):
            self.seen.append(F.cross_entropy(self.net(batch[0]), batch[1], reduction="none"))
        def on_validation_epoch_end(self):
            losses = self.all_gather(torch.cat(self.seen)).flatten()
            self.log_dict({"val_loss": losses.mean(), "spread": losses.std()})
            self.seen.clear()
    """
    write(project, hooks)
    results = project.train("train.steps=12", "eval.every_epochs=1", ranks=2)["eval"]
    assert "sees the whole split as one batch" in project.log
    for name, value in by_lightning(project)[0].callback_metrics.items():
        assert results[name] == pytest.approx(value.item(), abs=1e-5)


def test_a_step_that_takes_its_arguments_as_a_tuple_gets_the_batch_index(project):
    steps = """
    class Net(Base):
        def training_step(self, *args): return (1 + args[1]) * super().training_step(args[0], 0)
        def validation_step(self, *args): self.log("val_loss", (1 + args[1]) * F.cross_entropy(self.net(args[0][0]), args[0][1]))
    """
    write(project, steps)
    results = project.train("train.steps=12", ranks=2)["eval"]
    assert results["val_loss"] == pytest.approx(
        by_lightning(project)[0].callback_metrics["val_loss"].item(), rel=1e-4
    )


def test_a_decorator_of_a_step_gets_the_batch_index_of_a_stream(project):
    decorated = """
    import functools
    class Stream(torch.utils.data.IterableDataset):
        def __iter__(self): return zip(x[:32], y[:32])
    def weighted(step): return functools.wraps(step)(lambda self, batch, index: (1 + index) * step(self, batch, index))
    class Net(Base):
        def train_dataloader(self): return DataLoader(Stream(), 8)
        training_step = weighted(Base.training_step)
    """
    write(project, decorated)
    project.train("train.steps=12", "batch.per_rank=8", "checkpoint.best=false")
    assert_weights(project.weights(), by_lightning(project)[1])


def test_a_slow_evaluation_is_not_silent(project):
    slow = """
    import time
    class Net(Base):
        def validation_step(self, batch, index):
            if self.global_step and not index: time.sleep(35)
            super().validation_step(batch, index)
    """
    write(project, slow)
    project.train("train.steps=2")
    assert "waiting  2 of 2 steps are done, and none in the last 0m" in project.log


@pytest.mark.parametrize("monitor", ["val_loss", "mean", "last"])
def test_a_plateau_scheduler_steps_once_per_epoch(project, monitor):
    """The mean of the first two epochs falls by 20 %, but a part of an epoch has another mean."""
    step = """
    class Net(Base):
        def training_step(self, batch, index):
            value = torch.tensor([[9.0, 9, 1, 1], [1, 1, 7, 7], [1, 1, 1, 1]][self.current_epoch][index])
            self.log("mean", value, on_step=False, on_epoch=True)
            self.log("last", value)
            return super().training_step(batch, index)
    """
    constants = f"MONITOR, THRESHOLD = {monitor!r}, {0.9 if monitor == 'val_loss' else 0.1}"
    write(project, textwrap.dedent(step) + PLATEAU, constants)
    train_with_a_resume(project, "eval.every_steps=2")
    trainer, model = by_lightning(project)
    assert_weights(project.weights(), model)
    rates = [
        each["rate"] for each in project.read("run/metrics.jsonl") if each.get("event") == "step"
    ]
    assert rates[-1] == pytest.approx(0.3 if monitor == "mean" else 0.15)


ENDLESS = """
class Endless(torch.utils.data.IterableDataset):
    def __iter__(self):
        while True: yield from zip(x[:32], y)
class Net(Base):
    def train_dataloader(self): return DataLoader(Endless(), 8)
"""


@pytest.mark.parametrize("interval, last_rate", [("epoch", 0.3), ("step", 0.075)])
def test_a_plateau_scheduler_on_a_stream_that_outlasts_the_run(project, interval, last_rate):
    options = '"monitor": MONITOR' + ', "interval": "step", "frequency": 2' * (interval == "step")
    write(
        project,
        ENDLESS + PLATEAU.replace('"monitor": MONITOR', options),
        'MONITOR, THRESHOLD = "val_loss", 0.9',
    )
    project.train("train.steps=8", "eval.every_steps=2", "run.log_every=1", ranks=2)
    assert "the log shows the whole run as one epoch" in project.log
    assert any("per epoch never steps" in each for each in project.warnings()) == (
        interval == "epoch"
    )
    assert_weights(project.weights(), by_lightning(project, max_steps=8, val_check_interval=2)[1])
    rates = [
        each["rate"] for each in project.read("run/metrics.jsonl") if each.get("event") == "step"
    ]
    assert rates[-1] == pytest.approx(last_rate)


def test_a_plateau_scheduler_per_epoch_is_rejected_for_a_stream_that_is_too_long_to_count(project):
    write(project, ENDLESS + PLATEAU, 'MONITOR, THRESHOLD = "val_loss", 0.9')
    log = project.train("train.steps=100000", "eval.every_steps=2", status=2)
    assert (
        "ReduceLROnPlateau per epoch needs epochs" in log and 'set its "interval" to "step"' in log
    )


def test_batch_norm_gets_two_samples_of_a_small_last_batch(project):
    norm = """
    SAMPLES = 35
    class Net(Base):
        def __init__(self):
            super().__init__()
            self.net.insert(1, nn.BatchNorm1d(8))
    """
    write(project, norm)
    assert project.train("train.steps=6", ranks=2)["steps"] == 6


def test_a_hook_that_leaves_out_the_update_is_rejected(project):
    write(project, "class Net(Base):\n    def optimizer_step(self, *arguments): pass")
    error = project.train("train.steps=1", status=2)
    assert (
        "optimizer_step() does not call its closure" in error
        and "trainer.fit(net.model(task), ckpt_path=checkpoint)" in error
    )


def test_per_sample_gradients_need_a_single_microbatch(project):
    clipping = """
    def keep(layer, inputs, output):
        if output.requires_grad:
            output.register_hook(lambda g: setattr(layer.weight, "each", len(g) * g[:, :, None] * inputs[0][:, None]))
    class Clipping(torch.optim.SGD):
        used = False
        def zero_grad(self, set_to_none=True):
            super().zero_grad(set_to_none)
            self.used = False
        def step(self, closure=None):
            closure and closure()
            assert not self.used
            for p in self.param_groups[0]["params"]:
                p.grad = (p.each * (0.5 / p.each.norm(dim=(1, 2), keepdim=True)).clamp(max=1)).mean(0)
            self.used = True
            super().step()
    class Net(Base):
        def __init__(self):
            super().__init__()
            self.net = nn.Linear(4, 3, bias=False)
            self.net.register_forward_hook(keep)
        def configure_optimizers(self): return Clipping(self.parameters(), lr=0.5)
    """
    write(project, clipping)
    assert "Clipping would see only those of one microbatch" in project.train(
        "train.steps=1", ranks=2, run="two", status=2
    )
    project.train("train.steps=12")
    torch.testing.assert_close(project.weights(), by_lightning(project)[1].state_dict())
