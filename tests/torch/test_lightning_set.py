"""The closed set of Lightning's features: a hook gives the results of its Trainer, or the run is
rejected."""

import re
import shlex

import pytest
import torch
from conftest import PROGRAM, ROOT, launch
from harness import assert_weights
from test_lightning import python_for_check  # noqa: F401
from test_lightning_hooks import (
    by_lightning,
    lightning_project,
    project,  # noqa: F401
    train_with_a_resume,
    write,
)

pytestmark = pytest.mark.filterwarnings("ignore")

SUPPORTED = {
    "update": """
    from torch.optim.swa_utils import AveragedModel, get_ema_multi_avg_fn
    class Net(Base):
        def __init__(self):
            super().__init__()
            self.average = AveragedModel(self.net, multi_avg_fn=get_ema_multi_avg_fn(0.7)).requires_grad_(False)
            self.weight = 1.0
        def training_step(self, batch, index): return self.weight * super().training_step(batch, index)
        def validation_step(self, batch, index): self.log("val_loss", F.cross_entropy(self.average(batch[0]), batch[1]))
        def on_before_zero_grad(self, optimizer): self.average.update_parameters(self.net)
        def optimizer_zero_grad(self, epoch, index, optimizer): optimizer.zero_grad(set_to_none=True)
        def on_after_backward(self): self.net[0].bias.grad.add_(0.1)
        def on_before_optimizer_step(self, optimizer): self.net[0].bias.grad.mul_(2)
        def configure_gradient_clipping(self, optimizer, gradient_clip_val, gradient_clip_algorithm):
            self.clip_gradients(optimizer, gradient_clip_val=0.5, gradient_clip_algorithm="norm")
        def optimizer_step(self, epoch, index, optimizer, optimizer_closure):
            optimizer.step(closure=optimizer_closure)
            optimizer.param_groups[0]["lr"] = 0.1 + 0.02 * self.global_step + 0.01 * index + 0.03 * epoch
        def on_train_batch_end(self, outputs, batch, index):
            self.weight = 1 / float(outputs["loss"]) + self.global_step % 2
    """,
    "epochs": """
    class Net(Base):
        def __init__(self):
            super().__init__()
            self.beta = 1.0
        def on_fit_start(self): nn.init.eye_(self.net[0].weight)
        def on_train_start(self): self.samples.level = 0.2
        def training_step(self, batch, index):
            self.log("mean", loss := super().training_step(batch, index), on_step=False, on_epoch=True)
            return self.beta * loss
        def on_train_epoch_end(self):
            metrics = self.trainer.callback_metrics
            self.beta = float(metrics["val_loss"] + metrics["mean"]) / 2 + self.current_epoch / 10
            self.samples.level += 0.1
            self.net[2].weight.data.mul_(0.9)
            self.optimizers().param_groups[0]["lr"] *= 0.5
        def on_train_end(self): self.net[2].bias.data.add_(self.current_epoch + self.global_step)
    """,
    "last rate": """
    class Net(Base):
        def configure_optimizers(self):
            return [sgd := super().configure_optimizers()], [torch.optim.lr_scheduler.StepLR(sgd, 1, 0.5)]
        def on_train_epoch_end(self): self.net[2].bias.data.add_(self.lr_schedulers().get_last_lr()[0])
    """,
    "batches": """
    class Data(lightning.LightningDataModule):
        setup, train_dataloader, val_dataloader = Base.setup, Base.train_dataloader, Base.val_dataloader
        def on_after_batch_transfer(self, batch, index): return batch[0] * (2 if self.trainer.training else 3), batch[1]
    datamodule = Data()
    class Shrinking(lightning.Callback):
        def on_train_batch_end(self, trainer, module, outputs, batch, index): module.net[0].weight.data.mul_(0.95)
    class Net(Base):
        def configure_callbacks(self): return [Shrinking(), lightning.pytorch.callbacks.ModelSummary(0)]
        def on_before_batch_transfer(self, batch, index): return batch[0] + 1, batch[1]
        def on_after_batch_transfer(self, batch, index): raise AssertionError("the data module's comes first")
        def on_train_batch_start(self, batch, index): self.optimizers().param_groups[0]["lr"] *= 0.9
        def on_validation_start(self):
            self.kept = self.net[2].weight.data.clone()
            self.net[2].weight.data.mul_(2)
        def on_validation_end(self): self.net[2].weight.data.copy_(self.kept)
    """,
    "schedule": """
    class Halving:
        def __init__(self, optimizer): self.optimizer = optimizer
        def step(self, epoch): self.optimizer.param_groups[0]["lr"] = self.rates[epoch]
        def state_dict(self): return {}
        def load_state_dict(self, state): pass
    class Net(Base):
        def configure_optimizers(self):
            halving = Halving(sgd := super().configure_optimizers())
            halving.rates = [0.2 / 2**i / self.trainer.num_devices / self.trainer.world_size for i in range(3)]
            return [sgd], [halving]
        def lr_scheduler_step(self, scheduler, metric): scheduler.step(epoch=self.current_epoch)
    """,
    "modes": """
    class Net(Base):
        def __init__(self):
            super().__init__()
            self.net.extend([nn.Dropout(), nn.Dropout()])
            self.doubled = False
        def on_train_start(self): self.net[3].eval()
        def on_train_epoch_start(self):
            if self.current_epoch == 0: self.net[4].eval()
            if self.current_epoch == 1: self.doubled = True
        def training_step(self, batch, index): return (1 + self.doubled) * super().training_step(batch, index)
    """,
    "nonfinite": """
    x[13, 0] = float("nan")
    class Net(Base):
        def on_after_backward(self):
            if not all(each.grad.isfinite().all() for each in self.parameters()): self.zero_grad()
    """,
}


