"""Ordinary recipes give the result of a plain loop: closures, modes, averages, unfreezing, skipping
and so on."""

import pytest
import torch
from harness import BATCH, STEPS, Plain, assert_weights

SGD = "def optimizer(model): return torch.optim.SGD(model.parameters(), 0.1, momentum=0.9)"
SHARP = """
    class Sharp(torch.optim.SGD):
        @torch.no_grad()
        def step(self, closure=None):
            parameters = self.param_groups[0]["params"]
            first = [each.grad for each in parameters]
            for each, gradient in zip(parameters, first): each += 0.5 * gradient
            self.zero_grad()
            with torch.enable_grad(): closure()
            for each, gradient in zip(parameters, first): each -= 0.5 * gradient
            super().step()
    def optimizer(model): return Sharp(model.parameters(), 0.1)
"""
AVERAGING = """
    class Averaging(torch.optim.SGD):
        @torch.no_grad()
        def step(self):
            super().step()
            for each in self.param_groups[0]["params"]: self.state[each].setdefault("mean", each.clone()).lerp_(each, 0.2)
        @torch.no_grad()
        def shift(self, sign):
            for each, state in self.state.items(): each += sign * state["mean"]
        def eval(self): self.shift(1)
        def train(self): self.shift(-1)
    def optimizer(model): return Averaging(model.parameters(), 0.1)
"""
STREAM = """
    class Rows(torch.utils.data.IterableDataset):
        def __init__(self, split): self.rows = list(zip(*pairs(split)))
        def __len__(self): raise TypeError
        def __iter__(self): return iter(self.rows)
    def model(task): return network()
    def optimizer(model):
        made = torch.optim.SGD(model.parameters(), 0.1)
        return dict(optimizer=made, lr_scheduler=dict(scheduler=torch.optim.lr_scheduler.StepLR(made, 1), interval="epoch"))
"""


@pytest.fixture
def project(project):
    project.unset("optimizer", "rate")
    return project


def train_in_two_parts(project, *settings, first=9):
    project.train(f"train.steps={first}", *settings, ranks=2)
    assert not project.warnings()
    summary = project.resume(f"train.steps={STEPS}", ranks=3)
    assert not project.warnings()
    return summary


def own_optimizer(project):
    plain = Plain(project)
    return plain, plain.net["optimizer"](plain.model)


@pytest.mark.basic
@pytest.mark.parametrize("parameter", ["closure=None", "closure"])
def test_sharpness_aware_minimisation(project, parameter):
    project.write(SHARP.replace("closure=None", parameter))
    train_in_two_parts(project)
    plain, optimizer = own_optimizer(project)
    for step in range(STEPS):

        def closure(step=step):
            plain.loss(plain.batch("train", step % 7 * BATCH, BATCH)).backward()

        optimizer.zero_grad()
        closure()
        optimizer.step(closure)
    assert_weights(project.weights(), plain.model)


def test_a_wrapper_resumes_with_what_its_state_dict_leaves_out(project):
    project.write("""
        class Restarting:  # replaces the optimizer that it wraps, and saves nothing
            def __init__(self, parameters):
                self.parameters, self.count = list(parameters), 0
                self.steps = {id(each): 0 for each in self.parameters}
                self.restart()
            def restart(self): self.inner = torch.optim.SGD(self.parameters, 0.1, momentum=0.9)
            param_groups = property(lambda self: self.inner.param_groups)
            def state_dict(self): return {}
            def load_state_dict(self, state): pass
            def zero_grad(self): self.inner.zero_grad()
            def step(self):
                self.inner.step()
                self.steps = {id(each): self.steps[id(each)] + 1 for each in self.parameters}
                self.count += 1
                if self.count % 6 == 0: self.restart()
        def optimizer(model): return Restarting(model.parameters())
    """)
    train_in_two_parts(project)
    plain, optimizer = own_optimizer(project)
    assert_weights(project.weights(), plain.train(optimizer=optimizer))


def test_a_closure_is_rejected_with_local_steps(project):
    project.write(SHARP)
    log = project.train("sync=local_sgd", status=2)
    assert (
        "set sync.name to bulk" in log and "no step was completed" in log and "--resume" not in log
    )


@pytest.mark.resident
def test_an_optimizer_with_modes_is_evaluated_and_exported_after_eval(project):
    project.write(AVERAGING)
    summary = train_in_two_parts(project, "eval.every_steps=4")
    plain, optimizer = own_optimizer(project)
    training_loss = plain.train(optimizer=optimizer) and plain.test_loss()
    optimizer.eval()
    assert plain.test_loss() != pytest.approx(training_loss, rel=0.01)
    assert_weights(project.weights(), plain.model)
    for result in summary["eval"], project.evaluate():
        assert result["loss"] == pytest.approx(plain.test_loss(), rel=1e-4)


