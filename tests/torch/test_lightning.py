"""A LightningModule trains as under Lightning's own Trainer."""

import runpy

import fork_server
import pytest
import torch
from conftest import DEVICE, REDIRECT_LIBRARY, launch
from harness import BATCH, SEED, Project, assert_weights

lightning = pytest.importorskip("lightning")
environments = pytest.importorskip("lightning.fabric.plugins.environments")

MODULE = """
    import lightning, torchmetrics
    from torchmetrics.functional.classification import multiclass_auroc

    class Classifier(lightning.LightningModule):
        def __init__(self, width=16):
            super().__init__()
            self.save_hyperparameters()
            self.net, self.f1, self.outputs = network(width=width), torchmetrics.F1Score("multiclass", num_classes=3, average="macro"), []
        def training_step(self, batch, batch_idx):
            weights = torch.tensor([1.0, 4, 2], device=self.device)
            loss = F.cross_entropy(self.net(batch[0]), batch[1], weights) * (1 + self.current_epoch + batch_idx / 7)
            self.log("lr", self.optimizers().param_groups[0]["lr"], prog_bar=True)
            self.log("scheduled", self.lr_schedulers().get_last_lr()[0])
            if self.logger:
                self.logger.experiment.add_scalar("loss", loss, self.global_step)
            return {"loss": loss}
        def validation_step(self, batch, batch_idx):
            logits = self.net(batch[0])
            self.f1(logits, batch[1])
            self.outputs.append((logits, batch[1]))
            self.log_dict({"val_loss": F.cross_entropy(logits, batch[1]), "f1": self.f1})
        def on_validation_epoch_end(self):
            self.log("auroc", multiclass_auroc(*map(torch.cat, zip(*self.outputs)), 3))
            self.outputs.clear()
        def configure_optimizers(self):
            made = torch.optim.SGD(self.parameters(), 0.05, momentum=0.9)
            return [made], [torch.optim.lr_scheduler.CosineAnnealingLR(made, self.trainer.max_epochs)]

    def model(task): return Classifier()
"""


def quiet_trainer(**options):
    quiet = dict.fromkeys(
        ["logger", "enable_checkpointing", "enable_progress_bar", "enable_model_summary"], False
    )
    environment = environments.LightningEnvironment()  # or it would start MPI to look for one
    return lightning.Trainer(
        max_epochs=3, accelerator=DEVICE, devices=1, plugins=environment, **quiet, **options
    )


@pytest.mark.resident
@pytest.mark.filterwarnings("ignore")
def test_weights_and_metrics_equal_those_of_the_trainer(project):
    project.write(MODULE)
    project.unset("optimizer", "rate")
    summary = project.train("train.steps=21", "eval.best=auroc=max", "eval.every_epochs=1", ranks=3)
    assert (
        "SGD from configure_optimizers() with lr 0.05; schedule CosineAnnealingLR per epoch"
        in project.log
    )
    assert "loss training_step()" in project.log and not project.warnings()

    net = runpy.run_path(str(project.path / "net.py"))

    def seeded(function, argument):
        torch.manual_seed(SEED)
        return net[function](argument)

    train = torch.utils.data.DataLoader(seeded("dataset", "train"), BATCH, drop_last=True)
    test = torch.utils.data.DataLoader(seeded("dataset", "test"), BATCH)
    trainer = quiet_trainer()
    trainer.fit(model := seeded("model", None), train, test)
    assert_weights(project.weights(), model)
    for name in "val_loss", "f1", "auroc":
        assert summary["eval"][name] == pytest.approx(
            trainer.callback_metrics[name].item(), abs=1e-5
        )


@pytest.mark.resident
def test_all_gather_trains_as_on_the_whole_batch(project):
    step = """
        def training_step(self, batch, batch_idx):
            logits = self.all_gather(self.net(batch[0]), sync_grads=True).reshape(-1, 3)
            return F.cross_entropy(logits - logits.mean(0), self.all_gather(batch[1]).flatten())
        Classifier.training_step = training_step
    """
    project.write(MODULE, step)
    project.train("train.steps=4", run="alone")
    project.train("train.steps=4", ranks=3)
    torch.testing.assert_close(project.weights(), project.weights("alone"))


def test_hooks_that_are_not_called_get_a_warning(project):
    project.write(MODULE, "Classifier.on_after_backward = lambda self: None")
    project.train("train.steps=1")
    optimizer, hooks = project.warnings()
    assert "does not call 'on_after_backward()' of Classifier" in hooks
    assert "configure_optimizers() is not used, because the config names an optimizer" in optimizer


def test_manual_optimization_is_rejected(project):
    project.write(MODULE, "Classifier.automatic_optimization = False")
    assert "manual optimization" in project.train(status=2)