@pytest.mark.parametrize("hooks", SUPPORTED)
def test_hooks_give_the_results_of_the_trainer(project, hooks):  # noqa: F811
    """The comparison runs on two ranks, with gradient accumulation and a resume."""
    write(project, SUPPORTED[hooks])
    summary = train_with_a_resume(
        project, "batch.microbatch=2", "eval.every_epochs=1", "checkpoint.best=false"
    )
    assert not project.warnings()
    trainer, model = by_lightning(project)
    assert_weights(project.weights(), model)
    assert summary["eval"]["val_loss"] == pytest.approx(
        trainer.callback_metrics["val_loss"].item(), rel=1e-5
    )


def test_hooks_that_print_see_the_values_of_the_trainer(project, capsys):  # noqa: F811
    printing = """
    import time, torchmetrics
    class Net(Base):
        def __init__(self):
            super().__init__()
            self.outputs, self.accuracy, self.total = [], torchmetrics.AUROC("multiclass", num_classes=3), 0.0
        def training_step(self, batch, index):
            self.log("train_loss", loss := super().training_step(batch, index), on_step=False, on_epoch=True)
            self.outputs.append(loss.detach())
            self.accuracy.update(self.net(batch[0]), batch[1])
            return loss
        def say(self, *words): self.print("said", self.current_epoch, self.global_step, *words)
        def on_train_start(self): self.say("start")
        def on_train_batch_start(self, batch, index): self.began = time.time()
        def on_before_optimizer_step(self, optimizer):
            if self.global_step == 5: self.say(f"norm {self.net[0].weight.grad.norm():.3f}")
        def on_train_batch_end(self, outputs, batch, index): self.total += float(batch[0].sum())
        def on_validation_epoch_end(self): self.say(f"validation {self.trainer.callback_metrics['val_loss']:.3f}")
        def on_train_epoch_end(self):
            self.accuracy.compute()
            self.say(len(self.outputs), *(f"{self.trainer.callback_metrics[key]:.3f}" for key in ("train_loss", "val_loss")))
            self.outputs.clear()
            self.accuracy.reset()
        def on_train_end(self): self.say("end", self.trainer.checkpoint_callback and "" or "")
        def on_save_checkpoint(self, checkpoint): checkpoint["total"] = self.total
    """
    write(project, printing)
    project.train("train.steps=12", "eval.every_epochs=1", ranks=2)
    assert not project.warnings()
    said = re.findall("said.*", project.log)
    by_lightning(project, num_sanity_val_steps=0)
    assert said == re.findall("said.*", capsys.readouterr().out) and len(said) == 9