@pytest.mark.parametrize("kind", ["frozen copy", "AveragedModel"])
def test_an_average_that_a_step_hook_updates_is_saved(project, kind):
    own = """
        import copy
        class Average(nn.Module):
            def __init__(self, net):
                super().__init__()
                self.module, self.updates = copy.deepcopy(net).requires_grad_(False), 0
            def update_parameters(self, net):
                self.updates += 1
                for mean, each in zip(self.module.parameters(), net.parameters()): mean.data.lerp_(each.data, 1 / self.updates)
    """
    both = """
        class Both(nn.Module):
            def __init__(self):
                super().__init__()
                self.net = network()
                self.average = Average(self.net)
            def forward(self, x): return (self.net if self.training else self.average.module)(x)
        def model(task): return Both()
        def optimizer(model):
            made = torch.optim.SGD(model.net.parameters(), 0.1)
            made.register_step_post_hook(lambda *_: model.average.update_parameters(model.net))
            return made
    """
    project.write(
        own if kind == "frozen copy" else "Average = torch.optim.swa_utils.AveragedModel", both
    )
    summary = train_in_two_parts(project)
    plain, optimizer = own_optimizer(project)
    assert_weights(project.weights(), plain.train(optimizer=optimizer))
    assert summary["eval"]["loss"] == pytest.approx(plain.test_loss(), rel=1e-4)


@pytest.mark.parametrize("frozen", [True, False])
def test_a_layer_is_unfrozen_once_before_a_resume(project, frozen):
    net = f"""
        def model(task):
            net = network()
            net[0].requires_grad_({not frozen})
            return net
        def loss(model, batch, task):
            if task.step in (0, 5): model[0].requires_grad_(task.step == 5)
            return F.cross_entropy(model(batch[0]), batch[1])
        def optimizer(model): return torch.optim.AdamW(model.parameters(), 0.01, eps=1e-3, weight_decay=0.1)
    """
    project.write(net)
    train_in_two_parts(project)
    plain, optimizer = own_optimizer(project)
    plain.loss = lambda batch: plain.net["loss"](plain.model, batch, plain.task)
    assert_weights(project.weights(), plain.train(optimizer=optimizer))


def test_an_input_that_requires_a_gradient_reserves_no_frozen_parameter(project):
    project.write("""
        def model(task):
            net = network()
            for each in net[0].parameters(): each.requires_grad = False
            return net
        def loss(model, batch): return F.cross_entropy(model(batch[0].requires_grad_()), batch[1])
    """)
    project.train("train.steps=1")
    assert "51 of 163 parameters require gradients" in project.log


def test_an_unforeseen_unfreezing_does_not_advise_a_resume(project):
    project.write("""
        def model(task):
            net = network()
            net[0].requires_grad_(False)
            return net
        def loss(model, batch, task):
            setattr(model[0].bias, "requires" + "_grad", task.step > 1)
            return F.cross_entropy(model(batch[0]), batch[1])
    """)
    log = project.train(status=2)
    assert (
        "'0.bias' became trainable" in log
        and "start a new run" in log
        and "resume" not in log.split("hint")[1]
    )


def test_the_loss_of_a_frozen_average_is_weighted_by_its_denominator(project):
    project.write("""
        class Both(nn.ModuleList):
            def forward(self, x): return self[0 if self.training else 1](x)
        def model(task): return Both([network(), network().requires_grad_(False)])
        def loss(model, batch):
            return F.cross_entropy(model(batch[0]), batch[1], torch.tensor([1.0, 9, 2], device=batch[1].device))
    """)
    summary, plain = project.train("train.steps=1"), Plain(project)
    plain.model.eval()
    assert summary["eval"]["loss"] == pytest.approx(plain.test_loss(), rel=1e-5)