FINE_TUNING = """
    import copy
    from torch.utils.data import DataLoader, TensorDataset, random_split

    class Samples(lightning.LightningDataModule):
        def prepare_data(self): open(f"prepared-by-{RANK}", "w").close()
        def setup(self, stage): self.parts = random_split(TensorDataset(*pairs("test")), [53, 29, 19])
        def train_dataloader(self): return DataLoader(self.parts[0], 12)
        def val_dataloader(self): return [DataLoader(self.parts[1], 8), DataLoader(self.parts[2], 5)]
        def test_dataloader(self): raise AssertionError("Trainer.fit() does not use it")
    def datamodule(): return Samples()

    class Tuned(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.net, self.scale = network(), 1.0
            self.average = copy.deepcopy(self.net).requires_grad_(False)
            self.net[0].requires_grad_(False)
        def on_train_epoch_start(self):
            self.scale *= 0.9
            if self.current_epoch == 1:
                self.net[0].requires_grad_(True)
                self.trainer.optimizers[0].add_param_group({"params": list(self.net[0].parameters()), "lr": 0.02})
        def training_step(self, batch, batch_idx):
            return None if batch_idx == 2 else self.scale * F.cross_entropy(self.net(batch[0]), batch[1])
        def on_train_batch_end(self, outputs, batch, batch_idx):
            for mean, each in zip(self.average.parameters(), self.net.parameters()): mean.data.lerp_(each.data, 0.3)
        def validation_step(self, batch, batch_idx, dataloader_idx):
            loss = F.cross_entropy(self.average(batch[0]), batch[1])
            self.log("val_loss", loss)
            self.log("worst", loss, reduce_fx="max")
            self.log("total", loss, reduce_fx=torch.sum)
            self.log("unweighted", loss, batch_size=1)
            self.log(f"index{dataloader_idx}", batch_idx + 10.0 * self.current_epoch, add_dataloader_idx=False)
            if batch_idx == 3: self.log("last", loss)
        def configure_optimizers(self): return torch.optim.SGD(self.net[2].parameters(), 0.05, momentum=0.9)

    del dataset
    def model(task): return Tuned()
"""


@pytest.mark.filterwarnings("ignore")
def test_a_datamodule_hooks_and_logged_values_equal_those_of_the_trainer(project, monkeypatch):
    project.write(MODULE, FINE_TUNING)
    project.unset("optimizer", "rate")
    project.train("train.steps=7", ranks=2)
    summary = project.resume("train.steps=15", ranks=3)
    assert not project.warnings() and [each.name for each in project.path.glob("prepared*")] == [
        "prepared-by-0"
    ]

    monkeypatch.chdir(project.path)
    net = runpy.run_path("net.py")
    torch.manual_seed(SEED)
    model = net["model"](None)
    torch.manual_seed(SEED)
    trainer = quiet_trainer()
    trainer.fit(model, net["datamodule"]())
    assert_weights(project.weights(), model)
    assert len(trainer.callback_metrics) == 12
    for name, value in trainer.callback_metrics.items():
        assert summary["eval"][name] == pytest.approx(value.item(), rel=1e-5), name


HALVING = """
    def backward(self, loss):  # Lockstep does not call it, and its trial call in step 0 changes nothing
        loss.backward()
        self.net[0].bias.grad.mul_(0.5 if self.global_step else 1)
    Classifier.backward = backward
"""


@pytest.fixture(scope="module")
def python_for_check():
    with fork_server.preloading(REDIRECT_LIBRARY, "torch._dynamo", "lightning") as interpreter:
        yield interpreter


@pytest.mark.parametrize("status", [0, 1])
def test_check_compares_with_the_trainer(tmp_path, python_for_check, status):
    project = Project(tmp_path, python_for_check)
    halving = HALVING if status else ""
    project.write(
        MODULE, "def network(width, net=network): return net(nn.Dropout(), width=width)", halving
    )
    project.unset("optimizer", "rate")
    log = project("check", "net.yaml", status=status)
    assert (
        "'net.0.bias' before step 3 is off by"
        if status
        else "a resume, agree with Lightning's Trainer"
    ) in log


def test_a_metric_that_spans_epochs_gets_a_warning(project):
    best = """
        class Best(Classifier):
            def __init__(self):
                super().__init__()
                self.best = torchmetrics.MaxMetric()
            def on_validation_epoch_end(self):
                self.best(self.f1.compute())
                self.log("best", self.best.compute())
        def model(task): return Best()
    """
    project.write(MODULE, best)
    project.unset("optimizer", "rate")
    project.train("train.steps=1")
    (warning,) = project.warnings()
    assert "on_validation_epoch_end() updates 'best', which cannot span epochs" in warning


def test_the_search_for_generators_finds_those_of_a_datamodule_but_none_of_the_interpreter(
    tmp_path, warm_python
):
    code = """
import random, sys, types
from pathlib import Path
from lockstep._train.data.datamodule import define_dataset
from lockstep._base.generators import find_generators

class Samples:
    def __init__(self): self.order = random.Random(1)
    def train_dataloader(self): pass

class Script:
    module, datamodule, unrelated = types.SimpleNamespace(datamodule=Samples), None, random.Random(2)
    def defines(self, name): return False
    def call_with_task(self, name): return Samples()

define_dataset(script := Script(), has_files=False)
script.module.dataset("train")
print([each.path for each in find_generators(Path.cwd(), function=script.module.dataset)])
"""
    assert "['function.module.order']" in launch([warm_python, "-c", code], tmp_path)


def test_evaluating_the_training_loader_keeps_the_size_of_its_batches(
    lockstep, tmp_path, warm_python
):
    (tmp_path / "net.py").write_text(
        "import lightning, torch\n"
        "from torch.utils.data import DataLoader\n"
        "class Recurrent(lightning.LightningModule):\n"
        "    def __init__(self):\n"
        "        super().__init__()\n"
        "        self.cell, self.state = torch.nn.GRUCell(3, 5), None\n"
        "    def training_step(self, batch):\n"
        "        assert len(batch) == 3\n"
        "        state = self.cell(batch, self.state)\n"
        "        self.state = state.detach()\n"
        "        return state.square().mean()\n"
        "    def train_dataloader(self): return DataLoader(torch.rand(48, 3), batch_size=6)\n"
        "    def configure_optimizers(self): return torch.optim.SGD(self.parameters(), 0.1)\n"
        "def model(task): return Recurrent()\n"
    )
    settings = "--set=train.epochs=1", f"--set=model.torch.python={warm_python}"
    assert "samples 48" in lockstep("train", "net.py", *settings, ranks=2)