def net(*methods):
    return "class Net(Base):\n    beta = 1.0\n" + "".join(f"    {each}\n" for each in methods)


NEWER = "lightning.pytorch.core.hooks.ModelHooks.on_warm_up = lambda self, stage: None\n"
WEIGHTED = (
    "def training_step(self, batch, index): return self.beta * super().training_step(batch, index)"
)
REJECTED = {
    "'on_warm_up()' of Net would not be called, but it changes the weights": NEWER
    + net("def on_warm_up(self, stage): self.net[0].bias.data.zero_()"),
    "'backward()' of Net would not be called, but it changes the gradients": net(
        "def backward(self, loss): (2 * loss).backward()"
    ),
    "but it changes the mode of a layer": net(
        "def on_validation_model_eval(self): self.net.train()"
    ),
    "the callback EarlyStopping": net(
        "def configure_callbacks(self): return "
        "lightning.pytorch.callbacks.EarlyStopping('val_loss')"
    ),
    "changes the training loss, which is not supported during validation": net(
        "def __init__(self): super().__init__(); self.beta = 1.0",
        WEIGHTED,
        "def on_validation_epoch_end(self): self.beta /= 2",
    ),
    "changes the optimizer or a scheduler, which is not": net(
        "def on_validation_end(self): self.optimizers().param_groups[0]['lr'] /= 2"
    ),
    "'on_validation_epoch_end()' changes a dataset": net(
        "def on_validation_epoch_end(self): self.samples.level += 1"
    ),
    "on_train_start() changes the optimizer": net(
        "def on_train_start(self): self.optimizers().param_groups[0]['lr'] = 1"
    ),
    "setting self.trainer.should_stop": net(
        "def on_train_epoch_end(self): self.trainer.should_stop = True"
    ),
    "self.trainer.fit_loop is not available": net(
        "def on_train_end(self): self.trainer.fit_loop.reset()"
    ),
    "depends on self.trainer.callback_metrics": net(
        "beta = property(lambda self: self.trainer.callback_metrics.get('val_loss', 1))", WEIGHTED
    ),
    "saves tensors that are not parameters": net(
        "def on_save_checkpoint(self, saved): saved['average'] = torch.ones(3)",
        "def on_load_checkpoint(self, saved): pass",
    ),
}


@pytest.mark.parametrize("problem", REJECTED, ids=range(len(REJECTED)))
def test_what_would_change_the_result_is_rejected_before_step_1(project, problem):  # noqa: F811
    write(project, REJECTED[problem])
    log = project.train("train.steps=5", status=2)
    assert (
        problem in log
        and "trainer.fit(net.model(task), ckpt_path=checkpoint)" in log
        and "\nsteps " not in log
    )


STOPPED = {
    "on_train_batch_end() changes a dataset": net(
        "def on_train_batch_end(self, *_): self.samples.level += 1"
    ),
    "calls its closure more than once": net(
        "def optimizer_step(self, e, i, optimizer, closure): closure(); optimizer.step(closure)"
    ),
    "changes the weights before their gradients": net(
        "def on_before_zero_grad(self, _): self.net[0].bias.data.zero_()"
    ),
    "does not set all gradients to None": net("def optimizer_zero_grad(self, *_): pass"),
    "the ranks train differently": net(
        WEIGHTED, "def on_train_batch_end(self, outputs, batch, index): self.beta = batch[0].std()"
    ),
}


@pytest.mark.parametrize("problem", STOPPED, ids=range(len(STOPPED)))
def test_what_only_a_step_shows_ends_the_run(project, problem):  # noqa: F811
    write(project, STOPPED[problem])
    assert problem in project.train("train.steps=5", ranks=2, status=2)