@pytest.mark.resident
def test_a_loss_of_none_skips_the_microbatch_or_the_step(project):
    skipping = """
        def loss(model, batch, task):
            if model.training and (task.step % 7 == 2 or (task.step % 7 == 3 and RANK == 1)):
                return None
            return F.cross_entropy(model(batch[0]), batch[1])
    """
    project.write(SGD, skipping)
    project.train(ranks=2)
    plain, optimizer = own_optimizer(project)
    for step in (each for each in range(STEPS) if each % 7 != 2):
        optimizer.zero_grad()
        x, labels = plain.batch("train", step % 7 * BATCH, BATCH // 2 if step % 7 == 3 else BATCH)
        torch.nn.functional.cross_entropy(plain.model(x), labels).backward()
        optimizer.step()
    assert_weights(project.weights(), plain.model)


@pytest.mark.parametrize("metric", ["RunningSum()", "MinMaxMetric(torchmetrics.SumMetric())"])
def test_a_metric_with_a_history_is_rejected_before_step_1(project, metric):
    pytest.importorskip("torchmetrics")
    project.write(
        f"import torchmetrics\ndef metrics(model, batch): return dict(x=(torchmetrics.{metric}, "
        "batch[1]))"
    )
    log = project.train(status=2)
    assert "depends on earlier batches or evaluations" in log and "1/20" not in log


@pytest.mark.resident
def test_several_validation_sets_are_reported_by_name(project):
    project.write("""
        def dataset(split):
            x, labels = pairs(split)
            make = torch.utils.data.TensorDataset
            return make(x, labels) if split == "train" else {"near": make(x[:31], labels[:31]), "far": make(-x, labels)}
        def metrics(model, batch): return {"highest": (torch.max, model(batch[0]))}
    """)
    summary = project.train("eval.best=far/loss", "model.torch.workers=1", ranks=2)
    plain = Plain(project)
    plain.model.load_state_dict(project.weights())
    for result in summary["eval"], project.evaluate():
        for name, each in plain.splits["test"].items():
            batch = [tensor.to(next(plain.model.parameters()).device) for tensor in each.tensors]
            assert result[f"{name}/loss"] == pytest.approx(plain.loss(batch).item(), rel=1e-5)
            assert result[f"{name}/highest"] == pytest.approx(
                plain.model(batch[0]).max().item(), rel=1e-5
            )
        assert result["loss"] == result["near/loss"] and result["far/samples"] == 101


@pytest.mark.parametrize(
    "parameter, trains", [("training", "training"), ("split", "split == 'train'"), ("_=0", "True")]
)
def test_mixup_in_collate_does_not_reach_the_evaluation(project, parameter, trains):
    project.write(f"""
        def collate(samples, {parameter}):
            x, labels = torch.utils.data.default_collate(samples)
            share, order = torch.rand(()).item() if {trains} else 1.0, torch.randperm(len(x))
            return share * x + (1 - share) * x[order], labels, labels[order], share
        def loss(model, batch):
            output = model(batch[0])
            return batch[3] * F.cross_entropy(output, batch[1]) + (1 - batch[3]) * F.cross_entropy(output, batch[2])
    """)
    summary = project.train("train.steps=2", ranks=2 if trains == "True" else 1)
    assert ("so each test sample is passed alone" in project.log) == (trains == "True")
    plain = Plain(project)
    plain.model.load_state_dict(project.weights())
    del plain.net["collate"], plain.net["loss"]
    for result in summary["eval"], project.evaluate():
        assert result["loss"] == pytest.approx(plain.test_loss(), rel=1e-5)


def test_a_collate_that_normalises_over_the_batch_is_left_as_it_is(project):
    project.write("""
        def collate(samples):
            x, labels = torch.utils.data.default_collate(samples)
            return x - x.mean(0), labels
    """)
    project.train("train.steps=1")
    assert any(
        "collate() mixes samples, and also builds the evaluation" in each
        for each in project.warnings()
    )


@pytest.mark.resident
def test_a_schedule_per_epoch_advances_when_a_stream_starts_again(project):
    project.write(STREAM, "dataset = Rows")
    train_in_two_parts(project, "run.log_every=1", first=6)
    rates = [line["rate"] for line in project.read("run/metrics.jsonl") if line["event"] == "step"]
    assert rates == pytest.approx([0.1] * 7 + [0.01] * 7 + [0.001] * 6)


def test_a_schedule_per_epoch_is_rejected_for_a_stream_that_is_too_long_to_count(project):
    project.write(
        STREAM, "import itertools\ndef dataset(split): return itertools.repeat((torch.ones(6), 1))"
    )
    log = project.train("train.steps=100000", "eval.split=none", status=2)
    assert "StepLR per epoch needs epochs" in log and "__len__" in log


def test_a_plateau_scheduler_does_not_maximise_an_error(project):
    project.write("""
        def metrics(model, batch, task): return {"mse": task.step, "errors": task.step, "wer": task.step, "score": 1}
        def optimizer(model, task):
            made = torch.optim.SGD(model.parameters(), 0.1)
            halving = torch.optim.lr_scheduler.ReduceLROnPlateau(made, "max", 0.5, patience=0)
            return dict(optimizer=made, lr_scheduler=halving, monitor=task.args.get("monitor"))
    """)
    project.train("train.steps=4", "eval.every_steps=1", "run.log_every=1")
    rates = [line["rate"] for line in project.read("run/metrics.jsonl") if line["event"] == "step"]
    assert rates == pytest.approx([0.1, 0.1, 0.05, 0.025])
    log = project.train(
        "eval.every_steps=10", "model.torch.args.monitor=typo", run="typo", status=2
    )
    assert "needs 'typo'" in log and "1/20" not in log