def test_an_unknown_hook_that_only_prints_is_not_rejected(project):  # noqa: F811
    write(project, NEWER + net("def on_warm_up(self, stage): print(stage)"))
    project.train("train.steps=1")
    (warning,) = project.warnings()
    assert "does not call 'on_warm_up()' of Net" in warning


def test_a_hook_may_mention_in_a_string_what_it_may_not_use(project):  # noqa: F811
    write(
        project,
        net(
            "def on_train_end(self): print('now call trainer.test(), or set trainer.should_stop = "
            "True')"
        ),
    )
    project.train("train.steps=1")
    assert "now call trainer.test()" in project.log


def test_the_hooks_of_the_update_need_the_optimizer_of_the_file(project):  # noqa: F811
    write(
        project, net("def on_after_backward(self): nn.utils.clip_grad_norm_(self.parameters(), 1)")
    )
    assert "would not be called, but it changes the gradients" in project.train(
        "train.steps=1", "optimizer=sgd", status=2
    )


def test_a_module_prepares_its_data_before_any_rank_sets_up(project):  # noqa: F811
    hooks = """
    def dataset(split): return TensorDataset(x, y) if split == "train" else None
    class Net(Base):
        def prepare_data(self): open("prepared", "x").close()
        def setup(self, stage): open("prepared").close()
    """
    write(project, hooks)
    assert project.train("train.steps=1", ranks=2)["steps"] == 1


def test_an_older_run_continues_without_the_newer_hooks(project):  # noqa: F811
    write(project, net())
    project.train("train.steps=6")
    trials = project.path / "run/trials.json"
    trials.write_text(trials.read_text().replace('"closed_hooks"', '"unknown"'))
    model = by_lightning(project)[1]
    write(project, net("def on_after_backward(self): self.zero_grad()"))
    project.resume("train.steps=12")
    assert "does not call 'on_after_backward()'" in project.log
    assert_weights(project.weights(), model)


def test_the_printed_script_trains_with_the_trainer(project):  # noqa: F811
    manual = """
    class Net(lightning.LightningModule):
        def __init__(self, width, classes):
            super().__init__()
            self.net, self.automatic_optimization = nn.Sequential(nn.Linear(4, width), nn.Linear(width, classes)), False
        def training_step(self, batch, index):
            self.optimizers().zero_grad()
            self.manual_backward(F.cross_entropy(self.net(batch[0]), batch[1]))
            self.optimizers().step()
        def configure_optimizers(self): return torch.optim.SGD(self.parameters(), lr=0.3)
        def on_train_end(self): torch.save([self.global_step, self.state_dict()], f"rank{self.global_rank}.pt")
    def model(task): return Net(task.args.size["width"], task.classes)
    def dataset(split): return TensorDataset(x, y) if split == "train" else None
    """
    write(project, manual)
    (project.path / "my model").mkdir()
    (project.path / "net.py").rename(project.path / "my model/net.py")
    log = project.train(
        "train.epochs=2",
        "model.torch.args.size.width=5",
        "model.torch.file=my model/net.py",
        status=2,
    )
    path, script, command = re.search(
        r"save this as (.*?):\n(.*)\n *then start it with `lockstep (.*?)`", log, re.DOTALL
    ).groups()
    (project.path / path).write_text(script)
    launch([PROGRAM, *shlex.split(command)], project.path)
    (steps, first), (_, second) = (torch.load(project.path / f"rank{rank}.pt") for rank in (0, 1))
    assert steps == 2 and first["net.1.weight"].shape == (3, 5)
    torch.testing.assert_close(first, second)
    checked = launch(
        [PROGRAM, "check", "--steps=1", *shlex.split(command)[1:-1], "--", path],
        project.path,
        status=None,
    )
    assert re.search("^ok +resume", checked, re.MULTILINE) and "\nverdict" in checked, checked


AVERAGES = {
    "self.average": """
    class Net(Base):
        def on_train_start(self): self.average = {name: each.clone() for name, each in self.state_dict().items()}
        def on_train_batch_end(self, *_):
            for name, each in self.state_dict().items(): self.average[name].data.lerp_(each, 0.1)
    """,
    "Average.copy.0": """
    import copy
    class Average(lightning.Callback):
        def on_train_start(self, trainer, module): self.copy = copy.deepcopy(module.net).requires_grad_(False)
        def on_train_batch_end(self, trainer, module, *_):
            for own, each in zip(self.copy.parameters(), module.parameters()): own.lerp_(each.detach(), 0.1)
    class Net(Base):
        def configure_callbacks(self): return [Average()]
    """,
    "self.average.shadow": """
    class Average(nn.Module):
        def __init__(self, net):
            super().__init__()
            self.shadow = [each.detach().clone() for each in net.parameters()]
    class Net(Base):
        def __init__(self):
            super().__init__()
            self.average = Average(self.net)
        def on_train_batch_end(self, *_):
            for own, each in zip(self.average.shadow, self.parameters()): own.lerp_(each.detach().cpu(), 0.1)
    """,
    "": """
    class Net(Base):
        def __init__(self):
            super().__init__()
            nn.utils.spectral_norm(self.net[0])
            self.anchor = [self.net[2].weight.detach().clone()]
        def on_train_batch_end(self, outputs, batch, index): self.last = [batch[0].repeat(2, 1)[:8]]
    """,
}


@pytest.mark.parametrize("name", AVERAGES)
def test_an_average_that_checkpoints_lack_is_reported(tmp_path, python_for_check, name):  # noqa: F811
    project = lightning_project(tmp_path, python_for_check)  # noqa: F811
    write(project, AVERAGES[name])
    project.train("train.steps=4", "eval.every_steps=2", ranks=2)
    assert project.log.count(f"a resume will lose the copy of the weights in '{name}") == bool(
        name
    ), project.log
    project("check", "net.yaml", "-n2", "--set=train.epochs=3", status=int(bool(name)))
    if name:
        assert re.search(
            f"^FAILED +comparison: '{name}' before step .* after a resume.*\n.*may "
            "lack.*AveragedModel",
            project.log,
            re.MULTILINE,
        )


def test_the_weights_that_a_pruned_lstm_computes_are_no_average(tmp_path, warm_python):
    probe = f"""if True:
    import torch, torch.nn.utils.prune
    from lockstep._base.held_tensors import weight_copies
    model = torch.nn.Sequential(torch.nn.LSTM(8, 8))
    torch.nn.utils.prune.l1_unstructured(model[0], "weight_hh_l0", 0.1)
    with torch.no_grad(): model(torch.ones(2, 8))
    print("copies:", list(weight_copies({str(tmp_path)!r}, model, {{}})))
    """
    assert "copies: []" in launch([warm_python, "-c", probe], tmp_path)


def test_an_average_in_the_extra_state_survives_a_resume(tmp_path, python_for_check):  # noqa: F811
    project = lightning_project(tmp_path, python_for_check)  # noqa: F811
    saved = """
    class Net(Base):
        def on_train_start(self): self.average = [each.detach().clone() for each in self.parameters()]
        def on_train_batch_end(self, *_):
            for own, each in zip(self.average, self.parameters()): own.lerp_(each.detach(), 0.1)
        def get_extra_state(self): return self.average
        def set_extra_state(self, state): self.average = state
    """
    write(project, saved)
    project("check", "net.yaml", "-n2", "--set=train.epochs=3")
    project.train("train.steps=4", "eval.every_steps=2")
    assert not project.warnings()


def test_the_manual_lists_the_hooks_and_attributes(tmp_path, warm_python):
    source = (ROOT / "python/lockstep/_train/recipe/lightning_trainer.py").read_text()
    attributes = re.findall(r'"(\w+)"', source[source.index("values: dict[str, Callable") :])
    code = "from lockstep._train.recipe.lightning_hooks import CALLED; print(*CALLED)"
    page = (ROOT / "docs/reference/lightning.md").read_text()
    names = attributes + launch([warm_python, "-c", code], tmp_path).split()
    assert len(names) > 40 and [name for name in names if f"`{name}`" not in page] == []
